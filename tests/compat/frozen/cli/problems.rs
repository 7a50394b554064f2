//! `problems`. There may be more problems than a test looks for.

use serde_json::json;
use taskrunner::election::{Elector, Shards};
use taskrunner::runner::{ProblemKind, Severity};

#[cfg(target_os = "linux")]
use crate::frozen::setup::jobs::{cron, job_on_request};
use crate::frozen::setup::{MOMENT, candidate, instance, succeed};
use crate::harness::{LIMIT, NUMBER, Redis, STRING, assert_json, wait_for, wait_until};

const KINDS: [(ProblemKind, &str); 26] = [
    (ProblemKind::NoLeader, "no_leader"),
    (ProblemKind::JobFailed, "job_failed"),
    (ProblemKind::LongRun, "long_run"),
    (ProblemKind::Disagreement, "disagreement"),
    (ProblemKind::UnheldShards, "unheld_shards"),
    (ProblemKind::FailingInstance, "failing_instance"),
    (ProblemKind::Paused, "paused"),
    (ProblemKind::NoWorkers, "no_workers"),
    (ProblemKind::Stalled, "stalled"),
    (ProblemKind::Backlog, "backlog"),
    (ProblemKind::Growing, "growing"),
    (ProblemKind::Blocked, "blocked"),
    (ProblemKind::Hung, "hung"),
    (ProblemKind::Overdue, "overdue"),
    (ProblemKind::Stranded, "stranded"),
    (ProblemKind::PausedSchedule, "paused_schedule"),
    (ProblemKind::StuckBatch, "stuck_batch"),
    (ProblemKind::Unhandled, "unhandled"),
    (ProblemKind::Failing, "failing"),
    (ProblemKind::Crashing, "crashing"),
    (ProblemKind::DeadLetters, "dead_letters"),
    (ProblemKind::Unreadable, "unreadable"),
    (ProblemKind::Server, "server"),
    (ProblemKind::Expiring, "expiring"),
    (ProblemKind::FailingShards, "failing_shards"),
    (ProblemKind::LeftoverProcesses, "leftover_processes"),
];

#[test]
fn kinds_and_severities_keep_their_names() {
    for (kind, name) in KINDS {
        assert_eq!([kind.as_str(), &kind.to_string()], [name; 2]);
    }
    for (severity, name) in [(Severity::Warning, "warning"), (Severity::Critical, "critical")] {
        assert_eq!([severity.as_str(), &severity.to_string()], [name; 2]);
    }
    assert!(Severity::Warning < Severity::Critical);
}

#[test]
fn the_exit_status_tells_whether_there_is_a_problem() {
    let redis = Redis::start();
    let elector = candidate(redis.url()).start().expect("valid options");
    elector.wait_for_leadership(LIMIT).expect("a term");
    // A server without an append-only file is a warning.
    redis.wait_for_status("problems --format text", 3);
    redis.wait_for_status("problems --critical", 0);

    redis.command("CONFIG SET maxmemory 1");
    let problem = wait_for(|| {
        let mut process = redis.cli("problems --critical --format json").spawn();
        let status = process.wait();
        process.json_lines().into_iter().find(|it| status == 3 && it["kind"] == "server")
    });
    assert_json(&problem, json!({"severity": "critical", "group": null, "queue": null, "task_id": null}));
    redis.command("CONFIG SET maxmemory 0");
}

#[test]
#[cfg(target_os = "linux")]
fn a_report_that_cannot_be_written_is_a_failure() {
    Redis::start().shell("problems >/dev/full").exits(1);
}

#[test]
fn a_task_is_a_problem_once_it_has_been_stuck_for_the_given_time() {
    let redis = Redis::start();
    let runner = instance(&redis).task("mail", succeed).start().expect("valid options");
    let id = runner.dispatch("mail", "not a number").expect("a dispatch");

    let problem = json!({
        "kind": "unhandled", "severity": STRING, "group": "example", "queue": "queue", "task_id": id,
        "since_us": NUMBER, "summary": STRING, "cause": STRING, "error": STRING, "advice": STRING,
        "command": STRING,
    });
    let listed =
        || redis.answers("problems --group example --stuck-after 20ms --format json", 3).json_lines();
    assert_json(&wait_for(|| listed().into_iter().find(|it| it["task_id"] == id)), problem.clone());
    let stats = || redis.shows("queue stats --group example --stuck-after 20ms", json!({}));
    let found = wait_for(|| stats()["problems"].as_array()?.iter().find(|it| it["task_id"] == id).cloned());
    assert_json(&found, problem);
}

#[test]
fn an_ignored_warning_does_not_count_but_a_critical_problem_does() {
    let redis = Redis::with(&["--appendonly", "no"]);
    let runner = instance(&redis).task("mail", succeed).start().expect("valid options");
    wait_until(|| runner.is_leader());
    let wait_for_status = |ignored: &str, status: i32| {
        let options =
            String::from_iter(ignored.split_whitespace().map(|it| format!(" --ignore-warning {it}")));
        redis.wait_for_status(format!("problems{options}"), status);
    };

    let all = KINDS.map(|(_, name)| name).join(" ") + " server:eviction server:persistence server:replicas";
    wait_for_status("server:eviction paused", 3);
    for ignored in ["server:persistence", "server", &all] {
        wait_for_status(ignored, 0);
    }
    wait_for_status("no_such_kind", 2);

    redis.command("CONFIG SET min-replicas-to-write 1");
    wait_for_status(&all, 3);
}

#[test]
fn five_rejected_terms_are_a_warning_and_ten_are_critical() {
    let redis = Redis::start();
    let elector =
        Elector::builder(redis.url(), "example").ttl(LIMIT).wait(MOMENT).start().expect("valid options");
    let shards =
        Shards::builder(redis.url(), "feeds", ["a"]).ttl(LIMIT).wait(MOMENT).start().expect("valid options");
    let next_terms =
        || [elector.wait_for_leadership(LIMIT).expect("a term"), wait_for(|| shards.held().remove("a"))];

    for severity in ["warning", "critical"] {
        for _ in 0..5 {
            for term in next_terms() {
                term.check_token(term.token() + 1).expect_err("a larger token ends the term");
            }
        }
        next_terms();
        for (group, kind) in [("example", "failing"), ("feeds", "failing_shards")] {
            let problems = redis.answers(&format!("problems --group {group} --format json"), 3).json_lines();
            let problem = problems.iter().find(|problem| problem["kind"] == kind).expect("a matching line");
            assert_json(problem, json!({"group": group, "severity": severity}));
        }
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_process_that_had_to_be_stopped_is_a_warning() {
    let redis = Redis::start();
    let job = job_on_request("backup", "tail -f /dev/null & true");
    let _cron = cron(&redis, "", &format!("# taskrunner: timeout=4s\n{job}")).spawn();
    redis.shows("status --group example/backup", json!({"schedule": STRING}));
    redis.answers("job run --group example/backup", 0);

    let problem = wait_for(|| {
        let mut problems = redis.cli("problems --format json").spawn();
        problems.wait();
        problems.json_lines().into_iter().find(|line| line["kind"] == "leftover_processes")
    });
    assert_eq!([&problem["severity"], &problem["group"]], ["warning", "example/backup"]);
    redis.shows("history --group example/backup", json!({"outcome": "failed"}));
}
