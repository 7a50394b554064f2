//! The decisions of intake, in virtual time.

use super::*;

const MS: fn(u64) -> Duration = Duration::from_millis;
const AT: fn(u64) -> Instant = Instant::from_millis;

const BUSY: ReclaimDemand = ReclaimDemand { has_returned: false, idle_workers: 0 };
const IDLE: ReclaimDemand = ReclaimDemand { idle_workers: 3, ..BUSY };
const BUSY_WITH_RETURNED: ReclaimDemand = ReclaimDemand { has_returned: true, ..BUSY };
const IDLE_WITH_RETURNED: ReclaimDemand = ReclaimDemand { has_returned: true, ..IDLE };

/// The next step for three queues under strict priority, of which the first is the most urgent.
fn step(ready: &[usize], empty: &[usize], since_read: Duration) -> FetchStep {
    let mut queues = [ready, empty].concat();
    queues.sort_unstable();
    next_fetch(turns(&queues), ready, |_| since_read)
}

fn turns(queues: &[usize]) -> Vec<Turn> {
    queues.iter().map(|&queue| Turn { queue, most: 1 }).collect()
}

/// A schedule that searches every second, and has looked at time 0.
fn schedule() -> LookSchedule {
    let mut schedule = LookSchedule::new(MS(4000), AT(0));
    schedule.look_began(AT(0));
    schedule.look_succeeded(MS(1000), AT(0));
    schedule
}

#[test]
fn a_fetcher_blocks_on_empty_queues_and_sleeps_without_any() {
    assert_eq!(step(&[], &[0, 2], MS(0)), FetchStep::Block(turns(&[0, 2])));
    assert_eq!(step(&[], &[], MS(0)), FetchStep::Sleep);
}

#[test]
fn an_empty_queue_that_would_go_first_is_checked_every_two_milliseconds() {
    assert_eq!(step(&[1], &[0, 2], MS(1)), FetchStep::Turns(turns(&[1, 2])));
    assert_eq!(step(&[1], &[0, 2], MS(2)), FetchStep::Turns(turns(&[0, 1, 2])));
}

#[test]
fn two_fetches_in_flight_grow_with_the_distance_until_they_make_a_large_one() {
    let sizes = [400, 500, 1500, 5000, 6500].map(|micros| assisted_batch(Duration::from_micros(micros), 2));
    assert_eq!(sizes, [None, Some(200), Some(300), Some(1000), None]);
}

#[test]
fn a_single_worker_gets_no_second_fetch_that_could_overtake_the_first() {
    assert_eq!([1, 2].map(|workers| assisted_batch(MS(1), workers)), [None, Some(200)]);
}

#[test]
fn a_blocking_read_stays_small_and_ends_early_for_a_queue_that_it_leaves_out() {
    assert_eq!([1, 2].map(|queues| blocking_count(queues, u32::MAX)), [MAX_PLAIN_READ, 1]);
    assert_eq!([false, true].map(|leaves_out| blocking_time(MS(5000), leaves_out)), [MS(5000), MS(500)]);
}

#[test]
fn a_watcher_gets_its_weights_part_of_the_room_and_nothing_without_room() {
    let share = |room, weight| watcher_share(room, weight, [6, 3, 1].into_iter());
    assert_eq!([share(100, 6), share(100, 1), share(1, 1), share(0, 6)], [60, 10, 1, 0]);
}

#[test]
fn a_look_is_due_on_time_after_a_stall_or_when_a_returned_entry_can_start() {
    let schedule = schedule();
    let sleeps = [0, 900, 1000].map(|now| schedule.sleep_time(IDLE, false, AT(now)));
    assert_eq!(sleeps, [Some(MS(250)), Some(MS(100)), None]);
    assert_eq!(schedule.sleep_time(BUSY, true, AT(1)), None);
    assert_eq!(schedule.sleep_time(IDLE_WITH_RETURNED, false, AT(1)), None);
}

#[test]
fn polls_for_an_idle_worker_become_rarer() {
    let sleeps = [0, 1, 8, 300].map(|now| schedule().sleep_time(BUSY_WITH_RETURNED, false, AT(now)));
    assert_eq!(sleeps, [Duration::from_micros(200), MS(1), MS(8), MS(20)].map(Some));
}

#[test]
fn notifications_cause_at_most_one_look_in_twenty_milliseconds() {
    let mut schedule = schedule();
    schedule.request_look();
    assert_eq!([5, 20].map(|now| schedule.sleep_time(IDLE, false, AT(now))), [Some(MS(15)), None]);
}

#[test]
fn busy_workers_get_one_extra_entry_at_a_time_and_two_in_a_search_interval() {
    let mut schedule = schedule();
    let extras = [0, 499, 500, 999].map(|now| schedule.plan(BUSY, false, AT(now)).takes_extra);
    assert_eq!(extras, [true, false, true, false]);
    assert!(!schedule.plan(BUSY, true, AT(5000)).takes_extra, "the last one is still waiting");
    assert_eq!(schedule.plan(IDLE, false, AT(5000)), LookPlan { takes_extra: false, moves_retries: true });
}

#[test]
fn returned_entries_go_before_retries_and_do_not_put_off_the_extra_entry() {
    let mut schedule = schedule();
    assert!(!schedule.plan(IDLE_WITH_RETURNED, false, AT(0)).moves_retries);
    assert!(schedule.plan(BUSY, false, AT(1)).takes_extra);
}

#[test]
fn the_next_look_follows_the_servers_suggestion_within_the_search_interval() {
    let suggestions = [Some(MS(100)), Some(MS(9000)), None];
    assert_eq!(suggestions.map(|it| schedule().interval(it)), [120, 1000, 1000].map(MS));
    assert_eq!(suggestions.map(|it| schedule().interval_while_paused(it)), [500, 1000, 1000].map(MS));
    assert_eq!(LookSchedule::new(MS(400), AT(0)).interval_while_paused(Some(MS(0))), MS(100));
    assert_eq!([10, 60_000].map(MS).map(search_interval), [20, 5000].map(MS));
}

#[test]
fn each_start_of_a_suspect_allows_one_claim_of_another() {
    let mut allowance = SuspectAllowance::default();
    let claims = [0, 1, 1, 2].map(|starts| (allowance.renew(starts), allowance.take()));
    assert_eq!(claims, [(false, false), (true, true), (false, false), (true, true)]);
}
