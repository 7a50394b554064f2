//! Finished tasks, in a program, on the command line and in the dashboard.

use std::time::SystemTime;

use serde_json::json;
use taskrunner::runner::{
    Context, FinalState, HistorySpan, ProblemKind, Queue, Retention, Task, TaskResult, TaskRunner,
};

use super::{HOUR, MOMENT};
use crate::harness::{Browser, LIMIT, NUMBER, Redis, http_address, wait_for, wait_until};

fn succeed(_: &Context, _: String) -> TaskResult {
    Ok(())
}

#[test]
fn variants_keep_their_names_and_their_numbers() {
    use FinalState::{Cancelled, Expired, Replaced, Succeeded};
    let states =
        [(Succeeded, "succeeded"), (Cancelled, "cancelled"), (Replaced, "replaced"), (Expired, "expired")];
    for (number, (state, name)) in states.into_iter().enumerate() {
        assert_eq!((state as usize, state.as_str(), &*state.to_string()), (number, name, name));
    }
    let kinds = [ProblemKind::Expiring, ProblemKind::FailingShards];
    assert_eq!(kinds.map(|kind| (kind as usize, kind.as_str())), [(23, "expiring"), (24, "failing_shards")]);
}

#[test]
fn a_queue_keeps_what_became_of_each_task() {
    let redis = Redis::start();
    let mail = Task::<String>::new("mail");
    let index = Task::new("index").coalesce_by(String::clone).debounce(HOUR, 2 * HOUR);
    let runner = TaskRunner::builder(redis.url(), "example")
        .queue(Queue::default().reclaim_delay(HOUR).keep_finished(Retention::unlimited().max_age(HOUR)))
        .host("web-1")
        .call_limit(LIMIT)
        .election(|it| it.ttl(HOUR).wait(MOMENT).grace_period(LIMIT))
        .task(&mail, succeed)
        .task(&index, succeed)
        .start()
        .unwrap();
    let client = runner.client();
    let state = |id: &str| wait_for(|| client.inspector().finished("queue", id).unwrap()).state;

    let id = mail.dispatch(client, "ada.lovelace").unwrap();
    assert_eq!(state(&id), FinalState::Succeeded);
    let late = mail.prepare(client).expires_at(SystemTime::now() - HOUR).send("late").unwrap();
    assert_eq!(state(late.id()), FinalState::Expired);
    let [older, newer] = [(); 2].map(|()| index.dispatch(client, "key").unwrap());
    assert_eq!(state(&older), FinalState::Replaced);
    client.cancel(&newer).unwrap();
    assert_eq!(state(&newer), FinalState::Cancelled);

    let task = json!({
        "queue": "queue", "id": id, "state": "succeeded", "task": "mail", "attempts": 1, "host": "web-1",
        "dispatched_us": NUMBER, "started_us": NUMBER, "finished_us": NUMBER,
        "error": null, "payload": "ada.lovelace", "result": null,
    });
    redis.shows(&format!("queue show {id} --group example"), task);
    let address = http_address();
    let _dashboard = redis.cli(format!("dashboard --listen {address}")).spawn();
    Browser::new(&address).sees(&format!("task?group=example&queue=queue&id={id}"), 200, "ada.lovelace");

    wait_until(|| {
        let tasks = client.history(HistorySpan::Hour).unwrap().tasks;
        tasks.iter().map(|it| (&*it.task, it.expired, it.replaced)).eq([("index", 0, 1), ("mail", 1, 0)])
    });
}
