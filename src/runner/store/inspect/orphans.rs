//! The tasks that a group's last instances held when they died.

use std::time::Duration;

use redis::cmd;

use crate::runner::error::Error;
use crate::runner::model::{NextInstance, millis};
use crate::runner::store::registry::instances::read_instances;
use crate::runner::store::{BoundedConnection, MAX_IDS, QueueStore};

/// Longer than a live instance leaves an entry without a heartbeat.
const ORPHANED_AFTER: Duration = Duration::from_secs(5);

impl QueueStore {
    /// Hands back the entries of dead instances, so that a purge reaches them, unless the group has a live one.
    pub(crate) fn return_orphans(&self, connection: &mut BoundedConnection) -> Result<(), Error> {
        if self.read_backlog(connection)?.running() == 0
            || !read_instances(connection, &self.keys)?.is_empty()
            || self.leader()?.is_some()
        {
            return Ok(());
        }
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
}
