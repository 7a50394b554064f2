//! What an operator's scripts use: `check --tasks` and `problems --ignore-warning`.

use serde_json::json;
use taskrunner::runner::{Context, TaskResult, TaskRunner};

use crate::harness::{LIMIT, Redis, STRING, assert_json, wait_until};

const STEPS: &str =
    "election handover plain delayed retry unique rate_limit follow_up batch result dead_letter clean_up";
const WARNINGS: &str = "
    no_leader job_failed long_run disagreement unheld_shards failing_instance paused no_workers stalled
    backlog growing blocked hung overdue stranded paused_schedule stuck_batch unhandled failing
    crashing dead_letters unreadable server expiring failing_shards leftover_processes
    server:eviction server:persistence server:replicas";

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

#[test]
fn an_ignored_warning_does_not_count_but_a_critical_problem_does() {
    let redis = Redis::with(&["--appendonly", "no"]);
    let builder = TaskRunner::builder(redis.url(), "example").call_limit(LIMIT);
    let runner = builder.task("mail", |_: &Context, _: String| TaskResult::Ok(())).start().unwrap();
    wait_until(|| runner.is_leader());
    let wait_for_status = |ignored: &str, status: i32| {
        let options =
            String::from_iter(ignored.split_whitespace().map(|it| format!(" --ignore-warning {it}")));
        wait_until(|| redis.cli(format!("problems{options}")).spawn().wait() == status);
    };

    wait_for_status("server:eviction paused", 3);
    for ignored in ["server:persistence", "server", WARNINGS] {
        wait_for_status(ignored, 0);
    }
    wait_for_status("no_such_kind", 2);

    redis.command("CONFIG SET min-replicas-to-write 1");
    wait_for_status(WARNINGS, 3);
}
