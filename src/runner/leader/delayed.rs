//! Moving delayed tasks that are due from the sorted set to the stream, or to the dead letters if they cannot be read.
//!
//! The leader does this in passes over all tasks that are due, each in parts of a bounded size. What the server refuses
//! stays where it is, and delays no other task.
//!
//! An entry that *stays* was refused, or waits for its *unique key*, which a closure of the user's computes on another thread.
//! Such entries gather at the beginning of the set, so later parts skip them by their count. Refusals are tracked by *kind*
//! (unreadable, needs a lock, belongs to another queue), and each kind backs off by itself.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::closures::CHECK_EVERY;
use super::planner::{MovePlanner, Router};
use super::refused::{PAUSE_FACTOR, RefusedKind};
use super::term::LeaderTerm;
use super::upcoming::UpcomingTasks;
use crate::base::Instant;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::DelayedMessage;
use crate::runner::shared::timings::RunTimes;
use crate::runner::store::{
    ChoreError, DelayedSet, DueWindow, MoveResult, MoveTarget, PlannedMove, Postponed, Postponement,
};

/// How many bytes one call reads or writes. A single entry can have more.
pub(super) const MAX_BYTES: usize = 1 << 20;
/// How often that number is halved at most. The rest fits through any network.
const MAX_HALVINGS: u32 = 6;
/// The longest time between two looks, since Go instances do not announce their delayed tasks.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// For how long entries that stay are skipped. Then others may have come before them, or some of them may be gone.
const SKIPPED_FOR: Duration = Duration::from_secs(1);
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
    /// The current pause between checks for unique keys that are slow to compute.
    key_pause: Duration,
    /// How many entries at the beginning are skipped, because they stayed before.
    skipped: usize,
    /// When they are looked at again.
    skipped_until: Option<Instant>,
    /// The pass has another part.
    is_midway: bool,
    /// How often `MAX_BYTES` is halved: once more after each call without a reply, and once less after each success.
    halvings: u32,
    /// The first bytes of each task that was postponed, which identify it. A task is listed once for each time.
    postponed: VecDeque<Vec<u8>>,
    /// The entries that cannot be read.
    unreadable: RefusedKind,
    /// On a cluster, the tasks that need a lock.
    unique: RefusedKind,
    /// The tasks of other queues, by name.
    others: BTreeMap<Arc<str>, RefusedKind>,
}

impl DelayedScheduler {
    pub(super) fn of(set: DelayedSet) -> Self {
        Self { set, ..Self::default() }
    }

    /// Moves one part of what is due. Returns when to run again. The time spent is added to `times`.
    ///
    /// After a call without a reply, later calls are half as large, and a large task at the front is postponed.
    pub(super) fn run(&mut self, term: &mut LeaderTerm<'_>, times: &RunTimes) -> Result<Instant, ChoreError> {
        // A task that was read ahead is about to be due. A call now would delay its move, which also reads any new task.
        if let Some(at) = self.upcoming.imminent_move(Instant::now()) {
            return Ok(at);
        }
        match self.move_due(term, times) {
            Ok(next) => {
                self.halvings = self.halvings.saturating_sub(1);
                Ok(next)
            }
            Err(ChoreError::Failed(error)) if error.kind() == ErrorKind::Unknown => {
                // The call got no reply, perhaps because it was too large.
                self.halvings = (self.halvings + 1).min(MAX_HALVINGS);
                Err(self.postpone(term, error).into())
            }
            Err(error) => Err(error),
        }
    }

