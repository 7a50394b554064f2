//! Keeps a worker free for the next task of a rate limit.
//!
//! A rate spaces its starts, so it cannot make up for the time in which long tasks occupy every worker. Its next task is therefore
//! *expected* shortly before the limit admits it, and already takes its queue's turn.

use std::time::Duration;

use crate::base::Instant;

/// A task is not expected any earlier than this.
const LONGEST_NOTICE: Duration = Duration::from_millis(750);
/// How long after its time a task is still expected. It has to be admitted and fetched, and another instance may get it.
const LONGEST_DELAY: Duration = Duration::from_millis(250);
/// A rate's default burst makes up for a shorter run.
const HARMLESS_RUN: Duration = Duration::from_millis(100);

/// The tasks that are expected, and how long those of other queues would keep them waiting.
#[derive(Debug, Default)]
pub(super) struct ExpectedTasks {
    /// Each queue that has expected a task, and when that is due.
    due: Vec<(usize, Instant)>,
    /// For each queue, how long its latest run took. Until one has ended, its tasks count as long.
    run_times: Vec<Duration>,
}

impl ExpectedTasks {
    pub(super) fn new(queues: usize) -> Self {
        Self { due: Vec::new(), run_times: vec![LONGEST_NOTICE + LONGEST_DELAY; queues] }
    }

    /// A rate-limited task of this queue has started, and the limit allows the next after this time.
    pub(super) fn next_allowed_in(&mut self, queue: usize, time: Duration, now: Instant) {
        self.due.retain(|&(other, _)| other != queue);
        if time <= LONGEST_NOTICE {
            self.due.push((queue, now + time));
        }
    }

    pub(super) fn run_ended(&mut self, queue: usize, run_time: Duration) {
        self.run_times[queue] = run_time;
    }

    /// The queues that expect a task.
    pub(super) fn queues(&self, now: Instant) -> Vec<usize> {
        self.current(now).map(|(queue, _)| queue).collect()
    }

    /// The other queues whose expected task would have to wait for a task of this one that starts now.
    pub(super) fn delayed_by(&self, queue: usize, now: Instant) -> impl Iterator<Item = usize> {
        let run_time = self.run_times[queue];
        let is_delayed = move |&(other, due): &(usize, Instant)| {
            other != queue && run_time > HARMLESS_RUN && now + run_time > due
        };
        self.current(now).filter(is_delayed).map(|(other, _)| other)
    }

    /// When the first of the expected tasks is given up.
    pub(super) fn next_change(&self, now: Instant) -> Option<Instant> {
        self.current(now).map(|(_, due)| due + LONGEST_DELAY).min()
    }

    fn current(&self, now: Instant) -> impl Iterator<Item = (usize, Instant)> {
        self.due.iter().copied().filter(move |&(_, due)| now < due + LONGEST_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITED: usize = 0;
    const BACKLOG: usize = 1;

    /// Whether a task of the backlog leaves the worker to the limited one, `later` ms after that was announced.
    fn gives_way(run_ms: u64, due_in_ms: u64, later: u64) -> bool {
        let now = Instant::now();
        let mut expected = ExpectedTasks::new(2);
        expected.run_ended(BACKLOG, Duration::from_millis(run_ms));
        expected.next_allowed_in(LIMITED, Duration::from_millis(due_in_ms), now);
        expected.delayed_by(BACKLOG, now + Duration::from_millis(later)).eq([LIMITED])
    }

    #[test]
    fn only_a_long_task_that_would_still_run_gives_way() {
        assert!(gives_way(400, 100, 0));
        assert!(!gives_way(50, 5, 0));
        assert!(!gives_way(400, 700, 0));
        assert!(gives_way(400, 700, 350));
    }

    #[test]
    fn a_queue_gives_way_before_its_first_run_has_ended() {
        let (mut expected, now) = (ExpectedTasks::new(2), Instant::now());
        expected.next_allowed_in(LIMITED, LONGEST_NOTICE, now);
        assert!(expected.delayed_by(BACKLOG, now).eq([LIMITED]));
    }

    #[test]
    fn a_worker_waits_for_a_second_at_most() {
        assert!(!gives_way(60_000, 800, 0));
        assert!(gives_way(60_000, 750, 999));
        assert!(!gives_way(60_000, 750, 1000));
    }
}
