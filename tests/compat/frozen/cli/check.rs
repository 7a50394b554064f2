//! `check`.

use std::fs;
use std::time::Duration;

use serde_json::json;
use taskrunner::election::{Elector, Strict};

use crate::frozen::setup::jobs::idle_job;
use crate::harness::{LIMIT, Redis, STRING, assert_json, http_address, wait_for};

const STEPS: &str =
    "election handover plain delayed retry unique rate_limit follow_up batch result dead_letter clean_up";

/// Asserts that `check` has a finding with this subject, and still succeeds.
#[track_caller]
fn assert_warning(redis: &Redis, url: &str, subject: &str) {
    let check = format!("check --group example --format json --redis {url}");
    let line =
        wait_for(|| redis.answers(&check, 0).json_lines().into_iter().find(|it| it["subject"] == subject));
    assert_json(&line, json!({"group": "example", "text": STRING, "advice": null}));
}

#[test]
fn check_prints_a_line_for_each_subject() {
    let redis = Redis::with(&["--appendonly", "yes", "--maxmemory", "1gb"]);
    let check = || redis.cli("check --group example --format json");
    let mut output = check().exits(0);
    for subject in ["rights", "eviction", "persistence", "replicas"] {
        output.prints(json!({"group": "example", "subject": subject, "text": STRING, "advice": null}));
    }
    redis.command("CONFIG SET maxmemory-policy allkeys-lru");
    check().exits(3).prints(json!({"subject": "eviction", "advice": STRING}));
}

#[test]
fn a_strict_crontab_passes_the_check_without_an_append_only_file() {
    let redis = Redis::with(&["--appendonly", "no"]);
    fs::write(redis.file("crontab"), idle_job("backup")).expect("a writable directory");
    redis.answers("check --group example", 3);

    let _machine = redis.cli("cron --group example --strict 0 --ttl 3s crontab").spawn();
    redis.wait_for_status("check --group example", 0);
    redis.wait_for_status("check --group example/backup", 0);
}

#[test]
fn a_sentinel_that_is_down_is_a_finding_but_no_problem() {
    let redis = Redis::with(&["--appendonly", "yes"]);
    let sentinel = redis.sentinel("main");
    let url = format!("redis-sentinel://{},{}/main", sentinel.address(), http_address());
    assert_warning(&redis, &url, "sentinels");
}

#[test]
fn a_primary_that_would_stay_writable_is_a_finding_but_no_problem() {
    let primary = Redis::with(&["--appendonly", "yes", "--replica-read-only", "no"]);
    primary.command("CONFIG SET repl-diskless-sync-delay 0");
    let replica = Redis::start();
    replica.command(&format!("REPLICAOF {}", primary.address().replace(':', " ")));
    // Without strict mode, the replica itself would be a problem.
    let builder = Elector::builder(primary.url(), "example").strict(Strict::replicas(1));
    // On a new server, strict mode first waits for a ttl.
    let elector = builder.ttl(Duration::from_secs(1)).start().expect("valid options");
    elector.wait_for_leadership(LIMIT).expect("a term");
    assert_warning(&primary, &primary.url(), "read_only");
}

#[test]
fn seeds_of_different_clusters_are_a_finding_but_no_problem() {
    let seeds = [Redis::cluster(), Redis::cluster()];
    for seed in &seeds {
        seed.command("CONFIG SET appendonly yes");
    }
    let url = format!("redis-cluster://{},{}", seeds[0].address(), seeds[1].address());
    assert_warning(&seeds[0], &url, "seeds");
}

#[test]
fn each_step_of_a_trial_is_a_finding_and_settings_count_only_with_a_group() {
    let redis = Redis::with(&["--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru"]);
    for (options, status) in [("", 0), (" --group example", 3)] {
        let findings = redis.answers(&format!("check --tasks --format json{options}"), status).json_lines();
        for step in STEPS.split(' ') {
            let finding = findings.iter().find(|it| it["subject"] == step).expect(step);
            assert_json(finding, json!({"group": STRING, "text": STRING, "advice": null}));
            assert_ne!(finding["group"], "example");
        }
    }
}

#[test]
fn a_trial_fails_without_permissions_or_a_server() {
    let redis = Redis::start();
    redis.command("ACL SETUSER default -hset");
    let findings = redis.answers("check --tasks --format json", 3).json_lines();
    assert!(findings.iter().any(|it| it["subject"] == "rights" && it["advice"].is_string()), "{findings:?}");

    redis.cli("check --tasks").env("REDIS_URL", &redis.unreachable_url()).exits(1);
}
