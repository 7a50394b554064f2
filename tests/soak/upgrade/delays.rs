//! Delayed follow-ups and batch members during a rollback to a release that does not know them.

use std::time::Duration;

use harness::{CAP, Server, wait_until};
use taskrunner::runner::{Client, Context, Error, Queue, Task, TaskResult, TaskRunner, TaskState};

use super::fleet::MixedGroup;
use super::ledger::Build;
use super::{GROUP, create_users, format, is_skipped_unless};

const HOUR: Duration = Duration::from_secs(3600);
const SET: &str = "shop:other:workflow-delayed:shop";

#[test]
fn they_wait_for_this_build_and_are_then_counted() -> TaskResult {
    if is_skipped_unless(format() == 3) {
        return Ok(());
    }
    let server = Server::start();
    create_users(&server, "");
    let client = Client::builder(server.url(), GROUP).queue(Queue::named("other")).connect()?;
    let (first, unique) = (Task::<()>::new("first"), Task::<()>::new("once").unique(HOUR));
    let start = || {
        let (builder, next) =
            (TaskRunner::builder(server.url(), GROUP).queue(Queue::named("other")), unique.clone());
        let builder = builder.task(&first, move |context: &Context, ()| context.then_after(&next, &(), HOUR));
        builder.task(&unique, |_: &Context, ()| Ok::<_, Error>(())).start()
    };
    let mut batch = client.batch(Task::<()>::new("end"), &())?;
    batch.add(&first, &())?;
    batch.add_after(&unique, &(), HOUR)?;
    batch.seal()?;
    let runner = start()?;
    wait_until(|| server.command(&["ZCARD", SET]).int() == 2);
    runner.stop(CAP)?;

    // Both are due, and are duplicates, which the release would drop without counting them.
    server.command(&["ZUNIONSTORE", SET, "1", SET, "WEIGHTS", "0"]);
    server.command(&["SET", "taskrunner:unique:once", "another task"]);
    Task::<()>::new("marker").prepare(&client).header("a", "b").delay(Duration::ZERO).send(&())?;
    let mut fleet = MixedGroup::new(&server.url());
    fleet.add(Build::Released);
    fleet.wait(|_| {
        client.stats().is_ok_and(|stats| stats.delayed == 2).then_some(()).ok_or("the marker is not moved")
    });
    fleet.stop_oldest();
    let info = client.batch_info(batch.id())?.ok_or("the batch is gone")?;
    assert_eq!((info.succeeded, info.cancelled, info.is_finished), (1, 0, false));
    client.inspector().purge("other", &[TaskState::Waiting, TaskState::Unhandled], drop)?;

    let _runner = start()?;
    let info = client.wait_for_batch(batch.id(), CAP)?.ok_or("the batch does not finish")?;
    assert_eq!((info.succeeded, info.cancelled), (1, 2));
    Ok(())
}
