//! The order of a key's held-back tasks, however they arrive and leave.

use std::collections::{BTreeSet, VecDeque};

use harness::electors::side_by_side;
use harness::wait_until;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use taskrunner::runner::{Cancellation, TaskQuery, TaskState};

use super::{LimitFixture, per_key, plain};
use crate::tasks::STREAM;

/// The ids on a page of held-back tasks, and the query for the next page.
fn page(fleet: &LimitFixture, query: TaskQuery) -> (Vec<String>, Option<TaskQuery>) {
    let page = fleet.client.inspector().list(STREAM, &query).expect("a page");
    (page.tasks.into_iter().map(|task| task.id).collect(), page.next.map(|next| query.after(next)))
}

fn held_back(fleet: &LimitFixture) -> Vec<String> {
    let (mut ids, mut next) = (Vec::new(), Some(TaskQuery::new(TaskState::Limited).limit(3)));
    while let Some(query) = next {
        let listed;
        (listed, next) = page(fleet, query);
        ids.extend(listed);
    }
    ids
}

#[test]
#[ignore = "slow"]
fn random_dispatches_cancellations_and_ends_of_small_and_large_tasks_keep_the_line_whole() {
    let by_initial = |count| plain().concurrency_by(count, |payload| payload[..1].to_owned());
    for (seed, task, limit) in
        [(1, by_initial(1), 1), (2, by_initial(2), 2), (3, by_initial(1).concurrency(3), 1)]
    {
        let (fleet, mut random) = (LimitFixture::new(), StdRng::seed_from_u64(seed));
        let _runner = fleet.start(&task);
        let (mut line, mut running) = (VecDeque::new(), Vec::new());
        for step in 0.. {
            match random.random_range(if step < 120 { 0..6 } else { 3..6 }) {
                0..3 => {
                    let payload = format!("a{step}{}", "x".repeat(2000 * random.random_range(0..2)));
                    let mut dispatch = task.prepare(&fleet.client);
                    if random.random() {
                        dispatch = dispatch.header("trace", "7");
                    }
                    line.push_back((dispatch.send(&payload).expect("dispatched").id().to_owned(), payload));
                }
                3 if !line.is_empty() => {
                    let (id, _) = line.remove(random.random_range(0..line.len())).expect("in range");
                    assert_eq!(fleet.client.cancel(&id).expect("cancelled"), Cancellation::Removed);
                }
                _ if !running.is_empty() => drop(running.swap_remove(random.random_range(0..running.len()))),
                _ if step >= 120 => break,
                _ => {}
            }
            if running.len() < limit
                && let Some(expected) = line.pop_front()
            {
                let run = fleet.next();
                assert_eq!((run.id.clone(), run.payload.clone()), expected, "seed {seed}, step {step}");
                running.push(run);
            }
            assert!(held_back(&fleet).iter().eq(line.iter().map(|(id, _)| id)), "seed {seed}, step {step}");
            fleet.holds_back(line.len() as u64);
        }
        fleet.leaves_nothing();
    }
}

#[test]
#[ignore = "slow"]
fn a_task_that_reaches_its_line_late_takes_its_place_by_its_dispatch() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    fleet.send(&task, "a0");
    // They wait in the stream while the others join the line: before all, near each end, out of reach, and after all.
    let mut ids = Vec::new();
    for others in [3, 150, 150, 3, 0] {
        ids.extend(fleet.send(&plain(), "a1"));
        (0..others).for_each(|_| ids.extend(fleet.send(&task, "a2")));
    }
    let _runner = fleet.start(&task);
    let _running = fleet.starts(["a0"]);
    fleet.holds_back(311);
    let mut line = held_back(&fleet);
    let out_of_reach = ids.remove(155);
    let at = line.iter().position(|id| *id == out_of_reach).expect("it is held back");
    line.remove(at);
    // The two last ones may have arrived after it.
    assert!((100..=102).contains(&(line.len() - at)), "at {at}");
    assert_eq!(line, ids);
}

