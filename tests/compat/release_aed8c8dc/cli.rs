//! The new commands, options, exit statuses and JSON fields.

use std::fs;
use std::time::Duration;

use serde_json::json;

use super::election::candidate;
use crate::harness::{LIMIT, NUMBER, Redis, STRING, distant_interval, wait_until};

const LEASE: &str = "--group example --ttl 1h --wait 20ms";

#[test]
fn campaign_and_run_take_a_priority() {
    for (command, priority) in [("campaign LEASE --priority 3", 3), ("run LEASE --priority -2 -- true", -2)] {
        let redis = Redis::start();
        let leader = candidate(redis.url()).start().unwrap();
        leader.wait_for_leadership(LIMIT).unwrap();
        let _standby = redis.cli(command.replace("LEASE", LEASE)).spawn();
        let status = json!({"last_failure": null, "standbys": [{"priority": priority, "failed": false}]});
        redis.shows("status --group example", status);
    }
}

#[test]
fn resign_hands_over_to_the_named_standby() {
    let redis = Redis::start();
    // A leader reads the request at its next renewal.
    let leader = candidate(redis.url()).ttl(Duration::from_secs(4)).start().unwrap();
    leader.wait_for_leadership(LIMIT).unwrap();
    let next = candidate(redis.url()).name("web-2").start().unwrap();
    redis.answers("resign --group example --to nobody", 2);
    wait_until(|| redis.cli("resign --group example --to web-2").spawn().wait() == 0);
    next.wait_for_leadership(LIMIT).unwrap();
}

#[test]
fn forget_deletes_only_a_group_that_is_gone() {
    let (redis, forget) = (Redis::start(), "forget --group example");
    assert_ne!(redis.cli("forget --help").exits(0).stdout(), "");
    redis.cli(format!("{forget} --redis {}", redis.unreachable_url())).exits(1);
    redis.cli(format!("{forget} --redis nonsense://")).exits(2);

    let elector = candidate(redis.url()).start().unwrap();
    elector.wait_for_leadership(LIMIT).unwrap();
    redis.cli(forget).exits(1);
    elector.stop().unwrap();
    redis.answers(forget, 0);
    redis.cli(forget).exits(1);
}

#[test]
fn forget_connects_with_tls() {
    let Some(redis) = Redis::tls() else { return };
    let options = format!("--redis {} --tls-ca ca.pem --tls-cert cert.pem --tls-key key.pem", redis.url());
    redis.answers(&format!("run {LEASE} {options} -- true"), 0);
    redis.answers(&format!("forget --group example {options}"), 0);
}

#[test]
fn a_purge_counts_the_running_tasks() {
    let redis = Redis::start();
    redis.answers("queue dispatch mail 7 --group example", 0);
    redis.shows(
        "queue purge --group example --queue queue --state waiting --yes",
        json!({"deleted": NUMBER, "running": 0}),
    );
}

#[test]
fn run_accepts_that_commands_differ() {
    let (redis, interval) = (Redis::start(), distant_interval().as_secs());
    let _job = redis.cli(format!("run {LEASE} --every {interval}s --commands-differ -- true")).spawn();
    redis.shows("status --group example", json!({"schedule": STRING}));
}

#[test]
fn a_crontab_may_use_the_syntax_of_other_crons() {
    let redis = Redis::start();
    let crontab = "
        CRON_TZ=
        0 3 * January Monday echo names
        0 3 * * 6-0 echo weekend
        -0 3 * * * echo unlogged
        0 3 * * * -n echo quiet
        */90 * * * * echo hourly
    ";
    fs::write(redis.file("crontab"), crontab).unwrap();
    redis.cli("cron --check --commands-differ crontab").exits(0);
}

#[test]
fn a_job_starts_in_its_home_and_its_background_process_may_finish() {
    let redis = Redis::start();
    let home = redis.file("home");
    fs::create_dir(&home).unwrap();
    // The process outlasts the 3 s for which earlier releases waited.
    let job = format!("@every {}s (sleep 3.5; echo >finished) & true", distant_interval().as_secs());
    fs::write(redis.file("crontab"), format!("HOME={}\n# taskrunner: name=backup\n{job}\n", home.display()))
        .unwrap();
    let _cron = redis.cli(format!("cron crontab {LEASE}")).spawn();
    redis.shows("status --group example/backup", json!({"schedule": STRING}));
    redis.answers("job run --group example/backup", 0);
    wait_until(|| home.join("finished").exists());
    redis.shows("history --group example/backup", json!({"outcome": "succeeded"}));
}
