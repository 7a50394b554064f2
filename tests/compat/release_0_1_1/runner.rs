//! Superseded dead letters, bulk dispatches of maps, and cancelling in any queue.

use std::collections::HashMap;

use serde_json::json;
use taskrunner::runner::{
    Client, Context, DeadLetterFilter, ProblemKind, Queue, Retry, Task, TaskResult, TaskRunner, TaskState,
};

use super::{HOUR, MOMENT};
use crate::harness::{LIMIT, Redis, assert_json, wait_until};

/// A product and its price.
type Price = (String, u32);

fn publish(_: &Context, (_, price): Price) -> TaskResult {
    if price == 0 { Err(Retry::never("no price").into()) } else { Ok(()) }
}

#[test]
fn the_new_kind_keeps_its_name_and_its_number() {
    let kind = ProblemKind::LeftoverProcesses;
    assert_eq!(
        (kind as usize, kind.as_str(), &*kind.to_string()),
        (25, "leftover_processes", "leftover_processes")
    );
}

#[test]
fn a_requeue_skips_a_superseded_dead_letter_unless_it_is_selected_by_id() {
    let redis = Redis::start();
    let task = Task::new("publish").coalesce_by(|(product, _): &Price| product.clone());
    let runner = TaskRunner::builder(redis.url(), "example")
        .queue(Queue::default().reclaim_delay(HOUR))
        .call_limit(LIMIT)
        .election(|it| it.ttl(HOUR).wait(MOMENT).grace_period(LIMIT))
        .task(&task, publish)
        .start()
        .unwrap();
    let client = Client::builder(redis.url(), "example").call_limit(LIMIT).connect().unwrap();
    for (price, end) in [(0, Some(TaskState::Dead)), (5, None)] {
        let id = task.dispatch(&client, &("tea".to_owned(), price)).unwrap();
        wait_until(|| client.inspector().task("queue", &id).unwrap().map(|it| it.state) == end);
    }
    runner.stop(LIMIT).unwrap();

    let requeued = client.requeue(&DeadLetterFilter::all()).unwrap();
    assert_eq!((requeued.tasks, requeued.superseded.len()), (0, 1));
    let printed = redis.answers("queue dead requeue --all --group example --format json", 0).json();
    assert_json(&printed, json!({"requeued": 0, "superseded": requeued.superseded}));
    assert_eq!(client.requeue(&DeadLetterFilter::ids(requeued.superseded)).unwrap().tasks, 1);
}

#[test]
fn a_repeated_bulk_dispatch_ignores_the_order_of_maps() {
    let redis = Redis::start();
    let client = Client::builder(redis.url(), "example").call_limit(LIMIT).connect().unwrap();
    let task = Task::<HashMap<char, u32>>::new("count");
    let send = || {
        let payload = HashMap::from_iter(('a'..='z').zip(0..));
        let mut sent = task.prepare(&client).idempotency_key("letters", HOUR).send_many([payload]);
        sent.remove(0).unwrap().id().to_owned()
    };
    assert_eq!(send(), send());
}

#[test]
fn a_runners_client_cancels_a_task_in_a_further_queue() {
    let redis = Redis::start();
    let mail = Task::<String>::new("mail").queue("slow");
    let runner = TaskRunner::builder(redis.url(), "example")
        .add_queue(Queue::named("slow"))
        .call_limit(LIMIT)
        .task(&mail, |_, _| TaskResult::Ok(()))
        .start()
        .unwrap();
    let client = runner.client();
    let id = mail.dispatch_after(client, "ada", HOUR).unwrap().id().to_owned();
    assert!(client.inspector().task("slow", &id).unwrap().is_some());
    client.cancel(&id).unwrap();
    assert!(client.inspector().task("slow", &id).unwrap().is_none());
}
