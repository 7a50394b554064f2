//! The tasks that a purge has left with dead instances. Only forgetting their group deletes them.

use std::collections::BTreeMap;

use super::handle::Client;
use crate::runner::error::Error;
use crate::runner::model::QueueSnapshots;
use crate::runner::store::BatchChange;

/// Where a group has tasks that a purge has left with dead instances.
#[derive(Default)]
pub(crate) struct GroupOrphans {
    queues: Vec<String>,
    /// How many of them each batch has, by its id.
    batches: BTreeMap<String, u64>,
}

impl GroupOrphans {
    /// Finds them, and removes them from the snapshots, with the batches that wait for nothing else. It only reads Redis.
    pub(crate) fn take_from(client: &Client, queues: &mut QueueSnapshots) -> Result<Self, Error> {
        let mut found = Self::default();
        for queue in queues.values_mut().flatten().filter(|queue| queue.stats.running > 0) {
            let orphans = client.inspector().with_queue(&queue.stats.queue, |queue| queue.count_orphans())?;
            queue.stats.length = queue.stats.length.saturating_sub(orphans.count);
            found.queues.push(queue.stats.queue.clone());
            for (batch, members) in orphans.batches {
                *found.batches.entry(batch).or_default() += members;
            }
        }

        for queue in queues.values_mut().flatten() {
            queue.details.batches.retain(|batch| {
                let info = &batch.info;
                let ended = info.succeeded + info.dead + info.cancelled;
                found.batches.get(&info.id).is_none_or(|orphans| info.total != Some(ended + orphans))
            });
        }
        Ok(found)
    }

    /// Returns how many tasks it has deleted.
    pub(crate) fn delete(&self, client: &Client) -> Result<u64, Error> {
        // Otherwise the end of a batch's last member would enqueue its final task.
        for batch in self.batches.keys() {
            client.change_batch(batch, BatchChange::Retire)?;
        }

        let inspector = client.inspector();
        let mut deleted = 0;
        for queue in &self.queues {
            deleted += inspector.order(queue, |queue| queue.delete_orphans())?;
        }

        // A batch that has finished notifies the other queues through the outbox of its own.
        for client in self.batches.keys().filter_map(|batch| client.for_batch(batch)) {
            client.with_session(|session| session.endings().clean_up_for_client())?;
        }
        Ok(deleted)
    }
}
