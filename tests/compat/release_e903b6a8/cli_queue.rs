//! The new commands, options and JSON fields of `queue`.

use std::time::UNIX_EPOCH;

use serde_json::json;

use super::HOUR;
use super::shop::Shop;
use crate::harness::{NUMBER, Redis};

#[test]
fn a_dispatch_can_be_repeated_and_can_expire() {
    let redis = Redis::start();
    let dispatch = "queue dispatch mail 7 --group example --idempotency-key order-1";
    let id =
        redis.shows(&format!("{dispatch} --idempotency-window 1h --expires-in 2h"), json!({}))["id"].take();
    assert_eq!(redis.shows(dispatch, json!({}))["id"], id);
    for command in ["list", &format!("show {}", id.as_str().unwrap())] {
        let task = json!({"id": id, "idempotency_key": "order-1", "expires_us": NUMBER, "started_us": null});
        let expires = redis.shows(&format!("queue {command} --group example"), task)["expires_us"].as_u64();
        let [from, to] = [1, 3].map(|hours| (UNIX_EPOCH.elapsed().unwrap() + hours * HOUR).as_micros());
        assert!((from..to).contains(&expires.unwrap().into()));
    }
}

#[test]
fn a_search_lists_only_the_tasks_that_contain_the_text() {
    let shop = Shop::open();
    for (text, id) in [("ADA.Love", &shop.failing), ("purpose", &shop.failing), ("index", &shop.debounced)] {
        let list =
            format!("queue list --group example --state failing,limited --search {text} --format json");
        assert_eq!(shop.redis.answers(&list, 0).json()["id"], **id);
    }
}

#[test]
fn the_stats_have_debounces_and_outboxes() {
    let shop = Shop::open();
    let stats = json!({
        "outbox": 0,
        "limits": [{"kind": "coalesce_by", "debounce_ms": 3_600_000, "debounce_max_ms": 7_200_000}],
        "queues": [{"outbox": 0, "longest_limited_wait_ms": NUMBER}],
    });
    shop.redis.shows("queue stats --group example", stats);
    let task = json!({"limit": {"kind": "coalesce_by"}, "idempotency_key": null, "expires_us": null});
    shop.redis.shows(&format!("queue show {} --group example", shop.debounced), task);
}

#[test]
fn a_hand_over_prints_a_count_for_each_queue() {
    let redis = Redis::start();
    redis.answers("queue dispatch mail 7 --group example --queue bulk", 0);
    for options in ["", "--prefix example --queue bulk"] {
        redis.shows(
            &format!("queue hand-over --group example {options}"),
            json!({"queue": "bulk", "moved": 0}),
        );
    }
    redis.answers("queue hand-over --group example --format text", 0);
}
