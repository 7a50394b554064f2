//! Moving delayed tasks that are due from the sorted set to the stream, or to the dead letters if they cannot be read.
//!
//! The leader does this in passes over all tasks that are due, each in parts of a bounded size. What the server refuses
//! stays where it is, and delays no other task.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::closures::CHECK_EVERY;
use super::planner::{MovePlanner, Router};
use super::term::{Chores, LeaderTerm};
use super::upcoming::UpcomingTasks;
use crate::base::{Backoff, Instant};
use crate::runner::backoff::BACKOFF;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::shared::timings::RunTimes;
use crate::runner::store::{
    BoundedConnection, ChoreError, DelayedSet, MoveResult, MoveTarget, PlannedMove, Postponed,
};

/// How many bytes one call reads or writes. A single entry can have more.
pub(super) const MAX_BYTES: usize = 1 << 20;
/// How often that number is halved at most. The rest fits through any network.
const MAX_HALVINGS: u32 = 6;
/// The longest time between two looks, since Go instances do not announce their delayed tasks.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// For how long entries that stay are skipped. Then others may have come before them, or some of them may be gone.
const SKIPPED_FOR: Duration = Duration::from_secs(1);
/// A call that took some time and failed is repeated after this many times that time, since other tasks wait meanwhile.
pub(super) const PAUSE_FACTOR: u32 = 10;
/// How often a task that is too large for any call is postponed before it becomes a dead letter. Each leader counts
/// from 0.
pub(super) const MAX_POSTPONEMENTS: usize = 5;
/// How many postponements are remembered.
const MAX_REMEMBERED: usize = 1000;

/// What the leader remembers between two parts of a pass.
#[derive(Default)]
pub(super) struct DelayedScheduler {
    set: DelayedSet,
    planner: MovePlanner,
    upcoming: UpcomingTasks,
    /// The pauses between checks for unique keys that are slow to compute.
    key_pause: Duration,
    /// How many entries at the beginning are skipped, because they stayed before.
    skipped: usize,
    /// When they are looked at again.
    skipped_until: Option<Instant>,
    /// The pass has another part.
    is_midway: bool,
    /// How often `MAX_BYTES` is halved: once more after each call without a reply, and once less after each success.
    halvings: u32,
    /// The beginnings of the tasks that were postponed, one for each time.
    postponed: VecDeque<Vec<u8>>,
    /// The entries that cannot be read.
    unreadable: RefusedKind,
    /// On a cluster, the tasks that need a lock.
    unique: RefusedKind,
    /// The tasks of other queues, by name.
    others: BTreeMap<Arc<str>, RefusedKind>,
}

/// A kind of entries that the server may refuse to move while it moves all others.
#[derive(Debug)]
struct RefusedKind {
    /// When to try again, if the server refused them.
    retry_at: Option<Instant>,
    backoff: Backoff,
    /// The rest of this pass skips them.
    is_skipped: bool,
}

impl Default for RefusedKind {
    fn default() -> Self {
        Self { retry_at: None, backoff: BACKOFF, is_skipped: false }
    }
}

impl RefusedKind {
    /// Begins a pass. Returns whether it tries again what was refused.
    fn begin(&mut self, now: Instant) -> bool {
        self.is_skipped = self.retry_at.is_some_and(|retry_at| retry_at > now);
        if self.retry_at.is_none() {
            self.backoff.reset();
        }
        !self.is_skipped && self.retry_at.take().is_some()
    }

    /// Moves entries of this kind, and reports a failure instead of returning it. Returns how many stay.
    fn move_entries(
        &mut self,
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
        moves: &[PlannedMove],
    ) -> Result<usize, ChoreError> {
        if self.is_skipped {
            return Ok(moves.len());
        }
        let began = Instant::now();
        let (left, error) = match term.store().session(connection).delayed().move_entries(&term.fence, moves)
        {
            Ok(report) => {
                report_moves(term, moves, &report.results);
                (report.left(), report.error)
            }
            Err(ChoreError::Failed(error)) => {
                // The other ones would fail, too, and each call might take as long.
                self.is_skipped = true;
                (moves.len(), Some(error))
            }
            Err(ChoreError::NotLeader) => return Err(ChoreError::NotLeader),
        };
        if let Some(error) = error {
            self.report(term.chores, began, error);
        }
        Ok(left)
    }

