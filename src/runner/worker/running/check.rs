//! A worker's first step: deciding whether an entry's task runs. A plain task's first delivery usually needs no call to the server.
//!
//! A *crash* is an attempt that ended without a result, usually because its process died. A task is *given up* once it has
//! failed for good. To *hand back* an entry is to offer it to the group again, without counting this delivery.
//!
//! Each delivery or heartbeat *confirms*, for a limited time, that this instance holds a batch of fetched entries. An entry
//! that it has lost to another instance is *withdrawn*, so that no worker here starts it.

use std::sync::Arc;

use super::admission::{FAILURE_PAUSE, LimitCheck, check_limits, hand_back_unchecked};
use super::crashes::{CrashCheck, check_suspect, count_start, limits_of};
use super::expiry::{Expiry, check_expiry};
use super::handler::Handler;
use super::held_task::{HeldTask, TaskFailure};
use super::owed_lock::check_owed_lock;
use crate::base::text::counted;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{Counts, Entry, FailureKind, TaskMessage, belongs_to_other_group};
use crate::runner::shared::fetched::{EntryBatch, FetchedEntry};
use crate::runner::text::NOT_REGISTERED;
use crate::runner::worker::holding::confirm::confirm_batch;
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// Whether this instance should process an entry, whatever its task is.
pub(super) enum DeliveryCheck {
    /// This instance holds the entry, and goes on to check its task.
    Held(FetchedEntry),
    /// The entry is meant for another group that reads the same stream.
    OtherGroup(FetchedEntry),
    /// The queue is paused, or the server did not confirm that this instance still holds the entry.
    HandBack(FetchedEntry),
    /// While the entry waited for a worker, it was handed back or another instance took it over.
    Withdrawn,
}

/// Whether a task runs.
pub(super) enum Verdict<'a> {
    Run(RunnableTask<'a>),
    Cancelled,
    /// It has missed its deadline to start.
    Expired,
    /// It fails without running.
    Fail(TaskFailure<'a>),
    /// A check has already settled the entry, or found that this instance no longer holds it.
    Done,
}

/// The parts of a task that has passed every check.
pub(super) struct RunnableTask<'a> {
    pub(super) handler: &'a Handler,
    pub(super) message: &'a TaskMessage<'a>,
    pub(super) counts: Counts,
}

/// Marks an entry as running, and checks that it is this instance's to run.
pub(super) fn check_delivery(
    instance: &Instance,
    queue: &QueueState,
    batch: &Arc<EntryBatch>,
    index: usize,
) -> DeliveryCheck {
    // This comes first, since it withdraws the entries that this instance has lost.
    let is_confirmed = ensure_confirmed(instance, queue, batch);
    if !batch.begin(index) {
        return DeliveryCheck::Withdrawn;
    }

    // `fetched` keeps the batch alive, and so the entry's heartbeats. Without them, another instance would run it again.
    let fetched = FetchedEntry { batch: Arc::clone(batch), index };
    let store = &queue.store;
    if belongs_to_other_group(fetched.entry(), &store.keys.group, store.options.delete_on_ack) {
        DeliveryCheck::OtherGroup(fetched)
    } else if queue.intake.is_paused() || !is_confirmed {
        DeliveryCheck::HandBack(fetched)
    } else {
        DeliveryCheck::Held(fetched)
    }
}

/// Asks the server which of a batch's entries this instance still holds, unless its last answer is still valid.
///
/// Returns false only if that call fails. An entry that turns out to be lost is withdrawn from the batch instead.
fn ensure_confirmed(instance: &Instance, queue: &QueueState, batch: &EntryBatch) -> bool {
    if queue.is_confirmed(batch) {
        return true;
    }

    if let Err(error) = confirm_batch(instance, queue, batch, instance.settings.call_limit) {
        instance.report_unless(&instance.exiting, error);
        // The entry is handed back next, and must not return in a tight loop.
        instance.stopping.wait(FAILURE_PAUSE);
        return false;
    }
    true
}

/// Reads the task message in an entry. The error says why it has no valid one.
pub(super) fn parse_message(entry: &Entry) -> Result<TaskMessage<'_>, String> {
    match entry.message() {
        Some(field) => TaskMessage::parse(field),
        None => Err("it has no field payload".to_owned()),
    }
}

/// Finds the handler and the retry limits for an entry's message.
///
/// Near a crashing task's last attempt, this asks the server whether its crashes may be another task's fault.
pub(super) fn look_up_task<'a>(
    instance: &'a Arc<Instance>,
    queue: &'a QueueState,
    fetched: FetchedEntry,
    message: &'a Result<TaskMessage<'a>, String>,
    work: fn(&Arc<Instance>),
) -> HeldTask<'a> {
    let message = message.as_ref();
    let handler = message.ok().and_then(|message| instance.handlers.get(&*message.task_name));
    let retries = handler.zip(message.ok()).map_or(0, |(handler, message)| handler.retries_of(message));
    let retry_limits = limits_of(instance, queue, fetched.entry(), retries);
    HeldTask { instance, queue, fetched, message, handler, retry_limits, work }
}

