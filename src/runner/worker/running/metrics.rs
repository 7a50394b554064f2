//! What the workers count. Recording the success of a plain task takes a few atomic additions, with no lock or label lookup.
//!
//! The counters only grow. Their increases are also *sent* to the queue's *history*, which the server keeps for
//! all instances.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use crate::base::locked;
use crate::runner::model::OutcomeReport;
use crate::runner::store::EndedRuns;

/// How a run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TaskOutcome {
    Succeeded,
    Failed,
    Panicked,
    TimedOut,
    Cancelled,
    Interrupted,
    Postponed,
    /// It did not start at all.
    Expired,
}

impl TaskOutcome {
    pub(crate) const FAILURES: [Self; 3] = [Self::Failed, Self::Panicked, Self::TimedOut];
}

/// The labels of the outcomes, in the order of [`TaskOutcome`].
const OUTCOMES: [&str; 8] =
    ["succeeded", "failed", "panicked", "timed_out", "cancelled", "interrupted", "postponed", "expired"];

/// The upper bounds of the histograms' buckets, in seconds.
const BOUNDS: [f64; 16] =
    [0.001, 0.005, 0.025, 0.1, 0.25, 0.5, 1., 2.5, 5., 10., 30., 60., 300., 900., 3600., f64::INFINITY];

/// The counters of a queue that have no task label, because anybody can write any task name into a stream.
#[derive(Debug, Default)]
pub(crate) struct QueueCounters {
    /// Deliveries of unknown tasks, invalid messages and unreadable payloads.
    pub(crate) rejected: AtomicU64,
    pub(crate) dead_letters: AtomicU64,
}

/// One task's metrics, by the index of the queue. Most tasks only ever run from one, so each is created on first use.
#[derive(Debug, Default)]
pub(crate) struct TaskMetricsByQueue(Vec<OnceLock<Box<TaskMetrics>>>);

impl TaskMetricsByQueue {
    /// Creates a slot for each queue. `expected` says for each whether the task should arrive there. Those metrics exist at
    /// once, at zero, so that Prometheus sees their first increase.
    pub(crate) fn new(expected: impl Iterator<Item = bool>) -> Self {
        let slot = |is_expected| {
            if is_expected { OnceLock::from(Box::<TaskMetrics>::default()) } else { OnceLock::new() }
        };
        Self(expected.map(slot).collect())
    }

    pub(crate) fn of(&self, queue: usize) -> &TaskMetrics {
        self.0[queue].get_or_init(Box::default)
    }

    /// The metrics that exist so far, each with the index of its queue.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &TaskMetrics)> {
        self.0.iter().enumerate().filter_map(|(queue, metrics)| Some((queue, &**metrics.get()?)))
    }
}

/// The runs of one task from one queue.
#[derive(Debug, Default)]
pub(crate) struct TaskMetrics {
    outcomes: [AtomicU64; OUTCOMES.len()],
    pub(crate) wait: AtomicHistogram,
    pub(crate) duration: AtomicHistogram,
    /// How much of [`EndedRuns::counts`] has been sent to the queue's history.
    sent: [AtomicU64; 5],
    /// The longest successful run that has not been sent, in µs.
    longest: AtomicU64,
    unsent: Mutex<OutcomeReport>,
}

impl TaskMetrics {
    pub(crate) fn record_expired(&self) {
        self.outcomes[TaskOutcome::Expired as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a run, with how long its task waited in the queue and how long it took.
    pub(crate) fn record(&self, outcome: TaskOutcome, waited: Duration, took: Duration) {
        self.wait.observe(waited);
        self.duration.observe(took);
        let micros = took.as_micros().try_into().unwrap_or(u64::MAX);
        // The load comes first, since a write for every run would make the workers contend.
        if matches!(outcome, TaskOutcome::Succeeded) && micros > self.longest.load(Ordering::Relaxed) {
            self.longest.fetch_max(micros, Ordering::Relaxed);
        }
        self.outcomes[outcome as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Notes the error of a failed run and the key of a coalescing task's run, to be sent to the history.
    pub(crate) fn record_details(&self, key: Option<String>, error: Option<&str>) {
        if key.is_some() || error.is_some() {
            locked(&self.unsent).add(key, error);
        }
    }

    pub(crate) fn succeeded(&self) -> u64 {
        self.outcomes[TaskOutcome::Succeeded as usize].load(Ordering::Relaxed)
    }

    /// Returns the runs since the last call, for the queue's history, and marks them as sent. `None` if there were none.
    pub(crate) fn take_unsent(&self) -> Option<EndedRuns> {
        let mut counts = self.totals();
        for (count, sent) in counts.iter_mut().zip(&self.sent) {
            // A stop can call this while upkeep does. `fetch_max` never lowers `sent`, so only one of them reports each run.
            let already_sent = sent.fetch_max(*count, Ordering::Relaxed);
            *count = count.saturating_sub(already_sent);
        }

        let outcomes = std::mem::take(&mut *locked(&self.unsent));
        if counts == [0; 5] && outcomes.is_empty() {
            return None;
        }
        let longest = self.longest.swap(0, Ordering::Relaxed);
        Some(EndedRuns { counts, longest, outcomes: outcomes.bounded() })
    }

    /// The totals since the start, in the order of [`EndedRuns::counts`]. An expired task never started, and so is not a run.
    fn totals(&self) -> [u64; 5] {
        let counts = self.outcomes.each_ref().map(|count| count.load(Ordering::Relaxed));
        let count_of = |outcome: TaskOutcome| counts[outcome as usize];

        let failed = TaskOutcome::FAILURES.into_iter().map(count_of).sum();
        let expired = count_of(TaskOutcome::Expired);
        let runs = counts.iter().sum::<u64>() - expired;
        let micros = self.duration.sum_micros.load(Ordering::Relaxed);
        [count_of(TaskOutcome::Succeeded), failed, runs, micros, expired]
    }

    /// The label and the count of each outcome.
    pub(crate) fn outcomes(&self) -> impl Iterator<Item = (&'static str, u64)> {
        OUTCOMES.into_iter().zip(self.outcomes.iter().map(|count| count.load(Ordering::Relaxed)))
    }
}

/// A histogram of durations without a lock, on which all workers would contend.
#[derive(Debug, Default)]
pub(crate) struct AtomicHistogram {
    sum_micros: AtomicU64,
    counts: [AtomicU64; BOUNDS.len()],
}

impl AtomicHistogram {
    /// Adds a duration to the sum, and counts it in the first bucket whose bound it does not exceed.
    fn observe(&self, time: Duration) {
        let seconds = time.as_secs_f64();
        self.counts[BOUNDS.partition_point(|bound| *bound < seconds)].fetch_add(1, Ordering::Relaxed);
        self.sum_micros.fetch_add(time.as_micros().try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn sum(&self) -> Duration {
        Duration::from_micros(self.sum_micros.load(Ordering::Relaxed))
    }

    /// The upper bound and the count of each bucket, not cumulative.
    pub(crate) fn buckets(&self) -> Vec<(f64, u64)> {
        BOUNDS.into_iter().zip(self.counts.iter().map(|count| count.load(Ordering::Relaxed))).collect()
    }
}