    /// The server refused them, in an attempt that began at `began`. Reports this once in a pass.
    fn report(&mut self, chores: &Chores, began: Instant, error: Error) {
        if self.refused(began, Instant::now()) && !chores.exiting.is_set() {
            chores.callbacks.report(error);
        }
    }

    /// The server refused them. Returns whether this is the first time in this pass.
    fn refused(&mut self, began: Instant, now: Instant) -> bool {
        if self.retry_at.is_some() {
            return false;
        }
        let pause = now.saturating_duration_since(began) * PAUSE_FACTOR;
        self.retry_at = Some(now + self.backoff.next().max(pause));
        true
    }
}

impl DelayedScheduler {
    pub(super) fn of(set: DelayedSet) -> Self {
        Self { set, ..Self::default() }
    }

    /// Moves one part of what is due. Returns when to run again.
    pub(super) fn run(
        &mut self,
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
        times: &RunTimes,
    ) -> Result<Instant, ChoreError> {
        // A read now would delay the next move, whose own read finds any new task.
        if let Some(at) = self.upcoming.imminent_move(Instant::now()) {
            return Ok(at);
        }
        match self.move_due(term, connection, times) {
            Ok(next) => {
                self.halvings = self.halvings.saturating_sub(1);
                Ok(next)
            }
            Err(ChoreError::Failed(error)) if error.kind() == ErrorKind::Unknown => {
                self.halvings = (self.halvings + 1).min(MAX_HALVINGS);
                Err(self.postpone(term, connection, error).into())
            }
            Err(error) => Err(error),
        }
    }

    fn move_due(
        &mut self,
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
        times: &RunTimes,
    ) -> Result<Instant, ChoreError> {
        let began = Instant::now();
        // Before the read, which would otherwise return these entries again.
        let late = self.planner.take_late(term.chores);
        self.key_pause = (self.key_pause * 2).clamp(CHECK_EVERY, SKIPPED_FOR);
        if !late.is_empty() {
            // The entries that were skipped for their keys get their turn.
            (self.is_midway, self.skipped_until, self.key_pause) = (false, None, CHECK_EVERY);
            self.move_all(term, connection, late)?;
        }
        self.begin(began);
        let max_bytes = self.max_bytes();
        let due = self.upcoming.move_and_read(term, connection, (self.set, self.skipped), max_bytes)?;
        let count = due.entries.len();
        let moves = match count {
            0 => Vec::new(),
            _ => self.planner.plan_all(term.chores, Router::new(term, connection, self.set)?, due.entries),
        };
        let left = count - moves.len() + self.move_all(term, connection, moves)?;
        if left < count || due.has_moved {
            times.add(began.elapsed());
        }
        self.end(left, !due.has_more);
        let mut longest = if due.has_more { Duration::ZERO } else { term.unless_polled(LONGEST_PAUSE) };
        if self.planner.is_waiting() {
            longest = longest.min(self.key_pause);
        } else {
            self.key_pause = Duration::ZERO;
        }
        Ok((began + longest).min(due.next).min(self.retry_at()))
    }

    /// Moves entries to their targets. Returns how many stay.
    fn move_all(
        &mut self,
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
        moves: Vec<PlannedMove>,
    ) -> Result<usize, ChoreError> {
        let (moves, others) =
            moves.into_iter().partition::<Vec<_>, _>(|planned| planned.other_queue.is_none());
        let (unreadable, readable): (Vec<_>, Vec<_>) =
            moves.into_iter().partition(PlannedMove::is_unreadable);
        let mut left = self.move_to_other_queues(term, connection, others)?;
        for moves in chunks(readable, self.max_bytes()) {
            left += self.move_readable(term, connection, moves)?;
        }
        // Last, so that they cannot delay other tasks.
        for moves in chunks(unreadable, self.max_bytes()) {
            left += self.unreadable.move_entries(term, connection, &moves)?;
        }
        Ok(left)
    }

    /// Moves entries of the shared set that belong to other queues. Returns how many stay.
    fn move_to_other_queues(
        &mut self,
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
        mut moves: Vec<PlannedMove>,
    ) -> Result<usize, ChoreError> {
        let (mut left, max_bytes) = (0, self.max_bytes());
        while let Some(queue) = moves.first().and_then(|first| first.other_queue.clone()) {
            let (is_unreadable, alike) = (moves[0].is_unreadable(), std::mem::take(&mut moves));
            let (alike, rest) = alike.into_iter().partition(|planned| {
                planned.is_unreadable() == is_unreadable
                    && planned.other_queue.iter().all(|it| it.name == queue.name)
            });
            let term = LeaderTerm { chores: term.chores, store: &queue, fence: term.fence.for_queue(&queue) };
            for chunk in chunks(alike, max_bytes) {
                left += self
                    .others
                    .entry(Arc::clone(&queue.name))
                    .or_default()
                    .move_entries(&term, connection, &chunk)?;
            }
            moves = rest;
        }
        Ok(left)
    }

