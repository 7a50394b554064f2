//! `queue schedules`.

use serde_json::json;
use taskrunner::runner::{Missed, Schedule};

use super::QueueFixture;
use crate::frozen::setup::{HOUR, fail};
use crate::harness::{NUMBER, Redis, STRING, assert_json, wait_until};

const SCHEDULES: &str = "queue schedules --group example";

#[test]
fn schedules_are_listed_run_paused_and_resumed() {
    for fixture in QueueFixture::both() {
        let schedule = Schedule::every(HOUR).name("hourly").missed(Missed::All);
        let _runner = fixture
            .instance()
            .task("report", fail)
            .periodic("report", &7, schedule)
            .start()
            .expect("valid options");
        wait_until(|| fixture.client.schedules().expect("a readable queue").len() == 1);
        let schedules = |action| fixture.queue(&format!("schedules {action}")).exits(0).json();
        assert_json(&schedules("pause hourly"), json!({"name": "hourly", "paused": true}));
        assert_json(&schedules("run hourly"), json!({"name": "hourly", "id": STRING}));
        assert_json(
            &schedules(""),
            json!({
                "name": "hourly", "timing": "every 1h", "next_us": null, "last_us": NUMBER,
                "paused": true, "missed": "all", "task": "report", "payload": 7, "queue": STRING, "stored": false,
            }),
        );
        assert_json(&schedules("resume hourly"), json!({"name": "hourly", "paused": false}));
        assert_json(&schedules(""), json!({"paused": false, "next_us": NUMBER}));
        fixture.queue("schedules run none").exits(1);
    }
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
        redis.answers(&format!("{SCHEDULES} set {name} --task report --every 1h"), 0);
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
