//! The record of a group, which `status`, `history` and `groups` show, and `forget` deletes.

use serde_json::json;

use crate::frozen::setup::jobs::{HISTORY, RUN, STATUS};
use crate::frozen::setup::{KEY, candidate, leader_and_standby};
use crate::harness::{LIMIT, NUMBER, Redis, STRING, distant_interval, wait_until};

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
fn the_commands_list_and_count_standbys() {
    let redis = Redis::start();
    let electors = leader_and_standby(&redis);
    let group = json!({
        "metadata": "web-1:80", "schedule": null, "paused_since_us": null, "disagreement": null,
        "standbys": [{"id": electors[1].id(), "name": "web-2", "metadata": "web-2:80", "last_seen_us": NUMBER}],
    });
    redis.shows("status --group example", group.clone());
    redis.shows("groups", group);
    for (count, status) in [(0, 0), (1, 0), (2, 3), (32, 3)] {
        redis.answers(&format!("status --group example --check --min-standbys {count}"), status);
    }
}

#[test]
fn status_shows_the_last_failure() {
    let redis = Redis::start();
    let elector = candidate(redis.url()).start().expect("valid options");
    let leadership = elector.wait_for_leadership(LIMIT).expect("a term");
    leadership.fail("disk full");
    let failure =
        json!({"instance": elector.id(), "token": leadership.token(), "at_us": NUMBER, "error": STRING});
    redis.shows(STATUS, json!({"last_failure": failure}));
}

#[test]
fn the_runs_of_every_are_shown_like_those_of_a_scheduled_command() {
    let redis = Redis::start();
    let _elector =
        candidate(redis.url()).every(distant_interval(), |_| Ok(())).start().expect("valid options");

    let run = json!({"outcome": "succeeded", "due_us": NUMBER});
    let status =
        json!({"schedule": STRING, "next_due_us": NUMBER, "last_success_us": NUMBER, "last_run": run});
    redis.shows("status --group example", status);
    redis.shows("history --group example", run);
    redis.answers("status --group example --check --max-age 1h", 0);
}

#[test]
fn forget_deletes_only_a_group_that_is_gone() {
    let (redis, forget) = (Redis::start(), "forget --group example");
    let elector = candidate(redis.url()).start().expect("valid options");
    elector.wait_for_leadership(LIMIT).expect("a term");
    redis.cli(forget).exits(1);
    elector.stop().expect("a clean stop");
    redis.answers(forget, 0);
    redis.cli(forget).exits(1);
}
