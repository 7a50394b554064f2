//! An operator manages stored schedules, and logs a job's runs.

use serde_json::json;

use crate::harness::{Browser, NUMBER, Redis, assert_json, local_address, wait_until};

const SCHEDULES: &str = "queue schedules --group example";

fn set(redis: &Redis, name: &str) {
    redis.answers(&format!("{SCHEDULES} set {name} --task report --every 1h"), 0);
}

#[test]
fn set_stores_a_schedule_and_then_changes_only_what_it_is_given() {
    let redis = Redis::start();
    let set = |options| format!("{SCHEDULES} set acme --format json {options}");
    assert_json(
        &redis.answers(&set("--queue reports --task report --every 30s"), 0).json(),
        json!({"name": "acme", "timing": "every 30s", "next_us": NUMBER, "last_us": null, "paused": false,
            "missed": "once", "task": "report", "payload": null, "queue": "reports", "stored": true}),
    );

    let cron = set("--zone Asia/Tokyo --payload -7 --missed skip");
    wait_until(|| redis.cli(&cron).option("--cron", "0 8 * * *").spawn().wait() == 0);
    for (options, missed) in [("", "skip"), ("--missed all", "all"), ("--missed once", "once")] {
        assert_json(
            &redis.answers(&set(options), 0).json(),
            json!({"timing": "0 8 * * * Asia/Tokyo", "payload": -7, "missed": missed, "queue": "reports"}),
        );
    }
    for action in ["pause", "resume", "run"] {
        let done = redis.answers(&format!("{SCHEDULES} {action} acme --format json"), 0);
        assert_json(&done.json(), json!({"name": "acme", "queue": "reports"}));
    }

    redis.cli(set("--queue other")).exits(1);
    redis.answers(&format!("{SCHEDULES} set incomplete --task report"), 2);
}

#[test]
fn schedules_are_listed_in_pages_and_only_remove_deletes_them() {
    let redis = Redis::start();
    for name in ["a", "b", "c"] {
        set(&redis, name);
    }
    let page = redis.answers(&format!("{SCHEDULES} --after a --limit 1 --format json"), 0);
    assert_json(&page.json(), json!({"name": "b", "stored": true}));

    redis.cli("forget --group example").exits(1);
    redis.cli(format!("{SCHEDULES} remove --all")).exits(2);
    for (which, count) in [("a", 1), ("--all --yes", 2)] {
        let removed = redis.answers(&format!("{SCHEDULES} remove {which} --format json"), 0);
        assert_json(&removed.json(), json!({"removed": count, "queue": "queue"}));
    }
    redis.cli(format!("{SCHEDULES} remove a")).exits(1);
}

#[test]
fn the_dashboard_lists_schedules_from_a_name() {
    let redis = Redis::start();
    for name in ["acme", "globex"] {
        set(&redis, name);
    }
    let address = local_address();
    let _dashboard = redis.cli(format!("dashboard --listen {address}")).spawn();
    let browser = Browser::new(&address);
    browser.sees("schedules?group=example&queue=queue", 200, "acme");
    assert!(!browser.open("schedules?group=example&queue=queue&from=b", "globex").body.contains("acme"));
}

#[test]
fn runs_have_a_log_target() {
    let redis = Redis::start();
    let run = redis.cli("run --group example --every 1s").env("RUST_LOG", "taskrunner::runs=info");
    let run = run.script("true").spawn();
    wait_until(|| run.stderr().contains("Z info "));
}
