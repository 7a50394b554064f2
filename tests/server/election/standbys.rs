//! The list of a group's standbys.

mod commands;

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use harness::electors::{
    LONG, MS, attempts, expect_listeners, follows, key_of, leads, patient, settles, store_at, term_of,
};
use harness::{Reply, Server, wait_until};
use taskrunner::election::{
    Builder, Elector, GroupKind, GroupStatus, LeaseStore, MemoryStore, RedisStore, Standby, Strict,
    group_status, groups,
};

use crate::connections::logins::{rights, set_user};

const GROUP: &str = "api";
/// Text that must not become a line, a label, markup or a terminal command.
pub(crate) const ODD: &str = "a \"b\"\\\n1 2 <script>\u{1b}[2J";
const SHORT_TTL: Duration = Duration::from_millis(200);

fn open(server: &Server) -> RedisStore {
    store_at(&server.url())
}

fn as_user(server: &Server, user: &str, rights: &[&str]) -> RedisStore {
    set_user(server, user, rights);
    store_at(&server.url().replace("//", &format!("//{user}:{user}@")))
}

/// It makes no further attempt unless it is notified, and its entry outlasts the test.
fn instance(store: &(impl LeaseStore + Clone), name: &str) -> Builder {
    Elector::builder(store.clone(), GROUP).name(name).ttl(LONG).wait(LONG).jitter(Duration::ZERO)
}

fn leader(store: &(impl LeaseStore + Clone)) -> Elector {
    let elector = instance(store, "leader").start().expect("good options");
    leads(&elector);
    elector
}

fn follower(builder: Builder) -> Elector {
    let elector = builder.start().expect("good options");
    follows(&elector);
    elector
}

fn status(store: &impl LeaseStore) -> GroupStatus {
    group_status(store, GROUP).expect("readable")
}

fn names(store: &impl LeaseStore) -> Vec<String> {
    status(store).standbys.iter().map(|standby| standby.name().unwrap_or(&standby.id).to_owned()).collect()
}

/// The fields of the term key that begin with this prefix.
fn stored(server: &Server, prefix: &str) -> BTreeSet<String> {
    let fields = server.command(&["HKEYS", &term_of(&key_of(GROUP))]);
    fields.list().iter().map(Reply::text).filter(|it| it.starts_with(prefix)).map(str::to_owned).collect()
}

fn follows_a_handover(store: &(impl LeaseStore + Clone)) {
    let first = leader(store);
    assert_eq!(status(store).standbys, []);
    let plain = follower(instance(store, "web 3"));
    let odd = follower(instance(store, "eu/web 2").metadata(ODD));
    let found = status(store).standbys;
    let found: Vec<_> = found.iter().map(|it| (&*it.id, it.name(), it.metadata.as_deref())).collect();
    assert_eq!(found, [(odd.id(), Some("eu/web 2"), Some(ODD)), (plain.id(), Some("web 3"), None)]);

    plain.set_candidate(false).expect("drained");
    first.stop().expect("released");
    leads(&odd);
    // The entry of a drained instance stays until it expires.
    assert_eq!(names(store), ["web 3"]);
}

#[test]
fn standbys_are_listed_until_they_lead_under_the_minimal_acl_and_in_memory() {
    follows_a_handover(&as_user(&Server::start(), "svc", &rights()));
    follows_a_handover(&MemoryStore::new());
}

#[test]
fn a_read_only_user_without_the_servers_time_sees_standbys() {
    let server = Server::start();
    let _electors = [leader(&open(&server)), follower(instance(&open(&server), "web"))];
    assert_eq!(names(&as_user(&server, "reader", &["~*", "+eval", "+get", "+pttl", "+hmget"])), ["web"]);
}

#[test]
fn a_standby_sends_one_script_for_each_attempt_and_keeps_one_entry() {
    let server = Server::start();
    server.command(&["SET", &key_of(GROUP), "GO", "PX", "120000"]);
    let standby = follower(instance(&open(&server), "web").wait(10 * MS));
    attempts(&standby, 5);
    standby.stop().expect("it holds nothing");
    assert_eq!(server.admin().scripts(), standby.status().counters.attempts);
    assert_eq!(Vec::from_iter(stored(&server, "")), ["kind", "name", "standby:0"]);
}

