//! Ending the members of cancelled batches, which have no index and so have to be searched for.
//!
//! A queue has *swept* a batch once it has none of the batch's members left.

use std::collections::{HashMap, HashSet};

use redis::{Cmd, cmd};

use super::cancel::CancellationStore;
use super::command::eval_ending;
use crate::runner::error::Error;
use crate::runner::store::reply::bytes;
use crate::runner::store::{DelayedSet, Script, Session, script};

const END_CANCELLED: Script = script!("settle/end_cancelled");

/// The places that a pass searches, in the order in which tasks move. `limited` tasks are held back by a limit,
/// `failing` ones wait for a retry, and those `handed back` were fetched, but no instance is running them.
const PLACES: [&str; 5] = ["delayed", "limited", "failing", "stream", "handed back"];
/// How many batches one call reports as swept.
const MAX_REPORTED: usize = 200;

/// One search through a queue. Every step is atomic and safe for any instance to run, so none is fenced.
#[derive(Default)]
pub(crate) struct CancelledPass {
    /// An index into [`PLACES`].
    place: usize,
    /// Where the script goes on in that place. Empty at its start.
    cursor: Vec<u8>,
    /// The cancelled batches of which it has seen members.
    pub(crate) seen: HashSet<String>,
}

impl CancelledPass {
    /// A pass through every place, for the members of cancelled batches.
    pub(crate) fn for_batches() -> Self {
        Self::default()
    }

    /// A pass that only looks for cancelled tasks which an instance has handed back.
    pub(crate) fn for_tasks() -> Self {
        Self { place: PLACES.len() - 1, ..Self::default() }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.place == PLACES.len()
    }
}

impl CancellationStore<'_> {
    /// The ids of the cancelled tasks and batches, and when each was last cancelled, in Unix ms.
    pub(crate) fn read_times(&mut self) -> Result<HashMap<String, f64>, Error> {
        let key = self.session.keys.cancelled();
        let times: Vec<(String, f64)> = self
            .session
            .query(&key, cmd("ZRANGE").arg(&key).arg(0).arg(-1).arg("WITHSCORES"))
            .map_err(|error| Error::call(format!("read the cancelled tasks in {key:?}"), error))?;
        Ok(HashMap::from_iter(times))
    }

    pub(crate) fn read_ids(&mut self) -> Result<HashSet<String>, Error> {
        Ok(self.read_times()?.into_keys().collect())
    }

    /// Does the next step of an unfinished pass. Returns how many tasks it has ended.
    pub(crate) fn end_cancelled(&mut self, pass: &mut CancelledPass) -> Result<u64, Error> {
        let Session { store, keys, .. } = self.session;
        let place = PLACES[pass.place];
        // A place that is a sorted set needs its keys. Delayed members of batches are all in the workflow set.
        let mut eval = match place {
            "delayed" => eval_ending(store, END_CANCELLED, &[&keys.delayed_set(DelayedSet::Workflow)]),
            "failing" => eval_ending(store, END_CANCELLED, &[&keys.retries(), &keys.retries_index()]),
            _ => eval_ending(store, END_CANCELLED, &[]),
        };
        let step = self.send_step(eval.arg(place).arg(&pass.cursor))?;

        pass.seen.extend(step.batches);
        if step.cursor.is_none() {
            pass.place += 1;
        }
        pass.cursor = step.cursor.unwrap_or_default();
        Ok(step.ended)
    }

    /// Tells batches that this queue has none of their members left. Once all queues have, the members that a batch
    /// still waits for count as cancelled.
    pub(crate) fn report_swept(&mut self, batches: &[&String]) -> Result<(), Error> {
        for batches in batches.chunks(MAX_REPORTED) {
            let mut eval = eval_ending(self.session.store, END_CANCELLED, &[]);
            self.send_step(eval.arg("report").arg(batches))?;
        }
        Ok(())
    }

    fn send_step(&mut self, eval: &Cmd) -> Result<CancelledStep, Error> {
        let store = self.session.store;
        let (cursor, ended, batches) = self.session.query(&store.keys.stream, eval).map_err(|error| {
            Error::call(format!("end the cancelled tasks of queue {:?}", store.name), error)
        })?;
        Ok(CancelledStep { cursor: bytes(cursor), ended, batches })
    }
}

/// The reply of `end_cancelled.lua`.
struct CancelledStep {
    /// `None` at the end of its place.
    cursor: Option<Vec<u8>>,
    /// How many tasks it has ended.
    ended: u64,
    /// The cancelled batches of which it has seen members.
    batches: Vec<String>,
}
