//! What an operator's scripts read: the runs of `every`, whether a purge was complete, and a new finding.

use serde_json::json;
use taskrunner::election::RedisStore;
use taskrunner::runner::Client;

use super::candidate;
use crate::harness::{LIMIT, NUMBER, Redis, STRING, assert_json, distant_interval, wait_until};

#[test]
fn the_runs_of_every_are_shown_like_those_of_a_scheduled_command() {
    let redis = Redis::start();
    let _elector = candidate(redis.url()).every(distant_interval(), |_| Ok(())).start().unwrap();

    let run = json!({"outcome": "succeeded", "due_us": NUMBER});
    let status =
        json!({"schedule": STRING, "next_due_us": NUMBER, "last_success_us": NUMBER, "last_run": run});
    redis.shows("status --group example", status);
    redis.shows("history --group example", run);
    redis.answers("status --group example --check --max-age 1h", 0);
}

#[test]
fn a_purge_says_whether_it_was_complete_and_succeeds_either_way() {
    let redis = Redis::start();
    let client = Client::builder(redis.url(), "example").call_limit(LIMIT).task("mail").connect().unwrap();
    for queue in ["urgent", "bulk"] {
        client.prepare("mail").queue(queue).send("ada").unwrap();
    }
    let purge = || redis.answers("queue purge --group example --queue bulk --yes --format json", 0).json();
    wait_until(|| purge()["complete"] == true);

    // The other queue's outbox may have follow-ups for this one.
    redis.command("ACL SETUSER default resetkeys ~*taskrunner:* ~*example:bulk*");
    assert_json(&purge(), json!({"deleted": 0, "queue": "bulk", "complete": false}));
}

#[test]
fn a_check_finds_that_the_server_lacks_replicas() {
    let redis = Redis::with(&["--min-replicas-to-write", "1"]);
    let store = RedisStore::open(&redis.url()).unwrap();
    wait_until(|| {
        let findings = store.check_settings("example").unwrap_or_default();
        findings.iter().any(|it| it.subject == "min_replicas" && it.advice.is_some())
    });
}
