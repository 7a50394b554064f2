//! The rule of [`autoscale`](crate::runner::Builder::autoscale).
//!
//! The group *needs* its busy workers, and enough more to start the waiting tasks within half the target. The other half is
//! for the time until a decision notices them. The need exceeds the present pool only if that would start them later.
//! The group runs the highest need of the last twelve decisions, so it grows at once and shrinks late.
//!
//! Each queue's tasks are divided evenly among the instances that serve it, so tasks and workers come in fractions. Times are
//! in seconds.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use super::limit::LimitInfo;
use super::wait::QueueLoad;

/// For how many decisions a need counts.
const WINDOW: usize = 12;
/// For how many decisions an unreadable queue keeps its workers. It may stay unreadable for good.
const UNREADABLE_WINDOW: usize = 10 * WINDOW;
/// Fractions that add up to a whole worker may miss it by this much.
const ROUNDING_ERROR: f64 = 1e-9;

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
    /// A queue may be missing, because it could not be read.
    pub(crate) is_incomplete: bool,
    /// The time since the last decision, which is also expected until the next.
    pub(crate) interval: Duration,
    /// How many runs of each task have ended per second since the last decision. Empty at a leader's first.
    pub(crate) throughput: BTreeMap<String, f64>,
    /// The stored average run time, which stands in for the throughput at a leader's first decision.
    pub(crate) inherited_average: Option<Duration>,
    /// A bound below the range's maximum that no instance exceeds. It matters only for the log.
    pub(crate) max_workers: Option<u32>,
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
    /// Each of the last twelve needs was above the maximum, while tasks had missed the target or were going to.
    pub(crate) is_maximum_too_small: bool,
}

/// The rule, with the needs that it remembers.
#[derive(Debug)]
pub(crate) struct Autoscaler {
    options: Autoscale,
    /// For each instance, the oldest first.
    needs: VecDeque<u32>,
    /// At how many decisions in a row the maximum was too small.
    shortfalls: usize,
    /// For how long workers have been busy without ending a run.
    no_end_for: Duration,
    /// The decision when all queues could last be read. An unreadable queue may still need that many workers.
    last_informed: u32,
    /// How many decisions there have been since.
    uninformed_decisions: usize,
}

impl Autoscaler {
    /// An earlier leader's decision counts as the latest need, so a change of leader shrinks nothing.
    pub(crate) fn new(options: Autoscale, inherited: Option<u32>) -> Self {
        Self {
            options,
            needs: inherited.into_iter().collect(),
            shortfalls: 0,
            no_end_for: Duration::ZERO,
            last_informed: inherited.unwrap_or(0),
            uninformed_decisions: 0,
        }
    }

    pub(crate) fn decide(&mut self, seen: &Observation) -> Scaling {
        // Until the first decision, the instances run their configured pools.
        let reported = seen.queues.iter().flat_map(|queue| queue.pools.values()).max();
        let current = match reported {
            Some(pool) if self.needs.is_empty() => *pool,
            _ => self.workers(),
        };
        let instances = InstanceLoad::all(&seen.queues, current);
        let busy = instances.iter().map(InstanceLoad::busy).sum();
        let run_time = self.run_time(seen, busy);
        let pace = Pace {
            run_time,
            busy_without_end: busy * self.no_end_for.as_secs_f64(),
            within: self.options.target_wait.as_secs_f64() / 2.0,
            interval: seen.interval.as_secs_f64(),
            throughput: &seen.throughput,
        };

        // All instances get one number, so the highest need counts.
        let range_end = *self.options.workers.end();
        let maximum = seen.max_workers.unwrap_or(range_end);
        self.uninformed_decisions = if seen.is_incomplete { self.uninformed_decisions + 1 } else { 0 };
        let keeps_workers = (1..=UNREADABLE_WINDOW).contains(&self.uninformed_decisions);
        let mut highest = if keeps_workers { self.last_informed } else { 0 };
        let mut is_short = false;
        for instance in &instances {
            let need = instance.need(&pace, current);
            is_short |= need > maximum && instance.misses_target(&pace);
            highest = highest.max(instance.with_free_worker(need, &pace, range_end));
        }

        if self.needs.len() == WINDOW {
            self.needs.pop_front();
        }
        self.needs.push_back(highest);
        self.shortfalls = if is_short { self.shortfalls + 1 } else { 0 };
        if !seen.is_incomplete {
            self.last_informed = self.workers();
        }

        let busy: f64 = instances.iter().map(|instance| instance.busy().min(maximum.into())).sum();
        let waiting: f64 =
            instances.iter().flat_map(|instance| &instance.demands).map(Demand::startable).sum();
        Scaling {
            workers: self.workers(),
            busy: busy.round() as u64,
            waiting: waiting.round() as u64,
            limited: seen.queues.iter().flat_map(|queue| &queue.limits).map(|limit| limit.limited).sum(),
            is_maximum_too_small: self.shortfalls >= WINDOW,
        }
    }

