//! Batches whose members, follow-ups and final tasks have limits, so that one script writes both kinds of records.
//!
//! They run one at a time, and so make about the same calls in every run. The payloads are like those of the tour.

use std::time::Duration;

use harness::{BULK_CAP, CAP};
use taskrunner::runner::{Client, Context, Task, TaskResult, TaskRunner};

pub(super) fn run(url: &str) -> TaskResult {
    let client = Client::builder(url, "shop").call_limit(CAP).connect()?;
    end_waiting_members(&client)?;

    let mut builder = TaskRunner::builder(url, "shop").call_limit(CAP).workers(1).add_queue("second");
    for name in ["plain", "serial", "paired", "merged", "away"] {
        builder = builder.task(task(name), |context: &Context, payload: String| -> TaskResult {
            if let Some((_, child)) = payload.split_once(" then ") {
                for number in 1..=3 {
                    context.then(task(child), &format!("task-{child}child-{number}"))?;
                }
            }
            Ok(())
        });
    }
    let runner = builder.start()?;

    let families = [("plain", "serial"), ("serial", "away"), ("away", "paired")];
    for (number, (parent, child)) in families.into_iter().enumerate() {
        let mut batch = client.batch(task("serial"), &format!("task-final-{number}"))?;
        batch.add(task(parent), &format!("task-parent-{number} then {child}"))?;
        batch.seal()?;
        client.wait_for_batch(batch.id(), BULK_CAP)?.ok_or("a batch has not finished")?;
    }
    Ok(runner.stop(CAP)?)
}

fn task(name: &str) -> Task<String> {
    let task = Task::<String>::new(name);
    let key = |_: &String| "key".to_owned();
    match name {
        "serial" => task.concurrency(1),
        "paired" => task.concurrency_by(2, key).rate_limit_by(10, Duration::from_secs(1), key),
        // It still waits in every sample, so its timer can hold up a reset of the limits.
        "merged" => task.coalesce_by(key).debounce(BULK_CAP, BULK_CAP),
        "away" => task.queue("second"),
        _ => task,
    }
}

/// Finishes batches without a worker: by sealing, by cancelling a held-back member, and by replacing one.
fn end_waiting_members(client: &Client) -> TaskResult {
    // A payload of this size is stored apart from its task's record.
    let large = |payload: &str| format!("{payload:1100}");
    client.batch(task("serial"), "task-sealed-1")?.seal()?;
    for payload in ["task-large-0", "task-large-1"] {
        task("serial").dispatch(client, &large(payload))?;
    }

    let mut batch = client.batch(task("serial"), &large("task-large-2"))?;
    let id = batch.add(task("serial"), "task-cancelled-1")?;
    batch.seal()?;
    task("serial").cancel(client, &id)?;

    let mut batch = client.batch(task("serial"), "task-replaced-1")?;
    batch.add(task("merged"), "task-merged-1")?;
    batch.seal()?;
    // The second one takes the shortcut for a busy key.
    for _ in 0..2 {
        task("merged").dispatch(client, "task-merged-1")?;
    }
    Ok(())
}
