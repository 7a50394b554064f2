//! The backlog of all the group's queues together, for measurements and the capacity policy.

use std::collections::HashMap;
use std::time::Duration;

use super::delayed::PAUSE_FACTOR;
use super::term::Chores;
use crate::base::Instant;
use crate::runner::error::Error;
use crate::runner::model::predicted_wait;
use crate::runner::settings::Queue;
use crate::runner::store::BoundedConnection;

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

/// When to read each queue again that has failed, so that a node that hangs takes little of the leader's time.
#[derive(Debug, Default)]
pub(super) struct BacklogReader(HashMap<String, Instant>);

impl BacklogReader {
    /// Reports the queues that cannot be read, and leaves them out. Fails if none can be read.
    pub(super) fn read(
        &mut self,
        chores: &Chores,
        connection: &mut BoundedConnection,
        average: Duration,
        counted: CountedQueues,
    ) -> Result<GroupBacklog, Error> {
        let (main, mut queues) = (&chores.store, HashMap::new());
        let instances = main.session(connection).instances().count()?;
        let mut total =
            GroupBacklog { instances: instances.count, workers: instances.workers, ..Default::default() };
        // Another chore reports a registry that cannot be read.
        let registry = main
            .session(connection)
            .registry()
            .read()
            .inspect_err(|_| total.is_estimate = true)
            .unwrap_or_default();
        // The options of whoever serves a queue come last, and win.
        let (served, unserved): (Vec<_>, _) =
            chores.settings.queues().cloned().partition(|queue| queue.weight > 0);
        let counts = |queue: &Queue| {
            counted == CountedQueues::All || registry.retention(&queue.name_in(&main.keys.group)).is_some()
        };
        for queue in unserved.into_iter().chain(registry.queues().filter(counts)).chain(served) {
            queues.insert(queue.name_in(&main.keys.group), queue);
        }
        self.0.retain(|name, retry_at| *retry_at > Instant::now() && queues.remove(name).is_some());
        let mut errors = Vec::new();
        for (name, queue) in &queues {
            let began = Instant::now();
            let read = main.sibling(queue).and_then(|store| {
                let mut backlog = store.session(connection).stats().read_backlog()?;
                if counted == CountedQueues::Runnable
                    && backlog.length > 0
                    && store.session(connection).consumer_group().is_paused()?
                {
                    backlog.length = 0;
                }
                let is_needed = store.name != main.name && backlog.length > 0;
                Ok((
                    backlog,
                    if is_needed { store.session(connection).instances().count()? } else { instances },
                ))
            });
            match read {
                Ok((backlog, instances)) => {
                    total.length += backlog.length;
                    total.is_estimate |= backlog.is_estimate;
                    total.predicted_wait =
                        total.predicted_wait.max(backlog.predicted_wait(average, instances));
                }
                Err(error) => {
                    self.0.insert(name.clone(), began + began.elapsed() * PAUSE_FACTOR);
                    errors.push(error);
                }
            }
        }
        if errors.len() == queues.len()
            && let Some(error) = errors.pop()
        {
            self.0.clear();
            return Err(error);
        }
        errors
            .into_iter()
            .filter(|_| !chores.exiting.is_set())
            .for_each(|error| chores.callbacks.report(error));
        total.is_estimate |= !self.0.is_empty();
        total.predicted_wait = total.predicted_wait.max(predicted_wait(average, total.length, total.workers));
        Ok(total)
    }
}