#[test]
fn a_list_goes_on_after_the_tasks_at_its_cursor_have_left() {
    for (cancelled, expected) in [(2..3, 3..6), (3..4, 4..7), (0..5, 5..8)] {
        let fleet = LimitFixture::new();
        let ids = fleet.send(&per_key(1), "a0 a1 a2 a3 a4 a5 a6 b0 b1 b2");
        let ids = [&ids[1..7], &ids[8..]].concat();
        let (first, next) = page(&fleet, TaskQuery::new(TaskState::Limited).limit(3));
        assert_eq!(first, ids[..3]);
        ids[cancelled].iter().for_each(|id| _ = fleet.client.cancel(id).expect("cancelled"));
        assert_eq!(page(&fleet, next.expect("more")).0, ids[expected]);
    }
}

#[test]
#[ignore = "slow"]
fn a_task_that_was_handed_its_permit_is_found_and_cancelled_in_the_queue() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    let (ids, inspector) = (fleet.hand_over_once(&task, "a1 a2 a3"), fleet.client.inspector());
    let find = |id: &String| inspector.task(STREAM, id).expect("looked up").expect("found");
    assert_eq!(find(&ids[1]).state, TaskState::Waiting);
    assert_eq!(find(&ids[2]).waits_for.as_ref(), Some(&ids[1]));
    assert_eq!(fleet.client.cancel(&ids[1]).expect("cancelled"), Cancellation::Removed);
    assert_eq!(find(&ids[2]).state, TaskState::Waiting);
}

#[test]
#[ignore = "slow"]
fn a_large_task_is_not_found_under_the_name_of_its_fields() {
    let (fleet, task) = (LimitFixture::new(), per_key(1).concurrency(1));
    let sent = task.prepare(&fleet.client).header("trace", "7").send_many(["a1".into(), "b".repeat(2000)]);
    let name = format!("{} ", sent[1].as_ref().expect("dispatched").id());
    assert_eq!(fleet.client.inspector().task(STREAM, &name).expect("looked up"), None);
}

#[test]
#[ignore = "slow"]
fn a_key_goes_on_after_redis_has_lost_any_of_the_records() {
    let cases = [
        "limits",
        "limit-lanes",
        "limit-tasks",
        "limit-held",
        "limit-checks",
        "limits limit-lanes",
        "limits limit-tasks",
        "limit-lanes limit-tasks",
        "limit-lanes limit-checks",
        "limit-tasks limit-checks",
        "limits limit-lanes limit-held limit-checks",
    ];
    side_by_side(cases, |lost: &str| {
        let (fleet, task) = (LimitFixture::new(), per_key(1));
        let large = "b".repeat(2000);
        fleet.send(&task, &format!("a1 a2 a3 {large}1 {large}2"));
        for name in lost.split(' ') {
            let keys = fleet.fixture.server.command(&["KEYS", &format!("{STREAM}:{name}:*")]);
            fleet.fixture.server.command(&["DEL", keys.list()[0].text()]);
        }
        let _runner = fleet.start(&task);
        // Held-back tasks are lost only with the key that stores them.
        let kept = if lost.contains("limit-tasks") { 2 } else { 5 };
        let payloads = BTreeSet::from_iter((0..kept).map(|_| fleet.next().payload));
        assert_eq!(payloads.len(), kept, "{lost:?}");
        fleet.send(&task, "a4");
        fleet.starts(["a4"]);
        fleet.leaves_nothing();
    });
}

#[test]
#[ignore = "slow"]
fn a_long_line_that_has_lost_only_its_checks_keeps_its_order() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    let ids = fleet.send(&task, &["a1"; 3000].join(" "));
    let key = |name| {
        fleet.fixture.server.command(&["KEYS", &format!("{STREAM}:{name}:*")]).list()[0].text().to_owned()
    };
    fleet.fixture.server.command(&["DEL", &key("limit-checks")]);
    let _runner = fleet.start(&task);
    let first = fleet.next();
    // An instance declares its limits after its first repair.
    wait_until(|| {
        format!("{:?}", fleet.fixture.server.command(&["HGETALL", &key("limits")])).contains("worker")
    });
    fleet.holds_back(2999);
    drop(first);
    assert_eq!(fleet.next().id, ids[1]);
}
