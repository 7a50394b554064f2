//! The rule of [`autoscale`](crate::runner::Builder::autoscale).
//!
//! The group *needs* its busy workers, and enough more to start the waiting tasks within half the target. The other half is
//! for the time until a decision notices them. The group runs the highest need of the last twelve decisions, so it grows at
//! once and shrinks late.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use super::wait::QueueLoad;

/// For how many decisions a need counts.
const WINDOW: usize = 12;

/// The user's options.
#[derive(Clone, Debug)]
pub(crate) struct Autoscale {
    /// For each instance.
    pub(crate) workers: RangeInclusive<u32>,
    pub(crate) target_wait: Duration,
}

/// What the leader sees at one decision.
#[derive(Debug, Default)]
pub(crate) struct Observation {
    pub(crate) queues: Vec<QueueLoad>,
    /// How many runs of each task have ended per second since the last decision. Empty at a leader's first.
    pub(crate) throughput: BTreeMap<String, f64>,
    /// The stored average run time, which stands in for the throughput at a leader's first decision.
    pub(crate) inherited_average: Option<Duration>,
}

/// A decision and its reasons.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Scaling {
    /// For each instance.
    pub(crate) workers: u32,
    /// The group's busy workers.
    pub(crate) busy: u64,
    /// The group's tasks that a further worker could start now.
    pub(crate) waiting: u64,
    /// The tasks that limits hold back in the busy queues.
    pub(crate) limited: u64,
    /// Each of the last twelve needs was above the range, while tasks waited.
    pub(crate) is_maximum_too_small: bool,
}

/// The rule, with the needs that it remembers.
#[derive(Debug)]
pub(crate) struct Autoscaler {
    options: Autoscale,
    /// For each instance, the oldest first.
    needs: VecDeque<u32>,
    /// At how many decisions in a row tasks have waited while the need was above the range.
    shortfalls: usize,
}

impl Autoscaler {
    /// An earlier leader's decision counts as the latest need, so a change of leader shrinks nothing.
    pub(crate) fn new(options: Autoscale, inherited: Option<u32>) -> Self {
        Self { options, needs: inherited.into_iter().collect(), shortfalls: 0 }
    }

    pub(crate) fn decide(&mut self, seen: &Observation) -> Scaling {
        let current = self.workers();
        let demands = Vec::from_iter(seen.queues.iter().map(|queue| Demand::of(queue, current)));
        let busy = demands.iter().map(|demand| demand.busy).sum();

        // By Little's law. Unlike an average of the runs that have ended, it rises as soon as long tasks occupy the workers.
        let throughput: f64 = seen.throughput.values().sum();
        let run_time = match seen.inherited_average {
            Some(average) => average.as_secs_f64(),
            None if throughput > 0.0 => busy as f64 / throughput,
            None => f64::INFINITY,
        };
        let pace = Pace {
            busy,
            run_time,
            within: self.options.target_wait.as_secs_f64() / 2.0,
            throughput: &seen.throughput,
        };

        if self.needs.len() == WINDOW {
            self.needs.pop_front();
        }
        let need = highest_need(&demands, &pace, current);
        self.needs.push_back(need);

        let has_backlog = demands.iter().any(Demand::has_backlog);
        let is_short = has_backlog && need > *self.options.workers.end();
        self.shortfalls = if is_short { self.shortfalls + 1 } else { 0 };
        Scaling {
            workers: self.workers(),
            busy,
            waiting: demands.iter().map(Demand::startable).sum(),
            limited: seen.queues.iter().flat_map(|queue| &queue.limits).map(|limit| limit.limited).sum(),
            is_maximum_too_small: self.shortfalls >= WINDOW,
        }
    }

    /// The highest recent need, within the range.
    fn workers(&self) -> u32 {
        let highest = self.needs.iter().copied().max().unwrap_or(0);
        highest.clamp(*self.options.workers.start(), *self.options.workers.end())
    }
}

/// How fast the group works, and how fast it should. The times are in seconds.
struct Pace<'a> {
    /// The busy workers of the whole group.
    busy: u64,
    run_time: f64,
    /// Within what time the waiting tasks should start.
    within: f64,
    throughput: &'a BTreeMap<String, f64>,
}

/// One instance's part of the workers that its queues need.
#[derive(Default)]
struct InstanceNeed {
    busy: f64,
    further: f64,
    floor: u32,
}

