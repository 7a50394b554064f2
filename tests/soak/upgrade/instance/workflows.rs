//! Batches, follow-ups, checkpoints and results. All tasks of a batch have the same payload.

use std::time::Duration;

use taskrunner::runner::{
    Builder, Client, Completion, Context, Error, Retry, Task, TaskResult, TaskWithResult,
};

use super::limits::run_limited;
use super::log::{log, log_task};
use super::{KEPT_FOR, Payload, new_payload};

#[cfg(test)]
pub(crate) const KINDS: [&str; 8] =
    ["member", "follow-up", "import", "final", "reader", "late-member", "late-follow-up", "late-final"];
const PAGES: u32 = 4;
/// The delay of the late member, and of its follow-up.
const DELAY: Duration = Duration::from_millis(50);

pub(super) fn register(builder: Builder) -> Builder {
    builder
        .task(task("member"), run_member)
        .task(task("follow-up"), run_limited)
        .task(task("import"), run_import)
        .task_with_result(final_task(), run_final)
        .task(reader(), run_reader)
        .task(task("late-member"), run_late_member)
        .task(task("late-follow-up"), run_late_follow_up)
        .task(task("late-final"), run_late_final)
}

/// Dispatches a batch once the previous one has ended, so that a slow machine builds up no backlog.
#[derive(Default)]
pub(super) struct Batches {
    last_id: Option<String>,
}

impl Batches {
    pub(super) fn dispatch_if_done(&mut self, client: &Client) -> Result<(), Error> {
        if let Some(id) = &self.last_id
            && client.batch_info(id)?.is_some_and(|batch| !batch.is_finished)
        {
            return Ok(());
        }

        let payload = new_payload();
        let mut batch = client.batch(final_task(), &payload)?;
        for kind in ["member", "import"] {
            batch.add(task(kind), &payload)?;
        }
        batch.seal()?;
        for kind in ["member", "import", "final"] {
            log_task("dispatched", kind, payload);
        }
        self.last_id = Some(batch.id().to_owned());
        Ok(())
    }
}

pub(super) fn dispatch_delayed_batch(client: &Client) -> Result<(), Error> {
    let payload = new_payload();
    let mut batch = client.batch(task("late-final"), &payload)?;
    batch.add_after(task("late-member"), &payload, DELAY)?;
    batch.seal()?;
    for kind in ["late-member", "late-final"] {
        log_task("dispatched", kind, payload);
    }
    Ok(())
}

fn task(kind: &str) -> Task<Payload> {
    let task = Task::new(kind).backoff(|_| Duration::from_millis(30));
    // A task of another queue and its count go through an outbox.
    match kind {
        "follow-up" => task.queue("other").concurrency(3),
        "late-follow-up" => task.queue("other"),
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

fn run_member(context: &Context, payload: Payload) -> TaskResult {
    context.then(task("follow-up"), &payload)?;
    log_task("dispatched", "follow-up", payload);
    log_task("finished", "member", payload);
    Ok(())
}

/// Does one page in each run, so that its checkpoint passes from instance to instance.
fn run_import(context: &Context, payload: Payload) -> TaskResult {
    let log_page = |page: u32| log_task("page", &page.to_string(), payload);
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
    check_counts(context, &["member", "follow-up", "import"]);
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

fn run_late_member(context: &Context, payload: Payload) -> TaskResult {
    context.then_after(task("late-follow-up"), &payload, DELAY)?;
    log_task("dispatched", "late-follow-up", payload);
    log_task("finished", "late-member", payload);
    Ok(())
}

fn run_late_follow_up(_: &Context, payload: Payload) -> TaskResult {
    log_task("finished", "late-follow-up", payload);
    Ok(())
}

fn run_late_final(context: &Context, payload: Payload) -> TaskResult {
    check_counts(context, &["late-member", "late-follow-up"]);
    log_task("finished", "late-final", payload);
    Ok(())
}

/// The batch of this final task must have counted one success for each of these kinds, and nothing else.
fn check_counts(context: &Context, kinds: &[&str]) {
    let count = kinds.len() as u64;
    let batch = context.finished_batch();
    if batch.as_ref().is_none_or(|batch| (batch.total, batch.succeeded) != (Some(count), count)) {
        log(format!("wrong counts: {batch:?}"));
    }
}