    /// Reads one part of the pass and moves it. Returns when to run again: at once if more is due.
    fn move_due(&mut self, term: &mut LeaderTerm<'_>, times: &RunTimes) -> Result<Instant, ChoreError> {
        let began = Instant::now();
        // Entries whose unique keys have arrived go first, since the read would otherwise return them again.
        self.move_newly_keyed(term)?;
        self.begin_pass_unless_midway(began);

        let window = self.window();
        // The same round trip moves the tasks that an earlier read saw coming.
        let due = self.upcoming.move_and_read(term, window)?;
        let due_count = due.entries.len();
        let staying = self.plan_and_move(term, due.entries)?;
        let has_moved_any = staying < due_count || due.has_moved;
        if has_moved_any {
            times.add(began.elapsed());
        }
        let is_last_part = !due.has_more;
        self.end_part(staying, is_last_part);

        // On one server, the instance's poll wakes the main queue's chores when there is work, so they can sleep longer.
        let mut pause = if due.has_more { Duration::ZERO } else { term.unless_polled(LONGEST_PAUSE) };
        // Nothing announces a unique key that is still being computed, so it has to be checked for.
        if self.planner.is_waiting() {
            pause = pause.min(self.key_pause);
        } else {
            self.key_pause = Duration::ZERO;
        }
        // It comes back sooner for the next task that falls due, or to retry a kind that was refused.
        Ok((began + pause).min(due.next).min(self.retry_at()))
    }

    /// Moves the entries whose unique keys were slow to compute, and have arrived since the last part. If none has, the
    /// next check comes later.
    fn move_newly_keyed(&mut self, term: &mut LeaderTerm<'_>) -> Result<(), ChoreError> {
        let late = self.planner.take_late(term.chores);
        if late.is_empty() {
            self.key_pause = (self.key_pause * 2).clamp(CHECK_EVERY, SKIPPED_FOR);
            return Ok(());
        }

        // A new pass gives their turn to the entries that were skipped for their keys.
        self.is_midway = false;
        self.skipped_until = None;
        self.key_pause = CHECK_EVERY;
        self.move_all(term, late)?;
        Ok(())
    }

    /// Finds the target of each entry, and moves it there. Returns how many stay: those that are refused, and those whose
    /// unique keys are not known yet.
    fn plan_and_move(
        &mut self,
        term: &mut LeaderTerm<'_>,
        entries: Vec<Vec<u8>>,
    ) -> Result<usize, ChoreError> {
        if entries.is_empty() {
            return Ok(0);
        }

        let count = entries.len();
        let router = Router::new(term, self.set)?;
        let moves = self.planner.plan_all(term.chores, router, entries);
        let unplanned = count - moves.len();
        Ok(unplanned + self.move_all(term, moves)?)
    }

    /// Moves entries to their targets. Returns how many stay.
    fn move_all(&mut self, term: &mut LeaderTerm<'_>, moves: Vec<PlannedMove>) -> Result<usize, ChoreError> {
        let (own, others): (Vec<_>, Vec<_>) =
            moves.into_iter().partition(|planned| planned.other_queue.is_none());
        let (unreadable, readable): (Vec<_>, Vec<_>) = own.into_iter().partition(PlannedMove::is_unreadable);

        let mut left = self.move_to_other_queues(term, others)?;
        for moves in chunks(readable, self.max_bytes()) {
            left += self.move_readable(term, moves)?;
        }
        // Last, so that they cannot delay other tasks.
        for moves in chunks(unreadable, self.max_bytes()) {
            left += move_or_back_off(term, &mut self.unreadable, &moves)?;
        }
        Ok(left)
    }

    /// Moves entries that belong to other queues, which only the set that the whole group shares can have. Returns how many
    /// stay.
    fn move_to_other_queues(
        &mut self,
        term: &mut LeaderTerm<'_>,
        mut moves: Vec<PlannedMove>,
    ) -> Result<usize, ChoreError> {
        let max_bytes = self.max_bytes();
        let mut left = 0;

        // One call has one target: a queue's stream, or its dead letters for unreadable entries. So each round takes all
        // entries that have the same target as the first.
        while let Some(queue) = moves.first().and_then(|first| first.other_queue.clone()) {
            let is_unreadable = moves[0].is_unreadable();
            let (alike, rest) = moves.into_iter().partition(|planned| {
                let has_same_queue =
                    planned.other_queue.as_ref().is_some_and(|other| other.name == queue.name);
                has_same_queue && planned.is_unreadable() == is_unreadable
            });
            moves = rest;

            let kind = self.others.entry(Arc::clone(&queue.name)).or_default();
            let mut term = term.for_queue(&queue);
            for chunk in chunks(alike, max_bytes) {
                left += move_or_back_off(&mut term, kind, &chunk)?;
            }
        }
        Ok(left)
    }

