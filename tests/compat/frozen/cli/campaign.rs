//! `campaign`, and `resign`, which ends its term.

use std::os::unix::net::UnixDatagram;
use std::thread;
use std::time::Duration;

use serde_json::json;

use crate::frozen::setup::jobs::{RUN, STATUS};
use crate::frozen::setup::{KEY, MOMENT, candidate};
use crate::harness::{LIMIT, NUMBER, Redis, STRING, assert_json, http, http_address, wait_for, wait_until};

const CAMPAIGN: &str = "campaign --group example --format json";

#[test]
fn campaign_and_status_show_a_term() {
    let redis = Redis::start();
    for (options, signal) in
        [("--name web --on-renew-error demote", "TERM"), ("--name web --on-renew-error retry", "INT")]
    {
        let mut campaign = redis
            .cli(format!("{CAMPAIGN} --ttl 1h --wait 250ms --jitter 1ms --safety-margin 5m {options}"))
            .spawn();
        let token =
            campaign.prints(json!({"event": "promoted", "at_us": NUMBER, "token": NUMBER}))["token"].take();
        let started = campaign.json_lines().remove(0);
        assert_json(&started, json!({"event": "started", "at_us": NUMBER, "id": STRING, "key": KEY}));
        let id = started["id"].as_str().expect("a string");
        assert!(id.starts_with("web/"));
        campaign.prints(json!({"event": "leader", "at_us": NUMBER, "id": id, "token": token}));
        let status = redis.cli(format!("{STATUS} --check --format json")).exits(0).json();
        assert_json(&status, json!({"group": "example", "key": KEY, "holder": id, "token": token}));
        assert!((3_000_000..=3_600_000).contains(&status["remaining_ms"].as_u64().expect("a number")));

        campaign.signal(signal);
        let mut campaign = campaign.exits(0);
        campaign.prints(json!({
            "event": "demoted", "at_us": NUMBER, "token": token, "reason": "stopped", "ended_us": NUMBER,
        }));
        assert_json(
            &campaign.json_lines().pop().expect("a line"),
            json!({"event": "stopped", "at_us": NUMBER}),
        );
        assert_json(
            &redis.cli(format!("{STATUS} --format json")).exits(0).json(),
            json!({"holder": null, "token": null, "remaining_ms": null}),
        );
        redis.cli(format!("{STATUS} --check")).exits(3);
    }
}

#[test]
fn campaign_samples_its_leadership_and_writes_its_token() {
    let redis = Redis::start();
    let socket = UnixDatagram::bind(redis.file("tokens")).expect("a free address");
    socket.set_nonblocking(true).expect("a socket");
    let mut campaign = redis.cli(format!("{CAMPAIGN} --ttl 1h --sample 5ms --write-token tokens")).spawn();
    let sample = campaign.prints(json!({
        "event": "sample", "leader": true, "token": NUMBER,
        "at_us": NUMBER, "done_us": NUMBER, "prev_us": NUMBER,
    }));
    let mut datagram = [0; 64];
    let length = wait_for(|| socket.recv(&mut datagram).ok());
    assert_eq!(&datagram[..length], format!("{}\n", sample["token"]).as_bytes());

    campaign.signal("STOP");
    thread::sleep(25 * MOMENT);
    campaign.signal("CONT");
    campaign.prints(json!({"event": "gap", "at_us": NUMBER, "leader": true, "prev_us": NUMBER}));
    campaign.signal("TERM");
    campaign.prints(json!({"event": "sample", "leader": false, "token": null}));
}

#[test]
fn campaign_prints_errors_with_their_kind() {
    let redis = Redis::start();
    let replica = Redis::start();
    replica.command(&format!("REPLICAOF {}", redis.address().replace(':', " ")));
    let wrong_login = format!("redis://app:wrong@{}", redis.address());
    for (url, kind) in
        [(redis.unreachable_url(), "transient"), (wrong_login, "permanent"), (replica.url(), "wrong_node")]
    {
        let mut campaign = redis.cli(format!("{CAMPAIGN} --wait 50ms --redis {url}")).spawn();
        campaign.prints(json!({"event": "leader", "id": null, "token": null}));
        campaign.prints(json!({
            "event": "error", "at_us": NUMBER, "operation": STRING, "kind": kind, "message": STRING,
        }));
    }
}

#[test]
fn campaign_counts_the_events_that_a_slow_reader_missed() {
    let (redis, address) = (Redis::start(), http_address());
    redis.command(&format!("SET {KEY} other EX 3600"));
    let mut campaign =
        redis.cli(format!("{CAMPAIGN} --wait 10ms --jitter 0s --http {address}")).spawn_blocked(|| {
            // A subscription holds 256 events.
            for number in 0..350 {
                redis.command(&format!("SET {KEY} other-{number} EX 3600"));
                wait_until(|| http(&address, "GET /").body.contains(&format!("other-{number}")));
            }
        });
    campaign.prints(json!({"event": "missed", "at_us": NUMBER, "count": NUMBER}));
}

#[test]
fn campaign_fails_if_it_cannot_start_or_cannot_release() {
    let redis = Redis::start();
    redis.cli(format!("{CAMPAIGN} --ttl 0s")).exits(2);
    let mut campaign = redis.cli(format!("{CAMPAIGN} --ttl 1h")).spawn();
    campaign.prints(json!({"event": "promoted"}));
    redis.command("ACL SETUSER default -@write -@scripting");
    campaign.signal("TERM");
    campaign.exits(1);
}

#[test]
fn strict_mode_parks_the_lease_of_a_new_server_for_the_longest_ttl() {
    let options = "--group example --strict 0 --longest-ttl 1h";
    for line in [format!("campaign {options} --format text"), format!("run {options} -- true")] {
        let redis = Redis::start();
        let _candidate = redis.cli(line).spawn();
        redis.shows(STATUS, json!({"holder": null, "remaining_ms": NUMBER}));
    }
}

#[test]
fn campaign_and_run_take_a_priority() {
    for (command, priority) in [
        (format!("{CAMPAIGN} --ttl 1h --wait 20ms --priority 3"), 3),
        (format!("{RUN} --priority -2 -- true"), -2),
    ] {
        let redis = Redis::start();
        let leader = candidate(redis.url()).start().expect("valid options");
        leader.wait_for_leadership(LIMIT).expect("a term");
        let _standby = redis.cli(command).spawn();
        let status = json!({"last_failure": null, "standbys": [{"priority": priority, "failed": false}]});
        redis.shows("status --group example", status);
    }
}

#[test]
fn resign_makes_the_leader_step_down() {
    let redis = Redis::start();
    let mut campaign = redis.cli(format!("{CAMPAIGN} --ttl 1s --wait 100ms")).spawn();
    campaign.prints(json!({"event": "promoted"}));
    // On a busy machine, the term can expire first.
    wait_until(|| {
        redis.cli("resign --group example").exits(0);
        campaign.json_lines().iter().any(|line| line["reason"] == "resigned")
    });
}

#[test]
fn resign_hands_over_to_the_named_standby() {
    let redis = Redis::start();
    // A leader reads the request at its next renewal.
    let leader = candidate(redis.url()).ttl(Duration::from_secs(4)).start().expect("valid options");
    leader.wait_for_leadership(LIMIT).expect("a term");
    let next = candidate(redis.url()).name("web-2").start().expect("valid options");
    redis.answers("resign --group example --to nobody", 2);
    redis.wait_for_status("resign --group example --to web-2", 0);
    next.wait_for_leadership(LIMIT).expect("a term");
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
