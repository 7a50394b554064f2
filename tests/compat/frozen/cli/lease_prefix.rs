//! `--lease-prefix`, which puts leases on the user's own keys.

use std::fs;

use serde_json::json;
use taskrunner::election::RedisStore;

use crate::frozen::setup::jobs::idle_job;
use crate::frozen::setup::member;
use crate::harness::{Browser, NUMBER, Redis, http_address, wait_until};

fn prefixed(args: &str) -> String {
    format!("{args} --lease-prefix app:")
}

#[test]
fn status_shows_the_lock_of_another_program() {
    let redis = Redis::start();
    let status = prefixed("status --group leader");
    redis.command("SET app:leader web-1 EX 3600");
    redis.shows(&status, json!({"key": "app:leader", "holder": "web-1", "token": null}));
    redis.command("PERSIST app:leader");
    redis.shows(&status, json!({"holder": "another program"}));
    redis.answers(&format!("{status} --check"), 3);
}

#[test]
fn a_command_is_run_inspected_and_forgotten() {
    let redis = Redis::start();
    redis.cli(prefixed("run --group backup --ttl 1h")).script("true").exits(0);
    redis.shows(&prefixed("history --group backup"), json!({"outcome": "succeeded"}));
    redis.shows(&prefixed("groups"), json!({"group": "backup"}));
    redis.answers(&prefixed("problems --critical --group backup"), 0);
    // The server has no append-only file.
    redis.answers(&prefixed("check --group backup"), 3);

    let address = http_address();
    let _dashboard = redis.cli(prefixed(&format!("dashboard --no-auth --listen {address}"))).spawn();
    Browser::new(&address).sees("", 200, "backup");

    assert_eq!(redis.command("EXISTS app:backup:{app:backup}:term"), Some(1));
    redis.answers(&prefixed("forget --group backup"), 0);
    assert!(redis.answers(&prefixed("groups --format json"), 0).json_lines().is_empty());
}

#[test]
fn a_candidate_leads_and_is_asked_to_resign() {
    let redis = Redis::start();
    let mut campaign = redis.cli(prefixed("campaign --group leader --ttl 1h --format json")).spawn();
    campaign.prints(json!({"event": "started", "key": "app:leader"}));
    campaign.prints(json!({"event": "promoted", "token": NUMBER}));
    wait_until(|| {
        redis.cli(prefixed("resign --group leader --timeout 20ms")).spawn().wait();
        redis.command("HEXISTS app:leader:{app:leader}:term resign") == Some(1)
            || campaign.stdout().contains("demoted")
    });
}

#[test]
fn a_crontabs_job_runs_on_request() {
    let redis = Redis::start();
    fs::write(redis.file("crontab"), idle_job("backup")).expect("a writable directory");
    let _cron = redis.cli(prefixed("cron crontab --group jobs --ttl 1h --wait 20ms")).spawn();
    redis.wait_for_status(prefixed("job run --group jobs/backup"), 0);
    redis.shows(&prefixed("history --group jobs/backup"), json!({"outcome": "succeeded"}));
}

#[test]
fn a_user_needs_only_the_keys_and_channels_of_the_prefix() {
    let redis = Redis::start();
    redis.command("ACL SETUSER app on >secret resetchannels ~app:* &app:* +@all");
    let url = format!("redis://app:secret@{}?ephemeral=true", redis.address());
    let store = RedisStore::open(&url).expect("a valid URL").with_lease_prefix("app:");
    let _shards = member(store, &["acme"]).start().expect("valid options");
    redis.wait_for_status(prefixed(&format!("shards --group example --check --redis {url}")), 0);
}

#[test]
fn the_commands_of_the_task_queue_refuse_a_prefix() {
    let redis = Redis::start();
    for args in ["queue stats --group example", "check --tasks"] {
        redis.cli(prefixed(args)).exits(2);
    }
}