/// Shares each queue's need among the instances that serve it, and returns the largest sum, since all get one number.
fn highest_need(demands: &[Demand<'_>], pace: &Pace<'_>, current: u32) -> u32 {
    let mut needs = BTreeMap::<&str, InstanceNeed>::new();
    for demand in demands {
        let instances = demand.queue.pools.len() as f64;
        let further = demand.further_workers(pace);
        let floor = demand.floor(pace, current);
        for id in demand.queue.pools.keys() {
            let need = needs.entry(id).or_default();
            need.busy += demand.busy as f64 / instances;
            need.further += further / instances;
            need.floor = need.floor.max(floor);
        }
    }

    let workers = needs.values().map(|need| (need.busy.max(need.floor.into()) + need.further).ceil() as u32);
    workers.max().unwrap_or(0)
}

/// What one queue asks of the workers.
struct Demand<'a> {
    queue: &'a QueueLoad,
    /// How many workers may run its tasks now.
    workers: u64,
    busy: u64,
    /// This includes the prefetched tasks.
    waiting: u64,
    /// How many further workers could run its tasks: none if it is paused, unserved or at its cap.
    room: u64,
}

impl<'a> Demand<'a> {
    fn of(queue: &'a QueueLoad, current: u32) -> Self {
        let cap = queue.cap();
        // An instance's report can be older than the current decision.
        let workers = queue.pools.values().map(|reported| u64::from(current.max(*reported).min(cap))).sum();
        let busy = queue.running.min(workers);
        let prefetched = queue.running - busy;

        let most_workers = u64::from(cap) * queue.pools.len() as u64;
        let room = if queue.is_paused { 0 } else { most_workers - busy };
        Self { queue, workers, busy, waiting: queue.waiting.saturating_add(prefetched), room }
    }

    fn startable(&self) -> u64 {
        self.waiting.min(self.room)
    }

    /// The tasks that instances hold do not count, since they may only be waiting for their acknowledgement.
    fn has_backlog(&self) -> bool {
        let holds_back = self.queue.limits.iter().any(|limit| limit.limited > 0);
        self.room > 0 && (self.queue.waiting > 0 || holds_back)
    }

    /// The least pool to which its further workers are added. Late tasks show that the averages are wrong: an instance may be
    /// dead, have a lower maximum, or run longer tasks than the others. So a missed target doubles the pool, if the queue's cap
    /// lets it use that many.
    fn floor(&self, pace: &Pace<'_>, current: u32) -> u32 {
        let waited = self.queue.waited.as_secs_f64();
        let can_grow = self.startable() > 0 && current < self.queue.cap();
        if !can_grow || waited <= pace.within {
            return 0;
        }
        let has_missed_target = waited > 2.0 * pace.within;
        if has_missed_target && self.queue.cap() > 2 * current { 2 * current } else { current }
    }

    /// How many workers it needs besides the busy ones.
    fn further_workers(&self, pace: &Pace<'_>) -> f64 {
        // Another queue's short tasks must not hide this one's long ones.
        let run_time = pace.run_time.max(self.queue.average.as_secs_f64());
        // No task needs more than one worker.
        let per_task = (run_time / pace.within).min(1.0);
        let workers = self.waiting as f64 * per_task + self.workers_for_limits(pace, per_task);
        workers.min(self.room as f64)
    }

    /// The workers for tasks that are held back only because those ahead of them wait for a worker. A limit admits few tasks
    /// at a time, so the queue's length does not show them.
    fn workers_for_limits(&self, pace: &Pace<'_>, per_task: f64) -> f64 {
        let mut workers = 0.0;
        for limit in &self.queue.limits {
            let unstarted = limit.admitted.min(self.waiting) as f64;
            let usable = match limit.period.zip(limit.burst) {
                Some((period, burst)) => {
                    // Each key admits one burst, and then waits for it to start.
                    let mut keys = (unstarted / f64::from(burst.max(1))).ceil();
                    // Just after a start none is admitted, but the next will have to wait if no worker is free.
                    if pace.busy >= self.workers {
                        keys = keys.max(1.0);
                    }
                    let allowed = keys * f64::from(limit.count) / period.as_secs_f64();
                    let achieved = pace.throughput.get(&limit.task).unwrap_or(&0.0);
                    (allowed - achieved).max(0.0) * pace.within * per_task
                }
                // Each permit keeps one worker busy. Its present task is already counted.
                None => unstarted * (1.0 - per_task),
            };
            workers += usable.min(limit.limited as f64 * per_task);
        }
        workers
    }
}

#[cfg(test)]
mod tests;
