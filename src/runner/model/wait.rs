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
    /// How many of those are with Go instances.
    pub(crate) held_by_go: u64,
    /// The average run time, or zero if it is unknown.
    pub(crate) average: Duration,
    /// The age of the oldest waiting task.
    pub(crate) waited: Duration,
    /// For how long all its workers have been busy without starting a task.
    pub(crate) stalled: Duration,
    /// The workers of each instance that serves the queue, by the instance's id. Go instances are missing, and a
    /// stopping one with `autoscale` has none.
    pub(crate) pools: BTreeMap<String, u32>,
    /// `None` for an uncapped queue that is served alone, or whose record is of an older format.
    pub(crate) share: Option<WorkerShare>,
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

impl QueueLoad {
    /// How long a task that is dispatched now will wait. `queues` are those of the group, with or without this one.
    ///
    /// The average covers only runs that have ended, so it cannot show hung or absent workers. The ages do.
    pub(crate) fn predicted_wait(&self, queues: &[Self]) -> Duration {
        let rivals = Vec::from_iter(queues.iter().filter(|other| self.competes_with(other)));
        let mut behind_own = self.time_for(self.waiting.saturating_add(self.running), self.workers());
        if self.has_free_worker(&rivals) {
            behind_own = behind_own.min(PICKUP);
        }
        let behind_rivals = self.wait_among(&rivals).max(self.wait_for_running(&rivals));
        behind_own.max(behind_rivals).max(self.waited).max(self.stalled)
    }

    /// Whether the tasks of other queues can change the prediction.
    pub(crate) fn depends_on_others(&self) -> bool {
        let has_tasks = self.waiting > 0 || self.running > 0;
        !self.pools.is_empty() && (has_tasks || self.share.is_some())
    }

    /// Whether it is empty, its instances use no strict priority, and they do not report that all workers stay busy.
    pub(crate) fn seems_idle(&self) -> bool {
        let is_strict = self.share.is_some_and(|share| share.is_strict);
        self.waiting == 0 && self.running == 0 && !is_strict && self.stalled.is_zero()
    }

    /// How many of an instance's workers may run its tasks at once.
    pub(crate) fn cap(&self) -> u32 {
        self.share.and_then(|share| share.max_workers).unwrap_or(u32::MAX)
    }

    /// The largest pool that serves it, if that has fewer workers than the leader has `decided`.
    #[cfg(feature = "cli")]
    pub(crate) fn largest_pool_below(&self, decided: u32) -> Option<u32> {
        self.pools.values().copied().max().filter(|largest| (1..decided).contains(largest))
    }

    /// Whether the other queue is a *rival*: each instance that serves this queue serves that one too.
    fn competes_with(&self, other: &Self) -> bool {
        let shares_instances = self.pools.keys().all(|id| other.pools.contains_key(id));
        self.depends_on_others() && other.name != self.name && shares_instances
    }

    fn has_free_worker(&self, rivals: &[&Self]) -> bool {
        self.waiting == 0 && self.running < self.workers() && !self.is_pool_full(rivals)
    }

    fn is_pool_full(&self, rivals: &[&Self]) -> bool {
        // A rival can also run on further instances.
        let elsewhere = |rival: &Self| rival.pool_workers().saturating_sub(self.pool_workers());
        let taken: u64 = rivals.iter().map(|rival| rival.running.saturating_sub(elsewhere(rival))).sum();
        self.running + taken >= self.pool_workers()
    }

    /// The time until rivals that fill the pool free a worker: half a run of the quickest, since a running task is half
    /// done on average.
    fn wait_for_running(&self, rivals: &[&Self]) -> Duration {
        if self.running > 0 || !self.is_pool_full(rivals) {
            return Duration::ZERO;
        }
        let running = rivals.iter().filter(|rival| rival.running > 0);
        running.map(|rival| rival.average / 2).min().unwrap_or_default()
    }

    /// The time for this queue's waiting tasks, and for those of its rivals that go first.
    fn wait_among(&self, rivals: &[&Self]) -> Duration {
        let pool = self.pool_workers();
        let mut for_uncapped = self.time_for(self.waiting, pool);
        let mut for_capped = Duration::ZERO;
        let mut beyond_caps = pool;
        for rival in rivals.iter().filter(|rival| !rival.is_paused && rival.waiting > 0) {
            let delay = rival.time_for(self.overtaking_tasks(rival), rival.pool_workers());
            if rival.workers() < rival.pool_workers() {
                for_capped = for_capped.saturating_add(delay);
                beyond_caps = beyond_caps.saturating_sub(rival.workers());
            } else {
                for_uncapped = for_uncapped.saturating_add(delay);
            }
        }

        // However much work the capped rivals have, they leave the workers beyond their caps to the others.
        let for_all = for_uncapped.saturating_add(for_capped);
        if beyond_caps == 0 { for_all } else { for_all.min(scaled(for_uncapped, pool, beyond_caps)) }
    }

