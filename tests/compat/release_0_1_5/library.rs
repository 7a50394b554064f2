//! A program gets its own errors back whole, and its delayed tasks stay unique during a deploy.

use std::sync::mpsc;
use std::time::Duration;

use taskrunner::election::{Elector, MemoryStore};
use taskrunner::runner::{Context, ErrorKind, Task, TaskResult, TaskRunner};

use crate::harness::{LIMIT, Redis, wait_until};

/// 0.1.4 kept only 10,000 characters.
fn long_text() -> String {
    "row is invalid; ".repeat(1000) + "giving up"
}

#[test]
fn a_jobs_long_error_reaches_on_error_whole() {
    let elector = Elector::builder(MemoryStore::new(), "example").ttl(LIMIT).start().unwrap();
    elector.wait_for_leadership(LIMIT).unwrap().fail(long_text());
    assert!(elector.on_error().recv_timeout(LIMIT).unwrap().to_string().contains(&long_text()));
}

#[test]
fn a_tasks_long_error_or_panic_reaches_on_failed_task_whole() {
    let redis = Redis::start();
    let (report, errors) = mpsc::channel();
    let runner = TaskRunner::builder(redis.url(), "example")
        .call_limit(LIMIT)
        .task(Task::new("import").retries(0), |_: &Context, panics: bool| {
            assert!(!panics, "{}", long_text());
            Err::<(), _>(long_text())
        })
        .on_failed_task(move |failed| report.send(failed.error().to_string()))
        .start()
        .unwrap();

    for panics in [false, true] {
        runner.dispatch("import", &panics).unwrap();
        assert!(errors.recv_timeout(LIMIT).unwrap().contains(&long_text()));
    }
}

#[test]
fn a_delayed_task_is_unique_although_the_leader_does_not_know_it() {
    let redis = Redis::start();
    let builder = || TaskRunner::builder(redis.url(), "example").call_limit(LIMIT);
    let old = builder().task("other", |_: &Context, (): ()| TaskResult::Ok(())).start().unwrap();
    wait_until(|| old.is_leader());

    let invoice = || Task::new("invoice").unique_by(10 * LIMIT, u32::to_string);
    let (report, repeats) = mpsc::channel();
    let repeat = move |context: &Context, number: u32| {
        report.send(invoice().dispatch(context.client(), &number).err().map(|error| error.kind()))
    };
    let new = builder().task(invoice(), repeat).start().unwrap();
    invoice().dispatch_after(new.client(), &1, Duration::ZERO).unwrap();
    assert_eq!(repeats.recv_timeout(LIMIT), Ok(Some(ErrorKind::Duplicate)));
}
