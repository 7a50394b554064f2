//! Moving delayed tasks at the moment when they fall due. The leader reads them shortly before, and times the move so that
//! it reaches the server at that moment. That saves a round trip, and the server checks that no task is early.
//!
//! It is only a shortcut, for tasks without a lock that go to the set's own queue. The next read finds whatever it has not moved.

use std::time::Duration;

use super::planner::Router;
use super::term::LeaderTerm;
use crate::base::Instant;
use crate::runner::error::Error;
use crate::runner::model::DelayedMessage;
use crate::runner::store::{DueEntries, DueWindow, PlannedMove};

/// How far a read looks ahead: this long, and this many round trips.
const AHEAD: Duration = Duration::from_millis(2);
const ROUND_TRIPS_AHEAD: u32 = 6;
/// A slower call says little about the next one.
const LONGEST_ROUND_TRIP: Duration = Duration::from_millis(100);
/// How long after a task is due the leader's call should arrive at least, so that it is rarely too early.
const MARGIN: Duration = Duration::from_micros(30);
/// The margin also includes the round trip divided by this. A longer one varies more, and an early call wastes all of it.
const MARGIN_DIVISOR: u32 = 8;
/// How long a router is used. Making one can take a call.
const ROUTER_LASTS: Duration = Duration::from_secs(1);

/// The entries of one set that are about to be due.
#[derive(Default)]
pub(super) struct UpcomingTasks {
    /// Each with the earliest time to send its move.
    entries: Vec<(Instant, Vec<u8>)>,
    /// The duration of the faster of the last two calls, so that a single stall delays no later task.
    round_trip: Duration,
    last_call: Option<Duration>,
    /// Finds the queue and the message of each entry. It comes with the time at which it was made.
    router: Option<(Router, Instant)>,
}

/// What a read has found.
pub(super) struct DueReading {
    pub(super) entries: Vec<Vec<u8>>,
    /// Whether more entries are due.
    pub(super) has_more: bool,
    /// Whether a move was sent along.
    pub(super) has_moved: bool,
    /// When to read again.
    pub(super) next: Instant,
}

impl UpcomingTasks {
    #[cfg(test)]
    pub(super) fn due_now(router: Router, entries: &[String]) -> Self {
        let now = Instant::now();
        let entries = entries.iter().map(|entry| (now, entry.clone().into_bytes())).collect();
        Self { entries, router: Some((router, now)), ..Self::default() }
    }

    /// The time of the next move, if a call that began `now` would delay it.
    pub(super) fn imminent_move(&self, now: Instant) -> Option<Instant> {
        let (due_at, _) = self.entries.first()?;
        let at = *due_at + self.margin();
        (now < at && at < now + self.round_trip).then_some(at)
    }

    /// In one round trip, moves the remembered entries whose time has come, and reads those that are due in this window.
    /// It remembers those that are about to be due for the next call. `window` names the set, and the part of it to read.
    pub(super) fn move_and_read(
        &mut self,
        term: &mut LeaderTerm<'_>,
        window: DueWindow,
    ) -> Result<DueReading, Error> {
        let moves = self.take_due(term);
        // The shortcut does not work for every set, nor on a cluster. There the read does not look ahead.
        let can_move_ahead = term.session.delayed().moves_ahead(window.set);
        let ahead = if can_move_ahead { AHEAD + self.round_trip * ROUND_TRIPS_AHEAD } else { Duration::ZERO };

        // Times count from before the call, so that the next one arrives when the task is due.
        let sent = Instant::now();
        // `entries` are due now. `next` is the time until the first entry behind them is due, so zero if more are due.
        let DueEntries { entries, next, upcoming } =
            term.session.delayed().move_and_read(&term.fence, &moves, window, ahead)?;
        self.record_call(sent.elapsed());

        self.entries.extend(upcoming.into_iter().map(|(until, entry)| (sent + until, entry)));
        let needs_router = self.router.as_ref().is_none_or(|(_, made)| made.elapsed() > ROUTER_LASTS);
        if !self.entries.is_empty() && needs_router {
            // The error recurs when the entries are due, and is reported then.
            self.router = Router::new(term, window.set).ok().map(|router| (router, sent));
        }

        Ok(DueReading {
            entries,
            has_more: next == Some(Duration::ZERO),
            has_moved: !moves.is_empty(),
            next: next.map_or(Instant::NEVER, |until| sent + self.pause_for(until, ahead)),
        })
    }

    fn record_call(&mut self, took: Duration) {
        let took = took.min(LONGEST_ROUND_TRIP);
        self.round_trip = took.min(self.last_call.unwrap_or(took));
        self.last_call = Some(took);
    }

    /// The pause before the next call, if the next task is due after `until`. If that is further `ahead` than the last read
    /// has looked, the call comes early, to read the task first.
    fn pause_for(&self, until: Duration, ahead: Duration) -> Duration {
        let pause = if until > ahead { until - ahead / 2 } else { until };
        pause.saturating_add(self.margin())
    }

    fn margin(&self) -> Duration {
        MARGIN + self.round_trip / MARGIN_DIVISOR
    }

    /// Plans the moves of the remembered entries that are due. To keep the order, it stops at the first one that needs the
    /// user's closure for its unique key, a lock, another queue or the dead letters.
    ///
    /// It forgets all entries, planned or not, since the next read returns those that were not moved.
    fn take_due(&mut self, term: &LeaderTerm<'_>) -> Vec<PlannedMove> {
        let entries = std::mem::take(&mut self.entries);
        let Some((router, _)) = &mut self.router else { return Vec::new() };
        let tasks = &term.chores.tasks;
        let now = Instant::now();

        // Planning a task with a key closure would call the user's code on this thread.
        let has_no_closure = |entry: &[u8]| {
            let Ok(message) = DelayedMessage::parse(entry) else { return false };
            tasks.get(&*message.task).is_none_or(|task| !task.has_key_closure())
        };
        let is_plain = |planned: &PlannedMove| {
            planned.other_queue.is_none() && planned.lock().is_none() && !planned.is_unreadable()
        };

        let due = entries.into_iter().take_while(|(at, entry)| *at <= now && has_no_closure(entry));
        due.map(|(_, entry)| router.plan(tasks, entry)).take_while(is_plain).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_waits_only_for_a_move_within_one_round_trip() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut upcoming = UpcomingTasks { round_trip: Duration::from_millis(8), ..UpcomingTasks::default() };
        assert_eq!(upcoming.imminent_move(start), None);
        upcoming.entries.push((at(20), Vec::new()));
        let sent = Some(at(21) + MARGIN);
        assert_eq!([13, 14, 21, 22].map(|ms| upcoming.imminent_move(at(ms))), [None, sent, sent, None]);
    }
}
