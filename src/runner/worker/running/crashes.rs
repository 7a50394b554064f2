//! Charging a crash only to the tasks that had started, and finding the one that causes it.
//!
//! The server counts an entry's first delivery when it is fetched, so healthy tasks need no further call. It counts each
//! later one when the task starts, and also the first of a task that [can expire](super::expiry).
//! `model/suspicion.rs` has the rules for tasks that were present at several crashes.

use std::time::Duration;

use super::admission::FAILURE_PAUSE;
use super::suspects::{Suspect, SuspectStart};
use crate::base::{Instant, log};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{CrashRecord, Entry, MIN_CRASHES, NextInstance, RetryLimits};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::Holding;
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// What a check of an entry's earlier deliveries means for its worker.
#[derive(PartialEq, Eq)]
pub(crate) enum CrashCheck {
    Passed,
    /// The entry was handed back, or this instance no longer holds it. The worker has nothing left to settle.
    Done,
}

/// The limits of a task with this many retries. Near its last attempt, this asks whether it is spared.
pub(crate) fn limits_of(instance: &Instance, queue: &QueueState, entry: &Entry, retries: u32) -> RetryLimits {
    let limits = instance.retry_limits(queue, retries);
    let counts = entry.counts();
    if counts.crashes < MIN_CRASHES || counts.attempts < limits.last_attempt() {
        return limits;
    }

    let is_spared = match queue
        .store
        .session(&mut instance.worker_connection(queue))
        .runs()
        .read_crashes(entry.task_id())
    {
        Ok(record) => record.spares(&counts, limits),
        Err(error) => {
            let is_transient = error.kind() != ErrorKind::Permanent;
            instance.report_unless(&instance.exiting, error);
            is_transient
        }
    };
    RetryLimits { is_spared, ..limits }
}

/// Counts the delivery of an entry that has come back, or can expire.
pub(crate) fn count_start(instance: &Instance, queue: &QueueState, fetched: &FetchedEntry) -> CrashCheck {
    let entry = fetched.entry();
    let mut connection = instance.worker_connection(queue);
    match queue.store.session(&mut connection).pending().count_delivery(
        &fetched.batch.consumer,
        &entry.id,
        entry.deliveries,
    ) {
        Ok(Holding::Held) => CrashCheck::Passed,
        Ok(Holding::Deleted) => {
            if fetched.batch.set_deleted(fetched.index) {
                instance.report_deleted(queue, &entry.id);
            }
            CrashCheck::Passed
        }
        Ok(Holding::Lost | Holding::Foreign) => {
            fetched.end_heartbeats();
            CrashCheck::Done
        }
        Err(error) => {
            let action = format!("start the task {} in queue {:?}", entry.task_id(), queue.store.name);
            instance.report_unless(&instance.exiting, Error::call(action, error));
            instance.stopping.wait(FAILURE_PAUSE);
            instance.reassign(queue, fetched.clone(), NextInstance::AnyAtOnce);
            CrashCheck::Done
        }
    }
}

/// Hands a task back if it is a suspect and may not start now.
pub(crate) fn check_suspect(
    instance: &Instance,
    queue: &QueueState,
    fetched: &FetchedEntry,
    limits: RetryLimits,
) -> CrashCheck {
    let counts = fetched.entry().counts();
    let extra_attempts = limits.extra_attempts(&counts);
    let will_run = fetched.cancelled_at().is_none() && (extra_attempts == 0 || limits.is_spared);
    // Under a Go leader, ordinary failures look like crashes.
    if counts.crashes < MIN_CRASHES || instance.go_leader().is_some() {
        return CrashCheck::Passed;
    }

    let check = if will_run { start_suspect(instance, queue, fetched, limits) } else { CrashCheck::Passed };
    instance.suspects.note_met();
    check
}

