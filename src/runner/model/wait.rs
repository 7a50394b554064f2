//! How long a new task will wait for a worker. Every prediction comes from [`QueueLoad::predicted_wait`].

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::limit::LimitInfo;
use super::stats::Stats;

/// About how long a task takes to reach a free worker.
const PICKUP: Duration = Duration::from_millis(2);
/// Instances prefetch few tasks that run this long, so nearly each fetched one has a worker.
const RARELY_PREFETCHED: Duration = Duration::from_millis(100);

/// One queue's tasks, and the workers that can run them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct QueueLoad {
    pub(crate) name: String,
    pub(crate) is_paused: bool,
    /// The tasks that no instance holds, without those that lack a handler or that a limit holds back.
    pub(crate) waiting: u64,
    /// The tasks that an instance runs or has prefetched.
    pub(crate) running: u64,
    /// The average run time, or zero if it is unknown.
    pub(crate) average: Duration,
    /// The age of the oldest waiting task.
    pub(crate) waited: Duration,
    /// For how long all its workers have been busy without starting a task.
    pub(crate) stalled: Duration,
    /// The workers of each instance that serves the queue, by the instance's id. Go instances are missing.
    pub(crate) pools: BTreeMap<String, u32>,
    pub(crate) share: WorkerShare,
    /// Only autoscaling reads these.
    pub(crate) limits: Vec<LimitInfo>,
}

/// The options that decide how many of an instance's workers a queue gets.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub(crate) struct WorkerShare {
    pub(crate) weight: u32,
    pub(crate) is_strict: bool,
    pub(crate) max_workers: Option<u32>,
}

impl Default for WorkerShare {
    fn default() -> Self {
        Self { weight: 1, is_strict: false, max_workers: None }
    }
}

impl QueueLoad {
    /// How long a task that is dispatched now will wait. `queues` are those of the group, with or without this one.
    ///
    /// The average covers only runs that have ended, so it cannot show hung or absent workers. The ages do.
    pub(crate) fn predicted_wait(&self, queues: &[Self]) -> Duration {
        let mut among_others = self.time_for(self.waiting, self.pool_workers());
        for other in queues.iter().filter(|other| self.competes_with(other)) {
            let delay = other.time_for(self.overtaking_tasks(other), other.workers());
            among_others = among_others.saturating_add(delay);
        }
        self.wait_alone().max(among_others).max(self.waited).max(self.stalled)
    }

    /// Whether the tasks of other queues can change the prediction.
    pub(crate) fn depends_on_others(&self) -> bool {
        !self.pools.is_empty() && (self.waiting > 0 || self.share.is_strict)
    }

    /// The wait if the other queues were empty.
    fn wait_alone(&self) -> Duration {
        let workers = self.workers();
        let for_all_tasks = self.time_for(self.waiting.saturating_add(self.running), workers);
        let has_free_worker = self.waiting == 0 && self.running < workers;
        if has_free_worker { for_all_tasks.min(PICKUP) } else { for_all_tasks }
    }

    /// How many workers can run this queue's tasks at once.
    fn workers(&self) -> u64 {
        let cap = self.share.max_workers.unwrap_or(u32::MAX);
        let reported: u64 = self.pools.values().map(|workers| u64::from(cap.min(*workers))).sum();

        // Go instances do not report their workers, which show only in the tasks that they hold.
        let has_unreported = reported > 0 && self.running > 2 * reported && self.average >= RARELY_PREFETCHED;
        if has_unreported { self.running } else { reported }
    }

    /// The same without the queue's cap.
    fn pool_workers(&self) -> u64 {
        let reported: u64 = self.pools.values().copied().map(u64::from).sum();
        reported.max(self.workers())
    }

    /// Whether the other queue's tasks can occupy every worker of this one.
    fn competes_with(&self, other: &Self) -> bool {
        let cap = other.share.max_workers.unwrap_or(u32::MAX);
        let can_fill = |(id, workers): (&String, &u32)| other.pools.contains_key(id) && cap >= *workers;
        self.depends_on_others()
            && other.name != self.name
            && !other.is_paused
            && self.pools.iter().all(can_fill)
    }

    /// How many of the other queue's waiting tasks start before a new task of this one.
    fn overtaking_tasks(&self, other: &Self) -> u64 {
        if self.share.is_strict {
            return if other.share.weight > self.share.weight { other.waiting } else { 0 };
        }
        let turns =
            self.waiting.saturating_mul(other.share.weight.into()) / u64::from(self.share.weight.max(1));
        turns.min(other.waiting)
    }

    /// How long this many workers need for this many of the queue's tasks.
    fn time_for(&self, tasks: u64, workers: u64) -> Duration {
        let nanos = self.average.as_nanos().saturating_mul(tasks.into()) / u128::from(workers.max(1));
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// Corrects the predictions of a group's queues, which were read one by one, for the workers that they share.
pub(crate) fn predict_together<'a>(queues: impl IntoIterator<Item = &'a mut Stats>) {
    let queues = Vec::from_iter(queues);
    let loads = Vec::from_iter(queues.iter().map(|stats| stats.load.clone()));
    for stats in queues {
        stats.predicted_wait = stats.load.predicted_wait(&loads);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tasks of one second, on one instance with ten workers.
    fn queue(name: &str, running: u64, waiting: u64) -> QueueLoad {
        let pools = BTreeMap::from([("one".to_owned(), 10)]);
        let average = Duration::from_secs(1);
        QueueLoad { name: name.to_owned(), running, waiting, average, pools, ..QueueLoad::default() }
    }

    #[test]
    fn a_plain_backlog_takes_its_length_times_the_average_divided_by_the_workers() {
        let plain = queue("a", 10, 50);
        assert_eq!(plain.predicted_wait(&[]).as_secs(), 6);
        let unserved = QueueLoad { pools: BTreeMap::new(), ..plain.clone() };
        assert_eq!(unserved.predicted_wait(&[]).as_secs(), 60);
        let huge = QueueLoad { average: Duration::MAX, waiting: u64::MAX, ..plain };
        assert_eq!(huge.predicted_wait(&[]), Duration::from_nanos(u64::MAX));
    }

    #[test]
    fn long_tasks_beyond_the_reported_workers_show_more_workers_but_prefetched_ones_do_not() {
        let mixed = queue("a", 50, 450);
        assert_eq!(mixed.predicted_wait(&[]).as_secs(), 10);
        let prefetching = QueueLoad { average: Duration::from_millis(1), ..mixed };
        assert_eq!(prefetching.predicted_wait(&[]).as_millis(), 50);
    }

    #[test]
    fn another_queue_delays_a_task_only_by_the_turns_that_it_takes() {
        let wait_beside = |change: fn(&mut QueueLoad)| {
            let mut other = queue("b", 10, 1000);
            other.share.weight = 4;
            change(&mut other);
            queue("a", 0, 100).predicted_wait(&[other]).as_secs()
        };
        assert_eq!(wait_beside(|_| ()), 50);
        assert_eq!(wait_beside(|other| other.waiting = 50), 15);
        assert_eq!(wait_beside(|other| other.is_paused = true), 10);
        assert_eq!(wait_beside(|other| other.pools.clear()), 10);
        assert_eq!(wait_beside(|other| other.share.max_workers = Some(2)), 10);
    }
}
