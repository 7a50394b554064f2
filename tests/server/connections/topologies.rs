//! Logins and TLS with more than one server: clusters, Sentinels and replicas.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use harness::cluster::join;
use harness::electors::{LONG, MS, follows, leads, patient, renews, renews_now};
use harness::replicas::{ARGS, wait_for_replicas};
use harness::tls::{Authority, ONLY_TLS, TlsServer, Validity, is_here};
use harness::{CAP, Campaign, Replicas, Reply, Server, eventually, unique_group};
use taskrunner::election::{
    Builder, Credentials, Elector, ErrorKind, MemoryStore, RedisStore, RenewErrorPolicy, Strict, Tls,
};

use crate::connections::logins::{OF_CLUSTER, OF_SENTINEL, OF_STRICT, expect_named, rights, set_user};

/// A ttl so long that even a busy machine renews in time.
const TTL: Duration = Duration::from_secs(10);

const CLUSTER: [&str; 2] = ["--cluster-enabled", "yes"];

fn in_store(store: &RedisStore, group: &str) -> Builder {
    Elector::builder(store.clone(), group)
}

/// Creates a user with these rights, and makes sure that no other user can elect.
fn only_svc(server: &Server, rights: &[&str]) {
    set_user(server, "svc", rights);
    assert_eq!(server.command(&["ACL", "SETUSER", "default", "-@scripting"]).text(), "OK");
}

/// Two nodes, each with half of the slots.
fn two_nodes(rights: &[&str]) -> [Server; 2] {
    let nodes = [(); 2].map(|()| Server::with(&CLUSTER));
    join(&nodes.each_ref().map(|node| (node, node.port())));
    nodes.iter().for_each(|node| only_svc(node, rights));
    nodes
}

/// A store that knows the first node of the cluster, and logs in everywhere as the same user.
fn cluster(nodes: &[Server; 2]) -> RedisStore {
    RedisStore::open(&format!("redis-cluster://svc:svc@{}?ephemeral=true", nodes[0].address()))
        .expect("a good url")
}

fn of_cluster() -> Vec<&'static str> {
    [&rights()[..], &OF_CLUSTER].concat()
}

/// A group whose keys are on this one of the two nodes, and its slot.
pub(crate) fn group_at(node: &Server, index: i64) -> (String, String) {
    let slot = |group: &str| {
        let elector = Elector::builder(MemoryStore::new(), group).start().expect("good options");
        node.command(&["CLUSTER", "KEYSLOT", elector.key()]).int()
    };
    let groups = std::iter::repeat_with(|| unique_group("node")).map(|group| (slot(&group), group));
    let (slot, group) =
        groups.take(1000).find(|(slot, _)| slot / 8192 == index).expect("half of them are there");
    (group, slot.to_string())
}

/// Starts two electors, of which the second takes over by the release notification of the first. Returns its token.
fn hands_over(store: &RedisStore, group: &str) -> u64 {
    let start = || in_store(store, group).ttl(2 * CAP).wait(2 * CAP).start().expect("good options");
    let first = start();
    let before = leads(&first).token();
    let second = start();
    follows(&second);
    first.stop().expect("released");
    // Its own next attempt would come only after the end of the test.
    let after = leads(&second).token();
    assert!(after > before);
    second.stop().expect("released");
    for elector in [first, second] {
        let errors: Vec<_> = elector.on_error().try_iter().map(|error| error.to_string()).collect();
        assert!(errors.is_empty(), "{errors:?}");
    }
    after
}

