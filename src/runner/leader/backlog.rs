//! The backlog of all the group's queues together, for measurements and the capacity policy.
//!
//! A queue's *backlog* is its waiting tasks. The *registry* is the list in Redis of the group's queues and their options.

use std::collections::HashMap;
use std::time::Duration;

use super::refused::PAUSE_FACTOR;
use super::term::LeaderTerm;
use crate::base::Instant;
use crate::runner::error::Error;
use crate::runner::model::predicted_wait;
use crate::runner::settings::Queue;
use crate::runner::store::{InstanceCount, Registry, Session};

#[derive(Default)]
pub(super) struct GroupBacklog {
    pub(super) length: u64,
    /// Also true if a queue could not be read.
    pub(super) is_estimate: bool,
    /// That of the slowest queue, or of all tasks on all workers if that is longer.
    pub(super) predicted_wait: Duration,
    pub(super) instances: u32,
    pub(super) workers: u32,
}

/// Which queues count.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum CountedQueues {
    All,
    /// Not those that are paused or that no runner has ever served, since more workers would not shorten them.
    Runnable,
}

/// What one queue adds to a [`GroupBacklog`].
struct QueueBacklog {
    length: u64,
    is_estimate: bool,
    predicted_wait: Duration,
}

#[derive(Debug, Default)]
pub(super) struct BacklogReader {
    /// When to read each queue again that has failed, so that a node that hangs takes little of the leader's time.
    retry_at: HashMap<String, Instant>,
}

impl BacklogReader {
    /// Adds up the backlogs of the counted queues. `average` is the time that a task takes.
    ///
    /// A queue that cannot be read is reported and left out for a while. Fails if none can be read.
    pub(super) fn read(
        &mut self,
        term: &mut LeaderTerm<'_>,
        average: Duration,
        counted: CountedQueues,
    ) -> Result<GroupBacklog, Error> {
        let instances = term.session.instances().count()?;
        let mut total =
            GroupBacklog { instances: instances.count, workers: instances.workers, ..Default::default() };

        // Another chore reports a registry that cannot be read.
        let registry = term.session.registry().read();
        total.is_estimate = registry.is_err();
        let mut queues = counted_queues(term, &registry.unwrap_or_default(), counted);

        // Only the pauses that still run are kept, and their queues are left out.
        self.retry_at.retain(|name, at| *at > Instant::now() && queues.contains_key(name));
        queues.retain(|name, _| !self.retry_at.contains_key(name));

        let mut errors = Vec::new();
        for (name, queue) in &queues {
            let began = Instant::now();
            match read_queue(&mut term.session, queue, counted, average, instances) {
                Ok(backlog) => {
                    total.length += backlog.length;
                    total.is_estimate |= backlog.is_estimate;
                    total.predicted_wait = total.predicted_wait.max(backlog.predicted_wait);
                }
                Err(error) => {
                    self.retry_at.insert(name.clone(), began + began.elapsed() * PAUSE_FACTOR);
                    errors.push(error);
                }
            }
        }

        // If all have failed, the caller backs off as a whole, so no queue needs a pause of its own.
        if errors.len() == queues.len()
            && let Some(error) = errors.pop()
        {
            self.retry_at.clear();
            return Err(error);
        }
        for error in errors {
            term.chores.report_unless_exiting(error);
        }

        total.is_estimate |= !self.retry_at.is_empty();
        // Queues can share workers, so all tasks together may take longer than the slowest queue alone.
        total.predicted_wait = total.predicted_wait.max(predicted_wait(average, total.length, total.workers));
        Ok(total)
    }
}

/// The queues that are configured here, and the registered ones that count, by name.
fn counted_queues(
    term: &LeaderTerm<'_>,
    registry: &Registry,
    counted: CountedQueues,
) -> HashMap<String, Queue> {
    let group = &term.session.keys.group;
    // This instance serves a queue, that is, runs its tasks, if the weight is above 0.
    let (served, unserved): (Vec<_>, _) =
        term.chores.settings.queues().cloned().partition(|queue| queue.weight > 0);
    let registered = registry
        .queues()
        .filter(|queue| counted == CountedQueues::All || registry.was_served(&queue.name_in(group)));

    // A later entry replaces an earlier one of the same name, so the options of whoever serves a queue win.
    let queues = unserved.into_iter().chain(registered).chain(served);
    queues.map(|queue| (queue.name_in(group), queue)).collect()
}

/// Reads the backlog of one queue. A paused one counts as empty if only runnable queues count.
///
/// `main_instances` are those of the leader's main queue, which is the session's.
fn read_queue(
    main: &mut Session<'_>,
    queue: &Queue,
    counted: CountedQueues,
    average: Duration,
    main_instances: InstanceCount,
) -> Result<QueueBacklog, Error> {
    let store = main.store.sibling(queue)?;
    let is_main = store.name == main.store.name;
    let mut session = main.for_queue(&store);

    let mut backlog = session.stats().read_backlog()?;
    if counted == CountedQueues::Runnable && backlog.length > 0 && session.consumer_group().is_paused()? {
        backlog.length = 0;
    }

    // Another queue can have other workers. For an empty one, that is not worth a call.
    let instances =
        if is_main || backlog.length == 0 { main_instances } else { session.instances().count()? };
    Ok(QueueBacklog {
        length: backlog.length,
        is_estimate: backlog.is_estimate,
        predicted_wait: backlog.predicted_wait(average, instances),
    })
}
