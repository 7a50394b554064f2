//! Stored schedules are counted in problems, and outlast `purge` and `forget`.

use std::time::Duration;

use harness::CAP;
use harness::calendar::distant_interval;
use harness::electors::{key_of, term_of};
use taskrunner::runner::{Client, Schedule, Task};

use super::Shop;

/// Stores schedules that are named by their numbers.
fn store(shop: &Shop, count: u32, interval: Duration) -> Client {
    let client = Client::builder(shop.server.url(), "shop").call_limit(CAP).connect().expect("a client");
    for number in 0..count {
        let schedule = Schedule::every(interval).name(number.to_string());
        client.set_schedule(Task::<u32>::new("mail"), &number, schedule).expect("it is stored");
    }
    client
}

/// Starts and stops an instance, so that the group is known.
fn run_once(shop: &Shop) {
    let runner = shop.instance().call_limit(CAP).start().expect("it starts");
    harness::wait_until(|| runner.is_leader());
    runner.stop(CAP).expect("it stops");
    // Without the time of the stop, this is no handover.
    shop.server.command(&["HDEL", &term_of(&key_of("shop")), "terms"]);
}

#[test]
fn many_overdue_or_paused_schedules_are_one_problem_with_a_count() {
    let shop = Shop::new();
    run_once(&shop);
    shop.let_go_lead();
    store(&shop, 70, distant_interval());
    shop.has_no_problem();

    // Both counts are above the size of the sample.
    let client = store(&shop, 55, Duration::from_millis(10));
    for number in 0..25 {
        client.pause_schedule(&number.to_string()).expect("it is paused");
    }
    shop.reports("overdue", &["critical", "30 due stored schedules", "A Go instance leads"]);
    shop.reports("paused_schedule", &["25 paused schedules"]);
    assert_eq!(shop.problems("--stuck-after 1s").len(), 2);
}

#[test]
fn only_an_active_schedule_needs_a_leader() {
    let shop = Shop::new();
    run_once(&shop);
    let client = store(&shop, 1, distant_interval());
    let problem = shop.reports("no_leader", &[]);
    assert!(!problem.to_string().contains("taskrunner forget"), "{problem}");

    client.pause_schedule("0").expect("it is paused");
    shop.has_no_problem();
}

#[test]
fn purge_keeps_schedules_and_forget_says_how_to_remove_them() {
    let shop = Shop::new();
    let client = store(&shop, 3, distant_interval());
    Task::<u32>::new("mail").dispatch(&client, &1).expect("an id");
    assert_eq!(shop.shell("taskrunner queue purge --group shop --queue queue --yes").0, 0);

    let (status, _, refusal) = shop.shell("taskrunner forget --group shop");
    assert!(status == 1 && refusal.contains("3 stored schedules"), "{refusal}");
    let remove = refusal.split('`').nth(1).expect("a command");
    assert_eq!(shop.shell(remove).0, 2);
    assert_eq!(client.schedules().expect("a list").len(), 3);

    let (status, _, error) = shop.shell(&format!("{remove} --yes && taskrunner forget --group shop"));
    assert_eq!(status, 0, "{error}");
    assert!(shop.server.command(&["KEYS", "*stored*"]).list().is_empty());
}
