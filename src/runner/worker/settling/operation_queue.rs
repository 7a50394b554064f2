//! The operations of one kind that wait to be sent, with a backoff after a failed call.
//!
//! An *operation*, or *item*, is one write to the server. Most kinds settle an entry, which stays *pending* until then, so a
//! stop waits for them. Deletions, lock releases and counts against a rate limit keep no entry pending.
//!
//! `paused_until` is `Some` from a failed call until the next successful one, even once that time has passed.

use std::collections::VecDeque;
use std::time::Duration;

use super::operation::{CAPACITY, Operation, OperationContext, TIME_SLICE};
use crate::base::{Backoff, Instant};
use crate::runner::backoff::{BACKOFF, LONGEST_PAUSE};
use crate::runner::store::locks_need_own_calls;
use crate::runner::worker::instance::settler_load::SettlerLoad;

/// On a cluster, how many locks the items of one call may change first. More would keep the other kinds waiting.
const CLUSTER_LOCKS_PER_CALL: usize = 32;

/// Operations of one kind, the oldest first. After a failure they all pause.
pub(super) struct OperationQueue<T> {
    items: VecDeque<T>,
    backoff: Backoff,
    /// Until when the queue pauses, if the last call failed.
    paused_until: Option<Instant>,
    /// When the first call failed since the queue was last sent in full.
    failing_since: Option<Instant>,
    /// The last call has failed more than [`LONGEST_PAUSE`] after that, so this is more than one timeout.
    keeps_failing: bool,
    /// How many items were dropped since the last report.
    dropped: usize,
}

/// What the settler does with each of its queues, whatever their kind.
pub(super) trait AnyOperationQueue {
    /// How long until the next call can be made. `None` if the queue is empty.
    fn remaining_pause(&self, now: Instant) -> Option<Duration>;
    /// Whether so many items wait that fetching has to pause.
    fn load(&self) -> SettlerLoad;
    /// How many stream entries stay pending until these operations are sent.
    fn pending_entries(&self) -> usize;
    /// Whether a stop has nothing to wait for.
    fn is_flushed(&self) -> bool;
    /// Lets the next call go out at once, if a stop has to wait for it.
    fn end_pause(&mut self, now: Instant);
    /// Sends items for one [`TIME_SLICE`], unless the queue pauses.
    fn send(&mut self, context: &mut OperationContext<'_>);
}

impl<T> Default for OperationQueue<T> {
    fn default() -> Self {
        Self {
            items: VecDeque::new(),
            backoff: BACKOFF,
            paused_until: None,
            failing_since: None,
            keeps_failing: false,
            dropped: 0,
        }
    }
}

impl<T: Operation> OperationQueue<T> {
    /// Adds an item, and drops the oldest one if too many wait while the calls keep failing.
    pub(super) fn push(&mut self, item: T) {
        self.items.push_back(item);

        let is_overfull = self.keeps_failing && T::MAX_WAITING.is_some_and(|max| self.items.len() > max);
        if is_overfull && let Some(oldest) = self.items.pop_front() {
            // Its entry stays pending, so an instance reclaims it and the task may run again.
            if let Some(fetched) = oldest.entry() {
                fetched.end_heartbeats();
            }
            self.dropped += 1;
        }
    }

    /// Makes one call with the oldest items, and pauses the queue if it fails. Reports its error, and any items
    /// that `push` has dropped.
    fn send_next_call(&mut self, context: &mut OperationContext<'_>) {
        // Some kinds return a fixed limit, however few items wait.
        let mut count = T::per_call(context, self.items.iter()).min(self.items.len());
        if locks_need_own_calls(&context.queue.store) {
            let mut with_lock = (0..count).filter(|&index| self.items[index].changes_lock_first());
            count = with_lock.nth(CLUSTER_LOCKS_PER_CALL).unwrap_or(count);
        }
        let mut items = Vec::from_iter(self.items.drain(..count));
        let result = context.send_checked(&mut items);

        // Unsent items go to the back, so that the next call tries others.
        self.items.extend(items);
        self.record(result.is_ok(), Instant::now());

        context.queue.settler.call_ended(&result);
        if let Err(error) = result {
            context.report(error);
        }
        if self.dropped > 0 {
            T::report_dropped(context, std::mem::take(&mut self.dropped));
        }
    }

    /// Begins a pause after a failed call, longer each time, and ends it after a successful one.
    fn record(&mut self, has_succeeded: bool, now: Instant) {
        if !has_succeeded {
            self.keeps_failing = now > *self.failing_since.get_or_insert(now) + LONGEST_PAUSE;
            self.paused_until = Some(now + self.backoff.next());
            return;
        }

        self.paused_until = None;
        self.keeps_failing = false;
        // The remaining items may have failed before, so the backoff stays: their next failure pauses for longer.
        if self.items.is_empty() {
            self.backoff.reset();
            self.failing_since = None;
        }
    }

    /// All waiting items if the last call has failed, and otherwise `None`.
    pub(super) fn refused(&mut self) -> Option<&mut VecDeque<T>> {
        self.paused_until.map(|_| &mut self.items)
    }

