//! The new options of `run` and `resign`, and the record that `status`, `history` and `groups` show.

use serde_json::json;
use taskrunner::election::{RedisStore, RunLog};

use super::election::candidate;
use super::{KEY, in_2020};
use crate::harness::{LIMIT, NUMBER, Redis, STRING, wait_for, wait_until};

const RUN: &str = "run --group example --ttl 1h --wait 20ms";
const STATUS: &str = "status --group example";
const HISTORY: &str = "history --group example";

#[test]
fn a_run_and_its_term_are_recorded() {
    let redis = Redis::start();
    let nothing = json!({
        "exists": false, "kind": null, "now_us": NUMBER, "since_us": null,
        "last_run": null, "last_success_us": null, "last_due_us": null, "next_due_us": null,
    });
    redis.shows(STATUS, nothing);
    let check = || redis.cli(format!("{STATUS} --check --max-age 1h")).spawn().wait();

    let mut run = redis.cli(RUN).script("echo $TASKRUNNER_TOKEN; exec sleep 600").spawn();
    let token = run.prints(json!(NUMBER));
    let holder = redis.shows(STATUS, json!({"token": token, "since_us": NUMBER}))["holder"].take();
    let running = json!({
        "type": "run", "instance": holder, "token": token, "started_us": NUMBER,
        "ended_us": null, "due_us": null, "outcome": "running", "detail": STRING,
    });
    redis.shows(HISTORY, running.clone());
    redis.shows(STATUS, json!({"last_run": running}));
    redis.shows(
        HISTORY,
        json!({
            "type": "term", "instance": holder, "token": token,
            "started_us": NUMBER, "ended_us": null, "reason": null,
        }),
    );
    redis.shows(
        "groups",
        json!({
            "group": "example", "key": KEY, "holder": holder, "token": token, "remaining_ms": NUMBER,
            "exists": true, "kind": "job", "now_us": NUMBER, "since_us": NUMBER,
            "last_run": running, "last_success_us": null, "last_due_us": null, "next_due_us": null,
        }),
    );
    wait_until(|| check() == 3);
    run.signal("TERM");
    run.wait();
    redis
        .shows(HISTORY, json!({"type": "run", "token": token, "ended_us": NUMBER, "outcome": "interrupted"}));
    redis.shows(HISTORY, json!({"type": "term", "token": token, "ended_us": NUMBER, "reason": "stopped"}));

    redis.cli(format!("{RUN} -- true")).exits(0);
    redis.shows(STATUS, json!({"last_run": {"outcome": "succeeded"}, "last_success_us": NUMBER}));
    wait_until(|| check() == 0);
}

#[test]
fn a_timeout_stops_the_command() {
    let redis = Redis::start();
    redis.cli(format!("{RUN} --timeout 20ms -- sleep 600")).exits(124);
    redis.shows(STATUS, json!({"last_run": {"outcome": "timed_out"}}));
}

#[test]
fn leftover_processes_may_linger() {
    let redis = Redis::start();
    let script = "(while kill -0 $$; do sleep 0.01; done; echo late) & exit 7";
    assert_eq!(redis.cli(format!("{RUN} --linger 10m")).script(script).exits(7).stdout(), "late\n");
    redis.cli(format!("{RUN} --linger 20ms")).script("sleep 600 & exit 7").exits(7);
}

#[test]
fn a_prompt_stops_the_command() {
    Redis::start().terminal(&format!("{RUN} -- cat /dev/tty"), "").exits(74);
}

#[test]
fn cron_sets_the_next_due_time_in_its_zone() {
    // Etc/GMT-5 is five hours ahead of UTC.
    for (options, hour) in [("--cron '0 3 * * *'", 3), ("--cron '0 3 * * *' --zone Etc/GMT-5", 22)] {
        let redis = Redis::start();
        let _run = redis.shell(&format!("{RUN} {options} -- true"));
        let status = redis.shows(STATUS, json!({"next_due_us": NUMBER}));
        assert_eq!(status["next_due_us"].as_u64().unwrap() % 86_400_000_000, hour * 3_600_000_000);
    }
    Redis::start().cli(format!("{RUN} --cron nonsense -- true")).exits(64);
}

#[test]
fn the_policy_decides_which_missed_times_run() {
    let (first, second) = ("2020-01-01T01:00:00Z", "2020-01-01T02:00:00Z");
    for (policy, expected) in [
        ("", &[first][..]),
        ("--missed once", &[first]),
        ("--missed skip", &[]),
        ("--missed all", &[first, second]),
    ] {
        // An hourly job whose last leader was seen in 2020.
        let redis = Redis::start();
        let store = RedisStore::open(&redis.url()).unwrap();
        let (log, elector) = (RunLog::open(&store, "example").unwrap(), candidate(store).start().unwrap());
        let leadership = elector.wait_for_leadership(LIMIT).unwrap();
        wait_for(|| log.set_due(&leadership, Some(in_2020(0)), Some(in_2020(1))).ok());
        drop(elector);

        let mut run = redis.cli(format!("{RUN} --every 1h {policy}")).script("echo $TASKRUNNER_DUE").spawn();
        wait_until(|| log.status().is_ok_and(|status| status.last_due >= Some(in_2020(2))));
        run.signal("TERM");
        run.wait();
        let output = run.stdout();
        assert_eq!(Vec::from_iter([first, second].into_iter().filter(|due| output.contains(due))), expected);
        redis.shows(STATUS, json!({"last_due_us": NUMBER}));
        if !expected.is_empty() {
            redis.shows(HISTORY, json!({"type": "run", "due_us": NUMBER, "outcome": "succeeded"}));
        }
    }
}

#[test]
fn resign_gives_up_after_its_timeout() {
    let redis = Redis::start();
    let resign = || redis.cli("resign --group example --timeout 20ms");
    wait_until(|| resign().spawn().wait() == 0);
    let mut campaign = redis.cli("campaign --group example --ttl 1h --wait 20ms --format json").spawn();
    campaign.prints(json!({"event": "promoted"}));
    redis.shows(STATUS, json!({"kind": "election"}));
    campaign.signal("STOP");
    resign().exits(1);
}
