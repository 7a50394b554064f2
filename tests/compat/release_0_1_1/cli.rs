//! The commands that have learned about crontabs and shards, and the new kind of problem.

use std::fs;

use serde_json::json;
use taskrunner::election::{Shards, group_status};

use super::{HOUR, MOMENT};
use crate::harness::{Redis, STRING, distant_interval, wait_for, wait_until};

fn write_crontab(redis: &Redis, command: &str) {
    let job = format!("# taskrunner: name=backup\n@every {}s {command}\n", distant_interval().as_secs());
    fs::write(redis.file("crontab"), job).unwrap();
}

#[test]
fn status_checks_that_every_shard_has_a_holder() {
    let redis = Redis::start();
    let builder = || Shards::builder(redis.url(), "example", ["acme", "globex"]).ttl(HOUR).wait(MOMENT);
    let first = builder().max_per_instance(1).start().unwrap();
    wait_until(|| first.held().len() == 1);
    redis.answers("status --group example --check", 3);

    let second = builder().start().unwrap();
    wait_until(|| first.held().len() + second.held().len() == 2);
    wait_until(|| redis.cli("status --group example --check").spawn().wait() == 0);
}

#[test]
fn a_crontab_passes_the_check_and_its_job_can_be_asked_to_resign() {
    let redis = Redis::start();
    write_crontab(&redis, "true");
    // A leader reads the request at its next renewal.
    let _cron = redis.cli("cron crontab --group example --ttl 4s --wait 20ms").spawn();
    wait_until(|| redis.cli("status --group example --check").spawn().wait() == 0);

    let token = || wait_for(|| group_status(&redis.url(), "example/backup").ok()?.lease.leader?.token);
    let before = token();
    redis.answers("resign --group example/backup", 0);
    wait_until(|| token() > before);
}

#[test]
fn a_process_that_had_to_be_stopped_is_a_warning() {
    let redis = Redis::start();
    write_crontab(&redis, "setsid sleep 600 & true");
    let _cron = redis.cli("cron crontab --group example --ttl 1h --wait 20ms").spawn();
    redis.shows("status --group example/backup", json!({"schedule": STRING}));
    redis.answers("job run --group example/backup", 0);

    let problem = wait_for(|| {
        let mut problems = redis.cli("problems --format json").spawn();
        problems.wait();
        problems.json_lines().into_iter().find(|line| line["kind"] == "leftover_processes")
    });
    assert_eq!([&problem["severity"], &problem["group"]], ["warning", "example/backup"]);
    redis.shows("history --group example/backup", json!({"outcome": "succeeded"}));
}
