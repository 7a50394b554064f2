//! The rule of [`autoscale`](crate::runner::Builder::autoscale).
//!
//! The group *needs* its busy workers, and enough more to start the waiting tasks within half the target. The other half is
//! for the time until a decision notices them. The need exceeds the present pool only if that would start them later.
//! The group runs the highest need of the last twelve decisions, so it grows at once and shrinks late.
//!
//! [`need`] is that rule. Four corrections cover the loads for which it gives too few workers:
//!
//! - [`busy_if_uneven`]: an instance is dead or has a lower maximum.
//! - [`is_last_chance`]: the run time is unknown, and tasks are about to miss the target.
//! - [`with_free_worker`]: capped queues would fill the pool.
//! - [`Autoscaler::kept_for_unreadable_queues`]: a part of the load cannot be seen.
//!
//! The rest of the file measures the load. Each queue's tasks are divided evenly among the instances that
//! serve it, so tasks and workers come in fractions. Times are in seconds.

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
            last_informed: 0,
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
        let pace = self.pace(seen, instances.iter().map(InstanceLoad::busy).sum());

        // All instances get one number, so the highest need counts.
        let range_end = *self.options.workers.end();
        let maximum = seen.max_workers.unwrap_or(range_end);
        let mut highest = self.kept_for_unreadable_queues(seen);
        let mut is_short = false;
        for instance in &instances {
            let need = need(instance, &pace, current);
            is_short |= need > maximum && instance.misses_target(&pace);
            highest = highest.max(with_free_worker(need, instance, &pace, range_end));
        }

        if self.needs.len() == WINDOW {
            self.needs.pop_front();
        }
        self.needs.push_back(highest);
        self.shortfalls = if is_short { self.shortfalls + 1 } else { 0 };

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

    /// Measures the run time that this many busy workers have just achieved, by Little's law. Unlike an
    /// average of the runs that have ended, it rises as soon as long tasks occupy the workers. If no run has
    /// ended, the present ones are taken to end now.
    fn pace<'a>(&mut self, seen: &'a Observation, busy: f64) -> Pace<'a> {
        let throughput: f64 = seen.throughput.values().sum();
        if throughput > 0.0 || busy == 0.0 {
            self.no_end_for = Duration::ZERO;
        } else if seen.inherited_average.is_none() {
            self.no_end_for += seen.interval;
        }
        let assumed = seen.inherited_average.unwrap_or(self.no_end_for);
        Pace {
            run_time: if throughput > 0.0 { busy / throughput } else { assumed.as_secs_f64() },
            busy_without_end: busy * self.no_end_for.as_secs_f64(),
            within: self.options.target_wait.as_secs_f64() / 2.0,
            interval: seen.interval.as_secs_f64(),
            throughput: &seen.throughput,
        }
    }

    /// The highest recent need, within the range.
    fn workers(&self) -> u32 {
        let highest = self.needs.iter().copied().max().unwrap_or(0);
        highest.clamp(*self.options.workers.start(), *self.options.workers.end())
    }
}

/// The rule: an instance's busy workers and the further ones, but no more than the `current` decision while
/// that is fast enough.
fn need(instance: &InstanceLoad<'_>, pace: &Pace<'_>, current: u32) -> u32 {
    let demands = || instance.demands.iter();
    let busy = demands().map(|demand| busy_if_uneven(demand, pace, current)).fold(instance.busy(), f64::max);
    let further: f64 = demands().map(|demand| demand.further_workers(pace)).sum();
    let usable: f64 = demands().map(Demand::most_workers).sum();
    let need = whole_workers(usable.min(busy + further));

    let would_be_late = instance.longest_wait(pace) + pace.interval >= pace.within;
    if would_be_late { need } else { need.min(current) }
}

/// Correction: how many workers count as busy because this queue's tasks have waited long.
///
/// If another instance is dead or has a lower maximum, this one is full although its even part of the tasks
/// leaves workers idle. Only the wait shows that. So the whole pool counts as busy after half the target, and
/// twice the pool after a missed target.
fn busy_if_uneven(demand: &Demand<'_>, pace: &Pace<'_>, current: u32) -> f64 {
    let could_grow = demand.startable() > 0.0 && demand.queue.cap() > current;
    let pools = if demand.waited() > 2.0 * pace.within { 2.0 } else { 1.0 };
    // The rule adds its further workers, which count against its cap too.
    let within_cap = f64::from(demand.queue.cap()) - demand.further_workers(pace);
    if could_grow && demand.waited() > pace.within { within_cap.min(pools * f64::from(current)) } else { 0.0 }
}

/// Correction: whether each waiting task gets a worker of its own, whatever the run time seems to be.
///
/// While no run ends, the run time is only a lower bound. The next decision would know more, but it would
/// come after the target.
fn is_last_chance(demand: &Demand<'_>, pace: &Pace<'_>) -> bool {
    pace.busy_without_end > 0.0 && demand.waited() + pace.interval >= 2.0 * pace.within
}

/// Correction: adds a worker for the other queues if capped ones would take all of `need`.
///
/// A cap is meant to keep workers free for the other queues, and a pool that shrinks to the cap has none.
/// A cap that is not below `range_end` cannot keep a worker free.
fn with_free_worker(need: u32, instance: &InstanceLoad<'_>, pace: &Pace<'_>, range_end: u32) -> u32 {
    let mut for_capped = 0.0;
    let mut has_others = false;
    for demand in &instance.demands {
        if demand.queue.cap() < range_end && demand.tasks > 0.0 {
            for_capped += demand.busy + demand.further_workers(pace);
        } else {
            has_others |= !demand.queue.is_paused;
        }
    }
    if has_others && whole_workers(for_capped) >= need { need.saturating_add(1) } else { need }
}

impl Autoscaler {
    /// Correction: the lowest need while a queue cannot be read. Each decision calls it once.
    ///
    /// The rule sees no tasks in that queue, and would take its workers. So the pool stays as large as it
    /// was, for [`UNREADABLE_WINDOW`] decisions.
    fn kept_for_unreadable_queues(&mut self, seen: &Observation) -> u32 {
        if self.uninformed_decisions == 0 {
            self.last_informed = self.workers();
        }
        self.uninformed_decisions = if seen.is_incomplete { self.uninformed_decisions + 1 } else { 0 };
        if (1..=UNREADABLE_WINDOW).contains(&self.uninformed_decisions) { self.last_informed } else { 0 }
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
        // No task needs more than one worker.
        let per_task = (self.run_time(pace) / pace.within).min(1.0);
        let per_task = if is_last_chance(self, pace) { 1.0 } else { per_task };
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
