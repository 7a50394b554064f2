//! Operations that wait to be sent to the server, with a backoff after a failure.

use std::collections::VecDeque;
use std::time::Duration;

use super::operations::{CAPACITY, Operation, OperationContext, TURN};
use crate::clock::Instant;
use crate::runner::backoff::Backoff;
use crate::runner::shared::fetched::FetchedEntry;

/// Operations of one kind, the oldest first. After a failure they all pause.
pub(super) struct RetryQueue<T> {
    items: VecDeque<T>,
    backoff: Backoff,
    /// Until when the queue pauses, if the last call failed.
    paused_until: Option<Instant>,
    /// How many items were dropped since the last report.
    dropped: usize,
}

/// What the settler does with each of its queues, whatever their kind.
pub(super) trait AnyRetryQueue {
    /// How long until the next call can be made. `None` if the queue is empty.
    fn pause(&self, now: Instant) -> Option<Duration>;
    /// How many more items it takes before the workers have to wait.
    fn room(&self) -> usize;
    /// How many entries are pending until their operation is sent.
    fn entries(&self) -> usize;
    /// Whether a stop has nothing to wait for.
    fn is_flushed(&self) -> bool;
    fn retry_now(&mut self, now: Instant);
    /// Sends items for one [`TURN`], unless the queue pauses.
    fn send(&mut self, context: &mut OperationContext<'_>);
}

impl<T> Default for RetryQueue<T> {
    fn default() -> Self {
        Self { items: VecDeque::new(), backoff: Backoff::default(), paused_until: None, dropped: 0 }
    }
}

impl<T: Operation> RetryQueue<T> {
    /// Adds an item, and drops the oldest one if the server has refused too many.
    pub(super) fn push(&mut self, item: T) {
        self.items.push_back(item);
        if T::MAX_WAITING.is_some_and(|max| self.items.len() > max) {
            self.items.pop_front().iter().filter_map(T::entry).for_each(FetchedEntry::end_heartbeats);
            self.dropped += 1;
        }
    }

    fn record(&mut self, has_succeeded: bool, now: Instant) {
        self.paused_until = (!has_succeeded).then(|| now + self.backoff.next());
        // Items that are left may have failed before, and keep their long pauses.
        if has_succeeded && self.items.is_empty() {
            self.backoff.reset();
        }
    }

    /// The items, if the last call has failed.
    pub(super) fn refused(&mut self) -> Option<&mut VecDeque<T>> {
        self.paused_until.map(|_| &mut self.items)
    }

    /// Drops all items. Returns how many were dropped since the last report.
    pub(super) fn clear(&mut self) -> usize {
        self.items.drain(..).count() + std::mem::take(&mut self.dropped)
    }
}

impl<T: Operation> AnyRetryQueue for RetryQueue<T> {
    fn pause(&self, now: Instant) -> Option<Duration> {
        let left = || self.paused_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(now));
        (!self.items.is_empty()).then(left)
    }

    fn room(&self) -> usize {
        // One that fails drops its oldest items instead, so that it delays no other queue.
        let drops = self.paused_until.is_some() && T::MAX_WAITING.is_some();
        if drops { CAPACITY } else { CAPACITY.saturating_sub(self.items.len()) }
    }

    fn entries(&self) -> usize {
        self.items.front().and_then(T::entry).map_or(0, |_| self.items.len())
    }

    fn is_flushed(&self) -> bool {
        self.items.is_empty() || self.entries() == 0 && self.paused_until.is_some()
    }

    fn retry_now(&mut self, now: Instant) {
        // A stop does not wait for the others.
        if self.entries() > 0 {
            self.paused_until = self.paused_until.map(|until| until.min(now));
        }
    }

    fn send(&mut self, context: &mut OperationContext<'_>) {
        if self.items.is_empty() {
            return;
        }
        let end = Instant::now() + TURN;
        while self.pause(Instant::now()) == Some(Duration::ZERO) && Instant::now() < end {
            let count = T::per_call(context, self.items.iter()).min(self.items.len());
            let mut items = Vec::from_iter(self.items.drain(..count));
            let result = context.send(&mut items);
            // At the back, so that the next call tries others.
            self.items.extend(items);
            self.record(result.is_ok(), Instant::now());
            result.unwrap_or_else(|error| context.report(error));
            if self.dropped > 0 {
                T::report_dropped(context, std::mem::take(&mut self.dropped));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn after_a_failure_a_queue_pauses_longer_and_longer_until_it_is_empty() {
        let (mut queue, now) = (RetryQueue::<Arc<str>>::default(), Instant::now());
        let fail = |queue: &mut RetryQueue<_>| {
            queue.record(false, now);
            queue.pause(now).expect("it has an item")
        };
        assert_eq!(queue.pause(now), None);
        queue.push("1-0".into());
        assert_eq!(queue.pause(now), Some(Duration::ZERO));
        let pauses = [(); 5].map(|()| fail(&mut queue));
        assert!(pauses[0] > Duration::ZERO && pauses[4] > pauses[0], "{pauses:?}");
        queue.record(true, now);
        assert_eq!(queue.pause(now), Some(Duration::ZERO));
        assert!(fail(&mut queue) > pauses[0]);
        queue.clear();
        queue.record(true, now);
        queue.push("2-0".into());
        assert!(fail(&mut queue) < pauses[4]);
    }

    #[test]
    fn a_full_queue_holds_up_the_workers_until_it_fails_and_then_drops_the_oldest() {
        let mut queue = RetryQueue::<Arc<str>>::default();
        (0..10_002).for_each(|number| queue.push(number.to_string().into()));
        assert_eq!((&*queue.items[0], queue.dropped, queue.room()), ("2", 2, 0));
        queue.record(false, Instant::now());
        assert_eq!((queue.room(), queue.clear()), (CAPACITY, 10_002));
    }
}
