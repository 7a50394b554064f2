//! Checking a fetched task against its limits, just before it starts.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::handler::Handler;
use super::instance::Instance;
use super::limits::set_timer;
use super::queue::QueueState;
use super::settlement::{EndedTask, Settlement, StartedTask};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    Effects, Ending, Entry, FailureKind, LaneList, NextAttempt, NextInstance, TaskMessage,
};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::{Admission, StartRequest, fits_script};

/// How long a worker waits after a failed check, so that the task does not come back in a tight loop.
pub(super) const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// Whether the entry's task needs or may hold permits.
pub(super) fn is_limited(handler: Option<&Handler>, entry: &Entry) -> bool {
    entry.permit().is_some() || handler.is_some_and(|handler| !handler.task.limits().is_empty())
}

/// The key of a task that coalesces. Most entries have it in their permit.
pub(super) fn coalescing_key(handler: &Handler, message: &TaskMessage<'_>, entry: &Entry) -> Option<String> {
    let limits = Some(handler.task.limits()).filter(|limits| limits.coalesces())?;
    match entry.only_lane() {
        Some(lane) => LaneList::key_of(str::from_utf8(lane).ok()?),
        None => {
            LaneList::key_of(&limits.lanes(handler.task.name(), message.payload).ok()?.coalescing_lane()?)
        }
    }
}

/// Returns whether the caller goes on with the entry: to run its task, unless that is cancelled by then.
pub(super) fn admit(
    instance: &Instance,
    queue: &QueueState,
    handler: &Handler,
    message: &TaskMessage<'_>,
    fetched: &FetchedEntry,
) -> Result<bool, (FailureKind<'static>, Error)> {
    let (entry, task, store) = (fetched.entry(), &handler.task, &queue.store);
    if !is_limited(Some(handler), entry) || entry.counts().given_up.is_some() {
        return Ok(true);
    }
    let refuse = |failure, error: Error| {
        let what = format!("{} could not start", fetched.describe(task.name(), &store.name));
        (failure, Error::with(error.kind(), what, error))
    };
    let lanes = task.limits().lanes(task.name(), message.payload).map_err(|error| match error.kind() {
        ErrorKind::Payload => refuse(FailureKind::UnreadablePayload, error),
        _ => refuse(FailureKind::Failed(NextAttempt::ByBackoff), error),
    })?;
    handler.check_queue(&store.name);
    // In a stream that keeps its entries, the permit may be another group's.
    let is_admitted = store.options.delete_on_ack && entry.is_admitted(&lanes);
    let may_be_replaced = task.limits().coalesces() && entry.keeps_crashing();
    if is_admitted && !task.limits().has_rate() && !may_be_replaced {
        return Ok(true);
    }
    // An unused permit reserves its part of the burst until the start is charged, so a fast rate need not wait for that.
    let charges_later = is_admitted && !task.limits().has_slow_rate();
    let must_ask = fetched.batch.is_reclaimed()
        || fetched.cancelled_at().is_some()
        || queue.is_charge_failing.load(Ordering::Relaxed);
    if charges_later && !must_ask {
        fetched.set_uncharged(true);
        if queue.settlements.try_send(Settlement::Charge(StartedTask(fetched.clone()))).is_ok() {
            return Ok(true);
        }
        fetched.set_uncharged(false);
    }
    if lanes.is_empty() {
        handler.warn_of_missing_limits();
    }
    if !fits_script(entry) {
        let error = Error::new(ErrorKind::Payload, "its entry has too many fields to be held back");
        return Err(refuse(FailureKind::Permanent, error));
    }
    let mut connection = instance.worker_connection(queue);
    let request = StartRequest {
        entry,
        consumer: &fetched.batch.consumer,
        lanes: &lanes,
        expires: message.expires_at.is_some(),
        may_be_uncharged: charges_later && entry.deliveries > 1,
    };
    let reply = store.admit(&mut connection, &request);
    if let Ok((_, Some(timer))) = reply {
        set_timer(queue, timer);
    }
    match reply.map(|(admission, _)| admission) {
        Ok(Admission::Run) => return Ok(true),
        Ok(Admission::Cancelled) => {
            fetched.batch.cancel(&HashSet::from([entry.task_id().to_owned()]));
            return Ok(true);
        }
        Ok(Admission::Replaced) => {
            let effects = Effects::of_failure(task.result_ms(), String::new());
            let ended =
                EndedTask { entry: fetched.clone(), ending: Ending::Replaced, effects, lock: message.lock() };
            instance.settle(queue, Settlement::End(Box::new(ended)));
        }
        Ok(Admission::Gone) => fetched.end_heartbeats(),
        Ok(Admission::Duplicate) => instance.reassign(queue, fetched.clone(), NextInstance::AnyAfterDelay),
        Err(error) => hand_back_unchecked(instance, queue, fetched, error),
    }
    Ok(false)
}

/// Reports why a check before a task's start has failed, and hands the entry back.
pub(super) fn hand_back_unchecked(
    instance: &Instance,
    queue: &QueueState,
    fetched: &FetchedEntry,
    error: Error,
) {
    let is_permanent = error.kind() == ErrorKind::Permanent;
    instance.report_unless(&instance.exiting, error);
    if is_permanent {
        return instance.reassign(queue, fetched.clone(), NextInstance::AnyAfterDelay);
    }
    instance.stopping.wait(FAILURE_PAUSE);
    instance.reassign(queue, fetched.clone(), NextInstance::AnyAtOnce);
}
