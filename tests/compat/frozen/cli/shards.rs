//! What the commands and probes say about shards, and about the standbys of shards and crontabs.

use std::fs;

use serde_json::json;
use taskrunner::election::{RedisStore, Shards, inspect_shards};
use taskrunner::runner::Monitor;

use crate::frozen::setup::jobs::idle_job;
use crate::frozen::setup::member;
use crate::harness::{LIMIT, NUMBER, Redis, STRING, wait_for, wait_for_metrics, wait_until};

fn expect_standbys(redis: &Redis, group: &str, count: usize) {
    let probe = format!("status --group {group} --check --min-standbys");
    redis.wait_for_status(format!("{probe} {count}"), 0);
    redis.answers(&format!("{probe} {}", count + 1), 3);
}

fn metrics(redis: &Redis) -> String {
    let monitor = Monitor::new(RedisStore::open(&redis.url()).expect("a valid URL"));
    wait_for(|| monitor.metrics().ok())
}

#[test]
fn the_command_shows_who_holds_each_shard() {
    let redis = Redis::start();
    let check = || redis.cli("shards --group example --check").spawn().wait();
    wait_until(|| check() == 3);
    let shards = member(redis.url(), &["acme"]).name("web").metadata("web:8080").max_per_instance(1);
    let shards = shards.start().expect("valid options");
    let token = wait_for(|| shards.leadership("acme")).token();
    assert!(shards.id().starts_with("web/"));
    wait_until(|| check() == 0);

    shards.add("globex").expect("a valid name");
    let found = redis.shows(
        "shards --group example",
        json!({
            "group": "example",
            "members": [{"id": shards.id(), "candidate": true, "known": 2, "held": NUMBER, "failing": false}],
            "shards": [
                {
                    "name": "acme", "key": STRING, "holder": shards.id(), "token": token,
                    "metadata": "web:8080", "remaining_ms": NUMBER,
                },
                {"name": "globex", "holder": null, "token": null, "metadata": null, "remaining_ms": null},
            ],
        }),
    );
    assert!(
        found["shards"][0]["key"].as_str().expect("a string").contains(&format!("{{{}}}", shards.hash_tag()))
    );
    wait_until(|| check() == 3);
    redis.shows("groups", json!({"group": "example", "kind": "shards"}));
}

#[test]
fn status_checks_that_every_shard_has_a_holder() {
    let redis = Redis::start();
    let builder = || member(redis.url(), &["acme", "globex"]);
    let first = builder().max_per_instance(1).start().expect("valid options");
    wait_until(|| first.held().len() == 1);
    redis.answers("status --group example --check", 3);

    let second = builder().start().expect("valid options");
    wait_until(|| first.held().len() + second.held().len() == 2);
    redis.wait_for_status("status --group example --check", 0);
}

#[test]
fn a_group_in_which_nobody_can_hold_a_shard_fails_the_probe() {
    let redis = Redis::start();
    let _gateway = Shards::builder(redis.url(), "example", [""; 0])
        .ttl(LIMIT)
        .candidate(false)
        .start()
        .expect("valid options");
    wait_until(|| inspect_shards(&redis.url(), "example").is_ok_and(|found| found.members.len() == 1));
    redis.answers("status --group example --check", 3);
}

#[test]
fn a_sharded_group_has_as_many_standbys_as_it_can_lose_instances() {
    let redis = Redis::start();
    let start = |room| {
        Shards::builder(redis.url(), "example", ["a", "b"])
            .ttl(LIMIT)
            .max_per_instance(room)
            .start()
            .expect("valid options")
    };
    let _first = start(2);
    expect_standbys(&redis, "example", 0);
    assert!(!metrics(&redis).contains("taskrunner_group_standbys{"));

    let _others = [start(1), start(1)];
    expect_standbys(&redis, "example", 1);
    wait_for_metrics(|| metrics(&redis), "taskrunner_group_standbys 1");
    redis.answers("resign --group example --to nobody", 2);
}

#[test]
fn a_second_machine_is_a_standby_for_a_crontab_and_its_job() {
    let redis = Redis::start();
    fs::write(redis.file("crontab"), idle_job("backup")).expect("a writable directory");
    let mut machines = Vec::new();
    for standbys in 0..2 {
        machines.push(redis.cli("cron --group example crontab").spawn());
        for group in ["example", "example/backup"] {
            expect_standbys(&redis, group, standbys);
            wait_for_metrics(
                || metrics(&redis),
                &format!("taskrunner_group_standbys{{name=\"{group}\"}} {standbys}"),
            );
        }
    }
}
