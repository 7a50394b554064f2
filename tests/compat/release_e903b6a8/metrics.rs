//! The names, types and labels of the new metrics.

use taskrunner::election::{MemoryStore, group_status};

use super::cli_run::RUN;
use super::election::{leader_and_standby, member};
use super::shop::Shop;
use crate::harness::{Redis, http, http_address, wait_for, wait_for_metrics};

#[test]
fn a_runner_and_the_dashboard_report_problems_and_limits() {
    let (shop, address) = (Shop::open(), http_address());
    let _dashboard = shop.redis.cli(format!("dashboard --listen {address}")).spawn();
    shop.runner.client().inspector().pause("queue").unwrap();
    let expected = r#"
        # TYPE taskrunner_problems gauge
        taskrunner_problems{queue="",kind="",severity=""} 0
        taskrunner_problems{queue="queue",kind="paused",severity="warning"} 1
        # TYPE taskrunner_queue_longest_limited_wait_seconds gauge
        taskrunner_queue_longest_limited_wait_seconds{queue="queue"} *
        taskrunner_queue_limited_tasks{queue="queue",task="index",limit="coalesce_by"} 1
    "#;
    let expired = r#"taskrunner_task_runs_total{queue="queue",task="flaky",outcome="expired"} 0"#;
    wait_for_metrics(|| shop.runner.metrics(), &format!("{expected}{expired}"));
    let server = r#"
        taskrunner_problems{name="",kind=""} 0
        taskrunner_problems{name="",kind="server",severity="warning"} *
    "#;
    wait_for_metrics(|| http(&address, "GET /metrics").body, &format!("{expected}{server}"));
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
fn shards_report_whether_their_work_fails() {
    let shards = member(MemoryStore::new(), &["acme"]).start().unwrap();
    let expected = "
        # TYPE leader_election_shard_work_failing gauge
        leader_election_shard_work_failing 0
    ";
    wait_for_metrics(|| shards.metrics(), expected);
}