    /// The run time that this many busy workers have just achieved, by Little's law. Unlike an average of the runs that have
    /// ended, it rises as soon as long tasks occupy the workers. If no run has ended, the present ones are taken to end now.
    fn run_time(&mut self, seen: &Observation, busy: f64) -> f64 {
        let throughput: f64 = seen.throughput.values().sum();
        if throughput > 0.0 || busy == 0.0 {
            self.no_end_for = Duration::ZERO;
        }
        if throughput > 0.0 {
            return busy / throughput;
        }
        if let Some(average) = seen.inherited_average {
            return average.as_secs_f64();
        }
        self.no_end_for += seen.interval;
        self.no_end_for.as_secs_f64()
    }

    /// The highest recent need, within the range.
    fn workers(&self) -> u32 {
        let highest = self.needs.iter().copied().max().unwrap_or(0);
        highest.clamp(*self.options.workers.start(), *self.options.workers.end())
    }
}

/// How fast the group works, and how fast it should.
struct Pace<'a> {
    run_time: f64,
    /// The busy workers, times how long no run has ended. That is the run time if only one of them is about to end.
    busy_without_end: f64,
    /// Within what time the waiting tasks should start: half the target.
    within: f64,
    /// The time until the next decision.
    interval: f64,
    throughput: &'a BTreeMap<String, f64>,
}

/// What its queues ask of one instance.
#[derive(Default)]
struct InstanceLoad<'a> {
    pool: f64,
    demands: Vec<Demand<'a>>,
}

impl<'a> InstanceLoad<'a> {
    fn all(queues: &'a [QueueLoad], current: u32) -> Vec<Self> {
        let mut instances = BTreeMap::<&str, Self>::new();
        for queue in queues {
            for (id, reported) in &queue.pools {
                let instance = instances.entry(id).or_default();
                // An instance's report can be older than the current decision.
                instance.pool = current.max(*reported).into();
                instance.demands.push(Demand::of(queue));
            }
        }
        instances.into_values().map(Self::fit_to_pool).collect()
    }

    /// Counts the tasks that the instance holds beyond its pool as waiting, since they are prefetched.
    fn fit_to_pool(mut self) -> Self {
        let is_full = self.busy() + ROUNDING_ERROR >= self.pool;
        // An instance prefetches mostly the short tasks of uncapped queues, so those come last.
        self.demands.sort_by_key(|demand| (demand.queue.cap(), Reverse(demand.queue.average)));
        let mut free = self.pool;
        for demand in &mut self.demands {
            demand.busy = demand.busy.min(free);
            demand.is_pool_full = is_full;
            free -= demand.busy;
        }
        self
    }

    fn busy(&self) -> f64 {
        self.demands.iter().map(|demand| demand.busy).sum()
    }

