//! When a batch is left to one worker.
//!
//! One worker runs tiny tasks as fast as a server delivers them. Several would contend for the same counters, and take the
//! cores from the threads that keep the server busy.

use std::time::Duration;

use crate::clock::Instant;

/// Tasks are tiny if they take less than this on average.
const TINY_TASK: Duration = Duration::from_micros(10);
/// Fewer tasks than this don't show that they are tiny, and a smaller batch is never left to one worker.
const LEAST_TASKS: u32 = 64;
/// How long a measurement counts.
const VALID_FOR: Duration = Duration::from_millis(50);
/// How long after a batch's arrival the other workers join in. It is shorter than the time for which entries are
/// fetched ahead, so the others join once one worker falls behind.
const SOLO_FOR: Duration = Duration::from_millis(10);
/// How long no batch is left to one worker after a run of tasks has taken `SOLO_FOR` longer than tiny ones may.
const MIXED_FOR: Duration = Duration::from_millis(100);

/// Whether the latest tasks were tiny.
#[derive(Debug, Default)]
pub(super) struct Pace {
    tiny_until: Option<Instant>,
    /// Until when more slow tasks are expected among the tiny ones.
    mixed_until: Option<Instant>,
}

impl Pace {
    /// Records that a worker has run this many tasks in a row since `began`.
    pub(super) fn record(&mut self, tasks: u32, began: Instant, now: Instant) {
        let tiny_end = began + TINY_TASK * tasks.max(LEAST_TASKS);
        if now >= tiny_end + SOLO_FOR {
            self.mixed_until = Some(now + MIXED_FOR);
        }
        if now >= tiny_end {
            self.tiny_until = None;
        } else if tasks >= LEAST_TASKS && self.mixed_until.is_none_or(|until| until <= now) {
            self.tiny_until = Some(now + VALID_FOR);
        }
    }

    /// Until when one worker is enough for a batch of this many entries that arrives now.
    pub(super) fn solo_until(&self, entries: usize, now: Instant) -> Option<Instant> {
        (entries >= LEAST_TASKS as usize && now < self.tiny_until?).then(|| now + SOLO_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_batch_soon_after_many_tiny_tasks_is_left_to_one_worker() {
        let (mut pace, start) = (Pace::default(), Instant::now());
        let at = |micros| start + Duration::from_micros(micros);
        pace.record(63, start, at(100));
        assert_eq!(pace.solo_until(64, at(100)), None);
        pace.record(100, start, at(900));
        assert_eq!(pace.solo_until(64, at(1000)), Some(at(11_000)));
        assert_eq!(pace.solo_until(63, at(1000)), None);
        assert_eq!(pace.solo_until(64, at(51_000)), None);
    }

    #[test]
    fn after_a_slow_task_all_workers_share_the_next_batch() {
        let (mut pace, start) = (Pace::default(), Instant::now());
        let at = |micros| start + Duration::from_micros(micros);
        pace.record(100, start, at(900));
        pace.record(1, at(900), at(950));
        assert!(pace.solo_until(64, at(2000)).is_some());
        pace.record(1, at(1000), at(2000));
        assert_eq!(pace.solo_until(64, at(2000)), None);
    }

    #[test]
    fn tiny_tasks_between_very_slow_ones_are_shared_by_all_workers() {
        let (mut pace, start) = (Pace::default(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        pace.record(500, start, at(20));
        let is_solo = [119, 120].map(|end| {
            pace.record(500, at(end - 1), at(end));
            pace.solo_until(500, at(end)).is_some()
        });
        assert_eq!(is_solo, [false, true]);
    }
}
