//! `taskrunner problems`, and problems as other commands print them.

use std::thread;
use std::time::{Duration, SystemTime};

use super::groups::{report_no_groups, report_wait};
use super::shards::is_covered;
use crate::base::text::{counted, span};
use crate::base::{Instant, escape_controls, unix_us};
use crate::cli::args::ProblemsOptions;
use crate::cli::output::{CliError, Format, JsonObject, Layout, print_all, report};
use crate::election::Error;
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
    if let Some(reason) = snapshot.why_unchecked() {
        report(&format!("the server's settings were not checked: {reason}"));
    }
    if snapshot.groups.is_empty() && matches!(options.format, Format::Text) {
        report_no_groups(options.server.lease_prefix.as_deref());
    }
    if matches!(options.format, Format::Text) {
        report_waits(&snapshot, &problems);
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
            let is_implied = snapshot.implied_by_crontab(&problems);
            problems.retain(|problem| !is_implied(problem));
            text(&problems, snapshot.now())
        }
    };
    if !lines.is_empty() {
        print_all(&lines)?;
    }
    if problems.is_empty() { Ok(()) } else { Err(CliError::Status(FOUND)) }
}

/// Explains the groups that have no leader and yet no problem, because they are waiting out an outage.
fn report_waits(snapshot: &Snapshot, problems: &[Problem]) {
    for group in snapshot.groups.iter().filter(|group| !snapshot.is_job_of_listed_crontab(group)) {
        if let Some(why) = group.why_waiting()
            && problems.iter().all(|problem| problem.group != group.status.name)
        {
            report_wait(group.name(), &why);
        }
    }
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

/// Parked shards do not count, since they are not between two holders.
fn has_unheld_shard(group: &GroupSnapshot) -> bool {
    group.shards.as_ref().is_some_and(|found| !is_covered(found)) && !group.are_unheld_shards_parked()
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
