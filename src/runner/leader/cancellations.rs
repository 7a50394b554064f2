//! Ends the members of cancelled batches without waiting for their turn, and cancelled tasks that were handed back.
//!
//! Passes over the queue repeat for as long as anything is listed as cancelled, ever more rarely while they find nothing.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use super::term::LeaderTerm;
use crate::base::Instant;
use crate::runner::error::Error;
use crate::runner::model::queue_of_batch;
use crate::runner::store::{BoundedConnection, CancelledPass, Forwarder, QueueStore};

/// How often the cancellations are read, in case a notification was lost or the queue has no instance here.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The pause between two passes doubles within these limits.
const SHORTEST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(60 * 60);
/// It is also at least this many times as long as a pass.
const PAUSE_FACTOR: u32 = 10;
/// How long releasing locks and forwarding counts may each keep the other chores waiting.
const CLEAN_UP_FOR: Duration = Duration::from_millis(50);

/// The chore of one queue.
#[derive(Default)]
pub(super) struct Cancellations {
    batches: Search,
    tasks: Search,
    /// Locks or counts are left. The queue may have no instance to see to them.
    needs_clean_up: bool,
    forwarder: Forwarder,
}

/// The passes for either batches or tasks.
#[derive(Default)]
struct Search {
    /// When each was cancelled, as of the start of the last pass.
    cancelled: HashMap<String, f64>,
    /// The batches of which the last pass saw no member.
    unseen: HashSet<String>,
    /// With its start.
    pass: Option<(CancelledPass, Instant)>,
    pause: Duration,
    repeat_at: Option<Instant>,
}

impl Cancellations {
    /// Does one step. Returns when to run again.
    pub(super) fn run(
        &mut self,
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, Error> {
        let (store, began) = (term.store(), Instant::now());
        let (batches, tasks) = store
            .session(connection)
            .cancellations()
            .read_times()?
            .into_iter()
            .partition(|(id, _)| queue_of_batch(id).is_some());
        self.batches.begin_if_due(batches, true, began);
        self.tasks.begin_if_due(tasks, false, began);
        let mut has_more = false;
        for search in [&mut self.batches, &mut self.tasks].into_iter().filter(|search| search.pass.is_some())
        {
            // Set first, since a reply can be lost.
            let was_needed = std::mem::replace(&mut self.needs_clean_up, true);
            self.needs_clean_up = search.step(store, connection)? || was_needed;
            // Also after the last step, since something may have been cancelled during the pass.
            has_more = true;
        }
        // A batch that finishes leaves messages in its queue's outbox.
        if self.needs_clean_up || !term.is_served() && store.session(connection).outbox().has_messages()? {
            let report = |error| term.chores.callbacks.report(error);
            let has_locks = store.session(connection).locks().release_ended(CLEAN_UP_FOR).map_err(report);
            has_more |=
                store.session(connection).outbox().forward(&mut self.forwarder, CLEAN_UP_FOR, report)?
                    || has_locks == Ok(true);
            self.needs_clean_up =
                has_locks != Ok(false) || store.session(connection).outbox().has_messages()?;
        }
        if has_more {
            // This leaves the server half its time.
            return Ok(Instant::now() + began.elapsed());
        }
        let look_at = began + if self.needs_clean_up { LOOK_EVERY } else { term.unless_polled(LOOK_EVERY) };
        Ok([self.batches.repeat_at, self.tasks.repeat_at].into_iter().flatten().fold(look_at, Instant::min))
    }
}

impl Search {
    fn begin_if_due(&mut self, cancelled: HashMap<String, f64>, is_for_batches: bool, now: Instant) {
        if cancelled.is_empty() {
            return *self = Self::default();
        }
        let is_known = |id: &String| self.cancelled.get(id) == cancelled.get(id);
        let has_new = !cancelled.keys().all(is_known);
        if self.pass.is_none() && (has_new || self.repeat_at.is_none_or(|at| at <= now)) {
            self.unseen.retain(is_known);
            self.pause = if has_new { Duration::ZERO } else { self.pause };
            (self.cancelled, self.pass) = (cancelled, Some((CancelledPass::new(is_for_batches), now)));
        }
    }

    /// Returns whether it has changed anything.
    fn step(&mut self, store: &QueueStore, connection: &mut BoundedConnection) -> Result<bool, Error> {
        let Some((pass, since)) = &mut self.pass else { return Ok(false) };
        if !pass.is_finished() {
            return Ok(store.session(connection).cancellations().end_cancelled(pass)? > 0);
        }
        let is_unseen = |id: &&String| queue_of_batch(id).is_some() && !pass.seen.contains(*id);
        let unseen = HashSet::from_iter(self.cancelled.keys().filter(is_unseen).cloned());
        // One pass can miss a member that moves. The report is repeated, since release 9215a0f drops it when forwarding.
        let swept = Vec::from_iter(unseen.intersection(&self.unseen));
        store.session(connection).cancellations().report_swept(&swept)?;
        let has_reported = !swept.is_empty();
        self.pause = if pass.seen.is_empty() {
            (self.pause * 2).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)
        } else {
            SHORTEST_PAUSE
        };
        self.repeat_at = Some(Instant::now() + self.pause.max(since.elapsed() * PAUSE_FACTOR));
        (self.unseen, self.pass) = (unseen, None);
        Ok(has_reported)
    }
}
