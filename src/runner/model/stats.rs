//! The state of a group and its queue in numbers.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use super::limit::LimitInfo;
use super::wait::QueueLoad;
use crate::election::Leader;

/// The state of a group and one of its queues, from [`Client::stats`](crate::runner::Client::stats).
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Stats {
    /// The queue's [name](crate::runner::Queue::named).
    pub queue: String,
    /// Whether the queue is paused.
    pub is_paused: bool,
    /// When the pause began, by the server's clock.
    pub paused_since: Option<SystemTime>,
    /// Whether the consumer group exists. Its first instance creates it. Without it, nothing was fetched for this group
    /// yet, all entries of the stream count as not done, and the dead letters are from other groups.
    pub has_group: bool,
    /// How many tasks in the queue are not done, including those that are pending. Failed ones that wait for a retry and
    /// delayed ones are not in the queue.
    pub length: u64,
    /// Whether `length` is an estimate. This happens only in a queue that [keeps its
    /// entries](crate::runner::Queue::delete_on_ack), if too many wait to be counted without blocking the server. The
    /// server's own figure can be too high after a deletion, a trim or a failover.
    pub length_is_estimate: bool,
    /// How many tasks are pending: fetched and not acknowledged. That includes those that were handed back.
    pub pending: u64,
    /// How many tasks an instance is running or about to run. With `waiting` and `unhandled`, it adds up to `length`.
    pub running: u64,
    /// How many tasks no instance holds: those not fetched yet, and the pending ones that an instance has handed back.
    pub waiting: u64,
    /// How long the oldest of the `waiting` tasks has been in the queue.
    pub longest_wait: Option<Duration>,
    /// Like `longest_wait`, but counted from when a task was handed back, or a pause has ended. A long task that
    /// a deploy interrupts is old at once.
    pub(crate) unattended: Option<Duration>,
    /// How many of the pending tasks wait for an instance that knows them.
    pub unhandled: u64,
    /// How many failed tasks wait for their next attempt.
    pub failing: u64,
    /// How many tasks are held back by a limit. They are not in the queue.
    pub limited: u64,
    /// The rate and concurrency limits that have tasks now, or had some recently, by task name.
    pub limits: Vec<LimitInfo>,
    /// How many follow-ups and batch counts wait in the queue's [outbox](crate::guide::workflows#several-queues-and-clusters).
    /// The instances that serve the queue forward them, or else the leader.
    pub outbox: u64,
    /// How long ago the oldest task that is not done was dispatched.
    pub oldest: Option<Duration>,
    /// How many tasks are delayed.
    pub delayed: u64,
    /// When the first delayed task is due, by the server's clock.
    pub next_due: Option<SystemTime>,
    /// How many dead letters the queue has. All its groups share them.
    pub dead_letters: u64,
    /// When the newest dead letter was added, by the server's clock. Also `None` if it could not be read.
    pub last_dead_letter: Option<SystemTime>,
    /// How many instances the group has. One that has not reported for 15 s does not count.
    pub instances: u32,
    /// How many workers the instances have together.
    pub workers: u32,
    /// How many of those workers serve this queue. Go instances do not report theirs.
    pub queue_workers: u32,
    /// How long all of this queue's workers have been busy without starting a task, as of their last reports. `None` if
    /// it is less than a second.
    pub stalled: Option<Duration>,
    /// The group's leader, if there is one.
    pub leader: Option<Leader>,
    /// How long a task takes on average, by the leader's last measurement and all reports since. Zero if nothing is
    /// known. In a group with several queues, it is a moving average of this queue's runs, if it had any lately.
    pub average: Duration,
    /// How long a task that is dispatched now will wait for a worker. That is roughly `length` times `average`, divided by
    /// the workers, and never less than the age of the oldest waiting task.
    ///
    /// In detail, it is the largest of these figures:
    ///
    /// - `average` times `length`, divided by the workers that may run the queue's tasks, given its
    ///   [`max_workers`](crate::runner::Queue::max_workers). Tasks without a handler do not count. While a worker is free and
    ///   no task waits, this is 2 ms at most.
    /// - The time for the waiting tasks, together with those of other queues that go first by weight or priority. Another
    ///   queue counts if all of this one's instances serve it. [`Client::stats`](crate::runner::Client::stats) reads up to
    ///   16 other queues for that.
    /// - If other queues occupy all its workers, half an average run of the quickest of them. That is too high if many
    ///   workers began their tasks at different times. On a cluster, `Client::stats` counts it for an empty queue only while
    ///   the instances report that no task has started for a second.
    /// - The age of the oldest waiting task, counted from the end of the last pause at the earliest. If the queue has never had a
    ///   worker, this counts only once it exceeds a minute.
    /// - How long all its workers have been busy without starting a task from any queue. Instances report this every
    ///   2 to 4 s, or every 10 s on a cluster.
    ///
    /// So it keeps growing when workers hang, are absent, or are busy with a more urgent queue. It is too high in the second
    /// half of a burst, when the last tasks are older than their remaining wait. If an instance is killed, the runs of its last second are missing from the average.
    ///
    /// In a group with several queues, it follows a change of pace sooner than `average` does. If the last three rounds of
    /// runs were all slower than `average`, or all ten times faster, the closest of them takes its place. A *round* is the runs
    /// that went side by side, or ended within about 3 s. If each had only one run, a fourth round must agree.
    ///
    /// With one queue, `average` covers only the latest runs. So a few unusual ones mislead the prediction until tasks of
    /// the backlog have ended. The same goes for any queue whose only runs so far were unusual.
    ///
    /// The workers of Go instances are estimated from the tasks that they hold, if tasks take at least 100 ms. If instances
    /// give a queue different weights or caps, those of the last instance to report count.
    ///
    /// Unless the queue [is served](Self::is_served), this is only a lower bound.
    pub predicted_wait: Duration,
    /// What the prediction is computed from.
    pub(crate) load: QueueLoad,
    /// The timings of each task since the leader's last measurement.
    pub timings: BTreeMap<String, TaskTiming>,
}

