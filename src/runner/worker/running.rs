//! The worker threads. A worker takes an entry from the pool, [`check`]s it, [`execute`](mod@execute)s its task and
//! [`settle`]s it.
//!
//! The checks cover the task's earlier [`crashes`], its [`expiry`] and its limits ([`admission`]).
//!
//! Only this part runs a task's [`handler`]. It takes entries from `holding`, and leaves their acknowledgement to `settling`. It
//! imports neither intake nor upkeep, and only reports events to them.
//!
//! An `EntryBatch` has entries that were fetched together. To *hand back* (`reassign`) an entry is to offer it to the group
//! again, without counting this delivery.

mod admission;
mod bulk_admission;
mod check;
pub(super) mod crashes;
mod execute;
pub(super) mod expiry;
mod failure;
pub(crate) mod handler;
mod held_task;
mod late;
pub(crate) mod metrics;
mod owed_lock;
mod settle;
pub(super) mod suspects;

use std::sync::Arc;

use self::check::{DeliveryCheck, Verdict, check_delivery, check_task, look_up_task, parse_message};
use self::execute::execute;
use self::failure::settle_failure;
use self::held_task::full_id;
use self::settle::{settle_cancelled, settle_expired, settle_other_group, settle_success};
use super::holding::pool::TakenEntry;
use super::instance::Instance;
use super::instance::queue::QueueState;
use crate::base::caught;
use crate::runner::error::Error;
use crate::runner::model::NextInstance;
use crate::runner::shared::fetched::EntryBatch;

/// Sets the number of worker threads.
pub(crate) fn resize_pool(instance: &Arc<Instance>, workers: u32) -> Result<(), Error> {
    instance.pool.resize(workers, || worker(instance))
}

/// Keeps a substitute thread for each of the `overdue` workers, whose tasks run on after a timeout or a cancellation.
/// That at most doubles the pool.
pub(crate) fn substitute_workers(instance: &Arc<Instance>, overdue: usize) -> Result<(), Error> {
    instance.pool.substitute(overdue, || worker(instance))
}

/// The body of a new worker thread.
fn worker(instance: &Arc<Instance>) -> impl FnOnce() + Send + use<> {
    let instance = Arc::clone(instance);
    move || work(&instance)
}

/// Processes entries until the pool shrinks or closes.
fn work(instance: &Arc<Instance>) {
    let mut last_run = None;
    while let Some(TakenEntry { run, index, busy }) = instance.pool.take(last_run) {
        let queue = &instance.queues[run.shared.queue];
        let batch = &run.shared.batch;

        // The handler catches the user's panics, so this one is ours. The entry stays pending, to be reclaimed later.
        if let Err(panic) = caught(|| process(instance, queue, batch, index)) {
            let entry = batch.entry(index);
            queue.leave_pending(&entry.id);
            batch.end_heartbeats(index);
            instance.report_worker_panic(&full_id(queue, entry), &panic);
        }

        // A fetcher may be waiting for room under the cap. The drop makes that room, so it comes before the wake-up.
        drop(busy);
        if queue.cap.is_some() {
            instance.fetchers.capped_task_ended();
        }
        last_run = Some(run);
    }
}

/// Checks one entry, executes its task if the checks allow it, and settles the entry.
fn process(instance: &Arc<Instance>, queue: &QueueState, batch: &Arc<EntryBatch>, index: usize) {
    let fetched = match check_delivery(instance, queue, batch, index) {
        DeliveryCheck::Held(fetched) => fetched,
        // The entry is meant for another group that reads the same stream, so this group only acknowledges it.
        DeliveryCheck::OtherGroup(fetched) => return settle_other_group(instance, queue, fetched),
        DeliveryCheck::HandBack(fetched) => {
            return instance.reassign(queue, fetched, NextInstance::AnyAtOnce);
        }
        DeliveryCheck::Withdrawn => return,
    };

    let message = parse_message(batch.entry(index));
    let task = look_up_task(instance, queue, fetched, &message, work);

    let runnable = match check_task(&task) {
        Verdict::Run(runnable) => runnable,
        Verdict::Cancelled => return settle_cancelled(task),
        Verdict::Expired => return settle_expired(task),
        Verdict::Fail(failure) => return settle_failure(task, failure),
        // A check has already dealt with the entry, as by handing it back, or found that it is no longer ours.
        Verdict::Done => return,
    };

    match execute(&task, &runnable) {
        Ok(effects) => settle_success(task, effects),
        Err(failure) => settle_failure(task, failure),
    }
}
