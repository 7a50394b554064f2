//! The rule in single decisions, and through whole loads in virtual time.

use std::time::SystemTime;

use servers::loads::{DURATION, Workload};

use super::*;
use crate::runner::model::{LimitInfo, WorkerShare};

const TARGET: Duration = Duration::from_secs(10);

fn autoscaler(inherited: u32) -> Autoscaler {
    Autoscaler::new(Autoscale { workers: 1..=100, target_wait: TARGET }, Some(inherited))
}

fn queue(instances: &[&str], running: u64, waiting: u64) -> QueueLoad {
    let pools = instances.iter().map(|id| ((*id).to_owned(), 1)).collect();
    QueueLoad { running, waiting, pools, ..QueueLoad::default() }
}

fn seen(queues: &[QueueLoad], ends_per_second: f64) -> Observation {
    Observation {
        queues: queues.to_vec(),
        throughput: [("job".to_owned(), ends_per_second)].into(),
        inherited_average: None,
    }
}

/// The decision that follows one of four workers.
fn after_four(queues: &[QueueLoad], ends_per_second: f64) -> u32 {
    autoscaler(4).decide(&seen(queues, ends_per_second)).workers
}

#[test]
fn it_adds_the_workers_that_start_the_waiting_tasks_within_half_the_target() {
    // Tasks of a second, so a worker starts five of them in that time.
    assert_eq!(after_four(&[queue(&["a"], 4, 50)], 4.0), 14);
    assert_eq!(after_four(&[queue(&["a", "b"], 8, 50)], 8.0), 9);
    assert_eq!(after_four(&[queue(&["a"], 4, u64::MAX)], 4.0), 100);
}

#[test]
fn long_tasks_get_a_worker_each_whatever_the_average_says() {
    let long = [QueueLoad { average: Duration::from_millis(20), ..queue(&["a"], 4, 26) }];
    assert_eq!(after_four(&long, 0.0), 30);
    assert_eq!(after_four(&long, 0.2), 30);
}

#[test]
fn it_shrinks_after_twelve_decisions_and_never_below_the_busy_workers() {
    for (busy, expected) in [(15, 15), (0, 1)] {
        let mut rule = autoscaler(20);
        let decisions = [(); 12].map(|()| rule.decide(&seen(&[queue(&["a"], busy, 0)], 0.0)).workers);
        assert_eq!(decisions[..11], [20; 11]);
        assert_eq!(decisions[11], expected);
    }
}

#[test]
fn a_backlog_that_more_workers_cannot_shorten_adds_none() {
    let late = QueueLoad { waited: 10 * TARGET, ..queue(&["a"], 4, 1000) };
    let capped = |cap| {
        let mut queue = late.clone();
        queue.share = Some(WorkerShare { weight: 1, is_strict: false, max_workers: Some(cap) });
        queue
    };
    assert_eq!(after_four(&[capped(4)], 4.0), 4);
    assert_eq!(after_four(&[capped(7)], 4.0), 7);
    assert_eq!(after_four(&[QueueLoad { is_paused: true, ..late.clone() }], 4.0), 4);
    assert_eq!(after_four(&[queue(&[], 4, 1000)], 4.0), 4);
}

#[test]
fn held_back_tasks_count_only_while_workers_are_lacking() {
    let limited = |numbers, admitted, waiting| {
        let limit = LimitInfo::parse("job\t4", numbers, 10_000, admitted, SystemTime::UNIX_EPOCH);
        [QueueLoad { limits: vec![limit.expect("a limit")], ..queue(&["a"], 4, waiting) }]
    };
    // Ten tasks of 2 s may start in a second, which takes 20 workers. One more is for the task that waits.
    assert_eq!(after_four(&limited("10 1000000 1", 1, 1), 2.0), 21);
    assert_eq!(after_four(&limited("2 1000000 1", 0, 0), 2.0), 4);
    // The decision comes between a start and the next admission.
    let between = limited("10 1000000 1", 0, 0);
    assert_eq!(after_four(&between, 2.0), 20);
    assert_eq!(autoscaler(5).decide(&seen(&between, 2.0)).workers, 5);
    // Fifty may run at once.
    assert_eq!(after_four(&limited("50 0 50", 50, 46), 12.8), 50);
    assert_eq!(after_four(&limited("4 0 4", 4, 0), 12.8), 4);
}

