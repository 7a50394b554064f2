//! What is wrong with a queue, since when, why, and what fixes it. `monitor/diagnosis` adds the rules for all other work, and
//! shares [`Problem`], the [commands](action) and the judging of [streaks](outcomes).
//!
//! Nothing here does I/O or reads a clock: every rule is a function of a [`QueueSnapshot`].

pub(crate) mod action;
mod backlog;
mod failures;
pub(crate) mod outcomes;
mod overdue;
mod problem;
mod queue;
mod runs;
mod waits;

use std::time::Duration;

pub use problem::{Problem, ProblemKind, Severity};

use self::queue::QueueView;
use crate::election::Leader;
use crate::runner::error::Error;
use crate::runner::model::QueueSnapshot;

/// The problems of one queue of the group with this name and leader, the most fundamental first.
pub(crate) fn of_queue(
    (group, leader): (&str, Option<&Leader>),
    (name, read): (&str, &Result<QueueSnapshot, Error>),
    stuck_after: Duration,
    is_server_full: bool,
) -> Vec<Problem> {
    let subject = format!("Queue {group} / {name}");
    let error = read.as_ref().map_or_else(Some, |queue| queue.error.as_ref());
    let mut problems = Vec::from_iter(error.map(|error| unreadable(&subject, &error.to_string())));
    if let Ok(QueueSnapshot { stats, details, .. }) = read {
        let queue = &QueueView { group, subject, leader, stats, details, stuck_after, is_server_full };
        problems.extend(backlog::problems(queue));
        problems.extend(overdue::problems(queue));
        problems.extend(runs::problems(queue));
        problems.extend(failures::problems(queue));
        problems.extend(waits::problems(queue, &problems));
    }
    let place = |problem| Problem { group: Some(group.to_owned()), queue: Some(name.to_owned()), ..problem };
    problems.into_iter().map(place).collect()
}

pub(crate) fn unreadable(subject: &str, error: &str) -> Problem {
    Problem::critical(ProblemKind::Unreadable, format!("{subject} cannot be read"))
        .cause("Its problems are unknown.")
        .error(error)
        .advice("Check that its Redis node is up, that the user may read its keys, and that no other program uses them.")
}
