//! Deleting the records of a group that is out of use.

use std::time::Duration;

use redis::cmd;

use crate::runner::error::Error;
use crate::runner::model::{NextInstance, millis};
use crate::runner::store::keys::beside;
use crate::runner::store::{BoundedConnection, MAX_IDS, QueueStore};

/// Longer than a live instance leaves an entry without a heartbeat.
const ORPHANED_AFTER: Duration = Duration::from_secs(5);

impl QueueStore {
    /// Hands back the entries of dead instances, so that a purge reaches them. Only for a group without a live instance.
    pub(crate) fn return_orphans(&self, connection: &mut BoundedConnection) -> Result<(), Error> {
        let (keys, mut from) = (&self.keys, "-".to_owned());
        let failed =
            |error| Error::call(format!("hand back the tasks of dead instances in {:?}", keys.stream), error);
        loop {
            let list =
                cmd("XPENDING").arg(&keys.stream).arg(&keys.group).arg(&from).arg("+").arg(MAX_IDS).take();
            let mut rows: Vec<(String, String, u64, u32)> =
                connection.query(&keys.stream, &list).map_err(failed)?;
            let Some((last, ..)) = rows.last() else { return Ok(()) };
            from = format!("({last}");
            rows.retain(|(_, consumer, idle, _)| {
                *idle >= millis(ORPHANED_AFTER) && !consumer.starts_with(&keys.waiting_for(""))
            });
            for same in rows.chunk_by(|one, other| one.1 == other.1) {
                let entries = Vec::from_iter(
                    same.iter().map(|(id, _, _, deliveries)| (id.as_str().into(), *deliveries)),
                );
                self.return_entries(connection, &same[0].1, &NextInstance::AnyAtOnce, &entries)
                    .map_err(failed)?;
            }
        }
    }

    /// It deletes no key that can hold a task, so a dispatch in the meantime loses nothing.
    pub(crate) fn forget_group(&self, connection: &mut BoundedConnection) -> Result<(), Error> {
        let mut records = Vec::new();
        for queue in self.read_registry(connection)?.queues().chain([self.options.clone()]) {
            let keys = &self.sibling(&queue)?.keys;
            records.extend([
                keys.schedules(),
                keys.declarations(),
                keys.paused(),
                keys.history(),
                keys.dead_keys(),
            ]);
        }
        let keys = &self.keys;
        let taken = beside(&keys.metrics, "taken");
        let tokens: Vec<String> = connection
            .query(&taken, cmd("SMEMBERS").arg(&taken))
            .map_err(|error| Error::call(format!("read {taken:?}"), error))?;
        records.extend(tokens.iter().map(|token| beside(&keys.metrics, token)));
        records.extend([taken, beside(&keys.metrics, "last")]);
        // The registry comes last, so that a repeat after an error finds the queues.
        records.extend([
            keys.instances.clone(),
            keys.capacity.clone(),
            keys.metrics.clone(),
            keys.registry(),
        ]);
        records.iter().try_for_each(|key| {
            let reply = connection.send(key, cmd("DEL").arg(key));
            reply.map(drop).map_err(|error| Error::call(format!("delete {key:?}"), error))
        })
    }
}
