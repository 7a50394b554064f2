//! Shards on real servers.

use crossbeam_channel::unbounded;
use harness::command_line::taskrunner;
use harness::electors::{LONG, MS, SAFE_TTL, beside, key_of, leads, long_lease, store_at};
use harness::{CAP, Cluster, Proxy, Sentinels, Server, eventually, prefix, run, wait_until};
use serde_json::{Value, json};
use taskrunner::election::{ErrorKind, Fence, Leadership, Operation, Shards, ShardsBuilder, Strict};

use crate::election::following::{RELEASED, login};

/// No periodic heartbeat is due within a test, so every move needs a notification.
fn feeds(url: &str, count: usize) -> ShardsBuilder {
    Shards::builder(store_at(url), "feeds", (0..count).map(|it| format!("feed {{{it}}}"))).ttl(10 * LONG)
}

fn start(builder: ShardsBuilder) -> Shards {
    builder.start().expect("valid options")
}

fn membership_key() -> String {
    beside(&key_of("feeds"), "shards")
}

#[track_caller]
fn hold(instances: &[&Shards], each: usize) {
    eventually(CAP, || {
        let shares: Vec<_> = instances.iter().map(|it| it.held().len()).collect();
        if shares.iter().all(|share| *share == each) { Ok(()) } else { Err(shares) }
    });
}

/// Two instances share the shards before a fault, and the record and the leases work again after it.
fn share_across(builder: impl Fn() -> ShardsBuilder, fault: impl FnOnce()) {
    let join = || start(builder().ttl(800 * MS).wait(100 * MS));
    let one = join();
    hold(&[&one], 10);
    let two = join();
    hold(&[&one, &two], 5);
    fault();
    for name in ["new", "newer"] {
        assert!(one.add(name).expect("valid") && two.add(name).expect("valid"));
    }
    hold(&[&one, &two], 6);
}

#[test]
#[ignore = "slow"]
fn shards_survive_a_failover_of_a_cluster() {
    let mut cluster = Cluster::start();
    let url = cluster.url();
    share_across(|| feeds(&url, 10), || cluster.kill(cluster.master_of(cluster.slot(&membership_key()))));
}

#[test]
#[ignore = "slow"]
fn shards_survive_a_failover_by_sentinels() {
    let mut sentinels = Sentinels::start();
    let url = sentinels.url();
    share_across(|| feeds(&url, 10), || sentinels.kill(sentinels.master()));
}

#[test]
fn strict_shards_survive_a_restart_without_data() {
    let mut server = Server::start();
    let url = server.url();
    share_across(|| feeds(&url, 10).strict(Strict::replicas(0)), || server.restart());
}

#[test]
fn shards_are_shared_without_permission_for_notifications() {
    let server = Server::start();
    let url = login(&server, "quiet", &format!("{RELEASED} -publish -subscribe"));
    share_across(|| feeds(&url, 10), || _ = server.command(&["DEL", &membership_key()]));
}

#[test]
#[ignore = "slow"]
fn many_shards_move_over_three_connections_under_the_minimal_acl_beside_an_election() {
    let server = Server::start();
    let (proxy, url) = (Proxy::to(&server), login(&server, "leases", RELEASED));
    let elector = long_lease(&url, "feeds").start().expect("valid options");
    let leadership = leads(&elector);
    // A stop that awaits callbacks may take the grace period for its 600 releases, and not only two call limits.
    let patient = |url: &str| feeds(url, 600).grace_period(CAP).wait_for_callbacks(true).on_demote(|_, _| {});
    let one = start(patient(&url));
    hold(&[&one], 600);
    let two = start(patient(&url.replace(&server.address().to_string(), &proxy.address().to_string())));
    eventually(CAP, || two.metrics().contains("shard_members{name=\"feeds\"} 2").then_some(()).ok_or(()));
    one.stop().expect("a clean stop");
    hold(&[&two], 600);
    eventually(CAP, || Some(proxy.traffic().open).filter(|open| *open != 3).map_or(Ok(()), Err));
    assert_eq!(server.command(&["HLEN", &membership_key()]).int(), 4, "outdated texts are deleted");
    two.stop().expect("a clean stop");
    assert_eq!(server.command(&["EXISTS", &membership_key()]).int(), 0);
    assert!(leadership.is_valid());
}

#[test]
fn each_shard_fences_its_own_writes() {
    let server = Server::start();
    let shards = start(feeds(&server.url(), 2));
    hold(&[&shards], 2);
    assert_eq!(server.command(&["EXISTS", &beside(shards.hash_tag(), "shards")]).int(), 1);
    let held = shards.held();
    shards.remove("feed {0}").expect("it runs");
    hold(&[&shards], 1);
    let mut connection = redis::Client::open(prefix::unrestricted(&server.url()))
        .and_then(|it| it.get_connection())
        .expect("it connects");
    let written = held
        .values()
        .map(|term| Fence::by_lease(term).exec(&mut connection, &["n"], redis::pipe().incr("n", 1)));
    assert_eq!(
        Vec::from_iter(written.map(|it| it.map_err(|error| error.kind()))),
        [Err(ErrorKind::NotLeading), Ok(())]
    );
}