#[test]
fn an_election_in_a_cluster_needs_the_rights_of_one_server_and_asking_while_its_slot_moves() {
    let nodes = two_nodes(&of_cluster());
    for index in [0, 1] {
        hands_over(&cluster(&nodes), &group_at(&nodes[0], index).0);
    }
    let (group, slot) = group_at(&nodes[0], 0);
    let elector = in_store(&cluster(&nodes), &group).ttl(LONG).wait(100 * MS);
    let elector = elector.start().expect("good options");
    let leadership = elector.wait_for_leadership(CAP).expect("leads");
    // The keys have moved, but the old node still owns the slot, and redirects every command.
    let ids = nodes.each_ref().map(|node| node.command(&["CLUSTER", "MYID"]).text().to_owned());
    nodes[1].command(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &ids[0]]);
    nodes[0].command(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &ids[1]]);
    let term = format!("{{{}}}:term", elector.key());
    for key in [elector.key(), &term] {
        let moved =
            nodes[0].command(&["MIGRATE", "127.0.0.1", &nodes[1].port().to_string(), key, "0", "5000"]);
        assert_eq!(moved.text(), "OK");
    }
    renews_now(&mut nodes[0].admin(), &elector);
    assert!(leadership.is_valid());
    assert_eq!(nodes[1].command(&["ACL", "SETUSER", "svc", "-asking"]).text(), "OK");
    leadership.step_down();
    expect_named(&elector, "asking", &["asking"], None);
}

#[test]
fn in_a_cluster_the_node_that_has_the_group_is_checked() {
    let nodes = two_nodes(&[&of_cluster()[..], &["+info"]].concat());
    for command in [["maxmemory", "100mb"], ["maxmemory-policy", "allkeys-lru"]] {
        assert_eq!(nodes[1].command(&["CONFIG", "SET", command[0], command[1]]).text(), "OK");
    }
    for index in [0, 1] {
        let found = cluster(&nodes).check(&group_at(&nodes[0], index).0).expect("the cluster answers");
        let eviction = found.iter().find(|it| it.subject == "eviction").expect("it was looked at");
        assert_eq!(eviction.advice.is_some(), index == 1, "{found:?}");
        assert!(found.iter().all(|it| it.subject != "rights" || it.advice.is_none()), "{found:?}");
    }
    assert!(nodes.iter().all(|node| node.command(&["DBSIZE"]) == Reply::Int(0)));
}

fn svc() -> io::Result<Credentials> {
    Ok(Credentials::new(Some("svc"), "svc"))
}

#[test]
fn strict_with_a_replica_needs_the_rights_that_are_documented_for_it() {
    let servers = Replicas::start(1);
    only_svc(&servers.master, &[&rights()[..], &OF_STRICT].concat());
    let store = RedisStore::open(&servers.master.url()).expect("a good url").with_credentials(svc);
    let ttl = 600 * MS;
    let group = unique_group("strict");
    let start = || {
        let strict = Strict::replicas(1).longest_ttl(ttl);
        patient(in_store(&store, &group))
            .ttl(ttl)
            .wait(100 * MS)
            .strict(strict)
            .start()
            .expect("good options")
    };
    let first = start();
    let before = leads(&first).token();
    renews(&first, 1);
    first.stop().expect("released");
    let second = start();
    assert!(leads(&second).token() > before);
    // A replica on a busy machine may not acknowledge in time.
    let errors = [first, second].map(|elector| elector.on_error());
    assert!(
        errors.iter().flat_map(|errors| errors.try_iter()).all(|error| error.kind() == ErrorKind::Transient)
    );
}

/// Disconnects a leader, whose next renewal then needs a new connection to this node.
#[track_caller]
fn disconnect(node: &Server) {
    assert!(node.command(&["CLIENT", "KILL", "USER", "svc"]).int() > 0);
}

