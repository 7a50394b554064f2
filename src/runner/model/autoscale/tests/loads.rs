//! The rule through whole loads in virtual time, on three instances whose leader keeps changing.

use servers::loads::{Arrival, DURATION, Workload, needed_workers};

use super::*;
use crate::runner::model::Turns;

const INSTANCES: [&str; 3] = ["a", "b", "c"];
const TICK: Duration = Duration::from_millis(50);
const TICKS_PER_DECISION: u32 = 100;

const ONE_QUEUE: Setup =
    Setup { weights: &[1], is_strict: false, last_cap: None, prefetch: 0, target: TARGET };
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
    /// How many tasks the group holds beyond its workers.
    prefetch: usize,
    target: Duration,
}

#[derive(Debug)]
struct Outcome {
    /// The share of tasks that waited longer than the target.
    late: f64,
    /// The average pool while tasks arrive, as a multiple of the work.
    pool: f64,
    resizes: u32,
}

/// Runs a load until no task waits in an uncapped queue.
fn simulate(load: Workload, setup: Setup, seed: u64) -> Outcome {
    let ticks_per_term = TICKS_PER_DECISION * (31 + 10 * seed as u32);
    let tasks = load.tasks(seed);
    let mut arrivals = tasks.iter().enumerate().peekable();
    let mut group = SimulatedGroup::new(setup);
    let mut rule = with_target(setup.target, 1);
    let mut workers = rule.workers();
    let mut pool_time = Duration::ZERO;
    let mut resizes = 0;

    for tick in 0..u32::MAX {
        let now = TICK * tick;
        while let Some((number, task)) = arrivals.next_if(|(_, task)| task.at <= now) {
            group.queues[number % setup.weights.len()].waiting.push_back(*task);
        }
        group.work(INSTANCES.len() * workers as usize, now);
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
        late: f64::from(group.late) / tasks.len() as f64,
        pool: pool_time.div_duration_f64(DURATION) / needed_workers(&tasks),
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
    late: u32,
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
            late: 0,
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
            let mut order = Vec::from_iter(ready);
            self.turns.sort(&mut order);
            let Some(&index) = order.first() else { break };
            self.turns.fetched(index, 1);
            let queue = &mut self.queues[index];
            queue.held += 1;
            self.prefetched.push_back((index, queue.waiting.pop_front().expect("it is ready")));
        }

        while self.running.len() < workers
            && let Some((index, task)) = self.prefetched.pop_front()
        {
            self.late += u32::from(self.queues[index].cap.is_none() && now - task.at > self.setup.target);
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
