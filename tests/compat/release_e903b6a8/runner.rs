//! Programs that avoid repeated work, delay the steps of a workflow and cap a queue.

use std::time::SystemTime;

use crossbeam_channel::unbounded;
use serde_json::json;
use taskrunner::runner::{Client, Completion, Context, HistorySpan, Queue, Task, TaskQuery, TaskState};

use super::shop::{Shop, fail, find, instance, producer, succeed};
use super::{HOUR, MOMENT};
use crate::harness::{LIMIT, NUMBER, Redis, wait_for, wait_until};

#[test]
fn a_repeat_with_an_idempotency_key_adds_nothing() {
    let redis = Redis::start();
    let client = producer(&redis);
    let send = |key: &str| client.prepare("mail").idempotency_key(key, HOUR).send(&7).unwrap();
    let [first, again, other] = ["order-1", "order-1", "order-2"].map(send);
    assert!(first.id() == again.id() && first.id() != other.id());
    assert_eq!(find(&client, first.id()).idempotency_key.as_deref(), Some("order-1"));
    assert_eq!(client.stats().unwrap().waiting, 2);
}

#[test]
fn a_dispatch_replaces_the_waiting_task_of_its_key() {
    let redis = Redis::start();
    let (client, sync) = (producer(&redis), Task::new("sync").coalesce_by(|_: &u32| "acme".to_owned()));
    let sync = sync.returning::<u32>(HOUR);
    let sent = [1, 2].map(|version| sync.prepare(&client).send(&version).unwrap());
    let _runner = instance(&redis).task_with_result(&sync, echo).start().unwrap();
    let ends = sent.map(|sent| sync.wait_for(&client, &sent, LIMIT).unwrap());
    assert_eq!(ends, [Some(Completion::Cancelled), Some(Completion::Succeeded(2))]);
}

#[test]
fn a_debounce_is_a_limit() {
    let shop = Shop::open();
    assert_eq!(find(shop.runner.client(), &shop.debounced).state, TaskState::Limited);
    let limit = shop.runner.stats().unwrap().limits.into_iter().find(|it| it.coalesces).unwrap();
    assert_eq!((limit.kind(), limit.debounce), ("coalesce_by", Some((HOUR, 2 * HOUR))));
}

#[test]
fn a_task_that_starts_too_late_ends_as_cancelled() {
    let redis = Redis::start();
    let (client, code) = (producer(&redis), Task::<u32>::new("code").returning::<u32>(HOUR));
    let sent = [SystemTime::now() - HOUR, SystemTime::now() + HOUR]
        .map(|time| code.prepare(&client).queue("bulk").expires_at(time).send(&7).unwrap());
    let _runner = instance(&redis).add_queue("bulk").task_with_result(&code, echo).start().unwrap();
    let ends = sent.map(|sent| code.wait_for(&client, &sent, LIMIT).unwrap());
    assert_eq!(ends, [Some(Completion::Cancelled), Some(Completion::Succeeded(7))]);
}

#[test]
fn a_hook_sets_headers() {
    let redis = Redis::start();
    let client = Client::builder(redis.url(), "example").task("mail").call_limit(LIMIT);
    let client = client.on_dispatch(|task, headers| _ = headers.insert("span".into(), task.into()));
    let client = client.connect().unwrap();
    assert_eq!(find(&client, &client.dispatch("mail", &7).unwrap()).headers["span"], "mail");
}

#[test]
fn a_handler_knows_its_last_attempt() {
    let (redis, (sender, attempts)) = (Redis::start(), unbounded());
    let runner =
        instance(&redis).task(Task::new("mail").retries(1).backoff(|_| MOMENT), move |context, it| {
            _ = sender.send(context.is_last_attempt());
            fail(context, it)
        });
    let runner = runner.start().unwrap();
    runner.dispatch("mail", &7).unwrap();
    assert_eq!([(); 2].map(|()| attempts.recv_timeout(LIMIT).unwrap()), [false, true]);
}

#[test]
fn follow_ups_and_batch_members_can_be_delayed() {
    let (redis, remind) = (Redis::start(), || Task::<u32>::new("remind"));
    let runner = instance(&redis)
        .task("order", move |context, order: u32| context.then_after(remind(), &order, HOUR))
        .task(remind(), succeed)
        .start()
        .unwrap();
    let mut batch = runner.client().batch(remind(), &1).unwrap();
    batch.add_after(remind(), &2, HOUR).unwrap();
    batch.seal().unwrap();
    runner.dispatch("order", &3).unwrap();
    let delayed = || runner.client().inspector().list("queue", &TaskQuery::new(TaskState::Delayed)).unwrap();
    let later = Some(SystemTime::now() + HOUR / 2);
    wait_until(|| delayed().tasks.iter().filter(|task| task.due > later).count() == 2);
}

#[test]
fn a_capped_queue_leaves_workers_for_the_others() {
    let (redis, (sender, starts)) = (Redis::start(), unbounded());
    let client = producer(&redis);
    for _ in 0..2 {
        client.prepare("mail").queue("bulk").send(&7).unwrap();
    }
    let _runner = instance(&redis)
        .workers(2)
        .add_queue(Queue::from("bulk").reclaim_delay(HOUR).max_workers(1))
        .task("mail", move |context, _: u32| {
            _ = sender.send(context.queue().to_owned());
            context.sleep(HOUR)
        })
        .start()
        .unwrap();
    assert_eq!(starts.recv_timeout(LIMIT).unwrap(), "bulk");
    client.dispatch("mail", &7).unwrap();
    assert_eq!(starts.recv_timeout(LIMIT).unwrap(), "queue");
}

#[test]
fn an_instance_reports_its_runs() {
    let redis = Redis::start();
    let runner = instance(&redis).task("hold", |context, _: u32| context.sleep(HOUR)).task("mail", succeed);
    let runner = runner.start().unwrap();
    let [id, _] = ["hold", "mail"].map(|task| runner.dispatch(task, &7).unwrap());
    wait_for(|| find(runner.client(), &id).started);
    redis.shows("queue workers --group example", json!({"running": [{"id": id, "started_us": NUMBER}]}));
    let history = || runner.client().history(HistorySpan::Hour).unwrap();
    let mail = wait_for(|| history().tasks.into_iter().find(|it| it.task == "mail" && it.succeeded == 1));
    assert!(mail.failed == 0 && mail.last_success.is_some());
}

#[test]
fn only_a_task_with_an_error_has_a_pattern() {
    let shop = Shop::open();
    let pattern = |id| find(shop.runner.client(), id).error_pattern();
    assert!(pattern(&shop.failing).unwrap().contains("on purpose") && pattern(&shop.debounced).is_none());
}

#[test]
fn a_hand_over_enqueues_the_stranded_tasks_that_are_due() {
    let redis = Redis::start();
    let client = producer(&redis);
    // A header hides a delayed task from older releases.
    let [due, later] = [MOMENT, HOUR]
        .map(|delay| client.prepare("mail").header("tenant", "acme").delay(delay).send(&7).unwrap());
    wait_until(|| client.inspector().hand_over("queue").unwrap() == 1);
    assert_eq!([due, later].map(|it| find(&client, it.id()).state), [TaskState::Waiting, TaskState::Delayed]);
}

fn echo(_: &Context, payload: u32) -> Result<u32, String> {
    Ok(payload)
}
