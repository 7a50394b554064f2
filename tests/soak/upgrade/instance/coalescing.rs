//! Coalescing and debounced tasks, and a task whose dead letter a success supersedes.

use std::time::Duration;

use taskrunner::runner::{Builder, Client, Context, Error, Retry, Task, TaskResult};

use super::limits::run_limited;
use super::log::log_task;
use super::{Payload, new_payload, period_start};

pub(crate) const KINDS: [&str; 2] = ["coalesced", "debounced"];
pub(crate) const QUIET: Duration = Duration::from_millis(200);

/// Its payload is its key, and whether it succeeds.
pub(crate) fn correction() -> Task<(String, bool)> {
    Task::new("correction").coalesce_by(|(key, _): &(String, bool)| key.clone())
}

pub(super) fn register(mut builder: Builder) -> Builder {
    for kind in KINDS {
        builder = builder.task(task(kind), run_limited);
    }
    builder.task(correction(), run_correction)
}

pub(super) fn dispatch(client: &Client) -> Result<(), Error> {
    for kind in KINDS.repeat(2) {
        let payload = new_payload();
        task(kind).dispatch(client, &payload)?;
        log_task("dispatched", kind, payload);
    }
    Ok(())
}

fn task(kind: &str) -> Task<Payload> {
    let task = Task::new(kind)
        .backoff(|_| Duration::from_millis(50))
        .coalesce_by(|(_, at): &Payload| period_start(*at).as_millis().to_string());
    match kind {
        "debounced" => task.debounce(QUIET, 2 * QUIET),
        _ => task,
    }
}

fn run_correction(_: &Context, (_, succeeds): (String, bool)) -> TaskResult {
    if succeeds { Ok(()) } else { Err(Retry::never("planned failure").into()) }
}
