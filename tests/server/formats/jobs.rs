//! The jobs of a crontab, and a scheduled command. A job's name says how the release left it.

use std::fs;
use std::time::{Duration, SystemTime};

use harness::command_line::taskrunner;
use harness::{Process, eventually, wait_until};
use taskrunner::election::{History, JobControl, RunOutcome, control_job, groups, history};
use taskrunner::runner::ProblemKind;

use super::fixture::Loaded;
use super::tasks::{CRONTAB, renamed_job};
use super::{CAP, Fixture};

const INTERVAL: Duration = Duration::from_secs(10);
/// The release has derived this name from the command.
const UNNAMED: &str = "cron/sh-8913bf";

pub(super) fn jobs_are_listed_with_their_runs_and_requests(fixture: Fixture) {
    // A disagreement lasts 30 s, and the writer has spent some of them before its dump.
    let redis = fixture.load_as_written_at(SystemTime::now() + age_of_disagreement(fixture));
    let (_, text) = eventually(CAP, || read(&redis, "mirror").status.disagreement.ok_or("no disagreement"));
    assert!(text.contains("standby has another command than writer"), "{text}");

    let listed = groups(&redis.store()).expect("a list");
    for (group, outcome) in [
        ("mirror", RunOutcome::Succeeded),
        (UNNAMED, RunOutcome::Succeeded),
        ("cron/paused", RunOutcome::Succeeded),
        ("cron/failed", RunOutcome::Failed),
        ("cron/running", RunOutcome::Running),
        ("cron/resumed", RunOutcome::Skipped),
    ] {
        let status = listed.iter().find(|it| it.name.as_deref() == Some(group)).expect(group);
        assert_eq!(status.schedule.as_deref(), Some("every 10s"), "{group}");
        assert_eq!(status.paused_since.is_some(), group == "cron/paused", "{group}");
        assert_eq!(
            Vec::from_iter(read(&redis, group).runs.iter().map(|run| run.outcome)),
            [outcome],
            "{group}"
        );
    }
    let failed = read(&redis, "cron/failed");
    assert_eq!(
        (&*failed.runs[0].detail, failed.runs[0].output.trim_end()),
        ("exit status 2", "copying\nno disk")
    );
    assert_eq!(failed.status.last_run.as_ref(), failed.runs.first());
    assert_eq!(read(&redis, "cron/timed-out").runs[0].outcome, RunOutcome::TimedOut);
    assert_eq!(read(&redis, "cron/nightly").status.schedule.as_deref(), Some("0 3 * * * Asia/Tokyo"));
    assert!(read(&redis, "cron/aborted").status.job.is_abort_requested);
}

pub(super) fn each_job_continues_with_its_first_open_due_time(fixture: Fixture) {
    // After a day, every job has missed a due time.
    let redis = fixture.load_two_days_later();
    let due = read(&redis, "cron/succeeded").runs[0].due.expect("a scheduled run");
    let expected = [
        ("mirror", Some(due + INTERVAL)),
        (UNNAMED, Some(due + INTERVAL)),
        ("cron/succeeded", Some(due + INTERVAL)),
        ("cron/failed", Some(due + INTERVAL)),
        ("cron/resumed", Some(due + INTERVAL)),
        ("cron/retried", Some(due)),
        ("cron/running", Some(due)),
        ("cron/requested", None),
        ("cron/nightly", read(&redis, "cron/nightly").status.next_due),
    ]
    .map(|(group, due)| (group, due, read(&redis, group).runs));
    let paused = read(&redis, "cron/paused");

    let dir = tempfile::tempdir().expect("a temporary directory");
    for (name, text) in [("crontab", CRONTAB), ("job.sh", "")] {
        fs::write(dir.path().join(name), text).expect("a writable directory");
    }
    let _machines =
        ["cron --group cron crontab", "run --group mirror --every 10s -- sh job.sh mirror"].map(|line| {
            let mut command = taskrunner(&Vec::from_iter(line.split(' ')));
            Process::capture(command.env("REDIS_URL", &redis.url).current_dir(&dir))
        });
    let next_run = |group: &str, stored: &[_]| {
        eventually(CAP, || {
            let runs = read(&redis, group).runs;
            let new = runs.strip_suffix(stored).expect("the stored runs are kept");
            let first = new.last().filter(|run| run.outcome != RunOutcome::Running);
            first.map(|run| (run.outcome, run.due)).ok_or(group.to_owned())
        })
    };
    for (group, due, stored) in expected {
        assert_eq!(next_run(group, &stored), (RunOutcome::Succeeded, due), "{group}");
    }

    assert_eq!(read(&redis, "cron/paused").status.paused_since, paused.status.paused_since);
    assert!(control_job(&redis.store(), "cron/paused", JobControl::Resume).expect("the server answers"));
    assert_eq!(next_run("cron/paused", &paused.runs), (RunOutcome::Skipped, Some(due + INTERVAL)));
}

