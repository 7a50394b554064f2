//! What a server hides counts as doubt. Doubt is dated once for the server, and not for each group or lease.

use std::time::Duration;

use harness::cluster::join;
use harness::command_line::taskrunner;
use harness::electors::{
    MS, attempts, follows, holder, key_of, leads, long_lease, patient, renews_now, side_by_side, term_of,
};
use harness::replicas::{Replicas, acknowledge, ok};
use harness::warnings::warnings;
use harness::{CAP, Proxy, Server, eventually, in_own_process, run, wait_until};
use taskrunner::election::{Elector, RedisStore, Shards};

use super::lost_lease::{CutOff, lead_and_stop, standby};
use crate::connections::imitations::{ENVOY, HIDDEN_PROMOTIONS, OLD_ENVOY, REDIS_CLOUD};
use crate::connections::logins::{rights, set_user};
use crate::connections::topologies::group_at;

const TTL: Duration = Duration::from_secs(2);

fn open(url: &str) -> RedisStore {
    RedisStore::open(url).expect("a good URL")
}

/// The URL of a new user with these permissions.
fn user(server: &Server, rights: &[&str]) -> String {
    set_user(server, "app", rights);
    format!("redis://app:app@{}", server.address())
}

fn without_info(server: &Server) -> String {
    user(server, &["~*", "&*", "+@all", "-@dangerous"])
}

fn start(store: RedisStore, group: &str) -> Elector {
    patient(Elector::builder(store, group).ttl(TTL).wait(100 * MS)).start().expect("good options")
}

/// Waits until a group leads, and returns whether its lease was parked first.
fn has_to_wait(store: RedisStore, group: &str) -> bool {
    let elector = start(store, group);
    leads(&elector);
    elector.status().counters.attempts > 1
}

#[test]
fn a_new_process_that_may_not_call_info_does_not_win_after_a_flush_and_says_why() {
    in_own_process(|| {
        let (logged, server) = (warnings(), Server::start());
        let leader = CutOff::start(&server);
        ok(&server, &["FLUSHALL"]);
        leader.outlasts(&standby(&without_info(&server)), &server);
        assert_eq!(logged.with("+info").len(), 1);
    });
}

#[test]
fn a_restart_from_a_snapshot_shows_whether_info_works_only_inside_scripts_or_only_outside() {
    side_by_side([REDIS_CLOUD, ENVOY, OLD_ENVOY], |imitation| {
        let mut server = Server::start();
        lead_and_stop(&server);
        ok(&server, &["SAVE"]);
        let leader = CutOff::start(&server);
        server.restart();
        let service = imitation.before(&server);
        leader.outlasts(&standby(&service.url()), &server);
        // The leader has asked the server directly.
        let recorded = || server.command(&["HGET", &term_of(&key_of("job")), "server"]);
        let by_leader = recorded();
        attempts(&standby(&service.url()), 2);
        assert_eq!(recorded(), by_leader);
    });
}

#[test]
fn a_long_uptime_proves_nothing_if_a_promotion_would_not_show() {
    let servers = Replicas::start(1);
    eventually(CAP, || acknowledge(&servers.master, 1).then_some(()).ok_or("the replica lags"));
    servers.cut(0);
    let leader = CutOff::start(&servers.master);
    servers.promote(0);
    let service = HIDDEN_PROMOTIONS.before(servers.replica(0));
    leader.outlasts(&standby(&service.url()), servers.replica(0));
}

#[test]
fn a_process_without_info_wins_an_existing_record_at_once() {
    let server = Server::start();
    lead_and_stop(&server);
    ok(&server, &["SWAPDB", "1", "2"]);
    assert!(!has_to_wait(open(&without_info(&server)), "job"));
}

#[test]
fn a_users_name_in_a_denial_is_not_taken_for_the_error_of_a_proxy() {
    let server = Server::start();
    lead_and_stop(&server);
    set_user(&server, "upstream", &["~*", "&*", "+@all", "-@dangerous"]);
    assert!(!has_to_wait(open(&format!("redis://upstream:upstream@{}", server.address())), "job"));
}

#[test]
#[ignore = "slow"]
fn only_the_first_new_group_waits_after_a_flush_or_a_promotion() {
    let cases: [fn(&Server) -> RedisStore; 4] = [
        |server| open(&server.plain_url()),
        |server| open(&without_info(server)),
        |server| open(&user(server, &[&rights()[..], &["+info"]].concat())),
        |server| open(&user(server, &["~app:*", "&app:*", "+@all"])).with_lease_prefix("app:"),
    ];
    let events: [&[&str]; 2] = [&["FLUSHALL"], &["REPLICAOF", "NO", "ONE"]];
    side_by_side(cases.into_iter().flat_map(|store| events.map(|event| (store, event))), |(store, event)| {
        let server = Server::start();
        ok(&server, event);
        assert!(has_to_wait(store(&server), "first"), "{event:?}");
        assert!(!has_to_wait(store(&server), "second"), "{event:?}");
    });
}

#[test]
#[ignore = "slow"]
fn each_node_of_a_cluster_dates_its_own_flush() {
    let nodes = [(); 2].map(|()| Server::with(&["--cluster-enabled", "yes"]));
    join(&nodes.each_ref().map(|node| (node, node.port())));
    let url = format!("redis-cluster://{}", nodes[0].address());
    side_by_side([0, 1], |node| {
        ok(&nodes[node], &["FLUSHALL"]);
        let [first, second] = [(); 2].map(|()| group_at(&nodes[0], node as i64).0);
        assert!(has_to_wait(open(&url), &first));
        assert!(!has_to_wait(open(&url), &second));
    });
}

