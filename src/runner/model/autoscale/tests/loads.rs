//! The rule through whole loads in virtual time, on three instances whose leader keeps changing.

use servers::loads::{Arrival, DURATION, Workload, needed_workers};

use super::*;
use crate::runner::model::{FetchDemand, Startable, Turns};

const INSTANCES: [&str; 3] = ["a", "b", "c"];
const TICK: Duration = Duration::from_millis(50);
const TICKS_PER_DECISION: u32 = 100;

const ONE_QUEUE: Setup = Setup {
    weights: &[1],
    is_strict: false,
    last_cap: None,
    last_turns: 1,
    prefetch: 0,
    target: TARGET,
    dead: 0,
    unreadable_for: Duration::ZERO,
};
const WEIGHTED: Setup = Setup { weights: &[6, 3, 2, 1], prefetch: 3, ..ONE_QUEUE };

#[test]
#[ignore = "slow"]
fn each_load_meets_each_target_with_few_spare_workers_on_one_queue() {
    for seed in 0..3 {
        meets_each_target(ONE_QUEUE, seed);
    }
}

#[test]
#[ignore = "slow"]
fn each_load_meets_each_target_on_weighted_queues() {
    meets_each_target(WEIGHTED, 0);
}

#[test]
#[ignore = "slow"]
fn each_load_meets_each_target_under_strict_priority() {
    meets_each_target(Setup { is_strict: true, ..WEIGHTED }, 1);
}

#[test]
#[ignore = "slow"]
fn each_load_meets_each_target_beside_a_capped_queue() {
    meets_each_target(Setup { last_cap: Some(2), ..WEIGHTED }, 2);
}

#[test]
#[ignore = "slow"]
fn a_steady_load_with_a_long_target_rarely_resizes() {
    for seed in 0..3 {
        let resizes = |target| simulate(Workload::Steady, Setup { target, ..ONE_QUEUE }, seed).resizes;
        let (short, long) = (resizes(TARGET), resizes(10 * TARGET));
        assert!(4 * long <= short, "seed {seed}: {long} resizes, against {short}");
    }
}

/// This load needs [`busy_if_uneven`].
#[test]
fn dead_instances_make_few_tasks_late() {
    for dead in [1, 2] {
        let outcome = simulate(Workload::LongTasks, Setup { dead, ..ONE_QUEUE }, 0);
        assert!(outcome.late <= 0.12, "{dead} dead: {outcome:?}");
    }
}

/// This load needs [`is_last_chance`].
#[test]
fn long_tasks_after_short_ones_meet_a_target_that_ends_between_two_decisions() {
    let short = [Arrival { at: Duration::ZERO, takes: TICK }; 30];
    let long = [Arrival { at: Duration::from_secs(1), takes: HOUR }; 60];
    let setup = Setup { target: Duration::from_secs(13), ..ONE_QUEUE };
    let outcome = simulate_tasks(&[&short[..], &long].concat(), setup, 0);
    assert!(outcome.longest_wait <= setup.target, "{outcome:?}");
}

/// This load needs [`with_free_worker`].
#[test]
fn rare_tasks_start_at_once_beside_the_backlog_of_a_capped_queue() {
    let setup = Setup { weights: &[1, 1], last_cap: Some(2), last_turns: 99, target: HOUR, ..ONE_QUEUE };
    let outcome = simulate(Workload::LongTasks, setup, 0);
    assert!(outcome.longest_wait <= TICK, "{outcome:?}");
}

/// This load needs [`Autoscaler::kept_for_unreadable_queues`].
#[test]
fn a_queue_that_cannot_be_read_for_five_minutes_still_meets_the_target() {
    let setup = Setup { unreadable_for: Duration::from_secs(300), target: 10 * TARGET, ..ONE_QUEUE };
    let outcome = simulate(Workload::LongTasks, setup, 0);
    assert!(outcome.late <= 0.01, "{outcome:?}");
}

fn meets_each_target(setup: Setup, seed: u64) {
    for target in [TARGET, 10 * TARGET, HOUR] {
        for load in Workload::ALL {
            let outcome = simulate(load, Setup { target, ..setup }, seed);
            let case = format!("{load:?}, {target:?}, seed {seed}: {outcome:?}");
            assert!(outcome.late <= 0.01, "{case}");
            assert!(outcome.pool <= 1.5 || load == Workload::Bursts, "{case}");
        }
    }
}

#[derive(Clone, Copy)]
struct Setup {
    /// One for each queue. The queues get the tasks in turn.
    weights: &'static [u32],
    is_strict: bool,
    /// The cap of the last queue. Its tasks may be late.
    last_cap: Option<u32>,
    /// How many tasks the last queue gets in each round.
    last_turns: usize,
    /// How many tasks the group holds beyond its workers.
    prefetch: usize,
    target: Duration,
    /// How many instances are listed, but run nothing.
    dead: usize,
    /// For how long no queue can be read, from the middle of the load.
    unreadable_for: Duration,
}

#[derive(Debug)]
struct Outcome {
    /// The share of tasks that waited longer than the target.
    late: f64,
    /// In the uncapped queues.
    longest_wait: Duration,
    /// The average pool while tasks arrive, as a multiple of the work.
    pool: f64,
    resizes: u32,
}

fn simulate(load: Workload, setup: Setup, seed: u64) -> Outcome {
    simulate_tasks(&load.tasks(seed), setup, seed)
}

