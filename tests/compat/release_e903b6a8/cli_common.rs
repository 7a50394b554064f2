//! What the new commands share with the old ones: help, the options that name the server, and exit statuses.

use std::fs;

use serde_json::json;

use super::cli_cron::{CRON, idle_job};
use crate::harness::{Redis, STRING, wait_until};

/// The commands that end by themselves.
const COMMANDS: [&str; 6] = [
    "problems --critical --group example/backup",
    "queue hand-over --group shop",
    "job abort --group example/backup",
    "job pause --group example/backup",
    "job resume --group example/backup",
    "job run --group example/backup",
];

#[test]
fn help_goes_to_standard_output() {
    let redis = Redis::start();
    for command in COMMANDS.into_iter().chain(["cron", "job"]) {
        for flag in ["--help", "-h"] {
            assert_ne!(redis.cli(format!("{command} {flag}")).exits(0).stdout(), "");
        }
    }
}

#[test]
fn the_exit_status_tells_an_outage_from_a_wrong_option() {
    let redis = Redis::start();
    for command in COMMANDS {
        redis.cli(format!("{command} --redis {}", redis.unreachable_url())).exits(1);
        redis.cli(format!("{command} --redis nonsense://")).exits(2);
    }
    redis.cli("queue hand-over --group unknown").exits(1);
    redis.shell("problems >/dev/full").exits(1);
}

#[test]
fn every_command_connects_with_tls() {
    let Some(redis) = Redis::tls() else { return };
    let options = format!("--redis {} --tls-ca ca.pem --tls-cert cert.pem --tls-key key.pem", redis.url());
    fs::write(redis.file("crontab"), idle_job("backup")).unwrap();
    let _cron = redis.cli(format!("{CRON} {options}")).spawn();
    redis.shows(&format!("status --group example/backup {options}"), json!({"schedule": STRING}));
    for command in ["queue dispatch mail 7 --group shop"].into_iter().chain(COMMANDS) {
        wait_until(|| redis.cli(format!("{command} {options}")).spawn().wait() == 0);
    }
}
