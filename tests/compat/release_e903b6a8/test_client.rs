//! A user's unit tests of a registration and of dispatches.

use taskrunner::runner::{ErrorKind, Task, TaskRunner, TestClient};

use super::HOUR;
use super::shop::succeed;

#[test]
fn a_test_runs_the_real_registration() {
    let client = TaskRunner::builder("unix:///dev/null/unused", "example")
        .on_dispatch(|task, headers| _ = headers.insert("span".into(), task.into()))
        .task("order", |context, order: u32| context.then(Task::<u32>::new("mail"), &order))
        .task("mail", succeed)
        .for_test()
        .unwrap();
    client.dispatch("order", &7).unwrap();
    assert_eq!(client.dispatched_headers("order")[0]["span"], "order");
    assert_eq!(client.run_all().unwrap(), 2);
    client.dispatch("unknown", &7).unwrap();
    assert_eq!(client.run_all().unwrap_err().kind(), ErrorKind::Permanent);
}

#[test]
fn a_test_client_applies_keys_and_hooks() {
    let client =
        TestClient::new().on_dispatch(|task, headers| _ = headers.insert("span".into(), task.into()));
    let (charge, sync) = (Task::<u32>::new("charge"), Task::new("sync").coalesce_by(|_: &u32| "acme".into()));
    for payload in [1, 2] {
        charge.prepare(&client).idempotency_key("order-1", HOUR).send(&payload).unwrap();
        sync.dispatch(&client, &payload).unwrap();
    }
    assert_eq!([&charge, &sync].map(|task| client.dispatched(task)), [[1], [2]]);
    assert_eq!(client.dispatched_headers(&charge)[0]["span"], "charge");
}
