//! A lease on the user's own key. `tests/soak.sh prefix` also runs the other tests of the election under a prefix.

mod cluster;
mod commands;
mod hints;

use harness::electors::{LONG, MS, attempts, expect_listeners, follows, leads};
use harness::{CAP, Server, wait_until};
use taskrunner::election::{
    Builder, Elector, ErrorKind, GroupKind, RedisStore, Shards, Strict, group_status, groups, resign,
};
use taskrunner::runner::{self, Client, Monitor, TaskRunner};

use super::fencing::writes::connect;
use crate::connections::logins::set_user;

fn open(url: &str, prefix: &str) -> RedisStore {
    RedisStore::open(url).expect("a good URL").with_lease_prefix(prefix)
}

/// It makes no second attempt within a test, unless it is notified.
fn instance(store: &RedisStore, group: &str) -> Builder {
    Elector::builder(store.clone(), group).ttl(LONG).wait(LONG)
}

fn start(builder: Builder) -> Elector {
    builder.start().expect("good options")
}

fn names(store: &RedisStore) -> Vec<String> {
    let found = groups(store).expect("it answers");
    found.into_iter().map(|group| group.name.unwrap_or(group.lease.key)).collect()
}

#[test]
fn a_lock_of_any_value_and_ttl_is_respected_until_it_is_released() {
    const YEAR_MS: i64 = 365 * 24 * 3600 * 1000;
    let server = Server::start();
    let store = open(&server.url(), "app:");
    let mut redis = connect(&server.url());
    // The third looks like a parked lease, and the last is longer than any reply of ours.
    let values: [&[u8]; 5] = [b"web-1", b"", b"hold/web-1", b"\xff\0\n/", &[b'x'; 100_000]];

    for (value, years) in values.into_iter().zip([1, 1, 1, 1, 100_000_000]) {
        let ttl = years * YEAR_MS;
        redis::cmd("SET").arg(("app:leader", value, "PX", ttl)).exec(&mut redis).expect("it answers");
        let elector = start(instance(&store, "leader").wait(10 * MS));
        follows(&elector);
        attempts(&elector, 2);

        let holder = group_status(&store, "leader").expect("it answers").lease.leader.expect("a holder");
        assert_eq!(holder.token, None);
        let refusal = resign(&store, "leader").expect_err("it cannot be asked").to_string();
        assert!(refusal.contains("another program"), "{refusal}");
        assert!(server.command(&["PTTL", "app:leader"]).int() > ttl - YEAR_MS / 2);
        assert_eq!(elector.status().counters.promotions, 0);
        assert_eq!(redis::cmd("GETDEL").arg("app:leader").query(&mut redis), Ok(value.to_vec()));

        leads(&elector);
        assert_eq!(server.command(&["GET", "app:leader"]).text(), elector.id());
    }
}

#[test]
fn a_key_of_another_type_or_without_expiry_is_explained_and_never_changed() {
    let server = Server::start();
    let store = open(&server.url(), "app:");
    // Our scripts test for a replica by deleting the field with the empty name.
    server.command(&["HSET", "app:hash", "", "data"]);
    server.command(&["SET", "app:text", "data"]);

    for (group, cause) in [("hash", "not a string"), ("text", "without an expiry")] {
        for builder in [instance(&store, group), instance(&store, group).strict(Strict::replicas(0))] {
            let error = start(builder).on_error().recv_timeout(CAP).expect("an error").to_string();
            assert!(error.contains(cause) && error.contains(&format!("app:{group}")), "{error}");
            assert!(!error.contains("delete"), "{error}");
        }
        let findings = store.check(group).expect("it answers");
        let finding = findings.iter().find(|it| it.subject == "lease").expect("a finding").to_string();
        assert!(finding.contains("another lease prefix") && !finding.contains("delete"), "{finding}");
    }
    assert_eq!(server.command(&["HGET", "app:hash", ""]).text(), "data");
    assert_eq!(server.command(&["GET", "app:text"]).text(), "data");
    assert_eq!(server.command(&["PTTL", "app:text"]).int(), -1);

    let problems = Monitor::new(store).snapshot().expect("it answers").problems();
    assert!(problems.iter().any(|it| it.cause.contains("app:text without an expiry")), "{problems:?}");
}