    /// Its busy workers and the further ones, but no more than the `current` decision while that is fast enough.
    fn need(&self, pace: &Pace<'_>, current: u32) -> u32 {
        // A long wait beside seemingly idle workers shows that the tasks are not divided evenly: another instance is dead or
        // has a lower maximum, and this one is full. Its part is then too small, so a missed target doubles the pool.
        let could_grow = |demand: &&Demand<'_>| demand.startable() > 0.0 && demand.queue.cap() > current;
        let mut busy = self.busy();
        for demand in self.demands.iter().filter(could_grow) {
            // Its further workers are added below, and count against its cap too.
            let within_cap = f64::from(demand.queue.cap()) - demand.further_workers(pace);
            if demand.waited() > 2.0 * pace.within {
                busy = busy.max(within_cap.min(2.0 * f64::from(current)));
            } else if demand.waited() > pace.within {
                busy = busy.max(within_cap.min(current.into()));
            }
        }

        let further: f64 = self.demands.iter().map(|demand| demand.further_workers(pace)).sum();
        let usable: f64 = self.demands.iter().map(Demand::most_workers).sum();
        let need = whole_workers(usable.min(busy + further));
        let would_be_late = self.longest_wait(pace) + pace.interval >= pace.within;
        if would_be_late { need } else { need.min(current) }
    }

    /// The oldest task's wait, plus the time in which the present pool starts the rest.
    fn longest_wait(&self, pace: &Pace<'_>) -> f64 {
        let mut waited = 0.0;
        let mut work = 0.0;
        let mut workers = self.pool;
        for demand in &self.demands {
            if demand.room() > 0.0 {
                waited = demand.waited().max(waited);
                work += (demand.waiting() + demand.held_back(pace)) * demand.run_time(pace);
            } else {
                workers -= demand.busy;
            }
        }
        waited + work / workers.max(1.0)
    }

    /// Whether tasks have missed the target, or will. Those that instances hold are no evidence, since they may only be
    /// waiting for their acknowledgement.
    fn misses_target(&self, pace: &Pace<'_>) -> bool {
        let has_backlog = |demand: &Demand<'_>| {
            demand.room() > 0.0 && (demand.queue.waiting > 0 || demand.held_back(pace) > 0.0)
        };
        self.demands.iter().any(has_backlog) && self.longest_wait(pace) > 2.0 * pace.within
    }

    /// Adds a worker for the other queues if capped ones would take all of `need`. A cap that is not below `range_end` cannot
    /// keep a worker free.
    fn with_free_worker(&self, need: u32, pace: &Pace<'_>, range_end: u32) -> u32 {
        let mut for_capped = 0.0;
        let mut has_others = false;
        for demand in &self.demands {
            if demand.queue.cap() < range_end && demand.tasks > 0.0 {
                for_capped += demand.busy + demand.further_workers(pace);
            } else {
                has_others |= !demand.queue.is_paused;
            }
        }
        if has_others && whole_workers(for_capped) >= need { need.saturating_add(1) } else { need }
    }
}

fn whole_workers(workers: f64) -> u32 {
    (workers - ROUNDING_ERROR).ceil() as u32
}

/// What one queue asks of one instance.
struct Demand<'a> {
    queue: &'a QueueLoad,
    /// How many instances serve the queue.
    instances: f64,
    /// The tasks that run or wait, without those that a limit holds back.
    tasks: f64,
    busy: f64,
    is_pool_full: bool,
}

impl<'a> Demand<'a> {
    fn of(queue: &'a QueueLoad) -> Self {
        let instances = queue.pools.len() as f64;
        let tasks = queue.running.saturating_add(queue.waiting) as f64 / instances;
        let busy = (queue.running as f64 / instances).min(queue.cap().into());
        Self { queue, instances, tasks, busy, is_pool_full: false }
    }

    /// This includes the prefetched tasks.
    fn waiting(&self) -> f64 {
        self.tasks - self.busy
    }

    fn waited(&self) -> f64 {
        self.queue.waited.as_secs_f64()
    }

