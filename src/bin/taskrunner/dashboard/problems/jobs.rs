//! The problems of a job's runs. `runs` is its history, newest first, and is needed only while it is running.

use std::time::Duration;

use taskrunner::election::{GroupStatus, RunOutcome, RunRecord};

use super::{Problem, Tone};
use crate::dashboard::text;
use crate::record::instance_name;

/// Leaves time for a takeover with the default ttl of `taskrunner run`.
const OVERDUE_AFTER: Duration = Duration::from_secs(30);
/// A shorter run proves neither that a service has recovered, nor that a job hangs.
const SHORT_RUN: Duration = Duration::from_secs(60);

pub(super) fn running(status: &GroupStatus) -> Option<&RunRecord> {
    status.last_run.as_ref().filter(|run| run.outcome == RunOutcome::Running)
}

pub(super) fn failed(name: &str, status: &GroupStatus, runs: &[RunRecord]) -> Option<Problem> {
    let (run, state) = match running(status) {
        Some(current) => {
            // A run without an end lost its machine, and the current run is the takeover.
            let previous = runs.get(1)?;
            let has_outlasted = age(current, status) > SHORT_RUN.max(2 * duration(previous)?);
            if has_outlasted && current.due.is_none() {
                return None;
            }
            (previous, "It is running again.".to_owned())
        }
        None => (status.last_run.as_ref()?, last_success(status)),
    };
    let (verb, detail) = match run.outcome {
        RunOutcome::Failed => ("failed", state),
        RunOutcome::TimedOut => ("timed out", state),
        RunOutcome::Abandoned => (
            "was abandoned",
            "That instance crashed or lost Redis, and nobody is running the job now.".to_owned(),
        ),
        _ => return None,
    };
    let title = format!("Job {name} {verb} on {}", instance_name(&run.instance));
    let quote = (!run.detail.is_empty()).then(|| text::excerpt(&run.detail, 200));
    let detail = detail + if quote.is_some() { " Cause:" } else { "" };
    let when = match run.ended_at {
        Some(end) => text::relative(end, status.now),
        None => format!("started {}", text::relative(run.started_at, status.now)),
    };
    Some(Problem::new(Tone::Critical, "Job failed", title, detail).quote(quote).when(Some(when)))
}

/// The schedule is not stored, so the time since the previous due time stands in for its interval.
pub(super) fn overrunning(name: &str, status: &GroupStatus, runs: &[RunRecord]) -> Option<Problem> {
    let run = running(status)?;
    let interval = run.due?.duration_since(status.last_due?).ok()?;
    let usual = runs
        .iter()
        .filter(|run| run.outcome == RunOutcome::Succeeded)
        .filter_map(duration)
        .fold(interval, Duration::max);
    (age(run, status) > SHORT_RUN.max(2 * usual)).then(|| {
        let title = format!("Job {name} is still running on {}", instance_name(&run.instance));
        let detail =
            "No later run can start until it ends. If it hangs, add --timeout to its taskrunner run.";
        Problem::new(Tone::Warning, "Long run", title, detail)
            .when(Some(format!("for {}", text::duration(age(run, status)))))
    })
}

pub(super) fn overdue(name: &str, status: &GroupStatus) -> Option<Problem> {
    let late = status.now.duration_since(status.next_due?).ok()?;
    if late < OVERDUE_AFTER || running(status).is_some() {
        return None;
    }
    let why = match &status.lease.leader {
        Some(leader) => format!("Its leader, {}, has not started it.", instance_name(&leader.id)),
        None => "It has no leader to start it.".to_owned(),
    };
    let detail = format!("{why} {}", last_success(status));
    let problem = Problem::new(Tone::Critical, "Overdue", format!("Job {name} is overdue"), detail);
    Some(problem.when(Some(format!("for {}", text::duration(late)))))
}

fn last_success(status: &GroupStatus) -> String {
    match status.last_success {
        Some(time) => format!("It last succeeded {}.", text::relative(time, status.now)),
        None => "It has never succeeded.".to_owned(),
    }
}

fn age(run: &RunRecord, status: &GroupStatus) -> Duration {
    status.now.duration_since(run.started_at).unwrap_or_default()
}

fn duration(run: &RunRecord) -> Option<Duration> {
    run.ended_at?.duration_since(run.started_at).ok()
}
