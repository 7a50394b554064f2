//! Checking a fetched task against its rate and concurrency limits, just before it starts.
//!
//! Usually its limits *admitted* the task when it entered the stream, and its entry carries the permit. Under a rate limit its
//! start must also be *charged*, which means counted against the rate.
//!
//! A *coalescing* task has a key, and a later task with that key may replace it. To *hand back* (`reassign`) an entry is to
//! offer it to the group again, without counting this delivery.

use std::collections::HashSet;
use std::time::Duration;

use super::bulk_admission::{BulkAnswer, ask_with_others};
use super::handler::Handler;
use super::held_task::{HeldTask, TaskFailure};
use crate::base::log;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    Effects, Ending, Entry, FailureKind, LaneList, NextAttempt, NextInstance, TaskMessage,
};
use crate::runner::store::{Admission, LaneSource, StartReply, StartRequest, fits_script};
use crate::runner::worker::settling::settlement::{EndedTask, Settlement};

/// How long a worker waits after a failed check, so that the task does not come back in a tight loop.
pub(super) const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// What its limits mean for a task that is about to start.
pub(super) enum LimitCheck {
    /// No limit keeps the task from starting.
    Passed,
    Cancelled,
    /// The task's limits cannot be applied to it.
    Failed(TaskFailure<'static>),
    /// The task was held back, replaced, taken over or handed back. The worker has nothing left to settle.
    Done,
}

/// Checks whether a task's limits let it start now, and charges that start to its rate limits.
pub(super) fn check_limits(task: &HeldTask<'_>) -> LimitCheck {
    let entry = task.entry();

    // Skipping the members of a cancelled batch must not use up their rate.
    if task.is_cancelled() && entry.tag().batch.is_some() {
        return LimitCheck::Cancelled;
    }

    // A task that is invalid, unknown or given up will not run, so it needs no permit. `check_runnable` fails it next.
    let (Some(handler), Ok(message)) = (task.handler, task.message) else { return LimitCheck::Passed };
    if !is_limited(Some(handler), entry) || entry.counts().given_up.is_some() {
        return LimitCheck::Passed;
    }

    // The user's closures compute the task's key under each limit from its payload, which can fail.
    match handler.task.limits().lanes(handler.task.name(), message.payload) {
        Ok(lanes) => check_permit(task, handler, message, &lanes),
        Err(error) if error.kind() == ErrorKind::Payload => {
            could_not_start(task, FailureKind::UnreadablePayload, error)
        }
        Err(error) => could_not_start(task, FailureKind::Failed(NextAttempt::ByBackoff), error),
    }
}

/// Lets a limited task start on the permit in its entry if that is enough, and otherwise asks the server.
fn check_permit(
    task: &HeldTask<'_>,
    handler: &Handler,
    message: &TaskMessage<'_>,
    lanes: &LaneList,
) -> LimitCheck {
    let entry = task.entry();
    let store = &task.queue.store;
    if !lanes.is_empty() {
        handler.check_queue(&store.name);
    }

    // In a stream that keeps its entries, the permit may be another group's.
    let came_with_permit = store.options.delete_on_ack && entry.is_admitted(lanes);
    let has_permit = came_with_permit
        || match ask_with_others(task, handler, message) {
            BulkAnswer::Admitted => true,
            BulkAnswer::HeldBack => return LimitCheck::Done,
            BulkAnswer::Undecided => false,
        };
    let rate_use = RateUse::of(handler, message);
    let may_be_replaced = may_be_replaced(task, handler);

    // There is no rate to charge and no replacement to look for, so the permit is enough.
    if has_permit && matches!(rate_use, RateUse::NoRate | RateUse::Unreadable) && !may_be_replaced {
        return LimitCheck::Passed;
    }

    // The permit reserves the task's share of the rate until its start is charged, so the charge can follow the start. A task
    // that may be replaced was reclaimed, so `try_charge_later` declines it.
    let may_charge_later = has_permit && matches!(rate_use, RateUse::NoRate | RateUse::Fast);
    if may_charge_later && try_charge_later(task) {
        return LimitCheck::Passed;
    }

    // The entry has a permit, although the task has no limits on this instance. A bare name takes them from that permit.
    let permitted = entry.permit().filter(|_| lanes.is_empty()).map(LaneList::in_permit).unwrap_or_default();
    let is_bare = handler.task.is_bare();
    if !permitted.is_empty() && !is_bare {
        handler.warn_of_missing_limits();
    }
    let request = StartRequest {
        entry,
        consumer: &task.fetched.batch.consumer,
        lanes: if is_bare { &permitted } else { lanes },
        source: if is_bare { LaneSource::Permit } else { LaneSource::Worker },
        expires: message.expires_at.is_some(),
        // An earlier delivery may have started the task, and crashed before the charge. It may have got its permit only then.
        may_be_uncharged: (may_charge_later || rate_use == RateUse::Fast) && entry.deliveries > 1,
        may_be_replaced,
        is_charged: rate_use != RateUse::Unreadable,
    };
    ask_server(task, &request)
}

/// Moves a task into the line of its unique lock. It returns to the stream once it is the first there.
pub(super) fn join_lock_line(task: &HeldTask<'_>, message: &TaskMessage<'_>, lane: &LaneList) -> LimitCheck {
    let request = StartRequest {
        entry: task.entry(),
        consumer: &task.fetched.batch.consumer,
        lanes: lane,
        source: LaneSource::Lock,
        expires: message.expires_at.is_some(),
        may_be_uncharged: false,
        may_be_replaced: false,
        is_charged: true,
    };
    ask_server(task, &request)
}

/// How a task's start counts against its rate limits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RateUse {
    /// It has no rate limit.
    NoRate,
    /// This instance cannot read its payload, so nothing starts and no rate is used.
    Unreadable,
    /// Each of its rates allows at least 100 starts a second. The start may be charged afterwards, with many others.
    Fast,
    /// The start must be charged before it happens.
    Slow,
}

