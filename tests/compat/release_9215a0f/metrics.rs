//! The names, types, labels and buckets of the new metrics.

use taskrunner::election::join_metrics;

use super::shards;
use super::shop::{Shop, instance, succeed};
use crate::harness::{Redis, http, http_address, wait_for_metrics};

/// What a runner and the dashboard both report about the queues of a [`Shop`].
const QUEUES: &str = r#"
    # TYPE taskrunner_queue_up gauge
    taskrunner_queue_up{queue="queue"} 1
    # TYPE taskrunner_queue_tasks gauge
    taskrunner_queue_tasks{queue="bulk",state="waiting"} 1
    taskrunner_queue_tasks{queue="queue",state="running"} 1
    taskrunner_queue_tasks{queue="queue",state="limited"} 1
    taskrunner_queue_tasks{queue="queue",state="unhandled"} 1
    taskrunner_queue_tasks{queue="queue",state="delayed"} 1
    taskrunner_queue_tasks{queue="queue",state="failing"} 1
    taskrunner_queue_tasks{queue="queue",state="dead"} 1
    # TYPE taskrunner_queue_limited_tasks gauge
    taskrunner_queue_limited_tasks{queue="queue",task="hold",limit="concurrency_by"} 1
    # TYPE taskrunner_queue_paused gauge
    taskrunner_queue_paused{queue="queue"} 0
    # TYPE taskrunner_queue_workers gauge
    taskrunner_queue_workers{queue="queue"} 3
    # TYPE taskrunner_queue_oldest_task_seconds gauge
    taskrunner_queue_oldest_task_seconds{queue="queue"} *
    # TYPE taskrunner_queue_longest_wait_seconds gauge
    taskrunner_queue_longest_wait_seconds{queue="bulk"} *
    # TYPE taskrunner_queue_predicted_wait_seconds gauge
    taskrunner_queue_predicted_wait_seconds{queue="bulk"} +Inf
"#;

/// Waits until a dashboard for this server reports these lines.
#[track_caller]
fn dashboard_reports(redis: &Redis, expected: &str) {
    let address = http_address();
    let _dashboard = redis.cli(format!("dashboard --listen {address}")).spawn();
    wait_for_metrics(|| http(&address, "GET /metrics").body, expected);
    assert!(http(&address, "GET /metrics").content_type.starts_with("text/plain"));
}

#[test]
fn a_runner_reports_its_queues_its_workers_and_its_elector() {
    let shop = Shop::open();
    wait_for_metrics(|| shop.runner.metrics(), QUEUES);
    wait_for_metrics(
        || shop.runner.metrics(),
        r#"
        # TYPE taskrunner_workers gauge
        taskrunner_workers 3
        # TYPE taskrunner_workers_busy gauge
        taskrunner_workers_busy 1
        # TYPE taskrunner_workers_hung gauge
        taskrunner_workers_hung 0
        # TYPE taskrunner_dead_letters_total counter
        taskrunner_dead_letters_total{queue="queue"} 1
        # TYPE taskrunner_rejected_deliveries_total counter
        taskrunner_rejected_deliveries_total{queue="queue"} *
        leader_election_master_status 1
        "#,
    );
}

#[test]
fn a_runner_counts_and_times_its_runs() {
    let redis = Redis::start();
    let runner = instance(&redis).task("mail", succeed).start().unwrap();
    runner.dispatch("mail", &1).unwrap();
    let labels = r#"queue="queue",task="mail""#;
    let mut lines = vec!["# TYPE taskrunner_task_runs_total counter".to_owned()];
    for outcome in ["succeeded", "failed", "panicked", "timed_out", "cancelled", "interrupted", "postponed"] {
        let count = u8::from(outcome == "succeeded");
        lines.push(format!("taskrunner_task_runs_total{{{labels},outcome=\"{outcome}\"}} {count}"));
    }
    for name in ["taskrunner_task_duration_seconds", "taskrunner_task_wait_seconds"] {
        lines.push(format!("# TYPE {name} histogram\n{name}_count{{{labels}}} 1\n{name}_sum{{{labels}}} *"));
        let bounds = "0.001 0.005 0.025 0.1 0.25 0.5 1 2.5 5 10 30 60 300 900 3600 +Inf";
        lines.extend(bounds.split(' ').map(|bound| format!("{name}_bucket{{{labels},le=\"{bound}\"}} *")));
    }
    wait_for_metrics(|| runner.metrics(), &lines.join("\n"));
}

#[test]
fn the_dashboard_reports_a_group_and_its_queues() {
    let group = r#"
        # TYPE taskrunner_group_up gauge
        taskrunner_group_up{kind="queue"} 1
        # TYPE taskrunner_group_has_leader gauge
        taskrunner_group_has_leader{kind="queue"} 1
    "#;
    dashboard_reports(&Shop::open().redis, &format!("{group}{QUEUES}"));
}

#[test]
fn shards_are_reported_by_their_instance_and_by_the_dashboard() {
    let redis = Redis::start();
    let shards = shards::instance(redis.url(), &["a", "b", "c"]).max_per_instance(2).start().unwrap();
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
fn joined_pages_have_one_header_for_each_metric() {
    let page = |group| format!("# TYPE up gauge\nup{{name=\"{group}\"}} 1\n");
    assert_eq!(join_metrics(["a", "b"].map(page)), "# TYPE up gauge\nup{name=\"a\"} 1\nup{name=\"b\"} 1\n");
}