impl Stats {
    /// Whether the queue has workers and is not paused. Otherwise a new task waits indefinitely, unless Go
    /// instances serve the queue.
    #[must_use]
    pub fn is_served(&self) -> bool {
        !self.is_paused && self.queue_workers > 0
    }

    /// Whether the workers appear to hang. The thresholds may change in later versions.
    ///
    /// It is true if all of these hold for the [stall](Self::stalled):
    ///
    /// - It has lasted at least 10 s.
    /// - It has lasted at least ten times as long as the average run.
    /// - It has lasted a minute, or it is delaying a task.
    ///
    /// A task counts as delayed by the stall once it has waited for 10 s, or for a minute if the queue has no average yet.
    ///
    /// A queue with `max_workers` can stand still while other workers are idle. `Stats` does not count that as a stall, but
    /// `taskrunner problems` does.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        let (short, long) = (Duration::from_secs(10), Duration::from_secs(60));
        let is_unusual = self.stalled >= Some(self.average.saturating_mul(10).max(short));
        let delays_tasks = self.longest_wait >= Some(if self.average.is_zero() { long } else { short });
        is_unusual && (delays_tasks || self.stalled >= Some(long))
    }
}

/// What the leader measures at each [interval](crate::runner::Builder::measure_every).
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Measurement {
    /// The timings of each task since the last measurement. Each run is in one measurement, with one exception: if a
    /// leader loses its lease right after a measurement, the next leader's first measurement has the same timings
    /// again.
    pub timings: BTreeMap<String, TaskTiming>,
    /// How many tasks in the queue are not done.
    pub length: u64,
    /// Whether `length` is an [estimate](Stats::length_is_estimate).
    pub length_is_estimate: bool,
    /// How many instances the group has.
    pub instances: u32,
    /// How many workers the instances have together.
    pub workers: u32,
    /// The longest [predicted wait](Stats::predicted_wait) among the queues, or the time for all their waiting tasks on
    /// all workers if that is longer. Paused queues count too.
    ///
    /// With several queues, it follows a slowdown sooner than `Stats` does. That takes at least two runs, and the group's
    /// latest runs must average over twice the run time of any queue. A queue that is running tasks is then predicted from its
    /// latest round, if that was as slow. If no queue has such a round and only one is running tasks, the group's run time
    /// counts. Either counts only once the queue's oldest waiting task has waited as long as those runs took.
    pub predicted_wait: Duration,
}

/// What the [capacity policy](crate::runner::Builder::capacity) decides by.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Load {
    /// How many tasks are not done, in all queues except those that are paused or were never served.
    pub length: u64,
    /// Whether `length` is an [estimate](Stats::length_is_estimate).
    pub length_is_estimate: bool,
    /// How long a task took on average in the last measurement. A new leader starts from the group's
    /// [average](Stats::average). Zero if nothing is known.
    pub average: Duration,
    /// How many instances the group has: at least the leader.
    pub instances: u32,
    /// How many workers the instances have together.
    pub workers: u32,
    /// The number of workers that the leader is configured with.
    pub configured: u32,
}

/// How long the runs of one task took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskTiming {
    /// The sum of all runs, in milliseconds.
    pub sum_ms: u64,
    /// The number of runs.
    pub count: u64,
}

impl TaskTiming {
    /// The average time of a run. Zero if there was none.
    #[must_use]
    pub fn average(&self) -> Duration {
        let nanos = u128::from(self.sum_ms) * 1_000_000 / u128::from(self.count.max(1));
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Adds the runs of another timing.
    pub(crate) fn add(self, other: &Self) -> Self {
        Self {
            sum_ms: self.sum_ms.saturating_add(other.sum_ms),
            count: self.count.saturating_add(other.count),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_average_of_no_runs_is_zero() {
        let average = |sum_ms, count| TaskTiming { sum_ms, count }.average();
        assert_eq!(average(0, 0), Duration::ZERO);
        assert_eq!(average(10, 4), Duration::from_micros(2500));
    }
}
