//! A task with both keyed limits holds neither permit while it waits for the other.

use std::time::Duration;

use taskrunner::runner::{Task, TaskQuery, TaskState};

use super::{HOUR, LimitFixture, plain};

/// A payload is a customer, a vendor and a number.
fn paired(count: u32, period: Duration) -> Task<String> {
    plain().concurrency_by(2, |payload: &String| payload[..1].to_owned()).rate_limit_by(
        count,
        period,
        |payload: &String| payload[1..2].to_owned(),
    )
}

#[test]
fn tasks_that_wait_for_a_slow_vendor_leave_their_customers_permits_to_others() {
    for producer in [paired(1, HOUR), plain()] {
        let fleet = LimitFixture::new();
        let _runner = fleet.start(&paired(1, HOUR));
        fleet.send(&producer, "as1");
        drop(fleet.starts(["as1"]));
        fleet.send(&producer, "as2 as3 as4 as5");
        fleet.holds_back(4);
        fleet.send(&producer, "ax1 ay1 az1");
        let mut running = vec![fleet.next(), fleet.next()];
        fleet.holds_back(5);
        let page = fleet
            .client
            .inspector()
            .list("tests:queue", &TaskQuery::new(TaskState::Limited))
            .expect("a page");
        let mut keys = Vec::from_iter(page.tasks.iter().filter_map(|task| task.limit_key.as_deref()));
        keys.sort_unstable();
        assert_eq!(keys, ["a", "a", "a", "s", "s"]);
        running.pop();
        running.push(fleet.next());
        fleet.holds_back(4);
    }
}

#[test]
fn a_task_whose_vendor_becomes_free_while_its_customer_is_busy_leaves_the_vendor_to_others() {
    let (fleet, task) = (LimitFixture::new(), paired(1, Duration::from_millis(300)));
    fleet.send(&task, "bs1 as1 as2 as3 ax1 ay1 cs1");
    let _runner = fleet.start(&task);
    let [x, _y, _b, c] = fleet.starts(["ax1", "ay1", "bs1", "cs1"]);
    drop((c, x));
    for payload in ["as1", "as2", "as3"] {
        drop(fleet.starts([payload]));
    }
}

#[test]
#[ignore = "slow"]
fn a_backlog_drains_at_a_cost_that_does_not_grow_with_it_and_leaves_nothing() {
    let (fleet, task) = (LimitFixture::new(), paired(2000, Duration::from_secs(1)).burst(1));
    let payloads = Vec::from_iter((0..600).map(|number| format!("{}{}{number}", number % 2, number % 3)));
    fleet.send(&task, &payloads.join(" "));
    let _runner = fleet.start(&task);
    let mut ran = Vec::from_iter(payloads.iter().map(|_| fleet.next().payload.clone()));
    ran.sort_by_key(|payload| payload[2..].parse::<u32>().expect("a number"));
    assert_eq!(ran, payloads);
    fleet.leaves_nothing();
    let reads = fleet.fixture.server.admin().calls("hget");
    assert!(reads < 600 * 100, "{reads} reads");
}

#[test]
fn a_purge_finds_every_task_of_a_pair() {
    let (fleet, task) = (LimitFixture::new(), paired(1, HOUR).burst(2));
    fleet.send(&task, &Vec::from_iter((0..2500).map(|number| format!("as{number}"))).join(" "));
    let purged = fleet.client.inspector().purge("tests:queue", TaskState::QUEUED, drop);
    assert_eq!(purged.expect("a purge"), 2500);
    fleet.leaves_nothing();
}
