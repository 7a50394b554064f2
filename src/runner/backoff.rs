//! When to try again after a failure, and when to run a periodic chore.

use std::time::Duration;

use crate::base::{Backoff, Instant};

pub(crate) const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// The pauses between failed calls of the server.
pub(crate) const BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(50), LONGEST_PAUSE);
/// How often the leader looks for failed tasks that are due, if nobody notifies it.
pub(crate) const LOOK_FOR_RETRIES_EVERY: Duration = Duration::from_secs(5);

/// When a periodic chore runs next. Each chore has a timer of its own, so that one that fails delays no other.
#[derive(Debug)]
pub(crate) struct ChoreTimer {
    next: Instant,
    /// The chore does not run before this, even if it is requested.
    not_before: Instant,
    backoff: Backoff,
    /// The longest pause after a failure.
    longest_pause: Duration,
}

impl ChoreTimer {
    /// The chore runs at `first` for the first time.
    pub(crate) fn starting_at(first: Instant) -> Self {
        Self { next: first, not_before: first, backoff: BACKOFF, longest_pause: Duration::MAX }
    }

    /// Limits the pause after a failure.
    pub(crate) fn with_longest_pause(self, longest_pause: Duration) -> Self {
        Self { longest_pause, ..self }
    }

    pub(crate) fn next(&self) -> Instant {
        self.next
    }

    /// The chore begins. A request makes it run again after `pause` at the earliest.
    pub(crate) fn begin(&mut self, now: Instant, pause: Duration) {
        self.not_before = now + pause;
    }

    /// The chore succeeded, and runs again at `next`.
    pub(crate) fn succeeded(&mut self, next: Instant) {
        self.backoff.reset();
        self.next = next;
    }

    /// The chore could not run now, which is no failure, and is tried again at `next`.
    pub(crate) fn postpone(&mut self, next: Instant) {
        self.next = next;
    }

    /// The chore failed, and is tried again after a pause that grows with each failure.
    pub(crate) fn failed(&mut self, now: Instant) {
        self.not_before = now + self.backoff.next().min(self.longest_pause);
        self.next = self.not_before;
    }

    /// Requests that the chore runs as soon as it may.
    pub(crate) fn request(&mut self) {
        self.next = self.next.min(self.not_before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn the_pauses_after_failures_grow_and_a_success_resets_them() {
        let now = Instant::now();
        let mut timer = ChoreTimer::starting_at(now);
        assert_eq!(timer.next(), now);
        for pause in [50, 100, 200, 400, 800, 1000, 1000] {
            timer.failed(now);
            assert_eq!(timer.next(), now + MS(pause));
        }
        timer.succeeded(now + MS(7));
        assert_eq!(timer.next(), now + MS(7));
        timer.failed(now);
        assert_eq!(timer.next(), now + MS(50));
    }

    #[test]
    fn a_chore_that_cannot_wait_has_a_longest_pause() {
        let now = Instant::now();
        let mut timer = ChoreTimer::starting_at(now).with_longest_pause(MS(60));
        for pause in [50, 60, 60] {
            timer.failed(now);
            assert_eq!(timer.next(), now + MS(pause));
        }
    }

    #[test]
    fn a_request_makes_a_chore_run_sooner_but_neither_at_once_again_nor_within_the_pause_after_a_failure() {
        let now = Instant::now();
        let mut timer = ChoreTimer::starting_at(now);
        timer.begin(now, MS(10));
        timer.succeeded(now + MS(2000));
        timer.request();
        assert_eq!(timer.next(), now + MS(10));
        timer.begin(now, MS(10));
        timer.postpone(now + MS(5));
        timer.request();
        assert_eq!(timer.next(), now + MS(5));
        timer.begin(now, MS(10));
        timer.failed(now);
        timer.request();
        assert_eq!(timer.next(), now + MS(50));
    }
}