fn drops_a_dead_standby(store: &(impl LeaseStore + Clone)) -> Elector {
    let leader = leader(store);
    let standby = follower(patient(instance(store, "dead")).ttl(SHORT_TTL).wait(SHORT_TTL));
    wait_until(|| names(store) == ["dead"]);
    standby.stop().expect("it holds nothing");
    wait_until(|| {
        let GroupStatus { standbys, now, .. } = status(store);
        assert!(standbys.iter().all(|it| now < it.last_seen + 2 * SHORT_TTL), "{standbys:?} at {now:?}");
        standbys.is_empty()
    });
    leader
}

#[test]
fn a_dead_standby_disappears_within_two_ttls_and_the_next_attempt_deletes_its_entry() {
    _ = drops_a_dead_standby(&MemoryStore::new());
    let server = Server::start();
    drops_a_dead_standby(&open(&server)).stop().expect("released");
    let _next = leader(&open(&server));
    assert_eq!(stored(&server, "standby"), BTreeSet::new());
}

#[test]
fn a_long_wait_does_not_keep_a_dead_standby_beyond_the_lease() {
    let server = Server::start();
    server.command(&["SET", &key_of(GROUP), "GO", "PX", &LONG.as_millis().to_string()]);
    let _standby = follower(instance(&open(&server), "web").wait(100 * LONG));
    let entry = server.command(&["HGET", &term_of(&key_of(GROUP)), "standby:0"]);
    let lifetime: u64 = entry.text().split(' ').nth(1).and_then(|it| it.parse().ok()).expect("a lifetime");
    assert!(Duration::from_millis(lifetime) <= 2 * LONG, "{entry:?}");
}

#[test]
fn a_standby_stays_listed_between_attempts_that_are_many_of_its_ttls_apart() {
    let leases: [&[&str]; 4] = [&["GO", "PX", "120000"], &["hold/other", "PX", "120000"], &["endless"], &[]];
    let servers = leases.map(|lease| {
        let server = Server::start();
        let mut builder = patient(instance(&open(&server), "web")).ttl(SHORT_TTL);
        if lease.is_empty() {
            // It parks the lease itself.
            builder = builder.strict(Strict::replicas(0).longest_ttl(LONG));
        } else {
            server.command(&[&["SET", &key_of(GROUP)], lease].concat());
        }
        (builder.start().expect("good options"), server)
    });
    let memory = MemoryStore::new();
    let _electors = [leader(&memory), follower(patient(instance(&memory, "web")).ttl(SHORT_TTL))];
    servers.iter().for_each(|(_, server)| wait_until(|| names(&open(server)) == ["web"]));
    thread::sleep(3 * SHORT_TTL);
    for (lease, (_, server)) in leases.iter().zip(&servers) {
        assert_eq!(names(&open(server)), ["web"], "{lease:?}");
    }
    assert_eq!(names(&memory), ["web"]);
}

fn lists_the_first_thirty_two(store: &(impl LeaseStore + Clone)) -> Vec<Elector> {
    let mut electors = vec![leader(store)];
    // Later ones sort first, and all texts have the largest size.
    let all: Vec<String> = (0..Standby::MAX_LISTED + 2).rev().map(|it| format!("{it:0256}")).collect();
    electors.extend(all.iter().map(|name| follower(instance(store, name).metadata("m".repeat(1024)))));
    assert!(names(store).iter().eq(all[..32].iter().rev()), "{:?}", names(store));
    electors
}