impl RateUse {
    fn of(handler: &Handler, message: &TaskMessage<'_>) -> Self {
        let limits = handler.task.limits();
        if !limits.has_rate() {
            Self::NoRate
        } else if !handler.can_deserialize(message.payload) {
            Self::Unreadable
        } else if limits.has_slow_rate() {
            Self::Slow
        } else {
            Self::Fast
        }
    }
}

/// Whether this is a coalescing task that keeps crashing, and so gives way to a later one with its key. Only the server knows
/// whether there is one. A task without attempts left fails instead.
fn may_be_replaced(task: &HeldTask<'_>, handler: &Handler) -> bool {
    handler.task.limits().coalesces() && task.entry().keeps_crashing() && task.has_attempt_left()
}

/// Tries to let a task start at once, while the settler counts that start against its rate limit in the background.
///
/// Returns false if the worker has to ask the server before the start.
fn try_charge_later(task: &HeldTask<'_>) -> bool {
    // Its earlier owner may have used the permit already, which only the server knows.
    if task.fetched.batch.is_reclaimed() {
        return false;
    }
    // It will not start, and so must use up no rate.
    if task.is_cancelled() {
        return false;
    }
    task.queue.settler.try_charge_start(&task.fetched)
}

/// Asks the server whether the task may start. With `Done`, the entry has been dealt with; otherwise the caller settles it.
fn ask_server(task: &HeldTask<'_>, request: &StartRequest<'_>) -> LimitCheck {
    let HeldTask { instance, queue, fetched, .. } = task;
    // To hold a task back, the script has to copy all fields of its entry.
    if !fits_script(request.entry) {
        let error = Error::new(ErrorKind::Payload, "its entry has too many fields to be held back");
        return could_not_start(task, FailureKind::Permanent, error);
    }

    let mut connection = instance.worker_connection(queue);
    let StartReply { admission, next } = match queue.store.session(&mut connection).limits().admit(request) {
        Ok(reply) => reply,
        Err(error) => {
            hand_back_unchecked(task, error);
            return LimitCheck::Done;
        }
    };
    instance.plan_admission(queue, next);

    match admission {
        Admission::Run => LimitCheck::Passed,
        Admission::Cancelled => {
            // Marks the task as cancelled on this instance too.
            fetched.batch.cancel(&HashSet::from([task.entry().task_id().to_owned()]));
            LimitCheck::Cancelled
        }
        Admission::Replaced => {
            settle_replaced(task, request);
            LimitCheck::Done
        }
        // A limit holds it back outside the stream, or another instance has taken it over.
        Admission::Gone => {
            // We can read a payload that another instance could not. Once admitted, the task may go there and be refused
            // again, so intake watches for it.
            let was_refused_elsewhere = request.is_charged && task.entry().counts().unreadable_ms > 0;
            if was_refused_elsewhere {
                queue.intake.refused_task_held_back();
            }
            fetched.end_heartbeats();
            LimitCheck::Done
        }
        // A copy of the task, with the same id, has not ended. This entry tries again after the reclaim delay.
        Admission::Duplicate => {
            instance.reassign(queue, fetched.clone(), NextInstance::AnyAfterDelay);
            LimitCheck::Done
        }
    }
}

