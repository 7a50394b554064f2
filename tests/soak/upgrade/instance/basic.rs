//! Plain, unique, delayed, retried, requeued and expired tasks.

use std::thread;
use std::time::{Duration, SystemTime};

use taskrunner::runner::{Builder, Client, Context, DeadLetterFilter, Error, Retry, Task, TaskResult};

use super::log::{log, log_task, now};
use super::{Payload, new_payload};

pub(crate) const KINDS: [&str; 5] = ["plain", "unique", "delayed", "retried", "requeued"];

/// How long a task is delayed, waits for its retry, or keeps becoming a dead letter. An instance that stops therefore
/// always leaves some of each behind.
const DELAY: Duration = Duration::from_millis(500);

pub(super) fn register(mut builder: Builder) -> Builder {
    for kind in KINDS {
        builder = builder.task(task(kind), run);
    }
    builder.task(task("expired"), run_expired)
}

pub(super) fn dispatch(client: &Client) -> Result<(), Error> {
    for kind in KINDS {
        let payload = new_payload();
        if kind == "delayed" {
            task(kind).dispatch_after(client, &payload, DELAY)?;
        } else {
            task(kind).dispatch(client, &payload)?;
        }
        log_task("dispatched", kind, payload);
    }
    Ok(())
}

/// Neither of these two tasks may start.
pub(super) fn dispatch_expired(client: &Client) -> Result<(), Error> {
    let payload = new_payload();
    let expiry = SystemTime::now() - Duration::from_secs(3600);
    let expired = || task("expired").prepare(client).expires_at(expiry);
    expired().send(&payload)?;
    expired().delay(Duration::from_millis(50)).send(&payload)?;
    Ok(())
}

pub(super) fn requeue(operator: &Client) -> Result<(), Error> {
    operator.requeue(&DeadLetterFilter::all().task("requeued"))?;
    Ok(())
}

fn task(kind: &str) -> Task<Payload> {
    match kind {
        "unique" => Task::new(kind).unique_by(Duration::from_secs(60), |payload| format!("{payload:?}")),
        _ => Task::new(kind).backoff(|_| DELAY),
    }
}

fn run(context: &Context, payload: Payload) -> TaskResult {
    // Long enough for a stop or a kill to find tasks running.
    thread::sleep(Duration::from_millis(5));
    match context.task() {
        "retried" if context.attempt() == 1 => return Err("planned failure".into()),
        "requeued" if now() < payload.1 + DELAY => return Err(Retry::never("planned failure").into()),
        kind => log_task("finished", kind, payload),
    }
    Ok(())
}

/// A task that a killed instance had fetched may have started, so it may run again.
fn run_expired(context: &Context, payload: Payload) -> TaskResult {
    if context.attempt() == 1 {
        log(format!("wrong start after the expiry: {payload:?}"));
    }
    Ok(())
}
