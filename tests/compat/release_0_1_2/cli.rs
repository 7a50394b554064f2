//! `cron --http`, and what a dry run of a requeue counts.

use std::fs;
use std::net::TcpListener;

use serde_json::{Value, json};
use taskrunner::runner::{Client, Context, Queue, Retry, Task, TaskResult, TaskRunner, TaskState};

use super::{HOUR, MOMENT};
use crate::harness::{
    LIMIT, NUMBER, Redis, STRING, assert_json, distant_interval, http, http_address, wait_for,
    wait_for_metrics, wait_until,
};

const CRON: &str = "cron crontab --group example --name web-1 --ttl 1h --wait 20ms";

fn with_crontab() -> Redis {
    let redis = Redis::start();
    let job = format!("# taskrunner: name=backup\n@every {}s true\n", distant_interval().as_secs());
    fs::write(redis.file("crontab"), job).unwrap();
    redis
}

/// Waits for a state that is as wanted.
fn state(address: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    wait_for(|| {
        let response = http(address, "GET /");
        assert_eq!((response.status, &*response.content_type), (200, "application/json"));
        Some(serde_json::from_str(&response.body).unwrap()).filter(&is_wanted)
    })
}

#[test]
fn cron_serves_its_state_and_a_liveness_probe() {
    let (redis, address) = (with_crontab(), http_address());
    let _cron = redis.cli(format!("{CRON} --http {address}")).spawn();

    let healthy = state(&address, |it| it["held"] == 1 && it["error"].is_null());
    assert_json(
        &healthy,
        json!({"group": "example", "id": STRING, "jobs": 1, "held": 1, "failing_since_us": null, "error": null}),
    );
    assert!(healthy["id"].as_str().unwrap().starts_with("web-1/"));
    wait_until(|| http(&address, "GET /livez").status == 200);
    wait_until(|| http(&address, "HEAD /livez").status == 200);
    assert_eq!(http(&address, "GET /leader").status, 404);
    assert_eq!(http(&address, "POST /").status, 405);
}

#[test]
fn cron_is_live_without_redis_and_says_what_fails() {
    let (redis, address) = (with_crontab(), http_address());
    let _cron = redis.cli(format!("{CRON} --http {address} --redis {}", redis.unreachable_url())).spawn();

    let failing = state(&address, |it| it["error"].is_string());
    assert_json(&failing, json!({"jobs": 0, "held": 0, "failing_since_us": NUMBER}));
    wait_until(|| http(&address, "GET /livez").status == 200);
}

#[test]
fn cron_serves_the_metrics_of_its_leases_and_of_each_job() {
    let (redis, address) = (with_crontab(), http_address());
    let _cron = redis.cli(format!("{CRON} --http {address}")).spawn();
    let expected = r#"
        # TYPE leader_election_shards_known gauge
        leader_election_shards_known 1
        # TYPE leader_election_shards_held gauge
        leader_election_shards_held 1
        # TYPE leader_election_shards_unheld gauge
        leader_election_shards_unheld 0
        # TYPE leader_election_shard_members gauge
        leader_election_shard_members 1
        # TYPE leader_election_shard_work_failing gauge
        leader_election_shard_work_failing 0
        leader_election_terms_total *
        leader_election_failed_terms_total{reason="failed"} 0
        leader_election_dropped_messages_total{to="log"} *
        leader_election_renewals_total *
        leader_election_failures_total{kind="permanent"} 0
        leader_election_failing_seconds *
        leader_election_round_trip_seconds_count *
        leader_election_lease_left_ratio_count *
        # TYPE taskrunner_job_last_success_timestamp_seconds gauge
        taskrunner_job_last_success_timestamp_seconds{name="example/backup"} 0
        # TYPE taskrunner_job_next_due_timestamp_seconds gauge
        taskrunner_job_next_due_timestamp_seconds{name="example/backup"} *
    "#;
    wait_for_metrics(|| http(&address, "GET /metrics").body, expected);
}

#[test]
fn cron_exits_with_2_if_its_address_is_taken() {
    let (redis, taken) = (with_crontab(), TcpListener::bind("127.0.0.1:0").unwrap());
    let cron = format!("{CRON} --http {}", taken.local_addr().unwrap());
    redis.cli(&cron).exits(2);
    redis.cli(format!("{cron} --check")).exits(0);
}

#[test]
fn a_dry_run_of_a_requeue_does_not_count_superseded_dead_letters() {
    let redis = Redis::start();
    let task = Task::new("publish").coalesce_by(|(product, _): &(String, u32)| product.clone());
    let publish = |_: &Context, (_, price): (String, u32)| -> TaskResult {
        if price == 0 { Err(Retry::never("no price").into()) } else { Ok(()) }
    };
    let runner = TaskRunner::builder(redis.url(), "example")
        .queue(Queue::default().reclaim_delay(HOUR))
        .call_limit(LIMIT)
        .election(|it| it.ttl(HOUR).wait(MOMENT).grace_period(LIMIT))
        .task(&task, publish)
        .start()
        .unwrap();
    let client = Client::builder(redis.url(), "example").call_limit(LIMIT).connect().unwrap();
    for (product, price) in [("tea", 0), ("tea", 5), ("coffee", 0)] {
        let id = task.dispatch(&client, &(product.to_owned(), price)).unwrap();
        let end = (price == 0).then_some(TaskState::Dead);
        wait_until(|| client.inspector().task("queue", &id).unwrap().map(|it| it.state) == end);
    }
    runner.stop(LIMIT).unwrap();

    let expected = json!({"dry_run": "requeue", "count": 1, "tasks": {"publish": 1}});
    redis.shows("queue dead requeue --all --dry-run --group example", expected);
}
