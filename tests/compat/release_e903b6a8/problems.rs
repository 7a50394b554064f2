//! The diagnosis, in a program and on the command line. There may be more problems than a test looks for.

use serde_json::json;
use taskrunner::election::RedisStore;
use taskrunner::runner::{Monitor, ProblemKind, Severity, Snapshot};

use super::election::{candidate, member};
use super::shop::{Shop, instance, succeed};
use super::{HOUR, MOMENT};
use crate::harness::{LIMIT, NUMBER, Redis, STRING, assert_json, wait_for, wait_until};

#[test]
fn kinds_and_severities_keep_their_names_and_their_order() {
    let kinds = [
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
    ];
    for (number, (kind, name)) in kinds.into_iter().enumerate() {
        assert_eq!((kind as usize, kind.as_str(), &*kind.to_string()), (number, name, name));
    }
    for (severity, name) in [(Severity::Warning, "warning"), (Severity::Critical, "critical")] {
        assert_eq!([severity.as_str(), &severity.to_string()], [name; 2]);
    }
    assert!(Severity::Warning < Severity::Critical);
}

#[test]
fn every_snapshot_shows_a_paused_queue() {
    let shop = Shop::open();
    let (inspector, monitor) =
        (shop.runner.client().inspector(), Monitor::new(RedisStore::open(&shop.redis.url()).unwrap()));
    inspector.pause("queue").unwrap();
    let check = |snapshot: Snapshot| {
        let problem = snapshot.problems().into_iter().find(|it| it.kind == ProblemKind::Paused)?;
        assert_eq!(problem.severity, Severity::Warning);
        assert_eq!((problem.group.as_deref(), problem.queue.as_deref()), (Some("example"), Some("queue")));
        let group = &snapshot.groups[0];
        let queue = group.queues["queue"].as_ref().unwrap();
        assert!(group.status.exists && queue.stats.is_paused);
        queue.longest_limited_wait.and(snapshot.server.ok())
    };
    wait_for(|| check(inspector.snapshot().ok()?));
    wait_for(|| check(monitor.snapshot().ok()?));
    wait_for(|| check(monitor.snapshot_of("example").ok()?));
}

#[test]
fn a_snapshot_has_the_shards_of_a_group() {
    let redis = Redis::start();
    let _shards = member(redis.url(), &["acme"]).start().unwrap();
    let monitor = Monitor::new(RedisStore::open(&redis.url()).unwrap());
    assert_eq!(wait_for(|| monitor.snapshot().ok()?.groups.pop()?.shards?.shards.pop()).name, "acme");
}

#[test]
fn a_task_is_a_problem_once_it_has_been_stuck_for_the_given_time() {
    let redis = Redis::start();
    let runner = instance(&redis).task("mail", succeed).start().unwrap();
    let id = runner.dispatch("mail", "not a number").unwrap();
    let is_stuck = |time| {
        let snapshot = runner.client().inspector().snapshot().unwrap();
        snapshot.stuck_after(time).problems().iter().any(|it| it.task_id.as_ref() == Some(&id))
    };
    wait_until(|| is_stuck(MOMENT));
    assert!(!is_stuck(HOUR));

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
fn the_exit_status_tells_whether_there_is_a_problem() {
    let redis = Redis::start();
    let elector = candidate(redis.url()).start().unwrap();
    elector.wait_for_leadership(LIMIT).unwrap();
    // A server without an append-only file is a warning.
    wait_until(|| redis.cli("problems --format text").spawn().wait() == 3);
    wait_until(|| redis.cli("problems --critical").spawn().wait() == 0);

    redis.command("CONFIG SET maxmemory 1");
    let problem = wait_for(|| {
        let mut process = redis.cli("problems --critical --format json").spawn();
        let status = process.wait();
        process.json_lines().into_iter().find(|it| status == 3 && it["kind"] == "server")
    });
    assert_json(&problem, json!({"severity": "critical", "group": null, "queue": null, "task_id": null}));
    redis.command("CONFIG SET maxmemory 0");
}
