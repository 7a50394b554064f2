//! Deciding the capacity: how many workers each instance runs.
//!
//! The *policy* is the user's closure that turns the load into that number. The leader publishes it for all instances.

use std::iter;
use std::sync::Arc;

use super::backlog::{BacklogReader, Purpose};
use super::closures::{CHECK_EVERY, PendingResults};
use super::term::LeaderTerm;
use super::timings::CollectedTimings;
use crate::base::{Instant, caught};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::Load;
use crate::runner::store::ChoreError;

/// What this leader has published.
#[derive(Default)]
pub(super) struct PublishedCapacity {
    /// The call of the policy that has not returned yet.
    pending: Option<PendingResults<Result<u32, String>>>,
    backlog: BacklogReader,
    /// The number of the last attempt to publish. The server ignores an attempt whose number is too low.
    sequence: u64,
    /// What was published last: `Some(None)` is a withdrawal. `None` before the first attempt, and after an ignored one.
    last: Option<Option<u32>>,
}

impl PublishedCapacity {
    /// Has the next decision published even if it is the same, because Redis may have lost it.
    pub(super) fn forget(&mut self) {
        self.last = None;
    }
}

/// Asks the policy for the capacity, and publishes it if it has changed. A leader without a policy withdraws an earlier
/// leader's decision, once. Returns when to run again.
pub(super) fn decide(
    term: &mut LeaderTerm<'_>,
    timings: &mut CollectedTimings,
    published: &mut PublishedCapacity,
) -> Result<Instant, ChoreError> {
    let chores = term.chores;
    let Some(policy) = &chores.policy else {
        publish(term, None, published)?;
        return Ok(Instant::now() + chores.settings.decide_every);
    };

    // The policy runs on a thread of its own, and may still be busy with the last call.
    let mut call = match published.pending.take() {
        Some(call) => call,
        None => {
            let load = read_load(term, timings, &mut published.backlog)?;
            let policy = Arc::clone(policy);
            chores.policy_thread.start(iter::once_with(move || caught(|| policy(&load))))
        }
    };
    // The call has a single result. Until it is there, the call is kept for the next run of this chore.
    let Some(decided) = call.take().pop() else {
        if let Some(error) = call.overrun("the capacity policy", "the number of workers does not change") {
            chores.callbacks.report(error);
        }
        published.pending = Some(call);
        return Ok(Instant::now() + CHECK_EVERY);
    };

    let workers = decided
        .map_err(|panic| Error::new(ErrorKind::Panicked, format!("the capacity policy panicked: {panic}")))?;
    publish(term, Some(workers), published)?;
    Ok(Instant::now() + chores.settings.decide_every)
}

fn read_load(
    term: &mut LeaderTerm<'_>,
    timings: &mut CollectedTimings,
    reader: &mut BacklogReader,
) -> Result<Load, Error> {
    let average = timings.average(term)?;
    let backlog = reader.read(term, average, Purpose::Policy)?;
    Ok(Load {
        length: backlog.length,
        length_is_estimate: backlog.is_estimate,
        average,
        instances: backlog.instances,
        workers: backlog.workers,
        configured: term.chores.settings.workers,
    })
}

/// Publishes a number of workers, or `None` to withdraw a decision, unless this leader has published that last.
pub(super) fn publish(
    term: &mut LeaderTerm<'_>,
    workers: Option<u32>,
    published: &mut PublishedCapacity,
) -> Result<(), ChoreError> {
    if published.last == Some(workers) {
        return Ok(());
    }
    // Each attempt has its own number, since one without a reply may still be carried out.
    published.sequence += 1;
    let is_published = term.session.capacity().publish(&term.fence, published.sequence, workers)?;
    // If the number was too low, the next attempt has a higher one.
    published.last = is_published.then_some(workers);
    Ok(())
}