#[test]
fn the_test_for_good_replicas_does_not_write_to_the_users_hash() {
    let servers = harness::Replicas::start(1);
    let primary = &servers.master;
    primary.command(&["HSET", "app:hash", "", "data"]);
    primary.command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    wait_until(|| primary.command(&["INFO", "replication"]).text().contains("good_slaves:1"));

    open(&primary.url(), "app:").check_settings("hash").expect("it answers");
    assert_eq!(primary.command(&["HLEN", "app:hash"]).int(), 1);
}

#[test]
fn it_does_not_matter_where_the_key_is_split() {
    let server = Server::start();
    let [whole, split] = ["", "app:"].map(|prefix| open(&server.url(), prefix));
    let first = start(instance(&split, "leader"));
    leads(&first);
    let second = start(instance(&whole, "app:leader"));
    assert_eq!(follows(&second), first.id());
    assert_eq!([names(&whole), names(&split)], [["app:leader"], ["leader"]]);

    expect_listeners(&mut server.admin(), "app:leader", 2);
    first.stop().expect("it stops");
    leads(&second);
}

#[test]
fn a_list_has_only_the_recorded_groups_under_its_own_prefix() {
    let server = Server::start();
    let mut stores =
        ["a*:", "a[b]:", "ab:", "a\\ b:", "{a}:"].map(|prefix| open(&server.url(), prefix)).to_vec();
    stores.push(RedisStore::open(&server.url()).expect("a good URL"));
    let name = |number| format!("* [{number}]/:shard:");
    let electors = Vec::from_iter(stores.iter().enumerate().map(|(at, it)| start(instance(it, &name(at)))));
    for elector in &electors {
        leads(elector);
    }
    server.command(&["SET", "ab:lock", "web-1", "EX", "600"]);
    server.command(&["HSET", "ab:{cart}:term", "name", "cart"]);
    // A forgotten group keeps only its token.
    server.command(&["HSET", "ab:lock:{ab:lock}:term", "token", "7"]);

    for (at, store) in stores.iter().enumerate() {
        assert_eq!(names(store), [name(at)]);
    }
}

#[test]
fn shards_can_have_the_name_of_a_key_with_data() {
    let server = Server::start();
    let store = open(&server.url(), "app:");
    server.command(&["RPUSH", "app:list", "data"]);
    server.command(&["SET", "app:text", "data"]);

    let running = ["list", "text"].map(|group| {
        let shards = Shards::builder(store.clone(), group, ["a"]).ttl(LONG).start().expect("good options");
        shards.wait_until_ready(CAP).expect("it joins");
        let status = group_status(&store, group).expect("it answers");
        assert_eq!((status.kind, status.lease.leader), (Some(GroupKind::Shards), None));
        assert!(store.check(group).expect("it answers").iter().all(|finding| finding.subject != "lease"));
        shards
    });
    assert_eq!(names(&store), ["list", "text"]);

    for shards in running {
        shards.stop().expect("it stops");
        Monitor::new(store.clone()).forget(shards.group()).expect("it is out of use");
    }
    assert_eq!(server.command(&["EXISTS", "app:list", "app:text"]).int(), 2);
}

