//! Orphans: the tasks that a purge has left with an instance, which has sent no heartbeat for them since.
//!
//! A purge only notes its time, so the next instance still runs them. Forgetting their group deletes them.

use std::collections::BTreeMap;
use std::time::Duration;

use redis::Value;

use super::queue::InspectedQueue;
use crate::base::millis;
use crate::runner::error::Error;
use crate::runner::store::reply::bytes;
use crate::runner::store::settle::command::eval_ending;
use crate::runner::store::{BoundedConnection, Script, script};

const NOTE_PURGE: Script = script!("inspect/note_purge");
const ORPHANS: Script = script!("settle/orphans");

/// Longer than a live instance leaves an entry without a heartbeat.
const ORPHANED_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Orphans {
    pub(crate) count: u64,
    /// How many of them each batch has, by its id.
    pub(crate) batches: BTreeMap<String, u64>,
}

impl InspectedQueue {
    pub(super) fn note_purge(&self, connection: &mut BoundedConnection) -> Result<(), Error> {
        let keys = &self.store.keys;
        let eval = NOTE_PURGE.eval_with(&[&keys.stream], &[&keys.group, &keys.purged()]);
        let failed = |error| Error::call(format!("note the purge of queue {:?}", self.store.name), error);
        connection.send(&keys.stream, &eval).map(drop).map_err(failed)
    }

    pub(crate) fn count_orphans(&self, connection: &mut BoundedConnection) -> Result<Orphans, Error> {
        self.walk_orphans(connection, "count")
    }

    /// Only for a group without a live instance. Returns how many it has deleted.
    pub(crate) fn delete_orphans(&self, connection: &mut BoundedConnection) -> Result<u64, Error> {
        let orphans = self.walk_orphans(connection, "end")?;
        self.store.session(connection).endings().clean_up_for_client()?;
        Ok(orphans.count)
    }

    fn walk_orphans(&self, connection: &mut BoundedConnection, action: &str) -> Result<Orphans, Error> {
        let (store, keys) = (&self.store, &self.store.keys);
        let failed = |error| {
            Error::call(format!("{action} the tasks of dead instances in queue {:?}", store.name), error)
        };

        let mut orphans = Orphans::default();
        let mut cursor = Some(Vec::new());
        while let Some(from) = cursor {
            let mut eval = eval_ending(store, ORPHANS, &[]);
            eval.arg(action).arg(keys.purged()).arg(millis(ORPHANED_AFTER)).arg(from);
            let (next, count, batches): (Value, u64, Vec<String>) =
                connection.query(&keys.stream, &eval).map_err(failed)?;
            orphans.count += count;
            for batch in batches {
                *orphans.batches.entry(batch).or_default() += 1;
            }
            cursor = bytes(next);
        }
        Ok(orphans)
    }
}
