//! How the library's problems look on a page.

use std::fmt;

use super::link::Link;
use super::source::Source;
use super::text;
use crate::runner::text::BEFORE_ERROR;
use crate::runner::{GroupSnapshot, Problem, ProblemKind, Severity, Snapshot};

/// A colour with a meaning, most urgent first. It displays as a CSS class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tone {
    Critical,
    Warning,
    Active,
    Good,
    Neutral,
}

pub(crate) struct ProblemRow {
    pub(crate) problem: Problem,
    /// An error other than the latest, which ends the cause.
    pub(crate) frequent_error: Option<String>,
    pub(crate) tone: Tone,
    /// One or two words, for a badge.
    pub(crate) label: String,
    pub(crate) when: Option<String>,
    pub(crate) link: Option<Link>,
}

pub(crate) fn rows(source: &Source, snapshot: &Snapshot) -> Vec<ProblemRow> {
    let now = snapshot.now();
    let row = |mut problem: Problem| {
        source.hide_quoted_payload(problem.error.as_mut());
        if source.hides_payloads
            && matches!(problem.kind, ProblemKind::JobFailed | ProblemKind::FailingInstance)
        {
            // The last line of the job's output follows the colon.
            problem
                .error
                .iter_mut()
                .for_each(|error| error.truncate(error.find(": ").unwrap_or(error.len())));
        }
        let words = problem.cause.find(BEFORE_ERROR);
        let mut frequent_error = words.map(|words| problem.cause.split_off(words + BEFORE_ERROR.len()));
        source.hide_quoted_payload(frequent_error.as_mut());
        let (tone, label) = badge(&problem);
        ProblemRow {
            frequent_error,
            tone,
            label,
            when: problem.since.map(|since| format!("for {}", text::span(since, now))),
            link: link(&problem),
            problem,
        }
    };
    snapshot.problems().into_iter().map(row).collect()
}

/// Why the group has no leader for now, unless the problem of a long parking says so.
pub(crate) fn wait(group: &GroupSnapshot) -> Option<String> {
    group.why_waiting().filter(|_| group.status.parking.is_none_or(|parking| !parking.is_long()))
}

pub(crate) fn badge(problem: &Problem) -> (Tone, String) {
    let tone = if problem.severity == Severity::Critical { Tone::Critical } else { Tone::Warning };
    (tone, text::capitalized(problem.kind.as_str().replace('_', " ")))
}

impl ProblemRow {
    /// Whether it is about the machines of this crontab, or about one of its jobs.
    pub(crate) fn is_about_crontab(&self, name: &str, snapshot: &Snapshot) -> bool {
        let Some(group) = self.problem.group.as_deref().filter(|group| group.starts_with(name)) else {
            return false;
        };
        if group == name {
            return self.is_about_shards() || self.problem.kind == ProblemKind::Disagreement;
        }
        snapshot.groups.iter().any(|job| job.name() == group && job.crontab_name() == Some(name))
    }

    /// An election and a sharded group can have the same name.
    pub(crate) fn is_about_shards(&self) -> bool {
        is_about_shards(&self.problem)
    }

    /// Whether it belongs on the page of one group. The server's warnings are only on the overview.
    pub(crate) fn concerns_group(&self) -> bool {
        self.problem.group.is_some() || self.tone == Tone::Critical
    }
}

fn is_about_shards(problem: &Problem) -> bool {
    matches!(
        problem.kind,
        ProblemKind::UnheldShards | ProblemKind::FailingInstance | ProblemKind::FailingShards
    )
}

fn link(problem: &Problem) -> Option<Link> {
    let group = problem.group.as_ref().filter(|_| problem.kind != ProblemKind::Unreadable)?;
    let Some(queue) = problem.queue.as_ref().map(|queue| Link::queue(group, queue)) else {
        return Some(
            Link::new(if is_about_shards(problem) { "shards" } else { "election" }).with("group", group),
        );
    };
    let suggests = |verb| problem.command.as_ref().is_some_and(|it| it.split(' ').nth(2) == Some(verb));
    Some(match (problem.kind, &problem.task_id) {
        (_, Some(id)) => queue.to("task").with("id", id),
        (ProblemKind::Failing, _) if suggests("retry") => queue.causes_of_failing(),
        (ProblemKind::Failing, _) if suggests("dead") => queue.tasks("dead"),
        (ProblemKind::DeadLetters, _) => queue.tasks("dead"),
        (ProblemKind::Unhandled, _) => queue.tasks("unhandled"),
        _ => queue,
    })
}

impl Tone {
    pub(crate) fn is_problem(self) -> bool {
        matches!(self, Self::Critical | Self::Warning)
    }
}

impl fmt::Display for Tone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Active => "active",
            Self::Good => "good",
            Self::Neutral => "neutral",
        })
    }
}
