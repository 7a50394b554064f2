//! Ends the members of cancelled batches without waiting for their turn, and cancelled tasks that were handed back.
//!
//! Passes over the queue repeat until one sees no member of a batch. The batch is told, and then needs no more.

use std::collections::HashMap;
use std::time::Duration;

use super::term::LeaderTerm;
use crate::clock::Instant;
use crate::runner::error::Error;
use crate::runner::model::queue_of_batch;
use crate::runner::store::{BoundedConnection, CancelledPass, Forwarder};

/// How often the cancellations are read, in case a notification was lost or the queue has no instance here.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The pause before a pass is repeated: at least this, and this many times as long as the pass took.
const BETWEEN_PASSES: (Duration, u32) = (Duration::from_secs(1), 10);
/// How long releasing locks and forwarding counts may each keep the other chores waiting.
const CLEAN_UP_FOR: Duration = Duration::from_millis(50);

/// The chore of one queue.
#[derive(Default)]
pub(super) struct Cancellations {
    /// When each task and batch was cancelled, as of the start of the last pass.
    marks: HashMap<String, f64>,
    /// Those that need no further pass, unless they are cancelled again.
    swept: HashMap<String, f64>,
    /// With its start.
    pass: Option<(CancelledPass, Instant)>,
    repeat_at: Option<Instant>,
    /// Locks or counts are left. The queue may have no instance to see to them.
    needs_clean_up: bool,
    forwarder: Forwarder,
}

impl Cancellations {
    /// Does one step. Returns when to run again.
    pub(super) fn run(
        &mut self,
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, Error> {
        let (store, began) = (term.store(), Instant::now());
        if self.pass.is_none() {
            self.begin(store.read_cancellations(connection)?, began);
            // A batch that finishes leaves messages in its queue's outbox.
            self.needs_clean_up = self.needs_clean_up || !term.is_served() && store.has_outbox(connection)?;
        }
        if let Some((pass, _)) = self.pass.as_mut().filter(|(pass, _)| !pass.is_finished()) {
            // Also after a lost reply.
            let was_needed = std::mem::replace(&mut self.needs_clean_up, true);
            self.needs_clean_up = store.end_cancelled(connection, pass)? > 0 || was_needed;
        } else if let Some((CancelledPass { seen, .. }, since)) = &self.pass {
            let took = since.elapsed();
            let gone = Vec::from_iter(self.open_batches().filter(|id| !seen.contains(*id)));
            store.report_swept(connection, &gone)?;
            let gone = Vec::from_iter(gone.into_iter().map(|id| (id.clone(), self.marks[id])));
            self.needs_clean_up |= !gone.is_empty();
            self.swept.extend(gone);
            (self.repeat_at, self.pass) = (Some(began + BETWEEN_PASSES.0.max(took * BETWEEN_PASSES.1)), None);

            // Something may have been cancelled during the pass.
            return Ok(began);
        }
        let mut has_more = self.pass.is_some();
        if self.needs_clean_up {
            let report = |error| term.chores.callbacks.report(error);
            has_more |= store.release_ended_locks(connection, CLEAN_UP_FOR).map_err(report).unwrap_or(false);
            has_more |= store.forward(connection, &mut self.forwarder, CLEAN_UP_FOR, report)?;
            self.needs_clean_up = has_more || store.has_outbox(connection)?;
        }
        Ok(match self.repeat_at.filter(|_| self.marks.len() > self.swept.len()) {
            // The pause leaves the server half its time.
            _ if has_more => Instant::now() + began.elapsed(),
            Some(at) => at.min(began + LOOK_EVERY),
            None if self.needs_clean_up => began + LOOK_EVERY,
            None => began + term.unless_polled(LOOK_EVERY),
        })
    }

    /// Begins a pass if there is a new cancellation, or if it is time to repeat the last one.
    fn begin(&mut self, marks: HashMap<String, f64>, now: Instant) {
        self.swept.retain(|id, at| marks.get(id) == Some(at));
        let is_new =
            |(id, at): (&String, &f64)| queue_of_batch(id).is_some() && self.marks.get(id) != Some(at);
        let is_due = marks.iter().any(is_new) || self.repeat_at.is_none_or(|at| at <= now);
        self.marks = marks;
        if is_due && self.marks.len() > self.swept.len() {
            let has_batches = self.open_batches().next().is_some();
            self.pass = Some((CancelledPass::new(has_batches), now));
        }
    }

    fn open_batches(&self) -> impl Iterator<Item = &String> {
        self.marks.keys().filter(|id| queue_of_batch(id).is_some() && !self.swept.contains_key(*id))
    }
}