pub(super) fn a_renamed_job_keeps_its_record_through_another_rename(fixture: Fixture) {
    let redis = fixture.load();
    let record = |group| {
        let History { runs, status, .. } = read(&redis, group);
        (runs, status.paused_since)
    };
    let stored = record("edits/second");
    assert!(stored.0.len() == 1 && stored.1.is_some(), "{stored:?}");
    assert_eq!(record("edits/first"), stored);
    let request = control_job(&redis.store(), "edits/removed", JobControl::RunNow);
    assert!(!request.is_ok_and(|is_accepted| is_accepted), "a removed job does not run");

    // Only the stored digest of its command connects the new name to the job.
    let file = redis.server.dir().join("crontab");
    fs::write(&file, renamed_job("third")).expect("a writable directory");
    let _machine =
        Process::capture(taskrunner(&["cron", "--group", "edits", "--redis", &redis.url]).arg(file));
    wait_until(|| {
        let (runs, paused_since) = record("edits/third");
        runs.ends_with(&stored.0) && paused_since == stored.1
    });
}

pub(super) fn a_failing_machine_and_leftover_processes_are_still_problems(fixture: Fixture) {
    // A machine's entry lasts 30 s, and the writer has spent 12 of them before its dump.
    let redis = fixture.load_as_written_at(SystemTime::now() + Duration::from_secs(12));
    let find = |group, kind| redis.problem(group, |it| it.kind == kind);

    let machine = find("fleet", ProblemKind::FailingInstance);
    assert!(machine.summary.contains("broken"), "{machine:?}");
    assert_eq!(machine.error.as_deref(), Some("exit status 1"));
    let leftovers = find("daemons/starter", ProblemKind::LeftoverProcesses);
    assert!(leftovers.cause.contains("sleep"), "{leftovers:?}");
}

pub(super) fn a_run_that_failed_after_its_shell_had_succeeded_is_no_success(fixture: Fixture) {
    let History { runs, status, .. } = read(&fixture.load(), "uploads/upload");
    let [run] = &runs[..] else { panic!("{runs:?}") };
    assert_eq!((run.outcome, status.last_success), (RunOutcome::Failed, None));
    assert_eq!(run.detail, "exit status 7 from the command before the final &");
}

fn read(redis: &Loaded, group: &str) -> History {
    history(&redis.store(), group).expect("a history")
}

/// The whole seconds from the stored disagreement to the dump.
fn age_of_disagreement(fixture: Fixture) -> Duration {
    let (recorded, commands) = fixture.read();
    let mut values = commands.iter().flatten().map(|value| String::from_utf8_lossy(value));
    let value = values.find(|value| value.contains("has another command")).expect("a disagreement");
    let micros = value.split(' ').nth(1).and_then(|word| word.parse::<u64>().ok()).expect("its time");
    Duration::from_secs(recorded.cast_unsigned() - micros.div_ceil(1_000_000))
}

pub(super) fn a_refused_file_is_still_a_problem(fixture: Fixture) {
    let redis = fixture.load_just_after("typo until");
    let problem = redis.problem("typo", |it| it.kind == ProblemKind::Disagreement);
    assert!(problem.summary.contains("writer"), "{problem:?}");
    assert!(problem.error.as_ref().is_some_and(|error| error.contains("crontab:2: ")), "{problem:?}");
}
