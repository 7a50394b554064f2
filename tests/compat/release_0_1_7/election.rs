//! A program learns why it does not lead, and an operator learns of a fence that keeps rejecting.

use std::error::Error as _;
use std::time::Duration;

use serde_json::json;
use taskrunner::election::{Elector, Error, ErrorKind, Shards};

use crate::harness::{LIMIT, Redis, assert_json, wait_for, wait_until};

const WAIT: Duration = Duration::from_millis(10);

#[test]
fn a_timeout_has_the_failure_of_redis_as_its_source() {
    let redis = Redis::start();
    let elector = Elector::builder(redis.unreachable_url(), "example").wait(WAIT).start().unwrap();
    wait_until(|| {
        let error = elector.wait_for_leadership(WAIT).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Timeout);
        error.source().is_some_and(|source| source.is::<Error>())
    });
}

#[test]
fn five_rejected_terms_are_a_warning_and_ten_are_critical() {
    let redis = Redis::start();
    let elector = Elector::builder(redis.url(), "example").ttl(LIMIT).wait(WAIT).start().unwrap();
    let shards = Shards::builder(redis.url(), "feeds", ["a"]).ttl(LIMIT).wait(WAIT).start().unwrap();
    let next_terms = || [elector.wait_for_leadership(LIMIT).unwrap(), wait_for(|| shards.held().remove("a"))];

    for severity in ["warning", "critical"] {
        for _ in 0..5 {
            for term in next_terms() {
                term.check_token(term.token() + 1).unwrap_err();
            }
        }
        next_terms();
        for (group, kind) in [("example", "failing"), ("feeds", "failing_shards")] {
            let problems = redis.answers(&format!("problems --group {group} --format json"), 3).json_lines();
            let problem = problems.iter().find(|problem| problem["kind"] == kind).unwrap();
            assert_json(problem, json!({"group": group, "severity": severity}));
        }
    }
}
