//! The rule in single decisions.

mod loads;

use std::time::SystemTime;

use super::*;
use crate::runner::model::WorkerShare;

const TARGET: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_secs(5);
const HOUR: Duration = Duration::from_secs(3600);

fn autoscaler(inherited: u32) -> Autoscaler {
    with_target(TARGET, inherited)
}

fn with_target(target_wait: Duration, inherited: u32) -> Autoscaler {
    Autoscaler::new(Autoscale { workers: 1..=100, target_wait }, Some(inherited))
}

fn capped(cap: u32, queue: QueueLoad) -> QueueLoad {
    QueueLoad { share: Some(WorkerShare { weight: 1, is_strict: false, max_workers: Some(cap) }), ..queue }
}

fn queue(instances: &[&str], running: u64, waiting: u64) -> QueueLoad {
    let pools = instances.iter().map(|id| ((*id).to_owned(), 1)).collect();
    QueueLoad { running, waiting, pools, ..QueueLoad::default() }
}

fn seen(queues: &[QueueLoad], ends_per_second: f64) -> Observation {
    Observation {
        queues: queues.to_vec(),
        throughput: [("job".to_owned(), ends_per_second)].into(),
        interval: INTERVAL,
        ..Observation::default()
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
    assert_eq!(after_four(&[capped(4, late.clone())], 4.0), 4);
    assert_eq!(after_four(&[capped(7, late.clone())], 4.0), 7);
    assert_eq!(after_four(&[QueueLoad { is_paused: true, ..late.clone() }], 4.0), 4);
    assert_eq!(after_four(&[queue(&[], 4, 1000)], 4.0), 4);
}

#[test]
fn held_back_tasks_count_only_while_workers_are_lacking() {
    let limited = |numbers, admitted, waiting| {
        let limit = LimitInfo::parse("job\t4", numbers, 10_000, admitted, SystemTime::UNIX_EPOCH);
        [QueueLoad { limits: vec![limit.expect("a limit")], ..queue(&["a"], 4, waiting) }]
    };
    // Ten tasks of 2 s may start in a second, which takes 20 workers.
    assert_eq!(after_four(&limited("10 1000000 1", 1, 1), 2.0), 20);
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
fn long_tasks_get_a_worker_each_although_other_instances_run_short_tasks() {
    let slow = QueueLoad { stalled: INTERVAL, ..queue(&["a"], 4, 26) };
    assert_eq!(after_four(&[slow, queue(&["b"], 4, 0)], 1000.0), 30);
}

#[test]
fn the_maximum_is_too_small_once_twelve_needs_in_a_row_were_above_it() {
    let mut rule = autoscaler(100);
    let mut is_too_small =
        |waiting| rule.decide(&seen(&[queue(&["a"], 100, waiting)], 100.0)).is_maximum_too_small;
    assert_eq!((1..=20).find(|_| is_too_small(2000)), Some(12));
    assert!(!is_too_small(0));

    let unacknowledged = seen(&[queue(&["a"], 300, 0)], 50_000.0);
    assert!((0..20).all(|_| !rule.decide(&unacknowledged).is_maximum_too_small));
}

#[test]
fn the_maximum_is_large_enough_while_tasks_will_meet_the_target() {
    let mut rule = autoscaler(100);
    let eight_seconds = seen(&[queue(&["a"], 100, 800)], 100.0);
    assert!((0..20).all(|_| !rule.decide(&eight_seconds).is_maximum_too_small));
}

#[test]
fn it_grows_only_if_the_present_pool_would_be_late() {
    // One task starts each second, and the next decision comes 5 s later.
    for (waited, waiting, expected) in [(0, 1794, 2), (0, 1795, 4), (1000, 794, 2), (1000, 795, 3)] {
        let queue = QueueLoad { waited: Duration::from_secs(waited), ..queue(&["a"], 2, waiting) };
        assert_eq!(with_target(HOUR, 2).decide(&seen(&[queue], 1.0)).workers, expected);
    }
}

#[test]
fn runs_that_do_not_end_count_as_long_as_they_have_lasted() {
    let mut rule = with_target(HOUR, 2);
    let stuck = seen(&[queue(&["a"], 2, 60)], 0.0);
    // Two workers need half an hour for 60 tasks of a minute.
    assert_eq!((1..100).find(|_| rule.decide(&stuck).workers > 2), Some(12));
}

#[test]
fn an_idle_interval_does_not_count_as_run_time() {
    let mut rule = with_target(4 * INTERVAL, 5);
    assert_eq!(rule.decide(&seen(&[queue(&["a"], 0, 0)], 0.0)).workers, 5);
    // The runs have lasted one interval at most, so a worker starts two tasks within half the target.
    assert_eq!(rule.decide(&seen(&[queue(&["a"], 5, 20)], 0.0)).workers, 15);

    // The decision comes before the idle workers have fetched anything.
    assert_eq!(after_four(&[queue(&["a"], 0, 50)], 0.0), 4);
}

#[test]
fn a_flood_gets_as_many_workers_on_four_queues_as_on_one() {
    let decide = |queues: &[QueueLoad]| autoscaler(10).decide(&seen(queues, 10_000.0));
    let on_four = decide(&vec![queue(&["a"], 50, 5000); 4]);
    assert_eq!(on_four.busy, 10);
    assert_eq!(on_four, decide(&[queue(&["a"], 200, 20_000)]));
}

#[test]
fn long_runs_beside_prefetched_short_tasks_do_not_count_as_waiting() {
    let long = QueueLoad { average: HOUR, ..queue(&["a"], 3, 0) };
    assert_eq!(with_target(HOUR, 4).decide(&seen(&[queue(&["a"], 100, 0), long], 1000.0)).workers, 4);
}

#[test]
fn a_missed_target_adds_no_workers_beyond_a_cap() {
    for (current, busy) in [(10, 10), (20, 10)] {
        let late = QueueLoad { waited: 2 * TARGET, ..queue(&["a"], busy, 1000) };
        assert_eq!(autoscaler(current).decide(&seen(&[capped(24, late)], 10.0)).workers, 24);
    }
}

#[test]
fn a_capped_queue_that_is_late_does_not_double_the_pool_for_the_others() {
    for (busy, waited) in [(20, 2 * TARGET), (10, 2 * TARGET), (10, TARGET * 3 / 4)] {
        let late = capped(24, QueueLoad { waited, ..queue(&["a"], busy, 1000) });
        let decision = autoscaler(20).decide(&seen(&[late, queue(&["a"], 0, 30)], busy as f64));
        // The cap, and six for the other queue's tasks.
        assert_eq!(decision.workers, 30, "{busy} busy after {waited:?}");
    }
}

#[test]
fn capped_queues_leave_one_worker_for_a_queue_that_could_use_it() {
    let bulk = || capped(4, queue(&["a"], 2, 1000));
    let idle = || queue(&["a"], 0, 0);
    assert_eq!(after_four(&[bulk(), bulk(), idle()], 4.0), 9);
    assert_eq!(after_four(&[bulk(), bulk(), queue(&["b"], 0, 0)], 4.0), 8);
    assert_eq!(after_four(&[bulk(), bulk(), QueueLoad { is_paused: true, ..idle() }], 4.0), 8);
}

#[test]
fn an_unreadable_queue_keeps_the_earlier_pool_but_not_later_growth() {
    let mut rule = autoscaler(4);
    let mut decide = |running, waiting| {
        rule.decide(&Observation { is_incomplete: true, ..seen(&[queue(&["a"], running, waiting)], 4.0) })
            .workers
    };
    assert_eq!(decide(4, 50), 14);
    assert_eq!([(); WINDOW].map(|()| decide(0, 0))[WINDOW - 1], 4);

    let readable = seen(&[queue(&["a"], 0, 0)], 0.0);
    assert_eq!([(); WINDOW].map(|()| rule.decide(&readable).workers)[WINDOW - 1], 1);
}

#[test]
fn the_first_decision_keeps_the_busy_workers_of_the_configured_pool() {
    for (busy, waiting, expected) in [(10, 12, 10), (0, 0, 2)] {
        let mut rule = Autoscaler::new(Autoscale { workers: 2..=32, target_wait: HOUR }, None);
        let queue = QueueLoad { pools: [("a".to_owned(), 10)].into(), ..queue(&[], busy, waiting) };
        assert_eq!(rule.decide(&seen(&[queue], 0.0)).workers, expected);
    }
}

#[test]
fn a_queue_that_stays_unreadable_loses_its_workers_in_the_end() {
    let mut rule = autoscaler(100);
    let incomplete = Observation { is_incomplete: true, ..seen(&[queue(&["a"], 0, 0)], 0.0) };
    assert_eq!((1..1000).find(|_| rule.decide(&incomplete).workers == 1), Some(UNREADABLE_WINDOW + WINDOW));
}

#[test]
fn a_missed_target_doubles_the_pool_however_many_instances_there_are() {
    // Twice the four, and a worker for each of its ten waiting tasks.
    let late = QueueLoad { waited: 2 * TARGET, ..queue(&["a", "b", "c", "d"], 10, 40) };
    assert_eq!(after_four(&[late], 0.0), 18);
}

#[test]
fn tasks_behind_a_slow_rate_do_not_make_a_harmless_backlog_late() {
    // One task in five minutes.
    let limit = LimitInfo::parse("report\t4", "1 300000000 1", 10_000, 0, SystemTime::UNIX_EPOCH);
    let queue = QueueLoad { limits: vec![limit.expect("a limit")], ..queue(&["a"], 2, 45) };
    assert_eq!(with_target(HOUR, 2).decide(&seen(&[queue], 1.0)).workers, 2);
}

#[test]
fn tasks_of_unknown_length_get_a_worker_each_before_they_miss_the_target() {
    for (waited, expected) in [(5, 46), (10, 58)] {
        let queue = QueueLoad { waited: Duration::from_secs(waited), ..queue(&["a"], 3, 55) };
        assert_eq!(with_target(Duration::from_secs(13), 3).decide(&seen(&[queue], 0.0)).workers, expected);
    }
}
