//! Ends the members of cancelled batches without waiting for their turn, and cancelled tasks that were handed back.
//!
//! Passes over the queue repeat for as long as anything is listed as cancelled, ever more rarely while they find nothing.
//!
//! A *batch* is a set of tasks, its *members*, which can be in several queues. A task is *handed back* when an instance
//! returns it to the queue unfinished. A *pass* searches the queue once, in short steps. A batch is *swept* when this queue
//! has none of its members left. The *outbox* holds what this queue still has to forward to others, such as a batch's counts.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use super::term::LeaderTerm;
use crate::base::Instant;
use crate::runner::error::Error;
use crate::runner::model::queue_of_batch;
use crate::runner::store::{CancelledPass, Forwarder, Session};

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
    /// Ended tasks may have left locks to release or messages in the outbox. The queue may have no instance to do that.
    needs_clean_up: bool,
    forwarder: Forwarder,
}

/// The passes for either batches or tasks.
#[derive(Default)]
struct Search {
    /// When each batch or task was cancelled, by id, as of the start of the last pass.
    cancelled: HashMap<String, f64>,
    /// The batches of which the last pass saw no member.
    unseen: HashSet<String>,
    /// The pass that is under way, and when it began.
    pass: Option<(CancelledPass, Instant)>,
    /// The pause after the last pass.
    pause: Duration,
    /// When to repeat the pass even without a new cancellation.
    repeat_at: Option<Instant>,
}

impl Cancellations {
    /// Reads what is cancelled, does one step of the passes for batches and for tasks, and cleans up after the tasks that
    /// have ended. Returns when to run again.
    pub(super) fn run(&mut self, term: &mut LeaderTerm<'_>) -> Result<Instant, Error> {
        let began = Instant::now();
        let cancelled = term.session.cancellations().read_times()?;
        let (batches, tasks) = cancelled.into_iter().partition(|(id, _)| is_batch_id(id));
        self.batches.begin_if_due(batches, CancelledPass::for_batches, began);
        self.tasks.begin_if_due(tasks, CancelledPass::for_tasks, began);

        // Even after the last step of a pass it runs again, since something may have been cancelled meanwhile.
        let mut has_more = self.step_searches(&mut term.session)?;
        // A batch that finishes leaves messages in its queue's outbox. If this instance does not serve the queue, there may
        // be nobody else to forward them.
        if self.needs_clean_up || !term.is_served() && term.session.outbox().has_messages()? {
            has_more |= self.clean_up(term)?;
        }
        if has_more {
            // A pause as long as this step leaves the server half its time for other clients.
            return Ok(Instant::now() + began.elapsed());
        }

        // On one server, the instance's poll wakes the main queue's chores when there is work, so they can sleep longer.
        let pause = if self.needs_clean_up { LOOK_EVERY } else { term.unless_polled(LOOK_EVERY) };
        let repeats = [self.batches.repeat_at, self.tasks.repeat_at].into_iter().flatten();
        Ok(repeats.fold(began + pause, Instant::min))
    }

    /// Does one step of each pass that is under way, and returns whether there was such a pass. Sets `needs_clean_up` if a
    /// step has changed something, or has failed.
    fn step_searches(&mut self, session: &mut Session<'_>) -> Result<bool, Error> {
        let mut has_stepped = false;
        for search in [&mut self.batches, &mut self.tasks] {
            if search.pass.is_none() {
                continue;
            }

            // Set first, since a step whose reply is lost may have changed something.
            let was_needed = std::mem::replace(&mut self.needs_clean_up, true);
            let has_changed = search.step(session)?;
            self.needs_clean_up = was_needed || has_changed;
            has_stepped = true;
        }
        Ok(has_stepped)
    }

    /// Releases the locks of ended tasks and forwards the outbox, each for a moment.
    ///
    /// Returns whether to go on at once. Work that has failed only sets `needs_clean_up`, and so waits for the next look.
    fn clean_up(&mut self, term: &mut LeaderTerm<'_>) -> Result<bool, Error> {
        let report = |error| term.chores.callbacks.report(error);
        let released = term.session.locks().release_ended(CLEAN_UP_FOR);
        let has_more_locks = matches!(released, Ok(true));
        let has_failed = released.is_err();
        if let Err(error) = released {
            report(error);
        }

        let has_more_messages = term.session.outbox().forward(&mut self.forwarder, CLEAN_UP_FOR, report)?;
        // `forward` skips a queue that has failed, so the outbox can still have messages when it has nothing more to do.
        self.needs_clean_up = has_more_locks || has_failed || term.session.outbox().has_messages()?;
        Ok(has_more_locks || has_more_messages)
    }
}

impl Search {
    /// Begins a pass if there is a new cancellation, or if it is time to repeat the last one, unless one is under way.
    /// `cancelled` is the current list: when each id was cancelled. If it is empty, the search is reset.
    fn begin_if_due(
        &mut self,
        cancelled: HashMap<String, f64>,
        new_pass: fn() -> CancelledPass,
        now: Instant,
    ) {
        if cancelled.is_empty() {
            *self = Self::default();
            return;
        }

        // An id with a new time was cancelled again, and counts as new.
        let is_known = |id: &String| self.cancelled.get(id) == cancelled.get(id);
        let has_new = !cancelled.keys().all(is_known);
        let is_due = has_new || self.repeat_at.is_none_or(|at| at <= now);
        if self.pass.is_some() || !is_due {
            return;
        }

        // What the last pass has not seen says nothing about a batch that was cancelled again, or is no longer listed.
        self.unseen.retain(is_known);
        if has_new {
            self.pause = Duration::ZERO;
        }
        self.cancelled = cancelled;
        self.pass = Some((new_pass(), now));
    }

    /// Does the next step of the pass, or concludes it: reports the swept batches, and sets the time of the next pass.
    /// Returns whether it has ended a task or reported a batch.
    fn step(&mut self, session: &mut Session<'_>) -> Result<bool, Error> {
        let Some((pass, began)) = &mut self.pass else { return Ok(false) };
        if !pass.is_finished() {
            return Ok(session.cancellations().end_cancelled(pass)? > 0);
        }

        // One pass can miss a member that moves, so a batch counts as swept only if two in a row have seen none. The
        // report tells the batch to stop waiting for members in this queue. It is repeated after each pass, since a
        // failover can lose it.
        let batches = self.cancelled.keys().filter(|id| is_batch_id(id));
        let unseen_now = HashSet::from_iter(batches.filter(|id| !pass.seen.contains(*id)).cloned());
        let swept = Vec::from_iter(unseen_now.intersection(&self.unseen));
        session.cancellations().report_swept(&swept)?;
        let has_reported = !swept.is_empty();

        // `pass.seen` has the cancelled batches of which the pass has met members. While there are any, more may follow.
        self.pause = if pass.seen.is_empty() {
            (self.pause * 2).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)
        } else {
            SHORTEST_PAUSE
        };
        self.repeat_at = Some(Instant::now() + self.pause.max(began.elapsed() * PAUSE_FACTOR));
        self.unseen = unseen_now;
        self.pass = None;
        Ok(has_reported)
    }
}

/// Only the id of a batch names a queue.
fn is_batch_id(id: &str) -> bool {
    queue_of_batch(id).is_some()
}