    /// Begins a pass, unless one goes on.
    fn begin(&mut self, now: Instant) {
        if self.is_midway {
            return;
        }
        self.others.retain(|_, kind| kind.retry_at.is_some());
        let kinds = [&mut self.unreadable, &mut self.unique].into_iter().chain(self.others.values_mut());
        let is_retrying = kinds.fold(false, |is_any, kind| kind.begin(now) | is_any);
        if is_retrying || self.skipped_until.is_none_or(|until| until <= now) {
            self.skipped = 0;
            self.skipped_until = Some(now + SKIPPED_FOR);
        }
    }

    /// Ends a part of a pass, of which `left` entries stay. Those of the last part are read again at once.
    fn end(&mut self, left: usize, is_last: bool) {
        self.is_midway = !is_last;
        if !is_last {
            self.skipped += left;
        }
    }

    fn max_bytes(&self) -> usize {
        MAX_BYTES >> self.halvings
    }

    /// When to try again what was refused.
    fn retry_at(&self) -> Instant {
        let kinds = [&self.unreadable, &self.unique];
        kinds
            .into_iter()
            .chain(self.others.values())
            .filter_map(|refused| refused.retry_at)
            .min()
            .unwrap_or(Instant::NEVER)
    }

    /// Moves entries to the stream. Returns how many stay.
    fn move_readable(
        &mut self,
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
        mut moves: Vec<PlannedMove>,
    ) -> Result<usize, ChoreError> {
        let count = moves.len();
        if self.unique.is_skipped {
            moves.retain(|planned| planned.lock().is_none());
        }
        let skipped = count - moves.len();
        if moves.is_empty() {
            return Ok(skipped);
        }
        let began = Instant::now();
        let report = term.store().session(connection).delayed().move_entries(&term.fence, &moves)?;
        report_moves(term, &moves, &report.results);
        let left = skipped + report.left();
        match report.error {
            // Only the node of this lock refuses it.
            Some(error) if report.is_error_isolated => {
                self.unique.is_skipped |= error.kind() != ErrorKind::Permanent;
                self.unique.report(term.chores, began, error);
            }
            Some(error) => return Err(error.into()),
            None => {}
        }
        Ok(left)
    }

    /// Postpones the first entry that is due, if it is large: after a call without a reply, it may be too large for any
    /// call within the call limit, and all others wait behind it. It is tried again after a pause that is long compared
    /// with the call, and in the end the server moves it to the dead letters. Returns the error to report.
    fn postpone(&mut self, term: &LeaderTerm<'_>, connection: &mut BoundedConnection, error: Error) -> Error {
        let call_limit = connection.call_limit();
        let pause = call_limit * PAUSE_FACTOR;
        let why = format!(
            "it could not be moved within the call limit of {call_limit:?}; raise call_limit, or store the data elsewhere and \
             put its name into the payload"
        );
        let too_often = self.postponed_too_often();
        let postponed = term.store().session(connection).delayed().postpone(
            &term.fence,
            (self.set, self.skipped),
            self.max_bytes(),
            pause,
            &why,
            too_often,
        );
        // If this fails, the next part of the pass reports why.
        let Ok(Some(Postponed { size, beginning, is_dead_letter })) = postponed else { return error };
        if is_dead_letter {
            self.postponed.retain(|other| *other != beginning);
            let list = term.store().keys.dead_letter_command("list");
            let what = format!("a delayed task of {size} bytes is a dead letter now, see `{list}`: {why}");
            return Error::with(ErrorKind::Lost, what, error);
        }
        self.postponed.push_back(beginning);
        if self.postponed.len() > MAX_REMEMBERED {
            self.postponed.pop_front();
        }
        let what = format!("a delayed task of {size} bytes is postponed for {pause:?}: {why}");
        Error::with(error.kind(), what, error)
    }

