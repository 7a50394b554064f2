//! When to fetch or claim, and how much. Nothing here does I/O or reads a clock.
//!
//! *Fetchers* read new entries, from queues that take *turns* by weight. A queue's *reclaimer* claims pending entries,
//! and a *look* is one round of its work. A look *searches* if it has room for entries that have been idle for the
//! reclaim delay. Suspects start with a *gap* between them, so that a crash shows which is to blame.

use std::time::Duration;

use crate::base::Instant;
use crate::runner::backoff::ChoreTimer;
use crate::runner::model::Turn;
use crate::runner::settings::{FAR_BATCH, FAR_ROUND_TRIP, MAX_PLAIN_READ};

/// How long a queue counts as empty while others have entries.
const EMPTY_FOR: Duration = Duration::from_millis(2);
/// How soon a blocked fetcher notices that another queue was resumed or may be tried again.
const SHORT_BLOCK: Duration = Duration::from_millis(500);
/// How often a fetcher without room checks for entries that go before the prefetched ones.
pub(super) const OVERTAKE_EVERY: Duration = Duration::from_millis(10);

/// The longest time between two looks, in case a notification is lost.
pub(super) const LONGEST_LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest one, however many notifications arrive.
const SHORTEST_LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// How long a fetched entry may wait for a worker before it is handed back, since another instance may be idle.
pub(super) const STALL: Duration = Duration::from_millis(500);

/// What a fetcher does when the pool has room.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FetchStep {
    /// It may read no queue.
    Sleep,
    /// It waits for an entry in any of these empty queues.
    Block(Vec<Turn>),
    /// It reads these queues in this order, until it has enough entries.
    Turns(Vec<Turn>),
}

/// Chooses a fetcher's next step. `ready` are the planned queues that probably have entries, and `since_read` says how long ago a
/// queue was last read.
pub(super) fn next_fetch(
    mut plan: Vec<Turn>,
    ready: &[usize],
    since_read: impl Fn(usize) -> Duration,
) -> FetchStep {
    if ready.is_empty() {
        return if plan.is_empty() { FetchStep::Sleep } else { FetchStep::Block(plan) };
    }

    // A queue that was empty may have entries by now. Those that would go first are checked together, but not in every fetch.
    let empty_at_front = plan.iter().take_while(|turn| !ready.contains(&turn.queue)).count();
    let is_check_due = plan[..empty_at_front].iter().any(|turn| since_read(turn.queue) >= EMPTY_FOR);
    if !is_check_due {
        plan.drain(..empty_at_front);
    }
    FetchStep::Turns(plan)
}

/// How many entries each of two fetches in flight asks for. A light queue's task waits for the fetch that brings it, and this
/// many take the server about as long as the network does.
///
/// `None` if the server is near enough for a single small fetch, or so far away that the two would exceed a large one. They
/// can also overtake each other, which a single worker would show.
pub(super) fn assisted_batch(round_trip: Duration, workers: usize) -> Option<u32> {
    let count = u32::try_from(round_trip.as_micros() / 5).ok()?.max(2 * MAX_PLAIN_READ);
    (round_trip >= FAR_ROUND_TRIP && count <= FAR_BATCH / 2 && workers > 1).then_some(count)
}

/// How many entries a blocking read of this many queues asks for, if the pool has this much room.
pub(super) fn blocking_count(queues: usize, room: u32) -> u32 {
    // The count applies to each queue, so several of them together could exceed the room.
    if queues > 1 {
        return 1;
    }
    // A larger read needs a script, which cannot block.
    room.min(MAX_PLAIN_READ)
}

/// How long a read may block. It ends early if it leaves out a queue, since that may become usable meanwhile.
pub(super) fn blocking_time(configured: Duration, leaves_queue_out: bool) -> Duration {
    if leaves_queue_out { configured.min(SHORT_BLOCK) } else { configured }
}

/// The part of the pool's room that belongs to a queue with this weight, rounded up.
pub(super) fn watcher_share(room: u32, weight: u32, all_weights: impl Iterator<Item = u32>) -> u32 {
    let total: u64 = all_weights.map(u64::from).sum();
    let share = (u64::from(room) * u64::from(weight)).div_ceil(total);
    u32::try_from(share).unwrap_or(room)
}

/// The longest time between two searches for idle entries. It is a fraction of the reclaim delay, so that a dead
/// instance's entries wait little longer than that delay.
pub(super) fn search_interval(reclaim_delay: Duration) -> Duration {
    (reclaim_delay / 4).clamp(SHORTEST_LOOK_INTERVAL, LONGEST_LOOK_INTERVAL)
}

/// What a reclaimer can do for its queue at one moment.
#[derive(Clone, Copy)]
pub(super) struct ReclaimDemand {
    /// Returned entries wait on the server, and may be claimed.
    pub(super) has_returned: bool,
    /// For how many workers it may claim entries.
    pub(super) idle_workers: u32,
}

/// What a look does besides claiming an entry for each idle worker.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LookPlan {
    /// It claims an idle entry although no worker is idle.
    pub(super) takes_extra: bool,
    /// It first moves the retries that are due to the stream.
    pub(super) moves_retries: bool,
}