#[test]
#[ignore = "slow"]
fn a_function_for_credentials_that_fails_panics_or_hangs_has_no_way_to_a_node_cut() {
    let nodes = two_nodes(&rights());
    let group = group_at(&nodes[0], 1).0;
    let (hold, held) = crossbeam_channel::bounded::<()>(0);
    let does = Arc::new(AtomicUsize::new(0));
    let doing = Arc::clone(&does);
    let store = RedisStore::cluster([nodes[0].url()]).expect("a good url").with_credentials(move || {
        match doing.load(Ordering::SeqCst) {
            0 => svc(),
            1 => Err(io::Error::other("the vault is sealed")),
            2 => panic!("the vault is broken"),
            _ => held.recv().map_err(io::Error::other).and_then(|()| svc()),
        }
    });
    let elector = in_store(&store, &group).ttl(TTL).renew_error(RenewErrorPolicy::Retry);
    let elector = elector.start().expect("good options");
    let leadership = elector.wait_for_leadership(CAP).expect("leads");
    for what in 1..=3 {
        does.store(what, Ordering::SeqCst);
        disconnect(&nodes[1]);
        renews(&elector, 1);
        assert!(leadership.is_valid(), "{what}");
    }
    let stopped = elector.stop().expect_err("a call is running");
    assert_eq!(stopped.kind(), ErrorKind::Overrun, "{}", stopped);
    assert_eq!(nodes[1].command(&["EXISTS", elector.key()]), Reply::Int(0), "it is released");
    // Everything has stopped during the hang, so the store starts afresh. The next elector gets an error in time.
    let other = in_store(&store, &unique_group("none")).ttl(2000 * MS).wait(100 * MS).start();
    let other = other.expect("good options");
    let error = other.on_error().recv_timeout(CAP).expect("an error is reported");
    assert_eq!(error.kind(), ErrorKind::Transient);
    let chain = error.to_string();
    assert!(chain.contains("getting the credentials took longer"), "{chain}");
    drop(hold);
}

/// Makes the second server a replica of the first, and returns the configuration of a sentinel that watches them.
fn watched(servers: [&Server; 2], ports: [u16; 2]) -> String {
    let port = ports[0].to_string();
    assert_eq!(servers[1].command(&["REPLICAOF", "127.0.0.1", &port]).text(), "OK");
    // A sentinel looks for new replicas only every ten seconds.
    wait_for_replicas(servers[0], 1);
    format!(
        "sentinel monitor mymaster 127.0.0.1 {port} 1\n\
         sentinel down-after-milliseconds mymaster 60000\n\
         sentinel failover-timeout mymaster 3000\n"
    )
}

/// Waits until the sentinel knows the replica.
fn knows_the_replica(sentinel: &Server) {
    eventually(CAP, || {
        let reply = sentinel.command(&["SENTINEL", "REPLICAS", "mymaster"]);
        let known = |it: &Reply| it.list().iter().any(|it| *it == Reply::Text("slave".to_owned()));
        match &reply {
            Reply::List(replicas) if replicas.len() == 1 && known(&replicas[0]) => Ok(()),
            _ => Err(reply),
        }
    });
}

/// Checks that one of two electors leads after the primary has died, on the server that was its replica.
fn survives_the_primary(store: &RedisStore, primary: &mut Server, sentinel: &Server) {
    let group = unique_group("failover");
    let before = hands_over(store, &group);
    let start = || in_store(store, &group).ttl(1000 * MS).wait(200 * MS).start().expect("good options");
    let electors = [start(), start()];
    let token = || electors.iter().find_map(Elector::leadership).map(|term| term.token());
    let first = eventually(CAP, || token().ok_or("nobody leads"));
    assert!(first > before);
    primary.kill();
    // A failover between two renewals would leave the leader its term.
    eventually(CAP, || token().map_or(Ok(()), Err));
    // Only now, so that no stall causes a failover before.
    assert_eq!(
        sentinel.command(&["SENTINEL", "SET", "mymaster", "down-after-milliseconds", "1000"]).text(),
        "OK"
    );
    eventually(CAP, || token().filter(|token| *token > first).ok_or("nobody leads there"));
}

