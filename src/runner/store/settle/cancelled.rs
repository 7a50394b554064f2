//! Ending the members of cancelled batches, which have no index and so have to be searched for.

use std::collections::{HashMap, HashSet};

use redis::{Cmd, Value, cmd};

use crate::runner::error::Error;
use crate::runner::store::reply::bytes;
use crate::runner::store::{BoundedConnection, DelayedSet, QueueStore, Script, script};

const END_CANCELLED: Script = script!("settle/end_cancelled");

/// The places that a pass searches, in the order in which tasks move.
const PLACES: [&str; 5] = ["delayed", "limited", "failing", "stream", "handed back"];

/// One search through a queue. Every step is atomic and safe for any instance to run, so none is fenced.
#[derive(Default)]
pub(crate) struct CancelledPass {
    place: usize,
    cursor: Vec<u8>,
    /// The cancelled batches of which it has seen members.
    pub(crate) seen: HashSet<String>,
}

impl CancelledPass {
    /// Without batches, it only looks for cancelled tasks that an instance has handed back.
    pub(crate) fn new(has_batches: bool) -> Self {
        Self { place: if has_batches { 0 } else { PLACES.len() - 1 }, ..Self::default() }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.place == PLACES.len()
    }
}

impl QueueStore {
    /// The ids of the cancelled tasks and batches, and when each was last cancelled, in Unix ms.
    pub(crate) fn read_cancellations(
        &self,
        connection: &mut BoundedConnection,
    ) -> Result<HashMap<String, f64>, Error> {
        let key = self.keys.cancelled();
        let reply: Result<Vec<_>, _> =
            connection.query(&key, cmd("ZRANGE").arg(&key).arg(0).arg(-1).arg("WITHSCORES"));
        Ok(HashMap::from_iter(
            reply.map_err(|error| Error::call(format!("read the cancelled tasks in {key:?}"), error))?,
        ))
    }

    pub(crate) fn read_cancelled(
        &self,
        connection: &mut BoundedConnection,
    ) -> Result<HashSet<String>, Error> {
        Ok(self.read_cancellations(connection)?.into_keys().collect())
    }

    /// Does the next step of a pass. Returns how many tasks it has ended.
    pub(crate) fn end_cancelled(
        &self,
        connection: &mut BoundedConnection,
        pass: &mut CancelledPass,
    ) -> Result<u64, Error> {
        let (keys, place) = (&self.keys, PLACES[pass.place]);
        let mut eval = match place {
            "delayed" => self.eval_ending(END_CANCELLED, &[&keys.delayed_set(DelayedSet::Workflow)]),
            "failing" => self.eval_ending(END_CANCELLED, &[&keys.retries(), &keys.retries_index()]),
            _ => self.eval_ending(END_CANCELLED, &[]),
        };
        let (next, count, seen) = self.send_cancelled(connection, eval.arg(place).arg(&pass.cursor))?;
        pass.seen.extend(seen);
        (pass.place, pass.cursor) =
            bytes(next).map_or((pass.place + 1, Vec::new()), |next| (pass.place, next));
        Ok(count)
    }

    /// Tells batches that this queue has none of their members left. Once all queues have, the rest count as cancelled.
    pub(crate) fn report_swept(
        &self,
        connection: &mut BoundedConnection,
        batches: &[&String],
    ) -> Result<(), Error> {
        batches.chunks(200).try_for_each(|batches| {
            self.send_cancelled(connection, self.eval_ending(END_CANCELLED, &[]).arg("report").arg(batches))
                .map(drop)
        })
    }

    fn send_cancelled(
        &self,
        connection: &mut BoundedConnection,
        eval: &Cmd,
    ) -> Result<(Value, u64, Vec<String>), Error> {
        let failed = |error| Error::call(format!("end the cancelled tasks of queue {:?}", self.name), error);
        connection.query(&self.keys.stream, eval).map_err(failed)
    }
}