    /// The beginnings of the tasks that become dead letters instead of being postponed again.
    fn postponed_too_often(&self) -> Vec<Vec<u8>> {
        let mut times = BTreeMap::new();
        self.postponed.iter().for_each(|beginning| *times.entry(beginning).or_insert(0) += 1);
        let too_often = times.into_iter().filter(|(_, times)| *times >= MAX_POSTPONEMENTS);
        too_often.map(|(beginning, _)| beginning.clone()).collect()
    }
}

/// Divides moves into parts of at most `max_bytes`, or of a single entry.
fn chunks(moves: Vec<PlannedMove>, max_bytes: usize) -> Vec<Vec<PlannedMove>> {
    let mut chunks: Vec<Vec<PlannedMove>> = Vec::new();
    let mut size = 0;
    for planned in moves {
        size += planned.size();
        match chunks.last_mut() {
            Some(chunk) if size <= max_bytes => chunk.push(planned),
            _ => {
                size = planned.size();
                chunks.push(vec![planned]);
            }
        }
    }
    chunks
}

/// Reports entries that did not go to the stream.
fn report_moves(term: &LeaderTerm<'_>, moves: &[PlannedMove], results: &[MoveResult]) {
    for (planned, result) in moves.iter().zip(results) {
        let shown = || String::from_utf8_lossy(&planned.entry).chars().take(200).collect::<String>();
        let error = match (result, &planned.target) {
            (MoveResult::Duplicate, MoveTarget::Stream { lock: Some((lock, _)), .. }) => Error::new(
                ErrorKind::Duplicate,
                format!(
                    "a delayed task was dropped, because another one with the lock {:?} has not ended: {}",
                    lock.name,
                    shown()
                ),
            ),
            (MoveResult::Moved, MoveTarget::DeadLetters(why)) => {
                let list = term.store().keys.dead_letter_command("list");
                let what = format!("a delayed task is a dead letter now, see `{list}`: {why}: {:?}", shown());
                Error::new(ErrorKind::Lost, what)
            }
            _ => continue,
        };
        term.chores.callbacks.report_of(Some(&"delayed tasks".into()), error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn what_is_refused_is_reported_once_in_a_pass_and_tried_again_later_and_later() {
        let (mut kind, mut now) = (RefusedKind::default(), Instant::now());
        assert!(!kind.begin(now) && !kind.is_skipped);
        assert!(kind.refused(now, now) && !kind.refused(now, now));
        for pause in [50, 100, 200, 400, 800, 1000, 1000] {
            assert!(!kind.begin(now + ms(pause - 1)) && kind.is_skipped);
            now = now + ms(pause);
            assert!(kind.begin(now) && !kind.is_skipped);
            assert!(kind.refused(now, now) && !kind.refused(now, now));
        }
        // It was not refused once, and is tried by every pass again.
        now = now + ms(1000);
        assert!(kind.begin(now));
        assert!(!kind.begin(now) && !kind.is_skipped);
        assert!(kind.refused(now, now));
        assert_eq!(kind.retry_at, Some(now + ms(50)));
    }

    /// A node that hangs may take a tenth of the time of all others, and not more.
    #[test]
    fn what_takes_long_to_be_refused_is_not_tried_again_soon() {
        let (mut kind, now) = (RefusedKind::default(), Instant::now());
        assert!(kind.refused(now, now + ms(2000)));
        assert_eq!(kind.retry_at, Some(now + ms(22_000)));
    }

    #[test]
    fn a_pass_goes_on_behind_what_stays_to_the_end_and_then_begins_again() {
        let (mut scheduler, now) = (DelayedScheduler::default(), Instant::now());
        scheduler.begin(now);
        for skipped in [0, 500, 1000] {
            assert_eq!(scheduler.skipped, skipped);
            scheduler.end(500, false);
            // However long it takes.
            scheduler.begin(now + SKIPPED_FOR * 2);
        }
        assert_eq!(scheduler.skipped, 1500);
        scheduler.end(499, true);
        scheduler.begin(now + ms(999));
        assert_eq!(scheduler.skipped, 1500, "they are skipped for a while");
        scheduler.begin(now + SKIPPED_FOR);
        assert_eq!(scheduler.skipped, 0);
        // Those that were refused are tried again.
        scheduler.end(500, false);
        scheduler.end(0, true);
        scheduler.begin(now + SKIPPED_FOR);
        assert_eq!(scheduler.skipped, 500);
        scheduler.unreadable.refused(now, now);
        scheduler.begin(now + SKIPPED_FOR);
        assert_eq!(scheduler.skipped, 0);
    }
}