#[test]
fn a_user_of_a_sentinel_needs_one_right_and_has_nothing_to_do_with_the_servers_user() {
    let mut servers = [(); 2].map(|()| Server::with(&ARGS));
    let ports = servers.each_ref().map(Server::port);
    let sentinel = Server::configured(&watched(servers.each_ref(), ports), &["--sentinel"]);
    knows_the_replica(&sentinel);
    servers.iter().for_each(|server| only_svc(server, &rights()));
    set_user(&sentinel, "watch", &OF_SENTINEL);
    assert_eq!(sentinel.command(&["ACL", "SETUSER", "default", "-sentinel"]).text(), "OK");
    let url = |login: &str| format!("redis://{login}{}?ephemeral=true", sentinel.address());
    let store =
        |login| RedisStore::sentinel([url(login)], "mymaster").expect("a good url").with_credentials(svc);
    for (login, part) in [("", "sentinel"), ("watch:wrong@", "WRONGPASS"), ("svc:svc@", "WRONGPASS")] {
        let refused = in_store(&store(login), &unique_group("refused")).wait(100 * MS).start();
        expect_named(&refused.expect("good options"), login, &[part], None);
    }
    assert_eq!(sentinel.command(&["ACL", "SETUSER", "default", "+sentinel"]).text(), "OK");
    survives_the_primary(&store("watch:watch@"), &mut servers[0], &sentinel);
}

fn trusting(authority: &Authority) -> Tls {
    Tls::default().with_ca(authority.pem()).expect("a good certificate")
}

#[test]
fn a_cluster_that_has_tls_only_is_led_in_on_every_node_and_taken_over_in_after_a_crash() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    let args = [&ONLY_TLS[..], &CLUSTER, &["--tls-cluster", "yes", "--tls-auth-clients", "yes"]].concat();
    let nodes = [(); 2].map(|()| TlsServer::start(&authority, &args));
    join(&nodes.each_ref().map(|node| (&node.server, node.tls_port)));
    nodes.iter().for_each(|node| only_svc(&node.server, &rights()));
    let url = format!("rediss-cluster://svc:svc@127.0.0.1:{}?ephemeral=true", nodes[0].tls_port);
    let (certificate, key) = authority.sign(&["client"], Validity::Now);
    let tls = trusting(&authority).with_client_certificate(certificate, key).expect("they belong together");
    let store = RedisStore::open(&url).expect("a good url").with_tls(tls);
    let (certificate, key) = authority.sign_files(&["client"], Validity::Now);
    let file = |path: &std::path::Path| path.to_str().expect("a path of the harness").to_owned();
    let files = [authority.file(), certificate, key].map(|path| file(&path));
    for index in [0, 1] {
        let group = group_at(&nodes[0].server, index).0;
        let before = hands_over(&store, &group);
        let args = ["--ttl", "500ms", "--tls-ca", &files[0], "--tls-cert", &files[1], "--tls-key", &files[2]];
        let mut dying = Campaign::start(&group, &url, &args);
        let token = dying.wait_for(|line| line.is("promoted"), CAP).token().expect("a token");
        dying.kill9();
        let next = in_store(&store, &group).start().expect("good options");
        assert!(before < token && token < leads(&next).token());
        next.stop().expect("released");
    }
}

#[test]
fn sentinels_that_have_tls_only_lead_to_a_primary_that_has_too_and_to_the_next_one() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    let args = [&ONLY_TLS[..], &ARGS].concat();
    let mut servers = [(); 2].map(|()| TlsServer::start(&authority, &args));
    let lines = watched(servers.each_ref().map(|it| &it.server), servers.each_ref().map(|it| it.tls_port));
    let sentinel = TlsServer::sentinel(&authority, &lines);
    knows_the_replica(&sentinel.server);
    servers.iter().for_each(|server| only_svc(&server.server, &rights()));
    let url = format!("rediss://127.0.0.1:{}?ephemeral=true", sentinel.tls_port);
    let store = RedisStore::sentinel([&url], "mymaster").expect("a good url");
    let store = store.with_tls(trusting(&authority)).with_credentials(svc);
    survives_the_primary(&store, &mut servers[0].server, &sentinel.server);
}
