//! What counts as a replica, for strict mode and for `check`.

use servers::free_port;

use super::*;

fn problems(store: &RedisStore, group: &Group) -> Vec<&'static str> {
    let findings = [store.check(group.name()), store.check_settings(group.name())];
    let findings = findings.into_iter().flat_map(|found| found.expect("the server answers"));
    findings.filter(|it| it.advice.is_some()).map(|it| it.subject).collect()
}

/// Makes every snapshot wait until the test ends.
fn delay_snapshots(server: &Server) {
    server.command(&["CONFIG", "SET", "repl-diskless-sync", "yes"]);
    server.command(&["CONFIG", "SET", "repl-diskless-sync-delay", "3600"]);
}

#[test]
#[ignore = "needs a server"]
fn a_backup_costs_neither_the_term_nor_the_quorum() {
    fn case<const REPLICAS: usize>() {
        let (server, replicas) = primary_with::<REPLICAS>();
        let mut a = instance(&server.url(), "a").strict(REPLICAS as u32);
        let token = a.win_at_once(&server);
        delay_snapshots(&server);
        // What `redis-cli --rdb` sends.
        let mut backup = server.admin();
        backup.command(&["REPLCONF", "capa", "eof", "rdb-only", "1"]);
        backup.send(&["SYNC"]).expect("the server reads");
        wait_until(|| lists_replicas(&server, REPLICAS + 1));
        replicas.iter().take(1).for_each(Server::freeze);
        a.keeps_term(token);
        assert_eq!(problems(&store(&server.url()), &a.group), [""; 0]);

        // The backup gets its snapshot.
        server.command(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
        wait_until(|| !server.command(&["INFO", "replication"]).text().contains("wait_bgsave"));
        drop(backup);
        wait_until(|| lists_replicas(&server, REPLICAS));
        a.keeps_term(token);
        // A handover right after it parks the lease once.
        expect_answer(a.release(token), Answer::Released);
        a.win_at_once(&server);
    }
    case::<0>();
    case::<2>();
}

#[test]
#[ignore = "needs a server"]
fn replicas_that_share_an_address_count_separately() {
    let server = Server::with(&["--repl-diskless-sync-delay", "0"]);
    let port = server.port().to_string();
    let add = |()| Server::with(&["--replica-announce-port", &port, "--replicaof", "127.0.0.1", &port]);
    let [_stays, promoted, moved] = [(); 3].map(add);
    wait_for_synced(&server, 3);
    // They might be one replica that has reconnected twice.
    let message =
        expect_refused(instance(&server.url(), "b").strict(1).acquire_above(0), ErrorClass::Transient);
    assert!(message.contains("has 3 replicas") && message.contains("share an address"), "{message}");

    let mut a = instance(&server.url(), "a").strict(2);
    let token = a.win_at_once(&server);
    drop((promoted, moved));
    let error = a.renew(token).expect_err("the other two servers could have a leader");
    assert!(error.to_string().contains("2 of the 3 replicas"), "{error}");

    // `problems` may advise forgetting a group without a leader.
    a.end(&server);
    let forget = crate::lua::lua!("records/store/scripts/forget.lua");
    assert_eq!(server.command(&["EVAL", forget, "2", a.group.lease(), a.group.term()]).int(), 1);
    assert!(expect_refused(a.acquire_above(0), ErrorClass::Transient).contains("2 of the 3 replicas"));
}

#[test]
#[ignore = "needs a server"]
fn a_replica_with_two_channels_counts_once() {
    let ((server, [_configured]), extra) = (primary_with(), Server::start());
    let mut a = instance(&server.url(), "a").strict(1);
    let token = a.win_at_once(&server);
    for server in [&server, &extra] {
        // Only Valkey has this option. Redis 8 uses two channels by default.
        _ = server.admin().try_command(&["CONFIG", "SET", "dual-channel-replication-enabled", "yes"]);
    }
    server.command(&["CONFIG", "SET", "rdb-key-save-delay", "200000"]);
    follow(&extra, &server);
    wait_until(|| {
        a.keeps_term(token);
        assert_eq!(replica_problem(&server, &a.group), None);
        extra.command(&["INFO", "replication"]).text().contains("master_link_status:up")
    });
    assert_eq!(server.command(&["HGET", a.group.term(), "counted"]).text(), "2");
}

#[test]
#[ignore = "needs a server"]
fn each_kind_of_connection_in_info_counts_as_it_should() {
    const RDB: &str = "ip=::1,port=7,state=wait_bgsave,offset=0,lag=0,type=rdb-channel";
    const MAIN: &str = "ip=db,port=7,state=bg_transfer,offset=0,lag=0,type=main-channel";
    const ONLINE: &str = "ip=db,port=7,state=online,offset=37,lag=0,type=replica";
    let script =
        [include_str!("../../redis/scripts/includes/replicas.lua"), "return with_real_replicas(ARGV[1])"]
            .concat();
    let server = Server::start();
    for (case, lines, count) in [
        ("a slot migration of Redis 8", &[][..], 0),
        ("a backup", &["ip=::1,port=0,state=send_bulk,offset=0,lag=0"], 0),
        ("a replica without REPLCONF", &["ip=::1,port=0,state=online,offset=0,lag=0"], 1),
        ("a replica without a port", &["ip=::1,port=0,state=online,offset=37,lag=0"], 1),
        ("a hosted server's replica", &["ip=0.0.0.0,port=0,state=online,offset=0,lag=0"], 1),
        ("the start of a sync", &[RDB], 1),
        ("two syncs", &[RDB, MAIN, RDB, MAIN, ONLINE], 3),
        ("the end of a sync", &[&RDB.replace("wait_bgsave", "rdb_transmitted"), ONLINE], 1),
        ("an unknown format", &["db,7,online"], 1),
    ] {
        let lines: Vec<_> =
            lines.iter().enumerate().map(|(at, line)| format!("slave{at}:{line}\r\n")).collect();
        let info = |count| format!("connected_slaves:{count}\r\n{}", lines.concat());
        assert_eq!(server.command(&["EVAL", &script, "0", &info(9)]).text(), info(count), "{case}");
    }
}

#[test]
#[ignore = "needs a server"]
fn the_migration_of_another_slot_raises_no_alarm() {
    // Only from Redis 8.4 on does a migration connect as a replica does.
    if Server::start()
        .command(&["CONFIG", "GET", "cluster-slot-migration-handoff-max-lag-bytes"])
        .list()
        .is_empty()
    {
        return;
    }
    let buses = [(); 2].map(|()| free_port().to_string());
    let [source, target] =
        buses.each_ref().map(|bus| Server::with(&["--cluster-enabled", "yes", "--cluster-port", bus]));
    source.command(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    target.command(&["CLUSTER", "MEET", "127.0.0.1", &source.port().to_string(), &buses[0]]);
    wait_until(|| {
        [&source, &target].iter().all(|it| it.command(&["CLUSTER", "INFO"]).text().contains("state:ok"))
    });
    let url = source.url().replace("redis:", "redis-cluster:");
    let mut a = instance(&url, "a").strict(0);
    let token = a.win_at_once(&source);
    source.command(&["SET", "moved", ""]);
    source.command(&["CONFIG", "SET", "rdb-key-save-delay", "2000000"]);
    let slot = source.command(&["CLUSTER", "KEYSLOT", "moved"]).int().to_string();
    target.command(&["CLUSTER", "MIGRATION", "IMPORT", &slot, &slot]);
    wait_until(|| !lists_replicas(&source, 0));
    a.keeps_term(token);
    assert_eq!(problems(&store(&url), &a.group), [""; 0]);
    wait_until(|| lists_replicas(&source, 0));
}

#[test]
#[ignore = "needs a server"]
fn a_full_server_lacks_memory_and_not_rights() {
    let server = Server::with(&["--maxmemory", "1"]);
    let refuses = !matches!(server.admin().try_command(&["SUBSCRIBE", "any"]), Ok(Reply::List(_)));
    let findings = store(&server.url()).check("job").expect("the server answers");
    let blames = |subject| findings.iter().any(|it| it.subject == subject && it.advice.is_some());
    assert_eq!((blames("rights"), blames("memory")), (false, refuses), "{findings:?}");
}