#[test]
fn a_queue_gets_its_workers_from_the_instances_that_serve_it() {
    let slow = QueueLoad { average: Duration::from_secs(60), ..queue(&["a"], 4, 20) };
    assert_eq!(after_four(&[slow, queue(&["b", "c"], 8, 0)], 1000.0), 24);
}

#[test]
fn late_tasks_add_workers_although_an_instance_cannot_grow() {
    // One of the two instances has a single worker.
    let late = QueueLoad { waited: TARGET, ..queue(&["a", "b"], 5, 10) };
    assert_eq!(after_four(&[late], 5.0), 5);
}

#[test]
fn a_missed_target_doubles_the_pool_although_other_instances_run_short_tasks() {
    let slow = QueueLoad { waited: 2 * TARGET, ..queue(&["a"], 4, 26) };
    assert_eq!(after_four(&[slow, queue(&["b"], 4, 0)], 1000.0), 9);
}

#[test]
fn the_maximum_is_too_small_once_twelve_needs_in_a_row_were_above_it() {
    let mut rule = autoscaler(100);
    let mut is_too_small =
        |waiting| rule.decide(&seen(&[queue(&["a"], 100, waiting)], 100.0)).is_maximum_too_small;
    assert_eq!((1..=20).find(|_| is_too_small(1000)), Some(12));
    assert!(!is_too_small(0));

    let unacknowledged = seen(&[queue(&["a"], 300, 0)], 50_000.0);
    assert!((0..20).all(|_| !rule.decide(&unacknowledged).is_maximum_too_small));
}

#[test]
#[ignore = "slow"]
fn each_load_meets_the_target_with_few_spare_workers_while_leaders_change() {
    for load in Workload::ALL {
        for seed in 0..3 {
            let (late, pool) = simulate(load, seed);
            assert!(late <= 0.01, "{load:?}, seed {seed}: {late} of the tasks were late");
            assert!(
                pool <= 1.5 || load == Workload::Bursts,
                "{load:?}, seed {seed}: {pool} times the workers"
            );
        }
    }
}

/// Runs a load on three instances. Returns the share of late tasks, and the average pool as a multiple of the work.
fn simulate(load: Workload, seed: u64) -> (f64, f64) {
    const TICK: Duration = Duration::from_millis(50);
    const TICKS_PER_DECISION: u32 = 100;
    let ticks_per_term = TICKS_PER_DECISION * (31 + 10 * seed as u32);

    let tasks = load.tasks(seed);
    let mut rule = autoscaler(1);
    let mut running_until = Vec::<Duration>::new();
    let mut pool_time = Duration::ZERO;
    let mut started = 0;
    let mut ended = 0;
    let mut late = 0;

    for tick in 0..DURATION.div_duration_f64(TICK) as u32 {
        let now = TICK * tick;
        ended += running_until.extract_if(.., |end| *end <= now).count();

        let workers = 3 * rule.workers();
        pool_time += TICK * workers;
        let arrived = tasks.partition_point(|task| task.at <= now);
        while started < arrived && running_until.len() < workers as usize {
            late += usize::from(now - tasks[started].at > TARGET);
            running_until.push(now + tasks[started].takes);
            started += 1;
        }

        if tick % TICKS_PER_DECISION == 0 {
            let waiting = &tasks[started..arrived];
            let mut queue = queue(&["a", "b", "c"], running_until.len() as u64, waiting.len() as u64);
            queue.waited = waiting.first().map_or(Duration::ZERO, |task| now - task.at);
            let mut seen = seen(&[queue], ended as f64 / (TICK * TICKS_PER_DECISION).as_secs_f64());
            if tick % ticks_per_term == 0 {
                rule = autoscaler(rule.workers());
                seen.throughput.clear();
                // The stored average lags behind the load.
                let minute_ago = tasks.partition_point(|task| task.at + Duration::from_secs(60) < now);
                seen.inherited_average = Some(tasks[minute_ago].takes);
            }
            rule.decide(&seen);
            ended = 0;
        }
    }

    late += tasks[started..].iter().filter(|task| DURATION - task.at > TARGET).count();
    (
        late as f64 / tasks.len() as f64,
        pool_time.div_duration_f64(DURATION) / servers::loads::needed_workers(&tasks),
    )
}
