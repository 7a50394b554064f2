//! Signalling timeouts, and replacing the workers whose tasks ignore them.
//!
//! A thread cannot be killed, so a task is only asked to end. It is *overdue* if it still runs `OVERDUE_AFTER` after its
//! timeout or its cancellation. The pool then gets a *substitute*: an extra worker, until the task returns.

use std::sync::Arc;
use std::time::Duration;

use crate::base::{CallStage, Instant};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::shared::fetched::{FetchedEntry, TaskRun};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;
use crate::runner::worker::running::handler::Handler;
use crate::runner::worker::running::substitute_workers;

/// How often to check for tasks that do not end when they should.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How long a task may take to end after its timeout or its cancellation.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);

/// Asks the tasks that have timed out or were cancelled to end. Reports each overdue task once, and adjusts the number of
/// substitutes to the number of such tasks. Returns when to check again.
pub(super) fn end_overdue_tasks(instance: &Arc<Instance>) -> Result<Instant, Error> {
    let now = Instant::now();
    let timeouts = instance.handlers.values().filter_map(Handler::timeout);
    // A task that starts after this check must not time out before the next one.
    let mut next = now + timeouts.min().unwrap_or(Duration::MAX).min(CHECK_EVERY);
    let mut overdue = 0;

    for (queue, fetched) in instance.running() {
        let Some(run) = fetched.run() else { continue };
        let should_end_at = run.deadline().into_iter().chain(fetched.cancelled_at()).min();
        let Some(should_end_at) = should_end_at else { continue };
        if should_end_at > now {
            next = next.min(should_end_at);
            continue;
        }

        // Wakes the task if it sleeps on its context.
        run.end().set();
        if now < should_end_at + OVERDUE_AFTER {
            continue;
        }

        overdue += 1;
        let is_first_report = run.set_reported();
        if is_first_report {
            report_overdue(instance, queue, &fetched, run, now);
        }
    }

    substitute_workers(instance, overdue)?;
    Ok(next)
}

/// Reports a task that runs on after its timeout or its cancellation.
fn report_overdue(
    instance: &Instance,
    queue: &QueueState,
    fetched: &FetchedEntry,
    run: &TaskRun,
    now: Instant,
) {
    let why = match (fetched.cancelled_at(), run.timeout) {
        (None, Some(timeout)) => format!("its timeout is {timeout:?}"),
        _ => "it was cancelled".to_owned(),
    };
    let advice = run.call_stage().map_or(
        "let it use context.sleep() or is_cancelled(), or interruptible() around a blocking call",
        CallStage::explanation,
    );
    let what = format!(
        "{} still runs after {} s, although {why}; another worker takes its place until it returns; {advice}",
        fetched.describe(&run.task, &queue.store.name),
        now.saturating_duration_since(run.began).as_secs(),
    );
    instance.callbacks.report_of(Some(&run.task), Error::new(ErrorKind::Overrun, what));
}
