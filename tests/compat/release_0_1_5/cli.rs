//! What an operator's probes and alerts learn about shards and crontabs.

use std::fs;

use taskrunner::election::{RedisStore, Shards, inspect_shards};
use taskrunner::runner::Monitor;

use crate::harness::{LIMIT, Redis, wait_for, wait_for_metrics, wait_until};

/// Its job is due only on leap days.
const CRONTAB: &str = "# taskrunner: name=backup\n0 3 29 2 * true\n";

fn wait_for_status(redis: &Redis, args: &str, status: i32) {
    wait_until(|| redis.cli(args).spawn().wait() == status);
}

fn expect_standbys(redis: &Redis, group: &str, count: usize) {
    let probe = format!("status --group {group} --check --min-standbys");
    wait_for_status(redis, &format!("{probe} {count}"), 0);
    redis.answers(&format!("{probe} {}", count + 1), 3);
}

fn metrics(redis: &Redis) -> String {
    let monitor = Monitor::new(RedisStore::open(&redis.url()).unwrap());
    wait_for(|| monitor.metrics().ok())
}

#[test]
fn a_sharded_group_has_as_many_standbys_as_it_can_lose_instances() {
    let redis = Redis::start();
    let start = |room| {
        Shards::builder(redis.url(), "example", ["a", "b"]).ttl(LIMIT).max_per_instance(room).start().unwrap()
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
    fs::write(redis.file("crontab"), CRONTAB).unwrap();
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

#[test]
fn a_group_in_which_nobody_can_hold_a_shard_fails_the_probe() {
    let redis = Redis::start();
    let _gateway =
        Shards::builder(redis.url(), "example", [""; 0]).ttl(LIMIT).candidate(false).start().unwrap();
    wait_until(|| inspect_shards(&redis.url(), "example").is_ok_and(|found| found.members.len() == 1));
    redis.answers("status --group example --check", 3);
}

#[test]
fn a_strict_crontab_passes_the_check_without_an_append_only_file() {
    let redis = Redis::with(&["--appendonly", "no"]);
    fs::write(redis.file("crontab"), CRONTAB).unwrap();
    redis.answers("check --group example", 3);

    let _machine = redis.cli("cron --group example --strict 0 --ttl 3s crontab").spawn();
    wait_for_status(&redis, "check --group example", 0);
    wait_for_status(&redis, "check --group example/backup", 0);
}