    /// Decides which kinds a new pass skips, and whether it starts from the first entry or behind those that stayed.
    fn begin_pass_unless_midway(&mut self, now: Instant) {
        if self.is_midway {
            return;
        }
        // Only the queues that are backing off need to be remembered.
        self.others.retain(|_, kind| kind.retry_at.is_some());
        let mut is_retrying = false;
        for kind in [&mut self.unreadable, &mut self.unique].into_iter().chain(self.others.values_mut()) {
            // True if this kind's backoff has just run out. Its entries are among the skipped ones.
            is_retrying |= kind.begin(now);
        }

        if is_retrying || self.skipped_until.is_none_or(|until| until <= now) {
            self.skipped = 0;
            self.skipped_until = Some(now + SKIPPED_FOR);
        }
    }

    /// Ends a part of a pass, of which `left` entries stay. The next part skips them. Those of the last part are not skipped:
    /// the next pass reads them again.
    fn end_part(&mut self, left: usize, is_last: bool) {
        self.is_midway = !is_last;
        if !is_last {
            self.skipped += left;
        }
    }

    /// The entries that the next part handles.
    fn window(&self) -> DueWindow {
        DueWindow { set: self.set, skipped: self.skipped, max_bytes: self.max_bytes() }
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

    /// Moves entries to this queue's stream. Returns how many stay.
    ///
    /// If a cluster node refuses a lock, the tasks that need locks back off and the others go on. Any other error is returned.
    fn move_readable(
        &mut self,
        term: &mut LeaderTerm<'_>,
        mut moves: Vec<PlannedMove>,
    ) -> Result<usize, ChoreError> {
        let count = moves.len();
        // While the tasks that need locks are backing off, they stay without an attempt.
        if self.unique.is_skipped {
            moves.retain(|planned| planned.lock().is_none());
        }
        let skipped = count - moves.len();
        if moves.is_empty() {
            return Ok(skipped);
        }

        let began = Instant::now();
        let report = term.session.delayed().move_entries(&term.fence, &moves)?;
        report_moves(term, &moves, &report.results);
        let left = skipped + report.left();
        match report.error {
            // Only on a cluster, where the error may concern just the node of one lock.
            Some(error) if report.is_error_isolated => {
                // A permanent error concerns one lock. After any other, the calls for further locks might hang.
                self.unique.is_skipped |= error.kind() != ErrorKind::Permanent;
                let is_first_in_pass = self.unique.refused(began, Instant::now());
                if is_first_in_pass {
                    term.chores.report_unless_exiting(error);
                }
            }
            Some(error) => return Err(error.into()),
            None => {}
        }
        Ok(left)
    }

    /// Postpones the first entry that is due, if it is large, after a call has got no reply and failed with `error`.
    ///
    /// The entry may be too large to move within the *call limit*, the timeout of one call, and all others wait behind it.
    /// After [`MAX_POSTPONEMENTS`] it becomes a dead letter instead, where the server can do that.
    ///
    /// Returns the error to report: `error` with what became of the entry, or unchanged if there was no such entry.
    fn postpone(&mut self, term: &mut LeaderTerm<'_>, error: Error) -> Error {
        let call_limit = term.session.call_limit();
        let pause = call_limit * PAUSE_FACTOR;
        let why = format!(
            "it could not be moved within the call limit of {call_limit:?}; raise call_limit, or store the data elsewhere and \
             put its name into the payload"
        );
        let postponement = Postponement { pause, given_up: &self.postponed_too_often(), why: &why };
        let postponed = term.session.delayed().postpone(&term.fence, self.window(), &postponement);
        // If this fails, the next part of the pass reports why.
        let Ok(Some(Postponed { size, beginning, is_dead_letter })) = postponed else { return error };

        // `beginning` is the entry's first bytes, under which its postponements are counted.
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

    /// The first bytes of the tasks that become dead letters instead of being postponed again.
    fn postponed_too_often(&self) -> Vec<Vec<u8>> {
        let mut times = BTreeMap::new();
        for beginning in &self.postponed {
            *times.entry(beginning).or_insert(0) += 1;
        }
        let too_often = times.into_iter().filter(|(_, times)| *times >= MAX_POSTPONEMENTS);
        too_often.map(|(beginning, _)| beginning.clone()).collect()
    }
}

/// Moves entries of one kind. After a failure, it backs off from the kind, and reports that once in a pass.
/// Returns how many stay. It fails only if the term has ended.
fn move_or_back_off(
    term: &mut LeaderTerm<'_>,
    kind: &mut RefusedKind,
    moves: &[PlannedMove],
) -> Result<usize, ChoreError> {
    if kind.is_skipped {
        return Ok(moves.len());
    }

    let began = Instant::now();
    let (left, error) = match term.session.delayed().move_entries(&term.fence, moves) {
        Ok(report) => {
            report_moves(term, moves, &report.results);
            (report.left(), report.error)
        }
        Err(ChoreError::Failed(error)) => {
            // The other ones would fail, too, and each call might take as long.
            kind.is_skipped = true;
            (moves.len(), Some(error))
        }
        Err(ChoreError::NotLeader) => return Err(ChoreError::NotLeader),
    };

    if let Some(error) = error
        && kind.refused(began, Instant::now())
    {
        term.chores.report_unless_exiting(error);
    }
    Ok(left)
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

/// Reports the entries that were dropped as duplicates or became dead letters.
fn report_moves(term: &LeaderTerm<'_>, moves: &[PlannedMove], results: &[MoveResult]) {
    for (planned, result) in moves.iter().zip(results) {
        let error = match (result, &planned.target) {
            (MoveResult::Duplicate, MoveTarget::Stream { lock: Some(_), .. }) => {
                let mut what =
                    "a delayed task was dropped, because another one with its unique key has not ended"
                        .to_owned();
                if let Ok(delayed) = DelayedMessage::parse(&planned.entry) {
                    what += &format!(": {:?} ({})", delayed.task, delayed.id.escape_debug());
                }
                Error::new(ErrorKind::Duplicate, what)
            }
            (MoveResult::Moved, MoveTarget::DeadLetters(why)) => {
                let list = term.store().keys.dead_letter_command("list");
                Error::new(
                    ErrorKind::Lost,
                    format!("a delayed task is a dead letter now, see `{list}`: {why}"),
                )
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
    fn a_pass_goes_on_behind_what_stays_to_the_end_and_then_begins_again() {
        let (mut scheduler, now) = (DelayedScheduler::default(), Instant::now());
        scheduler.begin_pass_unless_midway(now);
        for skipped in [0, 500, 1000] {
            assert_eq!(scheduler.skipped, skipped);
            scheduler.end_part(500, false);
            // However long it takes.
            scheduler.begin_pass_unless_midway(now + SKIPPED_FOR * 2);
        }
        assert_eq!(scheduler.skipped, 1500);
        scheduler.end_part(499, true);
        scheduler.begin_pass_unless_midway(now + ms(999));
        assert_eq!(scheduler.skipped, 1500, "they are skipped for a while");
        scheduler.begin_pass_unless_midway(now + SKIPPED_FOR);
        assert_eq!(scheduler.skipped, 0);
        // Those that were refused are tried again.
        scheduler.end_part(500, false);
        scheduler.end_part(0, true);
        scheduler.begin_pass_unless_midway(now + SKIPPED_FOR);
        assert_eq!(scheduler.skipped, 500);
        scheduler.unreadable.refused(now, now);
        scheduler.begin_pass_unless_midway(now + SKIPPED_FOR);
        assert_eq!(scheduler.skipped, 0);
    }
}
