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
use crate::runner::store::{Script, Session, script};

const NOTE_PURGE: Script = script!("inspect/note_purge");
const ORPHANS: Script = script!("settle/orphans");

/// Longer than a live instance leaves an entry without a heartbeat.
const ORPHANED_AFTER: Duration = Duration::from_secs(5);

/// The orphans of a queue, in numbers.
#[derive(Default)]
pub(crate) struct Orphans {
    pub(crate) count: u64,
    /// How many of them each batch has, by its id.
    pub(crate) batches: BTreeMap<String, u64>,
}

impl InspectedQueue<'_> {
    /// Stores the time of a purge, if instances hold any tasks. From then on those can become orphans.
    pub(super) fn note_purge(&mut self) -> Result<(), Error> {
        let Session { store, keys, .. } = self.session;
        let eval = NOTE_PURGE.eval_with(&[&keys.stream], &[&keys.group, &keys.purged()]);
        let failed = |error| Error::call(format!("note the purge of queue {:?}", store.name), error);
        self.session.send(&keys.stream, &eval).map_err(failed)?;
        Ok(())
    }

    pub(crate) fn count_orphans(&mut self) -> Result<Orphans, Error> {
        self.walk_orphans("count")
    }

    /// Deletes the orphans and releases their locks. Only for a group without a live instance. Returns how many.
    pub(crate) fn delete_orphans(&mut self) -> Result<u64, Error> {
        let orphans = self.walk_orphans("end")?;
        self.session.endings().clean_up_for_client()?;
        Ok(orphans.count)
    }

    /// Goes through all orphans in steps. `action` tells the script to `count` them, or to `end` them too.
    fn walk_orphans(&mut self, action: &str) -> Result<Orphans, Error> {
        let Session { store, keys, .. } = self.session;
        let failed = |error| {
            Error::call(format!("{action} the tasks of dead instances in queue {:?}", store.name), error)
        };

        let mut orphans = Orphans::default();
        let mut cursor = Some(Vec::new());
        while let Some(from) = cursor {
            let mut eval = eval_ending(store, ORPHANS, &[]);
            eval.arg(action).arg(keys.purged()).arg(millis(ORPHANED_AFTER)).arg(from);
            let (next_cursor, count, batches): (Value, u64, Vec<String>) =
                self.session.query(&keys.stream, &eval).map_err(failed)?;

            orphans.count += count;
            // The reply names a batch once for each of its orphans.
            for batch in batches {
                *orphans.batches.entry(batch).or_default() += 1;
            }
            cursor = bytes(next_cursor);
        }
        Ok(orphans)
    }
}