/// Ends a coalescing task without running it, because a later one with its key takes its place.
fn settle_replaced(task: &HeldTask<'_>, request: &StartRequest<'_>) {
    let HeldTask { instance, queue, fetched, .. } = task;
    // Any other replacement is ordinary coalescing, which needs no warning.
    if request.may_be_replaced {
        let attempt = fetched.describe(task.name(), &queue.store.name);
        log::warn!("{attempt} does not start: it keeps crashing, and a later task with its key replaces it");
    }

    let replaced = EndedTask {
        entry: fetched.clone(),
        ending: Ending::Replaced,
        effects: Effects::of_failure(task.result_ms(), String::new()),
        lock: task.unique_lock(),
    };
    instance.settle(queue, Settlement::End(Box::new(replaced)));
}

fn could_not_start(task: &HeldTask<'_>, kind: FailureKind<'static>, cause: Error) -> LimitCheck {
    LimitCheck::Failed(failure_to_start(task, kind, cause))
}

/// The failure of a task whose handler was never called, with an error that names the attempt.
pub(super) fn failure_to_start(
    task: &HeldTask<'_>,
    kind: FailureKind<'static>,
    cause: Error,
) -> TaskFailure<'static> {
    let attempt = task.fetched.describe(task.name(), &task.queue.store.name);
    let error = Error::with(cause.kind(), format!("{attempt} could not start"), cause);
    TaskFailure { kind, error }
}

/// Reports why a check before a task's start has failed, and hands the entry back.
///
/// A permanent error would recur, so the entry then waits for the reclaim delay. Otherwise only this worker pauses briefly.
pub(super) fn hand_back_unchecked(task: &HeldTask<'_>, error: Error) {
    let HeldTask { instance, queue, fetched, .. } = task;
    let is_permanent = !error.may_pass();
    instance.report_unless(&instance.exiting, error);

    if is_permanent {
        instance.reassign(queue, fetched.clone(), NextInstance::AnyAfterDelay);
    } else {
        instance.stopping.wait(FAILURE_PAUSE);
        instance.reassign(queue, fetched.clone(), NextInstance::AnyAtOnce);
    }
}

/// Whether the entry's task needs or may hold permits.
pub(super) fn is_limited(handler: Option<&Handler>, entry: &Entry) -> bool {
    entry.permit().is_some() || handler.is_some_and(|handler| !handler.task.limits().is_empty())
}

/// A task's coalescing key, for the metrics. `None` if it does not coalesce, or the key cannot be read.
pub(super) fn coalescing_key(handler: &Handler, message: &TaskMessage<'_>, entry: &Entry) -> Option<String> {
    let limits = handler.task.limits();
    if !limits.coalesces() {
        return None;
    }

    // Most entries have the key in their permit, which saves calling the user's closure.
    if let Some(lane) = entry.only_lane() {
        return LaneList::key_of(str::from_utf8(lane).ok()?);
    }
    let lanes = limits.lanes(handler.task.name(), message.payload).ok()?;
    LaneList::key_of(&lanes.coalescing_lane()?)
}
