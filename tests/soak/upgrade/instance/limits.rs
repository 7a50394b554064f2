//! Tasks with an order per key, and tasks with a concurrency and a rate limit.

use std::collections::HashMap;
use std::thread;
use std::time::Duration;

use taskrunner::runner::{Builder, Client, Context, Error, Task, TaskResult};

use super::log::log_task;
use super::{KEPT_FOR, Payload, new_payload};

pub(crate) const KINDS: [&str; 2] = ["ordered", "capped"];
/// How many `capped` tasks may run at once.
pub(crate) const CONCURRENCY: u32 = 2;

/// The key of an `ordered` task. All producers share the keys.
pub(crate) fn key(dispatched_at: Duration) -> u128 {
    dispatched_at.as_millis() % 3
}

pub(super) fn register(builder: Builder) -> Builder {
    builder.task(task("ordered"), run_limited).task(task("capped"), run_limited)
}

/// Dispatches a burst of each kind once the previous one has ended. So limits always hold tasks back, and a slow machine
/// builds up no backlog.
#[derive(Default)]
pub(super) struct Bursts {
    /// The id of each kind's last task, which leaves a result.
    last_ids: HashMap<&'static str, String>,
}

impl Bursts {
    pub(super) fn dispatch_if_done(&mut self, client: &Client) -> Result<(), Error> {
        for kind in KINDS {
            let is_done = match self.last_ids.get(kind) {
                Some(id) => client.result_json(id)?.is_some(),
                None => true,
            };
            if is_done {
                self.last_ids.insert(kind, dispatch_burst(client, kind)?);
            }
        }
        Ok(())
    }
}

/// Logs when the run begins and ends. Some first attempts fail.
pub(super) fn run_limited(context: &Context, payload: Payload) -> TaskResult {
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

fn task(kind: &str) -> Task<Payload> {
    let task = Task::new(kind).backoff(|_| Duration::from_millis(30));
    match kind {
        "ordered" => task.concurrency_by(1, |(_, at): &Payload| key(*at).to_string()),
        _ => task.concurrency(CONCURRENCY).rate_limit(100, Duration::from_secs(1)),
    }
}

/// Returns the id of the last task.
fn dispatch_burst(client: &Client, kind: &str) -> Result<String, Error> {
    let dispatch = |task: &Task<Payload>| {
        let payload = new_payload();
        task.dispatch(client, &payload).inspect(|_| log_task("dispatched", kind, payload))
    };
    for _ in 0..3 {
        dispatch(&task(kind))?;
    }
    dispatch(&task(kind).returning::<()>(KEPT_FOR))
}