/// When a queue's reclaimer looks, and for what.
pub(super) struct LookSchedule {
    timer: ChoreTimer,
    search_interval: Duration,
    /// When the last look ended.
    looked_at: Instant,
    /// When a look last had room for an idle entry.
    searched_at: Option<Instant>,
}

impl LookSchedule {
    /// The first look is due at once.
    pub(super) fn new(reclaim_delay: Duration, now: Instant) -> Self {
        Self {
            timer: ChoreTimer::starting_at(now),
            search_interval: search_interval(reclaim_delay),
            looked_at: now,
            searched_at: None,
        }
    }

    /// How long the reclaimer sleeps before it asks again, or `None` if a look is due.
    ///
    /// `is_stalled` is whether an entry has waited for a worker for [`STALL`], and so has to be handed back.
    pub(super) fn sleep_time(
        &self,
        demand: ReclaimDemand,
        is_stalled: bool,
        now: Instant,
    ) -> Option<Duration> {
        let until_timer = self.timer.next().saturating_duration_since(now);
        let can_start_returned = demand.has_returned && demand.idle_workers > 0;
        if until_timer.is_zero() || is_stalled || can_start_returned {
            return None;
        }

        // Neither an idle worker nor a stall wakes the reclaimer, so it polls for them.
        let until_poll = if demand.has_returned {
            // Sleeping for as long as has passed since the look doubles each sleep, from 0.2 ms: short tasks free their
            // workers soon after a look, and long ones need few polls.
            let since_look = now.saturating_duration_since(self.looked_at);
            since_look.clamp(SHORTEST_LOOK_INTERVAL / 100, SHORTEST_LOOK_INTERVAL)
        } else {
            // A stall is noticed at most this late.
            STALL / 2
        };
        Some(until_poll.min(until_timer))
    }

    /// Makes a look due as soon as the shortest interval and any backoff allow.
    pub(super) fn request_look(&mut self) {
        self.timer.request();
    }

    /// Records the start of a look. A request cannot make the next one due within the shortest interval.
    pub(super) fn look_began(&mut self, now: Instant) {
        self.timer.begin(now, SHORTEST_LOOK_INTERVAL);
    }

    pub(super) fn look_succeeded(&mut self, until_next: Duration, now: Instant) {
        self.timer.succeeded(now + until_next);
        self.looked_at = now;
    }

    pub(super) fn look_failed(&mut self, now: Instant) {
        self.timer.failed(now);
        self.looked_at = now;
    }

    /// Plans the look that has begun, and notes the time if that look will search.
    ///
    /// If new entries keep all workers busy, a dead instance's entries would wait for ever. So now and then a look claims one
    /// *extra* entry, unless the previous extra entry is still waiting for a worker.
    pub(super) fn plan(&mut self, demand: ReclaimDemand, is_extra_waiting: bool, now: Instant) -> LookPlan {
        // Half the interval, so that a look that comes a little early does not leave the search to the next one.
        let is_search_due = self.searched_at.is_none_or(|at| at + self.search_interval / 2 <= now);
        let takes_extra = demand.idle_workers == 0 && is_search_due && !is_extra_waiting;

        // Returned entries go first, and may use up all the room.
        let has_room_left = (demand.idle_workers > 0 || takes_extra) && !demand.has_returned;
        if has_room_left {
            self.searched_at = Some(now);
        }
        LookPlan { takes_extra, moves_retries: has_room_left }
    }

    /// The time until the next look, at most the search interval. The server suggests the time until an entry can be
    /// reclaimed; a little is added, so that a late heartbeat for that entry arrives first.
    pub(super) fn interval(&self, suggested: Option<Duration>) -> Duration {
        match suggested {
            Some(suggested) => (suggested + SHORTEST_LOOK_INTERVAL).min(self.search_interval),
            None => self.search_interval,
        }
    }

    /// The time until the next look at a paused queue. Such a look is not urgent, so it waits at least `STALL`. But it
    /// never waits beyond the search interval, which the other instances would take for an outage.
    pub(super) fn interval_while_paused(&self, suggested: Option<Duration>) -> Duration {
        self.interval(suggested).max(STALL).min(self.search_interval)
    }
}

/// Allows one claim of a suspect each time the last suspect to start has ended or outlasted the shortest gap.
///
/// With more claims than that, a suspect that needs a longer gap would keep being claimed and handed back.
#[derive(Default)]
pub(super) struct SuspectAllowance {
    /// How many suspects had started here at the last renewal.
    starts: u64,
    is_unused: bool,
}

impl SuspectAllowance {
    /// Allows one claim if a suspect has started since the last renewal, and returns whether one has. `starts` is how
    /// many suspects have started on this instance so far.
    pub(super) fn renew(&mut self, starts: u64) -> bool {
        if starts == self.starts {
            return false;
        }
        *self = Self { starts, is_unused: true };
        true
    }

    /// Uses up the allowed claim. Returns false if there is none.
    pub(super) fn take(&mut self) -> bool {
        std::mem::take(&mut self.is_unused)
    }
}

#[cfg(test)]
mod tests;