#[test]
fn a_membership_key_of_the_wrong_type_is_reported_and_left_alone() {
    let (server, key) = (Server::start(), membership_key());
    server.command(&["SET", &key, "other"]);
    let (sender, errors) = unbounded();
    let shards = start(
        feeds(&server.url(), 1).on_error(move |shard, error| _ = sender.send((shard.is_some(), error))),
    );
    let (names_shard, error) = errors.recv_timeout(CAP).expect("an error");
    assert_eq!(
        (names_shard, error.kind(), error.operation()),
        (false, ErrorKind::Permanent, Some(Operation::Register))
    );
    assert!(error.to_string().contains(&key), "{error}");
    assert_eq!(server.command(&["GETDEL", &key]).text(), "other");
    hold(&[&shards], 1);
}

#[test]
fn the_command_shows_who_holds_what_to_a_read_only_user() {
    let server = Server::start();
    let url = login(&server, "reader", "+eval +get +pttl +hmget +time");
    let show = |flag| {
        let output = run(&mut taskrunner(&["shards", "--redis", &url, "--group", "feeds", flag]));
        (output.status.code(), String::from_utf8(output.stdout).expect("text"))
    };
    assert_eq!(show("--check"), (Some(3), "no instance is sharing shards in group \"feeds\"\n".to_owned()));
    let gateway = start(feeds(&server.url(), 0).candidate(false));
    gateway.wait_until_ready(CAP).expect("ready");
    assert_eq!(show("--check").0, Some(3), "a gateway runs no shard");
    gateway.stop().expect("a clean stop");
    let one = start(feeds(&server.url(), 2).name("web 1").metadata("one:80").max_per_instance(1));
    hold(&[&one], 1);
    let found = eventually(CAP, || {
        let found: Value = serde_json::from_str(&show("--format=json").1).expect("JSON");
        let members = json!([{"id": one.id(), "candidate": true, "known": 2, "held": 1, "failing": false}]);
        if found["members"] == members { Ok(found) } else { Err(found) }
    });
    let shard =
        |at: usize| json!(["name", "holder", "token", "metadata"].map(|field| &found["shards"][at][field]));
    assert_eq!(shard(0), json!(["feed {0}", one.id(), one.held()["feed {0}"].token(), "one:80"]));
    assert_eq!(shard(1), json!(["feed {1}", null, null, null]));
    let (status, text) = show("--check");
    assert_eq!(status, Some(3));
    assert!(
        text.contains(&format!("feed {{0}}  {}", one.id())) && text.contains("feed {1}  nobody"),
        "{text}"
    );
    let two = start(feeds(&server.url(), 2));
    hold(&[&two], 1);
    assert_eq!(show("--check").0, Some(0));
}

#[test]
fn work_that_passes_on_the_end_of_another_term_has_failed() {
    let (server, other, (errors, reported)) = (Server::start(), Leadership::for_test(1), unbounded());
    other.step_down();
    let builder = feeds(&server.url(), 1).lead(move |_, _| Ok(other.check()?));
    let _shards = start(builder.on_error(move |_, error| _ = errors.send(error.kind())));
    assert_eq!(reported.recv_timeout(CAP), Ok(ErrorKind::Failed));
}

#[test]
fn waiting_fails_at_once_with_a_wrong_password_or_a_missing_permission() {
    let server = Server::start();
    let url = login(&server, "leases", &format!("{RELEASED} -set"));
    for (url, operation) in [(url.replace('@', "wrong@"), Operation::Register), (url, Operation::Acquire)] {
        let shards = start(feeds(&url, 2));
        let error = shards.wait_until_ready(CAP).expect_err("it is refused");
        assert_eq!((error.kind(), error.operation()), (ErrorKind::Permanent, Some(operation)), "{error}");
        assert!(shards.status().last_error.is_some_and(|(error, _)| error.kind() == ErrorKind::Permanent));
    }
}

#[test]
#[ignore = "slow"]
fn an_instance_whose_work_keeps_failing_is_reported_everywhere() {
    let (server, (errors, reported)) = (Server::start(), unbounded());
    let builder = || feeds(&server.url(), 8).ttl(500 * MS).wait(200 * MS);
    let _healthy = start(builder().ttl(SAFE_TTL));
    let broken = builder().name("canary").lead(|_, _| Err("as planned".into()));
    let broken = start(broken.on_error(move |shard, error| _ = errors.send((shard.is_none(), error))));
    let of_group = std::iter::from_fn(|| reported.recv_timeout(CAP).ok()).take(1000);
    let mut failures =
        of_group.filter(|(is_of_group, error)| *is_of_group && error.kind() == ErrorKind::Failed);
    assert!(failures.next().expect("a report").1.to_string().contains("keeps failing"));
    wait_until(|| broken.health().is_err_and(|error| error.kind() == ErrorKind::Failed));
    wait_until(|| broken.metrics().contains("leader_election_shard_work_failing{name=\"feeds\"} 1"));
    eventually(CAP, || {
        let output =
            run(&mut taskrunner(&["shards", "--redis", &server.url(), "--group", "feeds", "--check"]));
        let text = String::from_utf8(output.stdout).expect("text");
        let is_named = text.lines().any(|line| line.starts_with("canary/") && line.contains(" failing "));
        if is_named && !text.contains("nobody") && output.status.code() == Some(3) {
            Ok(())
        } else {
            Err(text)
        }
    });
}