/// Lets a suspect start and records what its next crash would mean, or hands it back to wait for its turn.
fn start_suspect(
    instance: &Instance,
    queue: &QueueState,
    fetched: &FetchedEntry,
    limits: RetryLimits,
) -> CrashCheck {
    let counts = fetched.entry().counts();
    let stored = queue
        .store
        .session(&mut instance.worker_connection(queue))
        .runs()
        .read_crashes(fetched.entry().task_id());
    let stored = stored.unwrap_or_else(|error| {
        instance.report_unless(&instance.exiting, error);
        // It starts as a new suspect, which only delays its end.
        CrashRecord::default()
    });
    let gap = stored.gap(instance.pool.target(), &counts, limits);
    let record = stored.with_company(&counts);

    match instance.suspects.try_start(Suspect::new(queue.index, fetched, record), gap) {
        SuspectStart::Alone if counts.crashes == MIN_CRASHES && has_other_suspect(instance, queue) => {
            save_crashes(instance, queue, fetched, CrashRecord { shared: counts.crashes, excused: 0 });
        }
        SuspectStart::Alone => {}
        SuspectStart::InCompany => {
            save_crashes(instance, queue, fetched, record);
            for other_queue in &instance.queues {
                excuse_suspects(instance, other_queue);
            }
            queue.intake.suspect_started_in_company();
        }
        SuspectStart::Behind(other, wait) => {
            if let Some(running) = other.fetched() {
                let record = CrashRecord::of_meeting(&running.entry().counts());
                save_crashes(instance, &instance.queues[other.queue], &running, record);
            }
            save_crashes(instance, queue, fetched, CrashRecord::of_meeting(&counts));
            instance.reassign(queue, fetched.clone(), NextInstance::TakesSuspect(wait));
            return CrashCheck::Done;
        }
    }

    save_host(instance, queue, fetched);
    log::warn!(
        "task {} in queue {:?} starts as a suspect after {} crashes, of which another task may be the cause",
        fetched.entry().task_id(),
        queue.store.name,
        counts.crashes,
    );
    CrashCheck::Passed
}

/// Only people read this, so a failure changes nothing for the task.
fn save_host(instance: &Instance, queue: &QueueState, fetched: &FetchedEntry) {
    let connection = &mut instance.worker_connection(queue);
    let saved = queue.store.session(connection).runs().save_suspect_host(
        fetched.entry(),
        &fetched.batch.consumer,
        &instance.host,
    );
    instance.note_records(queue);
    if let Err(error) = saved {
        log::warn!("{error}");
    }
}

/// Whether another suspect may have caused the crashes so far.
fn has_other_suspect(instance: &Instance, queue: &QueueState) -> bool {
    let pending = queue.store.session(&mut instance.worker_connection(queue)).pending().list_suspects();
    // In this order: one that has ended here before the server was asked had been noted by then.
    !pending.is_ok_and(|all| all.len() <= 1) || instance.suspects.has_met_one_lately()
}

/// Records to which of a queue's suspects a crash would no longer point. Returns the time until the next one is due.
pub(crate) fn excuse_suspects(instance: &Instance, queue: &QueueState) -> Duration {
    let (now, mut next) = (Instant::now(), Instant::NEVER);
    for (due, suspect) in instance.suspects.unexcused(queue.index) {
        let record = suspect.record.with_next_crash_excused();
        if due > now {
            next = next.min(due);
        } else if suspect.fetched().is_none_or(|fetched| save_crashes(instance, queue, &fetched, record)) {
            instance.suspects.set_excused(&suspect);
        } else {
            break;
        }
    }
    next.saturating_duration_since(now)
}

/// Returns whether it succeeded.
fn save_crashes(
    instance: &Instance,
    queue: &QueueState,
    fetched: &FetchedEntry,
    record: CrashRecord,
) -> bool {
    let connection = &mut instance.worker_connection(queue);
    let saved =
        queue.store.session(connection).runs().save_crashes(fetched.entry(), &fetched.batch.consumer, record);
    instance.note_records(queue);
    saved.map_err(|error| instance.report_unless(&instance.exiting, error)).is_ok()
}
