//! The run time from which a queue's wait is predicted.
//!
//! It is the queue's average. Only the runs that have ended since its oldest waiting task arrived can overrule that, since
//! only they are a sample of the backlog. `leader/tests/predictions.rs` compares the rule with true waits.

use std::time::Duration;

use super::wait::QueueLoad;

/// Run times that differ by more than this factor are of different work.
const OTHER_WORK: u32 = 10;

/// How long a queue's runs take.
pub(crate) struct Pace {
    /// Of about the last hundred runs, however old they are.
    pub(crate) average: Duration,
    /// The latest rounds, newest first.
    pub(crate) rounds: Vec<Round>,
}

/// Runs that went side by side, or ended within seconds.
pub(crate) struct Round {
    pub(crate) age: Duration,
    pub(crate) runs: u64,
    pub(crate) run_time: Duration,
}

impl Pace {
    /// The run time of this load's tasks. For a slowdown, the rounds of the last `interval` suffice, with as many older ones
    /// as they need to be a sample.
    pub(crate) fn run_time(&self, load: &QueueLoad, interval: Duration) -> Duration {
        let sample = &self.rounds[..self.rounds.partition_point(|round| round.age <= load.waited)];
        let recent = sample.partition_point(|round| round.age < interval);
        let latest = (recent..=sample.len()).find_map(|count| self.judge(&sample[..count], load));
        self.judge(sample, load).max(latest).unwrap_or(self.average)
    }

    /// Whether runs that took this long, and ended within `interval`, may have been this queue's recorded ones.
    pub(crate) fn explains(&self, run_time: Duration, interval: Duration) -> bool {
        let recent = self.rounds.iter().filter(|round| round.age < interval).map(|round| round.run_time);
        recent.fold(self.average, Duration::max).saturating_mul(OTHER_WORK) >= run_time
    }

    /// The average, or the closest of these rounds if all are slower or all are much faster. `None` if they are too small a
    /// sample: a lone run, or no more runs than half the busy workers.
    fn judge(&self, rounds: &[Round], load: &QueueLoad) -> Option<Duration> {
        let runs = rounds.iter().map(|round| round.runs).fold(0, u64::saturating_add);
        if runs <= (load.running.min(load.workers()) / 2).max(1) {
            return None;
        }
        let fastest = rounds.iter().map(|round| round.run_time).min()?;
        let slowest = rounds.iter().map(|round| round.run_time).max()?;
        // Where a few runs are slow, most samples are faster than the average.
        let is_faster = slowest.saturating_mul(OTHER_WORK) < self.average;
        Some(if is_faster { slowest } else { fastest.max(self.average) })
    }
}
