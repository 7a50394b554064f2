//! The routes of `--http`.

use std::net::TcpListener;

use serde_json::{Value, json};
use taskrunner::election::{RedisStore, resign};

use super::setup::KEY;
use crate::frozen::setup::jobs::{cron, idle_job};
use crate::harness::{
    NUMBER, Redis, STRING, assert_json, http, http_address, wait_for, wait_for_metrics, wait_until,
};

/// Waits until `/` is as wanted, and returns it.
fn state(address: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    wait_for(|| {
        let response = http(address, "GET /");
        assert_eq!((response.status, &*response.content_type), (200, "application/json"));
        Some(serde_json::from_str(&response.body).expect("JSON")).filter(&is_wanted)
    })
}

/// Waits until this field of `/` is set, and returns all of them.
fn state_with(address: &str, field: &str) -> Value {
    state(address, |state| !state[field].is_null())
}

#[test]
fn the_routes_tell_the_leader_from_a_follower() {
    for (command, rest) in [("campaign", ""), ("run", "-- sleep 600")] {
        let (redis, leader, follower) = (Redis::start(), http_address(), http_address());
        let start = |address| {
            redis
                .cli(format!("{command} --group example --ttl 1h --name web --http {address} {rest}"))
                .spawn()
        };
        let first = start(&leader);
        state_with(&leader, "leads_for_ms");
        let state = state_with(&leader, "leader");
        let (id, token) =
            (state["id"].as_str().expect("a string"), state["token"].as_u64().expect("a number"));
        assert_json(
            &state,
            json!({
                "group": "example", "role": "leader", "leader": id, "leader_name": "web",
                "leads_for_ms": NUMBER, "failing_since_us": null, "error": null,
            }),
        );
        assert_eq!(http(&leader, "GET /leader").body, format!("{token}\n"));
        let second = start(&follower);
        assert_json(
            &state_with(&follower, "leader"),
            json!({"role": "follower", "leader": id, "token": token, "leads_for_ms": null}),
        );

        for method in ["GET", "HEAD"] {
            let paths = ["/", "/leader", "/leader?probe=1", "/livez", "/metrics", "/no-such-route"];
            let statuses = |address| paths.map(|path| http(address, &format!("{method} {path}")).status);
            assert_eq!(statuses(&leader), [200, 200, 200, 200, 200, 404]);
            assert_eq!(statuses(&follower), [200, 503, 503, 200, 200, 404]);
        }
        assert_eq!(http(&leader, "POST /leader").status, 405);
        for mut process in [second, first] {
            process.signal("TERM");
            process.wait();
        }
    }
}

#[test]
fn an_instance_whose_command_is_still_ending_is_releasing() {
    let (redis, address) = (Redis::start(), http_address());
    let mut run = redis
        .cli(format!("run --group example --ttl 2s --wait 100ms --restart --http {address}"))
        .script("trap '' TERM; while :; do sleep 0.05; done")
        .spawn();
    let store = RedisStore::open(&redis.url()).expect("a valid URL");
    wait_until(|| {
        _ = resign(&store, "example");
        state_with(&address, "role")["role"] == "releasing"
    });
    redis.command(&format!("SET {KEY} other EX 3600"));
    run.signal("TERM");
    run.wait();
}

#[test]
fn an_outage_shows_but_does_not_fail_the_liveness_probe() {
    let (redis, address) = (Redis::start(), http_address());
    let _campaign = redis
        .cli(format!(
            "campaign --group example --wait 50ms --http {address} --redis {}",
            redis.unreachable_url()
        ))
        .spawn();
    assert_json(
        &state_with(&address, "error"),
        json!({
            "leader": null, "leader_name": null, "token": null,
            "failing_since_us": NUMBER, "error": STRING,
        }),
    );
    assert_eq!(http(&address, "GET /livez").status, 200);
    let scrape = || http(&address, "GET /metrics").body;
    wait_for_metrics(scrape, "leader_election_master_status 0");
    wait_for_metrics(scrape, r#"leader_election_failures_total{kind="transient"} +"#);
    wait_for_metrics(scrape, "leader_election_failing_seconds +");
}

#[test]
fn cron_serves_its_state_and_a_liveness_probe() {
    let (redis, address) = (Redis::start(), http_address());
    let _cron = cron(&redis, &format!("--name web-1 --http {address}"), &idle_job("backup")).spawn();

    let healthy = state(&address, |it| it["held"] == 1 && it["error"].is_null());
    assert_json(
        &healthy,
        json!({"group": "example", "id": STRING, "jobs": 1, "held": 1, "failing_since_us": null, "error": null}),
    );
    assert!(healthy["id"].as_str().expect("a string").starts_with("web-1/"));
    wait_until(|| http(&address, "GET /livez").status == 200);
    wait_until(|| http(&address, "HEAD /livez").status == 200);
    assert_eq!(http(&address, "GET /leader").status, 404);
    assert_eq!(http(&address, "POST /").status, 405);
}

#[test]
fn cron_is_live_without_redis_and_says_what_fails() {
    let (redis, address) = (Redis::start(), http_address());
    let _cron =
        cron(&redis, &format!("--http {address} --redis {}", redis.unreachable_url()), &idle_job("backup"))
            .spawn();

    let failing = state(&address, |it| it["error"].is_string());
    assert_json(&failing, json!({"jobs": 0, "held": 0, "failing_since_us": NUMBER}));
    wait_until(|| http(&address, "GET /livez").status == 200);
}

#[test]
fn cron_exits_with_2_if_its_address_is_taken() {
    let (redis, taken) = (Redis::start(), TcpListener::bind("127.0.0.1:0").expect("a free address"));
    let option = format!("--http {}", taken.local_addr().expect("a socket"));
    cron(&redis, &option, &idle_job("backup")).exits(2);
    cron(&redis, &format!("{option} --check"), &idle_job("backup")).exits(0);
}