#[test]
fn at_most_thirty_two_are_stored_and_a_freed_slot_goes_to_another() {
    lists_the_first_thirty_two(&MemoryStore::new());
    let server = Server::start();
    let store = open(&server);
    let electors = lists_the_first_thirty_two(&store);
    let (before, mut admin) = (names(&store), server.admin());
    // Every follower makes another attempt.
    expect_listeners(&mut admin, electors[0].key(), 35);
    settles(&mut admin, &electors[34]);
    assert_eq!((names(&store), stored(&server, "standby").len()), (before.clone(), 32));

    electors[1].stop().expect("it holds nothing");
    server.command(&["HSET", &term_of(electors[0].key()), "standby:0", "1 1 expired"]);
    settles(&mut admin, &electors[34]);
    let after = names(&store);
    assert!(after.len() == 32 && after[1..] == before[..31], "{after:?}");
}

#[test]
fn observers_and_drained_instances_are_not_recorded() {
    let server = Server::start();
    let store = open(&server);
    let _leader = leader(&store);
    let _drained = follower(instance(&store, "drained").candidate(false));
    let observer = instance(&store, "observer").observe().expect("good options");
    wait_until(|| observer.leader().is_some());
    assert_eq!(stored(&server, "standby"), BTreeSet::new());
}

#[test]
fn a_standby_names_the_group_of_a_go_leader_but_never_changes_its_kind() {
    let server = Server::start();
    let store = open(&server);
    server.command(&["SET", &key_of(GROUP), "GO", "PX", "120000"]);
    let _first = follower(instance(&store, "web"));
    let listed = || {
        let group = groups(&store).expect("readable").remove(0);
        (group.name, group.kind, group.standbys.len())
    };
    assert_eq!(listed(), (Some(GROUP.to_owned()), Some(GroupKind::Election), 1));
    server.command(&["HSET", &term_of(&key_of(GROUP)), "kind", "queue"]);
    let second = instance(&store, "web").start().expect("good options");
    second.wait_for_leadership(None).expect_err("the group is a task runner's");
    assert_eq!(listed().1, Some(GroupKind::Queue));
}

#[test]
fn a_clock_that_was_set_back_keeps_no_dead_standby_and_a_small_step_hides_none() {
    let server = Server::start();
    let store = open(&server);
    let leader = leader(&store);
    let now = status(&store).now.duration_since(UNIX_EPOCH).expect("after 1970");
    let entry =
        |ahead: Duration, id: &str| format!("{} {} {id}", (now + ahead).as_millis(), LONG.as_millis());
    let (near, far) = (entry(LONG / 2, "near"), entry(10 * LONG, "far"));
    server.command(&["HSET", &term_of(leader.key()), "standby:4", &near, "standby:5", &far]);
    assert_eq!(names(&store), ["near"]);
    let _standby = follower(instance(&store, "web"));
    assert_eq!(Vec::from_iter(stored(&server, "standby")), ["standby:0", "standby:4"]);
}

#[test]
fn damaged_entries_are_replaced_and_do_not_stop_the_election() {
    let server = Server::start();
    let store = open(&server);
    let first = leader(&store);
    let junk = ["", "x y z", "-3 5 a", "1e400 nan a", "1 2", "\n", "18446744073709551615 1 a", "0.5 9 a"];
    for (slot, junk) in junk.iter().cycle().take(32).enumerate() {
        server.command(&["HSET", &term_of(first.key()), &format!("standby:{slot}"), junk]);
    }
    assert_eq!(status(&store).standbys, []);
    let standby = follower(instance(&store, "web"));
    assert_eq!((names(&store), stored(&server, "standby").len()), (vec!["web".to_owned()], 1));
    first.stop().expect("released");
    leads(&standby);
}

#[test]
fn a_demoted_leader_becomes_a_standby_and_the_list_recovers_from_lost_data() {
    let server = Server::start();
    let store = open(&server);
    let old = instance(&store, "old").wait(10 * MS).start().expect("good options");
    leads(&old);
    let new = follower(instance(&store, "new"));
    old.set_candidate(false).expect("released");
    leads(&new);
    old.set_candidate(true).expect("it runs");
    wait_until(|| names(&store) == ["old"]);
    server.command(&["DEL", &term_of(old.key())]);
    wait_until(|| names(&store) == ["old"]);
}