#[test]
fn a_group_can_be_forgotten_after_a_rollback_and_its_key_reused() {
    let server = Server::start();
    let store = open(&server.url(), "app:");
    let monitor = Monitor::new(store.clone());
    let elector = start(instance(&store, "leader"));
    leads(&elector);
    monitor.forget("leader").expect_err("it has a leader");
    elector.stop().expect("it stops");

    server.command(&["SET", "app:leader", "web-1", "EX", "600"]);
    assert_eq!(monitor.forget("leader").expect("it is out of use"), ["its history"]);
    assert_eq!(monitor.forget("leader").expect("it is gone"), [""; 0]);
    assert_eq!(server.command(&["GETDEL", "app:leader"]).text(), "web-1");

    server.command(&["HSET", "app:leader", "name", "Ada"]);
    assert_eq!(monitor.groups().expect("it answers"), []);
    let error = group_status(&store, "leader").expect_err("it is a hash").to_string();
    assert!(error.contains("\"app:leader\" is not a string"), "{error}");
}

#[test]
fn a_group_can_be_forgotten_after_its_key_has_become_a_hash() {
    let server = Server::start();
    let store = open(&server.url(), "app:");
    leads(&start(instance(&store, "leader")));
    server.command(&["HSET", "app:leader", "name", "Ada"]);

    let monitor = Monitor::new(store);
    assert_eq!(monitor.forget("leader").expect("nobody can lead"), ["its history"]);
    assert_eq!(monitor.forget("leader").expect("it is gone"), [""; 0]);
    assert_eq!(server.command(&["HGET", "app:leader", "name"]).text(), "Ada");
}

#[test]
fn advice_on_permissions_names_the_prefix_and_can_be_followed() {
    let server = Server::start();
    let store = open(&server.url().replace("//", "//svc:svc@"), "my app*:");
    let (keys, channels) = (r"~my?app\*:*", r"&my?app\*:*");
    let rights = |granted: &[&str]| {
        set_user(&server, "svc", &[&["+@all", "resetchannels"], granted].concat());
        let findings = store.check("leader").expect("it answers");
        findings.into_iter().find(|finding| finding.subject == "rights").expect("a finding")
    };

    for (granted, missing) in [(channels, keys), (keys, channels)] {
        let finding = rights(&[granted]).to_string();
        let error = start(instance(&store, "leader")).on_error().recv_timeout(CAP).expect("an error");
        assert!(finding.contains(missing) && error.to_string().contains(missing), "{finding}\n{error}");
    }
    assert_eq!(rights(&[keys, channels]).advice, None);
}

#[test]
fn an_unusable_key_is_refused_at_the_start() {
    let server = Server::start();
    let cases = [
        ("app{", "leader", "hash tag"),
        ("app:", "a}", "hash tag"),
        ("{}", "{a}", "hash tag"),
        ("app:", "", "empty"),
        ("a", &"b".repeat(1024), "at most 1024"),
        ("a:", "{a}:term", "another group"),
        ("taskrunner:leader:", "YNEZYJZJOMFH7AD67ODHNKJNZNXYUP4P", "another group"),
    ];
    for (prefix, group, cause) in cases {
        // Other setters must keep the prefix.
        let store = open(&server.url(), prefix).with_resolver(|_, _| Ok(Vec::new()));
        let errors = [
            instance(&store, group).validate().err(),
            instance(&store, group).start().err(),
            Shards::builder(store.clone(), group, ["a"]).start().err(),
            group_status(&store, group).err(),
        ];
        for error in errors.map(|error| error.expect(cause)) {
            assert!(error.kind() == ErrorKind::Permanent && error.to_string().contains(cause), "{error}");
        }
    }
}

#[test]
fn the_task_queue_refuses_a_prefix() {
    let server = Server::start();
    let store = open(&server.url(), "");
    let runner = TaskRunner::builder(store.clone(), "shop").start().expect_err("a prefix");
    let client = Client::builder(store, "shop").connect().expect_err("a prefix");
    for error in [runner, client] {
        assert_eq!(error.kind(), runner::ErrorKind::Permanent);
        assert!(error.to_string().contains("lease prefix"), "{error}");
    }
    assert_eq!(server.command(&["DBSIZE"]).int(), 0);
}