    /// How many further workers could run its tasks: none if it is paused or at its cap.
    fn room(&self) -> f64 {
        if self.queue.is_paused { 0.0 } else { f64::from(self.queue.cap()) - self.busy }
    }

    fn startable(&self) -> f64 {
        self.waiting().min(self.room())
    }

    /// How many workers it could use if this instance had to run all of the queue's tasks.
    fn most_workers(&self) -> f64 {
        let limited: f64 = self.queue.limits.iter().map(|limit| limit.limited as f64).sum();
        (self.tasks * self.instances + limited).min(self.busy + self.room())
    }

    /// The group's run time, unless short tasks elsewhere hide that this queue's are longer.
    fn run_time(&self, pace: &Pace<'_>) -> f64 {
        pace.run_time.max(self.queue.average.max(self.queue.stalled).as_secs_f64())
    }

    /// How many workers it needs besides the busy ones.
    fn further_workers(&self, pace: &Pace<'_>) -> f64 {
        // No task needs more than one worker. It gets one if no run has ended, and the next decision would come too late.
        let is_last_chance =
            pace.busy_without_end > 0.0 && self.waited() + pace.interval >= 2.0 * pace.within;
        let per_task = if is_last_chance { 1.0 } else { (self.run_time(pace) / pace.within).min(1.0) };
        let for_limit = |limit: &LimitInfo| {
            let tasks = limit.limited as f64 + self.unstarted(limit);
            (tasks * per_task).min(self.workers_to_reach(limit, pace)) / self.instances
        };
        // The admitted tasks are in both numbers, so these do not add up.
        let for_limits: f64 = self.queue.limits.iter().map(for_limit).sum();
        (self.waiting() * per_task).max(for_limits).min(self.room())
    }

    /// The tasks behind limits that more workers would speed up. The queue's length does not show them.
    fn held_back(&self, pace: &Pace<'_>) -> f64 {
        let unreached = self.queue.limits.iter().filter(|limit| self.workers_to_reach(limit, pace) > 0.0);
        // Only those count that a rate would admit within the target.
        let admissible =
            |limit: &LimitInfo| self.total_rate(limit).map_or(f64::INFINITY, |rate| rate * 2.0 * pace.within);
        unreached.map(|limit| (limit.limited as f64).min(admissible(limit)) / self.instances).sum()
    }

    /// How many tasks a rate limit admits per second, for all keys that wait. `None` for a concurrency limit.
    fn total_rate(&self, limit: &LimitInfo) -> Option<f64> {
        // Each key admits one burst, and then waits for it to start.
        let keys = (self.unstarted(limit) / f64::from(limit.burst?.max(1))).ceil().max(1.0);
        Some(keys * f64::from(limit.count) / limit.period?.as_secs_f64())
    }

    /// How many tasks that this limit has admitted may be waiting for a worker, in the whole group.
    fn unstarted(&self, limit: &LimitInfo) -> f64 {
        (self.waiting() * self.instances).round().min(limit.admitted as f64)
    }

    /// How many workers the whole group lacks to run as many tasks as this limit allows.
    fn workers_to_reach(&self, limit: &LimitInfo, pace: &Pace<'_>) -> f64 {
        let Some((period, total_rate)) = limit.period.zip(self.total_rate(limit)) else {
            // Each permit of a concurrency limit can keep one worker busy.
            return self.unstarted(limit);
        };

        // A rate is reached while a worker is free, and each task starts before the next is due.
        let rate = f64::from(limit.count) / period.as_secs_f64();
        if !self.is_pool_full && self.waited() < 1.0 / rate {
            return 0.0;
        }
        let achieved = pace.throughput.get(&limit.task).unwrap_or(&0.0);
        // Starts that a rate has missed cannot be made up later, so the higher estimate counts.
        let run_time = self.run_time(pace).max(pace.busy_without_end);
        (total_rate - achieved).max(0.0) * run_time.min(pace.within)
    }
}

#[cfg(test)]
mod tests;
