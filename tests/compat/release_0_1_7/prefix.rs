//! Leases on the user's own keys.

use std::fs;
use std::time::Duration;

use serde_json::json;
use taskrunner::election::{Elector, RedisStore, Shards, once_per};
use taskrunner::runner::{Client, ErrorKind};

use crate::harness::{Browser, LIMIT, NUMBER, Redis, local_address, wait_for, wait_until};

fn prefixed(args: &str) -> String {
    format!("{args} --lease-prefix app:")
}

#[test]
fn an_elector_follows_an_old_lock_and_then_takes_its_key() {
    let redis = Redis::start();
    let store = RedisStore::open(&redis.url()).unwrap();
    for (prefix, group) in [("app:", "leader"), ("", "app:leader")] {
        redis.command("SET app:leader web-1 EX 3600");
        let builder = Elector::builder(store.clone().with_lease_prefix(prefix), group);
        let elector = builder.ttl(LIMIT).wait(Duration::from_millis(10)).start().unwrap();
        assert_eq!(elector.key(), "app:leader");
        assert_eq!(wait_for(|| elector.status().leader).token, None);
        assert!(!elector.is_leader());

        redis.command("DEL app:leader");
        elector.wait_for_leadership(LIMIT).unwrap();
        assert_eq!(redis.command("SETNX app:leader web-1"), Some(0));
    }
}

#[test]
fn a_user_needs_only_the_keys_and_channels_of_the_prefix() {
    let redis = Redis::start();
    redis.command("ACL SETUSER app on >secret resetchannels ~app:* &app:* +@all");
    let url = format!("redis://app:secret@{}", redis.address());
    let store = RedisStore::open(&url).unwrap().with_lease_prefix(String::from("app:"));

    wait_until(|| matches!(once_per(&store, "backup", 100 * LIMIT, |_| Ok(())), Ok(Some(_))));
    let shards = Shards::builder(store, "feeds", ["a"]).ttl(LIMIT).start().unwrap();
    wait_until(|| shards.held().len() == 1);
    redis.answers(&prefixed(&format!("shards --group feeds --check --redis {url}")), 0);
}

#[test]
fn unusable_keys_and_the_task_queue_are_refused() {
    let redis = Redis::start();
    let store = RedisStore::open(&redis.url()).unwrap().with_lease_prefix("app:");
    assert!(Elector::builder(store.clone(), "{}").start().is_err());
    assert_eq!(Client::builder(store, "example").connect().unwrap_err().kind(), ErrorKind::Permanent);
    for args in ["queue stats --group example", "check --tasks"] {
        redis.cli(prefixed(args)).exits(2);
    }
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

    let address = local_address();
    let _dashboard = redis.cli(prefixed(&format!("dashboard --listen {address}"))).spawn();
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
    // It is due only on leap days.
    fs::write(redis.file("crontab"), "# taskrunner: name=backup\n0 3 29 2 * true\n").unwrap();
    let _cron = redis.cli(prefixed("cron crontab --group jobs --ttl 1h --wait 20ms")).spawn();
    wait_until(|| redis.cli(prefixed("job run --group jobs/backup")).spawn().wait() == 0);
    redis.shows(&prefixed("history --group jobs/backup"), json!({"outcome": "succeeded"}));
}
