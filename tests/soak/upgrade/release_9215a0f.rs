//! The basic instance, with limits and workflows.

use std::error::Error as StdError;
use std::time::Duration;
use std::{process, thread};

use taskrunner::runner::{
    Builder, Client, Completion, Context, Error, Queue, Retry, Task, TaskResult, TaskWithResult,
};

use super::release_4f39bc6;
use super::release_4f39bc6::{Payload, RECLAIM_DELAY, log, log_task, now};

pub(crate) const KINDS: [&str; 7] = ["ordered", "capped", "member", "follow-up", "import", "final", "reader"];
/// How many `capped` tasks may run at once.
pub(crate) const CONCURRENCY: u32 = 2;
const PAGES: u32 = 4;
const KEPT_FOR: Duration = Duration::from_secs(600);

pub(crate) fn main() -> Result<(), Box<dyn StdError>> {
    main_with(|builder| builder, |_| Ok(()))
}

/// Each kind of work is dispatched again once its last round has ended. So limits always hold tasks back, and a slow
/// machine builds up no backlog.
pub(crate) fn main_with(
    extend: impl FnOnce(Builder) -> Builder,
    mut produce: impl FnMut(&Client) -> Result<(), Error>,
) -> Result<(), Box<dyn StdError>> {
    let (mut bursts, mut batch) = ([("ordered", None::<String>), ("capped", None)], None::<String>);
    let register = |builder| extend(register(builder));
    release_4f39bc6::main_with(register, move |client| {
        for (kind, last) in &mut bursts {
            if last.as_ref().map_or(Ok(true), |id| client.result_json(id).map(|result| result.is_some()))? {
                *last = Some(dispatch_burst(client, kind)?);
            }
        }
        let unfinished = batch.as_ref().map(|id| client.batch_info(id)).transpose()?.flatten();
        if unfinished.is_none_or(|batch| batch.is_finished) {
            batch = Some(dispatch_batch(client)?);
        }
        produce(client)
    })
}

/// The key of an `ordered` task. All producers share the keys.
pub(crate) fn key(dispatched_at: Duration) -> u128 {
    dispatched_at.as_millis() % 3
}

fn register(builder: Builder) -> Builder {
    builder
        .add_queue(Queue::named("other").reclaim_delay(RECLAIM_DELAY))
        .task(task("ordered"), run_limited)
        .task(task("capped"), run_limited)
        .task(task("member"), run_member)
        .task(task("follow-up"), run_limited)
        .task(task("import"), run_import)
        .task_with_result(final_task(), run_final)
        .task(reader(), run_reader)
}

fn task(kind: &str) -> Task<Payload> {
    let task = Task::new(kind).backoff(|_| Duration::from_millis(30));
    match kind {
        "ordered" => task.concurrency_by(1, |(_, at): &Payload| key(*at).to_string()),
        "capped" => task.concurrency(CONCURRENCY).rate_limit(100, Duration::from_secs(1)),
        // It and its count go through an outbox.
        "follow-up" => task.queue("other").concurrency(3),
        _ => task,
    }
}

fn final_task() -> TaskWithResult<Payload, Payload> {
    task("final").returning(KEPT_FOR)
}

/// Its payload has the id of a final task.
fn reader() -> Task<(Payload, String)> {
    Task::new("reader")
}

/// Returns the id of the last task, which leaves a result.
fn dispatch_burst(client: &Client, kind: &str) -> Result<String, Error> {
    let dispatch = |task: &Task<Payload>| {
        let payload = (process::id(), now());
        task.dispatch(client, &payload).inspect(|_| log_task("dispatched", kind, payload))
    };
    for _ in 0..3 {
        dispatch(&task(kind))?;
    }
    dispatch(&task(kind).returning::<()>(KEPT_FOR))
}

/// All tasks of a batch have the same payload. Returns the batch's id.
fn dispatch_batch(client: &Client) -> Result<String, Error> {
    let payload = (process::id(), now());
    let mut batch = client.batch(final_task(), &payload)?;
    for kind in ["member", "import"] {
        batch.add(task(kind), &payload)?;
    }
    batch.seal()?;
    for kind in ["member", "import", "final"] {
        log_task("dispatched", kind, payload);
    }
    Ok(batch.id().to_owned())
}

pub(crate) fn run_limited(context: &Context, payload: Payload) -> TaskResult {
    log_task("began", context.task(), payload);
    // Long enough for a stop or a kill to find one running.
    thread::sleep(Duration::from_millis(20));
    if context.attempt() == 1 && payload.1.as_micros().is_multiple_of(8) {
        log_task("failed", context.task(), payload);
        return Err("planned failure".into());
    }
    log_task("finished", context.task(), payload);
    Ok(())
}

fn run_member(context: &Context, payload: Payload) -> TaskResult {
    context.then(task("follow-up"), &payload)?;
    log_task("dispatched", "follow-up", payload);
    log_task("finished", "member", payload);
    Ok(())
}

/// Does one page in each run, so that its checkpoint passes from instance to instance.
fn run_import(context: &Context, payload @ (process, at): Payload) -> TaskResult {
    let log_page = |page| log(format!("page {page} {process}-{} {}", at.as_nanos(), now().as_nanos()));
    let page = context.checkpoint()?.unwrap_or(0);
    log_page(page);
    if page == PAGES {
        log_task("finished", "import", payload);
        return Ok(());
    }
    context.save_checkpoint(&(page + 1))?;
    log_page(page + 1);
    Err(Retry::postpone(Duration::from_millis(10)).into())
}

fn run_final(context: &Context, payload: Payload) -> Result<Payload, Error> {
    log_task("began", "final", payload);
    let batch = context.finished_batch();
    if batch.as_ref().is_none_or(|batch| (batch.total, batch.succeeded) != (Some(3), 3)) {
        log(format!("wrong counts: {batch:?}"));
    }
    context.then(reader(), &(payload, context.id().to_owned()))?;
    log_task("dispatched", "reader", payload);
    log_task("finished", "final", payload);
    Ok(payload)
}

/// The script that enqueued this task has also stored the result.
fn run_reader(context: &Context, (payload, id): (Payload, String)) -> TaskResult {
    match final_task().wait(context.client(), &id, Duration::ZERO)? {
        Some(Completion::Succeeded(result)) if result == payload => log_task("finished", "reader", payload),
        result => log(format!("wrong result of {id}: {result:?}")),
    }
    Ok(())
}
