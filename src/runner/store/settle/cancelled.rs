//! Ending the members of cancelled batches, which have no index and so have to be searched for.

use std::collections::{HashMap, HashSet};

use redis::{Cmd, Value, cmd};

use super::cancel::CancellationStore;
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

impl CancellationStore<'_> {
    /// The ids of the cancelled tasks and batches, and when each was last cancelled, in Unix ms.
    pub(crate) fn read_times(&mut self) -> Result<HashMap<String, f64>, Error> {
        let key = self.session.keys.cancelled();
        let reply: Result<Vec<_>, _> =
            self.session.query(&key, cmd("ZRANGE").arg(&key).arg(0).arg(-1).arg("WITHSCORES"));
        Ok(HashMap::from_iter(
            reply.map_err(|error| Error::call(format!("read the cancelled tasks in {key:?}"), error))?,
        ))
    }

    pub(crate) fn read_ids(&mut self) -> Result<HashSet<String>, Error> {
        Ok(self.read_times()?.into_keys().collect())
    }

    /// Does the next step of a pass. Returns how many tasks it has ended.
    pub(crate) fn end_cancelled(&mut self, pass: &mut CancelledPass) -> Result<u64, Error> {
        let (keys, place) = (self.session.keys, PLACES[pass.place]);
        let mut eval = match place {
            "delayed" => {
                self.session.store.eval_ending(END_CANCELLED, &[&keys.delayed_set(DelayedSet::Workflow)])
            }
            "failing" => {
                self.session.store.eval_ending(END_CANCELLED, &[&keys.retries(), &keys.retries_index()])
            }
            _ => self.session.store.eval_ending(END_CANCELLED, &[]),
        };
        let (next, count, seen) = self.send_cancelled(eval.arg(place).arg(&pass.cursor))?;
        pass.seen.extend(seen);
        (pass.place, pass.cursor) =
            bytes(next).map_or((pass.place + 1, Vec::new()), |next| (pass.place, next));
        Ok(count)
    }

    /// Tells batches that this queue has none of their members left. Once all queues have, the rest count as cancelled.
    pub(crate) fn report_swept(&mut self, batches: &[&String]) -> Result<(), Error> {
        batches.chunks(200).try_for_each(|batches| {
            self.send_cancelled(self.session.store.eval_ending(END_CANCELLED, &[]).arg("report").arg(batches))
                .map(drop)
        })
    }

    fn send_cancelled(&mut self, eval: &Cmd) -> Result<(Value, u64, Vec<String>), Error> {
        let failed = |error| {
            Error::call(format!("end the cancelled tasks of queue {:?}", self.session.store.name), error)
        };
        self.session.query(&self.session.keys.stream, eval).map_err(failed)
    }
}