/// Runs the tasks until none waits in an uncapped queue.
fn simulate_tasks(tasks: &[Arrival], setup: Setup, seed: u64) -> Outcome {
    let ticks_per_term = TICKS_PER_DECISION * (31 + 10 * seed as u32);
    let mut arrivals = tasks.iter().enumerate().peekable();
    let mut group = SimulatedGroup::new(setup);
    let mut rule = with_target(setup.target, 1);
    let mut workers = rule.workers();
    let mut pool_time = Duration::ZERO;
    let mut resizes = 0;

    for tick in 0..u32::MAX {
        let now = TICK * tick;
        while let Some((number, task)) = arrivals.next_if(|(_, task)| task.at <= now) {
            let last = setup.weights.len() - 1;
            group.queues[last.min(number % (last + setup.last_turns))].waiting.push_back(*task);
        }
        group.work((INSTANCES.len() - setup.dead) * workers as usize, now);
        if now < DURATION {
            pool_time += TICK * workers * INSTANCES.len() as u32;
        } else if group.queues.iter().all(|queue| queue.cap.is_some() || queue.waiting.is_empty()) {
            break;
        }

        if tick % TICKS_PER_DECISION == 0 {
            let mut seen = group.observe(now);
            if tick % ticks_per_term == 0 {
                rule = with_target(setup.target, workers);
                seen.throughput.clear();
                // The stored average lags behind the load.
                let minute_ago = tasks.partition_point(|task| task.at + Duration::from_secs(60) < now);
                seen.inherited_average = Some(tasks[minute_ago.min(tasks.len() - 1)].takes);
            }
            if (DURATION / 2..DURATION / 2 + setup.unreadable_for).contains(&now) {
                seen.queues.clear();
                seen.is_incomplete = true;
            }
            let scaling = rule.decide(&seen);
            assert!(
                scaling.busy <= u64::from(workers) * INSTANCES.len() as u64,
                "{scaling:?} after {workers}"
            );
            resizes += u32::from(scaling.workers != workers);
            workers = scaling.workers;
        }
    }

    Outcome {
        late: group.waits.iter().filter(|wait| **wait > setup.target).count() as f64 / tasks.len() as f64,
        longest_wait: group.waits.into_iter().max().expect("tasks have run"),
        pool: pool_time.div_duration_f64(DURATION) / needed_workers(tasks),
        resizes,
    }
}

#[derive(Clone, Default)]
struct SimulatedQueue {
    waiting: VecDeque<Arrival>,
    /// How many of its tasks run or are prefetched.
    held: usize,
    cap: Option<u32>,
}

impl SimulatedQueue {
    fn is_ready(&self) -> bool {
        !self.waiting.is_empty() && self.cap.is_none_or(|cap| self.held < cap as usize * INSTANCES.len())
    }
}

/// The instances share one pool. Each fetched task has the index of its queue.
struct SimulatedGroup {
    setup: Setup,
    queues: Vec<SimulatedQueue>,
    turns: Turns,
    prefetched: VecDeque<(usize, Arrival)>,
    /// Sorted by the time at which they end.
    running: VecDeque<(usize, Duration)>,
    /// Since the last observation.
    ended: u32,
    /// How long each task of an uncapped queue has waited.
    waits: Vec<Duration>,
}

impl SimulatedGroup {
    fn new(setup: Setup) -> Self {
        let mut queues = vec![SimulatedQueue::default(); setup.weights.len()];
        queues[setup.weights.len() - 1].cap = setup.last_cap;
        let turns = Turns::new(setup.weights.to_vec(), setup.is_strict);
        Self {
            setup,
            queues,
            turns,
            prefetched: VecDeque::new(),
            running: VecDeque::new(),
            ended: 0,
            waits: Vec::new(),
        }
    }

    /// Ends, fetches and starts the tasks of one tick.
    fn work(&mut self, workers: usize, now: Duration) {
        let ended = self.running.partition_point(|(_, end)| *end <= now);
        for (index, _) in self.running.drain(..ended) {
            self.queues[index].held -= 1;
            self.ended += 1;
        }

        while self.running.len() + self.prefetched.len() < workers + self.setup.prefetch {
            let ready = (0..self.queues.len()).filter(|index| self.queues[*index].is_ready());
            let demand =
                FetchDemand { ready: ready.collect(), most_held: workers as u32, ..FetchDemand::default() };
            self.turns.plan_fetch(&demand, &vec![0; self.queues.len()], &[]);
            let startable = demand.ready.into_iter().map(|queue| Startable { queue, has_waited_long: false });
            let Some(index) = self.turns.start(startable, |_| []) else { break };
            let queue = &mut self.queues[index];
            queue.held += 1;
            self.prefetched.push_back((index, queue.waiting.pop_front().expect("it is ready")));
        }

        while self.running.len() < workers
            && let Some((index, task)) = self.prefetched.pop_front()
        {
            if self.queues[index].cap.is_none() {
                self.waits.push(now - task.at);
            }
            let end = now + task.takes;
            self.running.insert(self.running.partition_point(|(_, other)| *other < end), (index, end));
        }
    }

    fn observe(&mut self, now: Duration) -> Observation {
        let loads = self.queues.iter().zip(self.setup.weights).map(|(simulated, &weight)| QueueLoad {
            waited: simulated.waiting.front().map_or(Duration::ZERO, |task| now - task.at),
            share: Some(WorkerShare { weight, is_strict: self.setup.is_strict, max_workers: simulated.cap }),
            ..queue(&INSTANCES, simulated.held as u64, simulated.waiting.len() as u64)
        });
        let ended = std::mem::take(&mut self.ended);
        seen(&Vec::from_iter(loads), f64::from(ended) / INTERVAL.as_secs_f64())
    }
}