    /// How many of a rival's waiting tasks start before a new task of this queue. None count if a weight is unknown.
    fn overtaking_tasks(&self, rival: &Self) -> u64 {
        let Some((ours, theirs)) = self.share.zip(rival.share) else { return 0 };
        if ours.is_strict {
            return if theirs.weight > ours.weight { rival.waiting } else { 0 };
        }
        let turns = self.waiting.saturating_mul(theirs.weight.into()) / u64::from(ours.weight.max(1));
        turns.min(rival.waiting)
    }

    /// How many workers can run this queue's tasks at once.
    fn workers(&self) -> u64 {
        self.workers_under(self.cap())
    }

    /// The same without the queue's cap.
    fn pool_workers(&self) -> u64 {
        self.workers_under(u32::MAX)
    }

    fn workers_under(&self, cap: u32) -> u64 {
        let reported: u64 = self.pools.values().map(|workers| u64::from(cap.min(*workers))).sum();
        // The tasks that Go holds are a rough count of its workers, so they correct only an error of more than a factor of two.
        let counts_go = self.held_by_go > reported && self.average >= RARELY_PREFETCHED;
        if counts_go { reported + self.held_by_go } else { reported }
    }

    /// How long this many workers need for this many of the queue's tasks.
    pub(crate) fn time_for(&self, tasks: u64, workers: u64) -> Duration {
        scaled(self.average, tasks, workers.max(1))
    }
}

fn scaled(time: Duration, factor: u64, divisor: u64) -> Duration {
    let nanos = time.as_nanos().saturating_mul(factor.into()) / u128::from(divisor);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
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

    fn share(weight: u32, max_workers: Option<u32>) -> Option<WorkerShare> {
        Some(WorkerShare { weight, is_strict: false, max_workers })
    }

    /// Tasks of one second, on one instance with ten workers.
    fn queue(name: &str, running: u64, waiting: u64) -> QueueLoad {
        let pools = BTreeMap::from([("one".to_owned(), 10)]);
        let average = Duration::from_secs(1);
        QueueLoad {
            name: name.to_owned(),
            running,
            waiting,
            average,
            pools,
            share: share(1, None),
            ..QueueLoad::default()
        }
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
    fn the_tasks_that_go_holds_count_as_workers_unless_they_may_be_prefetched() {
        let mixed = QueueLoad { held_by_go: 40, ..queue("a", 50, 450) };
        assert_eq!(mixed.predicted_wait(&[]).as_secs(), 10);
        let prefetching = QueueLoad { average: Duration::from_millis(1), ..mixed };
        assert_eq!(prefetching.predicted_wait(&[]).as_millis(), 50);
    }

    #[test]
    fn a_worker_that_runs_another_queues_task_is_not_free() {
        assert_eq!(queue("a", 5, 0).predicted_wait(&[queue("b", 4, 0)]), PICKUP);
        assert_eq!(queue("a", 5, 0).predicted_wait(&[queue("b", 5, 0)]).as_millis(), 500);
    }

    #[test]
    fn another_queue_delays_a_task_only_by_the_turns_that_it_takes() {
        let wait_beside = |change: fn(&mut QueueLoad)| {
            let mut other = QueueLoad { share: share(4, None), ..queue("b", 10, 1000) };
            change(&mut other);
            queue("a", 0, 100).predicted_wait(&[other]).as_secs()
        };
        assert_eq!(wait_beside(|_| ()), 50);
        assert_eq!(wait_beside(|other| other.waiting = 50), 15);
        assert_eq!(wait_beside(|other| other.is_paused = true), 10);
        assert_eq!(wait_beside(|other| other.pools.clear()), 10);
        assert_eq!(wait_beside(|other| other.share = None), 10);
        assert_eq!(wait_beside(|other| other.share = share(4, Some(5))), 20);
    }

    #[test]
    fn capped_queues_can_fill_the_pool_together() {
        let queues = ["a", "b", "c", "d", "e"]
            .map(|name| QueueLoad { share: share(1, Some(5)), ..queue(name, 2, 60) });
        assert_eq!(queues[0].predicted_wait(&queues).as_secs(), 30);
    }
}