    /// Drops all items. Returns their number, plus that of the earlier drops that are not reported yet.
    pub(super) fn clear(&mut self) -> usize {
        let count = self.items.len() + std::mem::take(&mut self.dropped);
        self.items.clear();
        count
    }
}

impl<T: Operation> AnyOperationQueue for OperationQueue<T> {
    fn remaining_pause(&self, now: Instant) -> Option<Duration> {
        if self.items.is_empty() {
            return None;
        }
        Some(self.paused_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(now)))
    }

    fn load(&self) -> SettlerLoad {
        // A failing queue drops its oldest items instead of filling up, so that it delays no other task.
        let drops_oldest = self.keeps_failing && T::MAX_WAITING.is_some();
        if drops_oldest || self.items.len() < CAPACITY {
            SettlerLoad::Normal
        } else if self.keeps_failing {
            SettlerLoad::Stuck
        } else {
            SettlerLoad::CatchingUp
        }
    }

    fn pending_entries(&self) -> usize {
        // Either all operations of a kind have an entry, or none does.
        let has_entries = self.items.front().and_then(T::entry).is_some();
        if has_entries { self.items.len() } else { 0 }
    }

    fn is_flushed(&self) -> bool {
        // A stop does not wait for refused operations that keep no entry pending.
        self.items.is_empty() || (self.pending_entries() == 0 && self.paused_until.is_some())
    }

    fn end_pause(&mut self, now: Instant) {
        if self.pending_entries() > 0 {
            // The pause ends now. `paused_until` stays `Some`, since that also records that the last call has failed.
            self.paused_until = self.paused_until.map(|until| until.min(now));
        }
    }

    fn send(&mut self, context: &mut OperationContext<'_>) {
        if self.items.is_empty() {
            return;
        }

        let end_of_slice = Instant::now() + TIME_SLICE;
        while self.remaining_pause(Instant::now()) == Some(Duration::ZERO) && Instant::now() < end_of_slice {
            self.send_next_call(context);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn after_a_failure_a_queue_pauses_longer_and_longer_until_it_is_empty() {
        let (mut queue, now) = (OperationQueue::<Arc<str>>::default(), Instant::now());
        let fail = |queue: &mut OperationQueue<_>| {
            queue.record(false, now);
            queue.remaining_pause(now).expect("it has an item")
        };
        assert_eq!(queue.remaining_pause(now), None);
        queue.push("1-0".into());
        assert_eq!(queue.remaining_pause(now), Some(Duration::ZERO));
        let pauses = [(); 5].map(|()| fail(&mut queue));
        assert!(pauses[0] > Duration::ZERO && pauses[4] > pauses[0], "{pauses:?}");
        queue.record(true, now);
        assert_eq!(queue.remaining_pause(now), Some(Duration::ZERO));
        assert!(fail(&mut queue) > pauses[0]);
        queue.clear();
        queue.record(true, now);
        queue.push("2-0".into());
        assert!(fail(&mut queue) < pauses[4]);
    }

    #[test]
    fn a_full_queue_pauses_fetching_until_it_keeps_failing_and_then_drops_the_oldest() {
        let mut queue = OperationQueue::<Arc<str>>::default();
        let now = Instant::now();
        queue.record(false, now);
        (0..10_002).for_each(|number| queue.push(number.to_string().into()));
        assert_eq!((queue.dropped, queue.load()), (0, SettlerLoad::CatchingUp));

        queue.record(false, now + 2 * LONGEST_PAUSE);
        queue.push("last".into());
        assert_eq!((&*queue.items[0], queue.dropped, queue.load()), ("1", 1, SettlerLoad::Normal));

        queue.record(true, now + 3 * LONGEST_PAUSE);
        assert_eq!((queue.load(), queue.clear()), (SettlerLoad::CatchingUp, 10_003));
    }

    #[test]
    fn a_full_queue_that_may_drop_nothing_is_stuck_once_it_keeps_failing() {
        struct Kept;
        impl Operation for Kept {
            const MAX_WAITING: Option<usize> = None;

            fn send(
                _: &mut Vec<Self>,
                _: &mut OperationContext<'_>,
            ) -> Result<(), crate::runner::error::Error> {
                unreachable!("the test sends nothing")
            }
        }

        let (mut queue, now) = (OperationQueue::default(), Instant::now());
        queue.record(false, now);
        queue.record(false, now + 2 * LONGEST_PAUSE);
        (0..20_000).for_each(|_| queue.push(Kept));
        assert_eq!((queue.items.len(), queue.load()), (20_000, SettlerLoad::Stuck));
    }

    #[test]
    fn a_queue_whose_calls_fail_and_succeed_in_turn_does_not_hold_up_fetching() {
        let mut queue = OperationQueue::<Arc<str>>::default();
        let now = Instant::now();
        (0..CAPACITY).for_each(|number| queue.push(number.to_string().into()));

        queue.record(false, now);
        queue.record(true, now + LONGEST_PAUSE);
        queue.record(false, now + 2 * LONGEST_PAUSE);
        assert_eq!(queue.load(), SettlerLoad::Normal);
    }
}
