//! A program tests its `on_demote` hook, and an operator learns of set-ups that can lead to the wrong server.

use std::time::Duration;

use serde_json::json;
use taskrunner::election::{Demotion, Elector, Reason, RedisStore, Strict};

use crate::harness::{LIMIT, Redis, STRING, assert_json, wait_for};

const _: fn(u64, Reason) -> Demotion = Demotion::for_test;

#[test]
fn a_demotion_for_a_test_leaves_five_seconds_and_can_be_changed() {
    let mut demotion = Demotion::for_test(7, Reason::Expired);
    assert_eq!((demotion.token, demotion.reason), (7, Reason::Expired));
    assert_eq!(demotion.deadline, demotion.at + Duration::from_secs(5));

    demotion.deadline = demotion.at;
    assert_eq!(demotion.deadline.saturating_duration_since(demotion.at), Duration::ZERO);
}

/// The library and the command line both have this finding, and `check` still succeeds.
#[track_caller]
fn assert_warning(redis: &Redis, url: &str, subject: &str) {
    let store = RedisStore::open(url).unwrap();
    let finding = wait_for(|| store.check("example").ok()?.into_iter().find(|it| it.subject == subject));
    assert_eq!(finding.advice, None);

    let check = format!("check --group example --format json --redis {url}");
    let line =
        wait_for(|| redis.answers(&check, 0).json_lines().into_iter().find(|it| it["subject"] == subject));
    assert_json(&line, json!({"group": "example", "text": STRING, "advice": null}));
}

#[test]
fn a_primary_that_would_stay_writable_is_a_finding_but_no_problem() {
    let primary = Redis::with(&["--appendonly", "yes", "--replica-read-only", "no"]);
    primary.command("CONFIG SET repl-diskless-sync-delay 0");
    let replica = Redis::start();
    replica.command(&format!("REPLICAOF {}", primary.address().replace(':', " ")));
    // Without strict mode, the replica itself would be a problem.
    let builder = Elector::builder(primary.url(), "example").strict(Strict::replicas(1));
    // On a new server, strict mode first waits for a ttl.
    let elector = builder.ttl(Duration::from_secs(1)).start().unwrap();
    elector.wait_for_leadership(LIMIT).unwrap();
    assert_warning(&primary, &primary.url(), "read_only");
}

#[test]
fn seeds_of_different_clusters_are_a_finding_but_no_problem() {
    let seeds = [Redis::cluster(), Redis::cluster()];
    for seed in &seeds {
        seed.command("CONFIG SET appendonly yes");
    }
    let url = format!("redis-cluster://{},{}", seeds[0].address(), seeds[1].address());
    assert_warning(&seeds[0], &url, "seeds");
}