#[test]
#[ignore = "slow"]
fn a_restart_from_a_snapshot_of_a_primary_with_replicas_is_dated_once() {
    let mut servers = Replicas::start(1);
    ok(&servers.master, &["SAVE"]);
    servers.master.restart();
    leads(&start(open(&servers.master.plain_url()), "first"));
    assert!(!has_to_wait(open(&servers.master.plain_url()), "second"));
}

#[test]
#[ignore = "slow"]
fn a_leader_dates_a_flush_for_other_processes() {
    let server = Server::start();
    lead_and_stop(&server);
    ok(&server, &["SWAPDB", "1", "2"]);
    let leader = start(open(&server.plain_url()), "job");
    wait_until(|| leader.status().counters.renewals > 2);
    assert!(!has_to_wait(open(&server.plain_url()), "new"));
}

#[test]
fn a_store_remembers_a_flush_if_it_may_not_record_it() {
    let server = Server::start();
    ok(&server, &["FLUSHALL"]);
    let [first, second] = ["first", "second"].map(|group| format!("~*{}*", key_of(group)));
    let store = open(&user(&server, &[&first, &second, "&*", "+@all"]));
    assert!(has_to_wait(store.clone(), "first"));
    assert!(!has_to_wait(store, "second"));
}

#[test]
fn a_new_group_on_a_busy_cache_waits_only_once() {
    let server = Server::start();
    let elector = start(open(&server.plain_url()), "job");
    // Flushes of another database change the counters as evictions do, but spare the record.
    let mut admin = server.admin();
    admin.command(&["SELECT", "1"]);
    wait_until(|| admin.command(&["FLUSHDB"]).text() == "OK" && elector.is_leader());
}

#[test]
fn renewals_and_lost_attempts_do_not_ask_who_the_server_is() {
    let server = Server::start();
    let leader = long_lease(&server.url(), "job").start().expect("good options");
    leads(&leader);
    let mut admin = server.admin();
    let before = admin.calls("info");
    renews_now(&mut admin, &leader);
    assert_eq!(admin.calls("info"), before + 1, "only this test has asked");

    let standby = standby(&server.url());
    follows(&standby);
    let before = admin.calls("info");
    attempts(&standby, 3);
    assert_eq!(admin.calls("info"), before + 1, "only this test has asked");
}

#[test]
#[ignore = "slow"]
fn many_new_shards_share_the_questions_about_their_server() {
    const SHARDS: usize = 1000;
    let server = Server::start();
    ok(&server, &["FLUSHALL"]);
    leads(&start(open(&server.plain_url()), "first"));

    let names = (0..SHARDS).map(|number| number.to_string());
    let shards = Shards::builder(server.plain_url(), "feeds", names).ttl(TTL).start().expect("good options");
    wait_until(|| shards.held().len() == SHARDS);
    let questions = server.admin().calls("info");
    assert!(questions < SHARDS as u64 / 4, "{questions} calls of INFO");
}

/// Each round trip takes over a quarter of the call limit, so not all that a new group needs fit into one call.
#[test]
#[ignore = "slow"]
fn a_new_group_on_a_distant_server_leads_without_an_error() {
    let cases: [&[&str]; 2] = [&[], &["--rename-command", "INFO", ""]];
    side_by_side(cases, |settings| {
        let server = Server::with(settings);
        ok(&server, &["FLUSHALL"]);
        let link = Proxy::to(&server);
        link.delay_replies(520 * MS);
        let mut command = taskrunner(&["run", "--group=job", "--ttl=4s", "--try", "--", "echo", "ran"]);
        let output = run(command.env("REDIS_URL", link.plain_url()));
        assert_eq!((output.status.code(), &*output.stdout), (Some(0), &b"ran\n"[..]), "{output:?}");
    });
}

/// Nothing on an open socket shows a failback.
#[test]
fn a_win_is_withdrawn_if_the_server_has_changed_since_it_was_last_asked() {
    let server = Server::start();
    let leader = long_lease(&server.url(), "job").start().expect("good options");
    leads(&leader);
    let standby = standby(&server.url());
    follows(&standby);
    let errors = standby.on_error();

    ok(&server, &["REPLICAOF", "NO", "ONE"]);
    leader.stop().expect("it releases");
    let error = errors.recv_timeout(CAP).expect("the attempt fails");
    assert!(error.to_string().contains("restarted or was promoted"), "{error}");
    attempts(&standby, 2);
    assert_eq!(standby.status().counters.promotions, 0);
    assert_eq!(holder(&mut server.admin(), standby.key()), None);
}

/// A proxy keeps the socket open while its server goes back to a snapshot, in which the lease has expired.
#[test]
fn an_expired_lease_is_not_won_before_the_server_has_been_asked_again() {
    let server = Server::start();
    let leader = CutOff::start(&server);
    let standby = standby(&server.plain_url());
    follows(&standby);
    attempts(&standby, 4);

    let (lease, term) = (standby.key(), term_of(standby.key()));
    let mut admin = server.admin();
    for command in [
        &["MULTI"][..],
        &["REPLICAOF", "NO", "ONE"],
        &["DEL", lease],
        &["HSET", &term, "until", "1"],
        &["EXEC"],
    ] {
        admin.command(command);
    }
    leader.outlasts(&standby, &server);
}

/// The record is what a flush just after a sighting leaves behind.
#[test]
fn a_record_that_was_dated_by_outdated_losses_parks_the_lease() {
    let server = Server::start();
    let key = lead_and_stop(&server);
    let now = server.command(&["TIME"]).list()[0].text().to_owned();
    server.command(&["HSET", &term_of(&key), "created", &format!("{now}000 other")]);
    let elector = standby(&server.plain_url());
    attempts(&elector, 2);
    assert!(!elector.is_leader());
}
