//! `taskrunner problems`, and problems as other commands print them.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, SystemTime};

use super::shards::is_covered;
use crate::base::text::{counted, span};
use crate::base::{Instant, escape_controls, unix_us};
use crate::cli::args::ProblemsOptions;
use crate::cli::output::{CliError, Format, JsonObject, Layout, print_all, report};
use crate::election::{Error, RunOutcome};
use crate::runner::{GroupSnapshot, Monitor, Problem, ProblemKind, Severity, Snapshot};

/// The exit status if there is a problem.
const FOUND: u8 = 3;
/// A monitor reports a shard once it has seen it unheld for 10 s.
const SHARD_WAIT: Duration = Duration::from_secs(12);
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(crate) fn run(options: &ProblemsOptions) -> Result<(), CliError> {
    let snapshot = read(&Monitor::new(options.server.store()?), options)?;
    let mut problems = snapshot.problems();
    problems.retain(|problem| !options.critical || problem.severity == Severity::Critical);
    let ignored = problems.extract_if(.., |problem| is_ignored(problem, &snapshot, options)).count();
    if let Some(reason) = why_unchecked(&snapshot) {
        report(&format!("the server's settings were not checked: {reason}"));
    }
    let lines = match options.format {
        Format::Json => problems.iter().map(|problem| json(problem).end()).collect(),
        Format::Text if problems.is_empty() => {
            let kind = if options.critical { "critical " } else { "" };
            let checked = snapshot.groups.iter().filter(|group| !group.is_skipped).count();
            let note = if ignored > 0 {
                format!(" ({} ignored)", counted(ignored, "warning"))
            } else {
                String::new()
            };
            vec![format!("no {kind}problems in {}{note}", counted(checked, "group"))]
        }
        Format::Text => {
            let is_implied = implied_by_crontab(&snapshot, &problems);
            problems.retain(|problem| !is_implied(problem));
            text(&problems, now(&snapshot))
        }
    };
    if !lines.is_empty() {
        print_all(&lines)?;
    }
    if problems.is_empty() { Ok(()) } else { Err(CliError::Status(FOUND)) }
}

fn is_ignored(problem: &Problem, snapshot: &Snapshot, options: &ProblemsOptions) -> bool {
    let is_named = |name: &String| match name.strip_prefix("server:") {
        Some(setting) => snapshot.subject_of(problem) == Some(setting),
        None => name == problem.kind.as_str(),
    };
    problem.severity == Severity::Warning && options.ignore_warning.iter().any(is_named)
}

/// Reads again while a shard may be between two holders.
fn read(monitor: &Monitor, options: &ProblemsOptions) -> Result<Snapshot, Error> {
    let deadline = Instant::now() + SHARD_WAIT;
    loop {
        let snapshot =
            options.group.as_ref().map_or_else(|| monitor.snapshot(), |it| monitor.snapshot_of(it))?;
        let snapshot = snapshot.stuck_after(options.stuck_after);
        let problems = snapshot.problems();
        let is_reported = |group: &GroupSnapshot| {
            let mut own = problems.iter().filter(|it| it.group == group.status.name);
            // A warning about jobs that a rollback has dropped says nothing about the shard that is unheld now.
            own.any(|it| match it.kind {
                ProblemKind::UnheldShards => it.severity == Severity::Critical,
                kind => kind == ProblemKind::FailingShards,
            })
        };
        if snapshot.groups.iter().filter(|it| has_unheld_shard(it)).all(is_reported)
            || Instant::now() >= deadline
        {
            return Ok(snapshot);
        }
        thread::sleep(LOOK_EVERY);
    }
}

fn has_unheld_shard(group: &GroupSnapshot) -> bool {
    group.shards.as_ref().is_some_and(|found| !is_covered(found))
}

/// Returns a test for whether a job's problem only repeats that its crontab has no machines. People need to read that once.
pub(crate) fn implied_by_crontab<'a>(
    snapshot: &'a Snapshot,
    problems: &[Problem],
) -> impl Fn(&Problem) -> bool + use<'a> {
    let deserted = Vec::from_iter(snapshot.groups.iter().filter(|group| {
        group.shards.as_ref().is_some_and(|found| found.members.is_empty())
            && problems.iter().any(|it| it.kind == ProblemKind::UnheldShards && it.group == group.status.name)
    }));
    let jobs =
        snapshot.groups.iter().filter(|job| deserted.iter().any(|it| job.crontab_name() == Some(it.name())));
    let jobs = jobs.map(|job| &job.status);
    let outcomes =
        BTreeMap::from_iter(jobs.map(|job| (&job.name, job.last_run.as_ref().map(|run| run.outcome))));
    move |problem| {
        matches!(
            (problem.kind, outcomes.get(&problem.group)),
            (ProblemKind::NoLeader | ProblemKind::Overdue, Some(_))
                | (ProblemKind::JobFailed, Some(Some(RunOutcome::Abandoned)))
        )
    }
}

/// The server's time, unless no group could be read.
pub(crate) fn now(snapshot: &Snapshot) -> SystemTime {
    let mut statuses = snapshot.groups.iter().map(|group| &group.status);
    statuses.find(|status| status.error.is_none()).map_or_else(SystemTime::now, |status| status.now)
}

/// Why the server's settings are unknown, if they are.
pub(crate) fn why_unchecked(snapshot: &Snapshot) -> Option<String> {
    match &snapshot.server {
        Ok(findings) => findings.iter().find(|finding| finding.subject == "info").map(ToString::to_string),
        Err(error) => Some(error.to_string()),
    }
}

pub(crate) fn json(problem: &Problem) -> JsonObject {
    JsonObject::new("kind", problem.kind.as_str())
        .field("severity", problem.severity.as_str())
        .field("group", &problem.group)
        .field("queue", &problem.queue)
        .field("task_id", &problem.task_id)
        .field("since_us", problem.since.map(unix_us))
        .field("summary", &problem.summary)
        .field("cause", &problem.cause)
        .field("error", &problem.error)
        .field("advice", &problem.advice)
        .field("command", &problem.command)
}

/// A paragraph for each problem.
pub(crate) fn text(problems: &[Problem], now: SystemTime) -> Vec<String> {
    let layout = Layout::of_stdout();
    let paragraph = |Problem { severity, summary, cause, error, advice, command, since, .. }: &Problem| {
        let since = since.map(|since| format!(" (for {})", span(since, now))).unwrap_or_default();
        let mut lines = layout.paragraph(&format!("{severity}: "), &format!("{summary}{since}"));
        lines.extend(layout.paragraph("  ", cause));
        if let Some(error) = error {
            lines.extend(layout.paragraph("  Error: ", error));
        }
        lines.extend(layout.paragraph("  -> ", advice));
        lines.extend(command.as_ref().map(|command| format!("     {}", escape_controls(command))));
        lines
    };
    Vec::from_iter(problems.iter().map(paragraph)).join(&String::new())
}
