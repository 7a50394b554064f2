//! One election: its leader, standbys, terms and runs.

use std::collections::BTreeMap;
use std::time::SystemTime;

use askama::Template;

use super::{Frame, PageResult, render};
use crate::base::between;
use crate::base::text::span;
use crate::cli::dashboard::error::PageError;
use crate::cli::dashboard::problems::{self, ProblemRow, Tone};
use crate::cli::dashboard::source::Source;
use crate::cli::dashboard::{survey, text};
use crate::cli::http::Response;
use crate::cli::output::group_status;
use crate::election::{GroupKind, Reason, instance_name, keys};
use crate::records::{GroupStatus, RunOutcome, RunRecord, TermEnd, TermRecord, history};

/// The narrowest bar, in percent of the timeline.
const MIN_WIDTH: f64 = 0.6;

#[derive(Template)]
#[template(path = "election.html", config = "src/cli/dashboard/askama.toml")]
struct ElectionPage<'a> {
    frame: &'a Frame,
    name: &'a str,
    status: &'a GroupStatus,
    problems: Vec<ProblemRow>,
    wait: Option<String>,
    queues: Vec<String>,
    terms: &'a [TermRow<'a>],
    /// The terms of each instance.
    lanes: BTreeMap<&'a str, Vec<&'a TermRow<'a>>>,
    runs: Vec<RunRow<'a>>,
    is_running: bool,
    /// Whether it has runs that are meant to end.
    is_job: bool,
    /// A job of a crontab, which has no standbys and cannot resign.
    is_shard: bool,
}

struct TermRow<'a> {
    term: &'a TermRecord,
    tone: Tone,
    duration: String,
    ending: String,
    /// Its place on the timeline, in percent.
    left: f64,
    width: f64,
}

struct RunRow<'a> {
    run: &'a RunRecord,
    tone: Tone,
    duration: String,
}

pub(crate) fn show(source: &Source, frame: &Frame) -> PageResult {
    let name = frame.here.require("group")?;
    // This comes first, so that the monitor learns of an outage.
    let snapshot = source.monitor.snapshot_of(name)?;
    let history = history(source.store(), name)?;
    let status = &history.status;
    if status.is_unknown() {
        return Err(PageError::missing("No such group", format!("Redis has no record of group “{name}”.")));
    }
    if status.kind == Some(GroupKind::Shards) {
        return Ok(Response::redirect(&frame.here.to("shards").to_string()));
    }
    let terms = term_rows(&history.terms, status.now);
    let mut lanes = BTreeMap::<_, Vec<_>>::new();
    for row in &terms {
        lanes.entry(instance_name(&row.term.instance)).or_default().push(row);
    }
    let wait = snapshot.groups.first().and_then(problems::wait);
    let mut problems = problems::rows(source, &snapshot);
    problems.retain(|row| row.concerns_group() && !row.is_about_shards());
    let queues = snapshot.groups.into_iter().flat_map(|group| group.queues.into_keys()).collect();
    let runs = history.runs.iter().map(|run| run_row(run, status.now)).collect();
    let is_running = status.last_run.as_ref().is_some_and(|run| run.outcome == RunOutcome::Running);
    let is_job = survey::kind(status) == Some(GroupKind::Job);
    let (terms, is_shard) = (&terms[..], keys::is_shard(&status.lease.key));
    Ok(render(
        "200 OK",
        &ElectionPage {
            frame,
            name,
            status,
            problems,
            wait,
            queues,
            terms,
            lanes,
            runs,
            is_running,
            is_job,
            is_shard,
        },
    ))
}

/// The terms are newest first.
fn term_rows(terms: &[TermRecord], now: SystemTime) -> Vec<TermRow<'_>> {
    let origin = terms.last().map_or(now, |term| term.started_at);
    let offset = |time: SystemTime| between(origin, time).as_secs_f64();
    let percent = |time| (100.0 * offset(time) / offset(now).max(0.001)).min(100.0);
    let next_starts = [now].into_iter().chain(terms.iter().map(|term| term.started_at));
    let rows = terms.iter().zip(next_starts).map(|(term, next_start)| {
        // An expiry has no recorded time, but it came before the next term.
        let end = term.ended_at.unwrap_or(next_start);
        let bound = if term.end.is_some() && term.ended_at.is_none() { "up to " } else { "" };
        let left = percent(term.started_at).min(100.0 - MIN_WIDTH);
        TermRow {
            term,
            tone: term.end.map_or(Tone::Good, tone_of_end),
            duration: format!("{bound}{}", span(term.started_at, end)),
            ending: term.end.map_or_else(|| "Still leading".to_owned(), text::capitalized),
            left,
            width: (percent(end) - left).max(MIN_WIDTH),
        }
    });
    rows.collect()
}

fn tone_of_end(end: TermEnd) -> Tone {
    match end {
        TermEnd::Released(Reason::Stopped | Reason::SteppedDown | Reason::Resigned) => Tone::Neutral,
        TermEnd::Released(_) | TermEnd::Abandoned => Tone::Critical,
        TermEnd::Unused | TermEnd::Unknown => Tone::Neutral,
    }
}

fn run_row(run: &RunRecord, now: SystemTime) -> RunRow<'_> {
    let (tone, end) = match run.outcome {
        RunOutcome::Running => (Tone::Active, Some(now)),
        RunOutcome::Succeeded => (Tone::Good, run.ended_at),
        RunOutcome::Interrupted | RunOutcome::Skipped => (Tone::Neutral, run.ended_at),
        RunOutcome::Failed | RunOutcome::TimedOut | RunOutcome::Abandoned => (Tone::Critical, run.ended_at),
    };
    RunRow { run, tone, duration: end.map_or_else(|| "unknown".to_owned(), |end| span(run.started_at, end)) }
}
