//! The metrics of task queues and their workers.

use taskrunner::runner::Schedule;

use super::dashboard_reports;
use crate::frozen::setup::queues::{Indexer, Shop};
use crate::frozen::setup::{instance, succeed};
use crate::harness::{Redis, distant_interval, http, http_address, wait_for_metrics};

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
    let runner = instance(&redis).task("mail", succeed).start().expect("valid options");
    runner.dispatch("mail", &1).expect("a dispatch");
    let labels = r#"queue="queue",task="mail""#;
    let mut lines = vec!["# TYPE taskrunner_task_runs_total counter".to_owned()];
    for outcome in ["succeeded", "failed", "panicked", "timed_out", "cancelled", "interrupted", "postponed"] {
        let count = u8::from(outcome == "succeeded");
        lines.push(format!("taskrunner_task_runs_total{{{labels},outcome=\"{outcome}\"}} {count}"));
    }
    for name in ["taskrunner_task_duration_seconds", "taskrunner_task_wait_seconds"] {
        lines.push(format!("# TYPE {name} histogram\n{name}_count{{{labels}}} 1\n{name}_sum{{{labels}}} *"));
        let bounds = "0.001 3600 +Inf";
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
fn a_runner_and_the_dashboard_report_problems_and_limits() {
    let (indexer, address) = (Indexer::open(), http_address());
    let _dashboard = indexer.redis.cli(format!("dashboard --listen {address}")).spawn();
    indexer.runner.client().inspector().pause("queue").expect("a pause");
    let expected = r#"
        # TYPE taskrunner_problems gauge
        taskrunner_problems{queue="",kind="",severity=""} 0
        taskrunner_problems{queue="queue",kind="paused",severity="warning"} 1
        # TYPE taskrunner_queue_longest_limited_wait_seconds gauge
        taskrunner_queue_longest_limited_wait_seconds{queue="queue"} *
        taskrunner_queue_limited_tasks{queue="queue",task="index",limit="coalesce_by"} 1
    "#;
    let expired = r#"taskrunner_task_runs_total{queue="queue",task="flaky",outcome="expired"} 0"#;
    wait_for_metrics(|| indexer.runner.metrics(), &format!("{expected}{expired}"));
    let server = r#"
        taskrunner_problems{name="",kind=""} 0
        taskrunner_problems{name="",kind="server",severity="warning"} *
    "#;
    wait_for_metrics(|| http(&address, "GET /metrics").body, &format!("{expected}{server}"));
}

#[test]
fn a_gauge_counts_the_stored_schedules() {
    let redis = Redis::start();
    let runner = instance(&redis).task("report", succeed).start().expect("valid options");
    runner
        .client()
        .set_schedule("report", &1, Schedule::every(distant_interval()))
        .expect("a stored schedule");
    let expected = r#"
        # TYPE taskrunner_queue_stored_schedules gauge
        taskrunner_queue_stored_schedules{queue="queue"} 1
    "#;
    wait_for_metrics(|| runner.metrics(), expected);
}
