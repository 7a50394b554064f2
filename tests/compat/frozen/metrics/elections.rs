//! The metrics of electors, shards and jobs.

use taskrunner::election::group_status;

use super::dashboard_reports;
use crate::frozen::setup::jobs::{RUN, cron, idle_job};
use crate::frozen::setup::{candidate, leader_and_standby, member};
use crate::harness::{LIMIT, Redis, http, http_address, wait_for, wait_for_metrics};

#[test]
fn a_leader_reports_its_terms_and_its_renewals() {
    let (redis, address) = (Redis::start(), http_address());
    let _campaign =
        redis.cli(format!("campaign --group example --ttl 1s --wait 50ms --http {address}")).spawn();
    let expected = r#"
        # TYPE leader_election_master_status gauge
        leader_election_master_status 1
        # TYPE leader_election_terms_total counter
        leader_election_terms_total +
        # TYPE leader_election_renewals_total counter
        leader_election_renewals_total +
        # TYPE leader_election_failures_total counter
        leader_election_failures_total{kind="permanent"} 0
        # TYPE leader_election_failing_seconds gauge
        # TYPE leader_election_round_trip_seconds histogram
        leader_election_round_trip_seconds_count +
        leader_election_round_trip_seconds_sum +
        leader_election_round_trip_seconds_bucket{le="+Inf"} +
        # TYPE leader_election_lease_left_ratio histogram
        leader_election_lease_left_ratio_count +
        leader_election_lease_left_ratio_sum +
        leader_election_lease_left_ratio_bucket{le="0.3"} *
        leader_election_lease_left_ratio_bucket{le="+Inf"} +
    "#;
    wait_for_metrics(|| http(&address, "GET /metrics").body, expected);
    assert!(http(&address, "GET /metrics").content_type.starts_with("text/plain"));
}

#[test]
fn an_elector_counts_failed_terms_and_dropped_messages() {
    let redis = Redis::start();
    let elector = candidate(redis.url()).start().expect("valid options");
    let leadership = elector.wait_for_leadership(LIMIT).expect("a term");
    leadership.fail("disk full");
    let expected = r#"
        leader_election_failed_terms_total{reason="failed"} 1
        leader_election_failed_terms_total{reason="hung"} 0
        leader_election_dropped_messages_total{to="on_error"} 0
        leader_election_dropped_messages_total{to="log"} *
        # TYPE leader_election_failed_terms_total counter
        # TYPE leader_election_dropped_messages_total counter
    "#;
    wait_for_metrics(|| elector.metrics(), expected);
}

#[test]
fn standbys_are_reported_by_a_status_by_the_dashboard_and_by_run() {
    let redis = Redis::start();
    let _electors = leader_and_standby(&redis);
    let expected = r#"
        # TYPE taskrunner_group_standbys gauge
        taskrunner_group_standbys *
        # TYPE taskrunner_group_standby_instances gauge
        taskrunner_group_standby_instances{standby="web-2",metadata="web-2:80"} 1
    "#;
    let status = || wait_for(|| group_status(&redis.url(), "example").ok());
    wait_for_metrics(|| status().metrics(), &expected.replace('*', "1"));
    for command in ["dashboard --listen ADDRESS", &format!("{RUN} --http ADDRESS -- true")] {
        let address = http_address();
        let _process = redis.cli(command.replace("ADDRESS", &address)).spawn();
        wait_for_metrics(|| http(&address, "GET /metrics").body, expected);
    }
}

#[test]
fn a_standbys_priority_is_a_label() {
    let redis = Redis::start();
    let leader = candidate(redis.url()).start().expect("valid options");
    leader.wait_for_leadership(LIMIT).expect("a term");
    let _standby = candidate(redis.url()).name("web-2").priority(7).start().expect("valid options");
    dashboard_reports(&redis, r#"taskrunner_group_standby_instances{standby="web-2",priority="7"} 1"#);
}

#[test]
fn shards_are_reported_by_their_instance_and_by_the_dashboard() {
    let redis = Redis::start();
    let shards = member(redis.url(), &["a", "b", "c"]).max_per_instance(2).start().expect("valid options");
    wait_for_metrics(
        || shards.metrics(),
        "
        # TYPE leader_election_shards_known gauge
        leader_election_shards_known 3
        # TYPE leader_election_shards_held gauge
        leader_election_shards_held 2
        # TYPE leader_election_shards_unheld gauge
        leader_election_shards_unheld *
        # TYPE leader_election_shard_members gauge
        leader_election_shard_members 1
        # TYPE leader_election_shard_work_failing gauge
        leader_election_shard_work_failing 0
        leader_election_terms_total *
        ",
    );
    dashboard_reports(
        &redis,
        r#"
        # TYPE taskrunner_group_shards gauge
        taskrunner_group_shards{state="held"} 2
        taskrunner_group_shards{state="unheld"} 1
        "#,
    );
}

#[test]
fn a_job_is_reported_by_run_and_by_the_dashboard() {
    let (redis, address) = (Redis::start(), http_address());
    let job = "
        # TYPE taskrunner_job_last_success_timestamp_seconds gauge
        taskrunner_job_last_success_timestamp_seconds *
        # TYPE taskrunner_job_next_due_timestamp_seconds gauge
        taskrunner_job_next_due_timestamp_seconds *
    ";
    let run = |options: &str| redis.cli(format!("run --group example --ttl 1h --every 1d {options} -- true"));
    let _leader = run("").spawn();
    dashboard_reports(&redis, job);
    // This one finds the due time at its first read, without waiting for a refresh.
    let _standby = run(&format!("--http {address}")).spawn();
    wait_for_metrics(|| http(&address, "GET /metrics").body, job);
}

#[test]
fn cron_serves_the_metrics_of_its_leases_and_of_each_job() {
    let (redis, address) = (Redis::start(), http_address());
    let _cron = cron(&redis, &format!("--name web-1 --http {address}"), &idle_job("backup")).spawn();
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