/// Decides whether a task runs, by its earlier crashes, its expiry, its lock, its limits, and whether this instance can run
/// it. Some checks write to the server. The caller settles the entry, unless the verdict is `Done`.
///
/// A cancellation takes precedence over an expiry or a failure, even if it arrives during the checks.
pub(super) fn check_task<'a>(task: &HeldTask<'a>) -> Verdict<'a> {
    let HeldTask { instance, queue, fetched, .. } = task;
    let is_redelivered = task.entry().deliveries > 1;

    // Tasks that may have crashed their earlier instances start one by one, so that the next crash points to one of them.
    if is_redelivered
        && task.handler.is_some()
        && check_suspect(instance, queue, fetched, task.retry_limits) == CrashCheck::Done
    {
        return Verdict::Done;
    }

    // The server counts most deliveries at the fetch. A redelivery, or that of a task that can expire, counts only now,
    // so that a crash is not blamed on a task that was still waiting for a worker.
    let deadline = task.start_deadline();
    if (is_redelivered || deadline.is_some()) && count_start(instance, queue, fetched) == CrashCheck::Done {
        return Verdict::Done;
    }

    if let Some(deadline) = deadline {
        match check_expiry(task, deadline) {
            Ok(Expiry::MayRun) => {}
            Ok(Expiry::Expired | Expiry::InDoubt) if task.is_cancelled() => return Verdict::Cancelled,
            Ok(Expiry::Expired) => return Verdict::Expired,
            Ok(Expiry::InDoubt) => return Verdict::Fail(expiry_in_doubt(task)),
            Err(error) => {
                hand_back_unchecked(task, error);
                return Verdict::Done;
            }
        }
    }

    // A unique task may have entered the stream without its lock, and must take that first.
    if let Some(verdict) = check_owed_lock(task) {
        return verdict;
    }

    match check_limits(task) {
        LimitCheck::Done => Verdict::Done,
        LimitCheck::Cancelled => Verdict::Cancelled,
        LimitCheck::Passed | LimitCheck::Failed(_) if task.is_cancelled() => Verdict::Cancelled,
        LimitCheck::Failed(failure) => Verdict::Fail(failure),
        LimitCheck::Passed => check_runnable(task),
    }
}

/// Lets a task run, unless it was given up before, has an invalid message or no handler, or has crashed too often.
fn check_runnable<'a>(task: &HeldTask<'a>) -> Verdict<'a> {
    let counts = task.entry().counts();
    // A task that was given up comes back only for another try of the callback for failed tasks.
    if let Some(given_up) = &counts.given_up {
        return Verdict::Fail(TaskFailure::permanent(given_up.error()));
    }

    let message = match task.message {
        Ok(message) => message,
        Err(why) => {
            task.count_rejected();
            return Verdict::Fail(invalid_message(task, why));
        }
    };
    let Some(handler) = task.handler else {
        task.count_rejected();
        return Verdict::Fail(unknown_task(task, &message.task_name));
    };

    // Crashes have used up its attempts. It is spared if they may have been another task's fault.
    if counts.attempts > task.retry_limits.last_attempt() && !task.retry_limits.is_spared {
        return Verdict::Fail(too_many_crashes(task, handler.task.name(), &counts));
    }
    Verdict::Run(RunnableTask { handler, message, counts })
}

/// The failure of a late task that may have started before a crash, and so must neither run nor be dropped as expired.
fn expiry_in_doubt(task: &HeldTask<'_>) -> TaskFailure<'static> {
    let what = format!(
        "task {:?} ({}) is past its expiry, but may have started on an instance that is gone; a requeue runs it late",
        task.name(),
        task.full_id(),
    );
    TaskFailure::permanent(Error::new(ErrorKind::Failed, what))
}

fn invalid_message(task: &HeldTask<'_>, why: &str) -> TaskFailure<'static> {
    let what = format!("could not read the entry {}: {why}", task.full_id());
    TaskFailure::permanent(Error::new(ErrorKind::Payload, what))
}

/// The failure of a task without a handler here. It is given up only once it has waited for an instance that has one.
fn unknown_task<'a>(task: &HeldTask<'_>, name: &'a str) -> TaskFailure<'a> {
    let id = task.full_id();
    let what = format!("entry {id} needs task {name:?}, {NOT_REGISTERED}");
    TaskFailure {
        kind: FailureKind::UnknownTask { name, has_waited: task.entry().has_waited },
        error: Error::new(ErrorKind::UnknownTask, what),
    }
}

fn too_many_crashes(task: &HeldTask<'_>, name: &str, counts: &Counts) -> TaskFailure<'static> {
    let what = format!(
        "task {name:?} ({}) was delivered {} times and is given up, because {} ended without a result; check \
         whether it crashes its process",
        task.full_id(),
        counts.attempts,
        counted(counts.crashes, "attempt"),
    );
    TaskFailure::permanent(Error::new(ErrorKind::Failed, what))
}
