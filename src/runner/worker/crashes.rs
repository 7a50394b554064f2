//! Charging a crash only to the tasks that had started, and finding the one that causes it.
//!
//! The server counts an entry's first delivery when it is fetched, so healthy tasks need no further call. It counts each
//! later one when the task starts, and also the first of a task that [can expire](super::expiry).
//! `model/suspicion.rs` has the rules for tasks that were present at several crashes.

use std::time::Duration;

use super::admission::FAILURE_PAUSE;
use super::instance::Instance;
use super::queue::QueueState;
use super::suspects::{Suspect, SuspectStart};
use crate::clock::Instant;
use crate::log;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{Alibi, Entry, MIN_CRASHES, NextInstance, RetryLimits, suspect_gap};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::{Holding, Topic};

/// The limits of a task with this many retries. Near its last attempt, this asks whether it is spared.
pub(super) fn limits_of(instance: &Instance, queue: &QueueState, entry: &Entry, retries: u32) -> RetryLimits {
    let (limits, counts) = (instance.retry_limits(queue, retries), entry.counts());
    if counts.crashes < MIN_CRASHES || counts.attempts < limits.last_attempt() {
        return limits;
    }
    let is_spared = match queue.store.read_alibi(&mut instance.worker_connection(queue), entry.task_id()) {
        Ok(alibi) => alibi.spares(&counts),
        Err(error) => {
            let is_transient = error.kind() != ErrorKind::Permanent;
            instance.report_unless(&instance.exiting, error);
            is_transient
        }
    };
    RetryLimits { is_spared, ..limits }
}

/// Counts the delivery of an entry that has come back, or can expire. Returns whether the caller goes on with it.
pub(super) fn count_start(instance: &Instance, queue: &QueueState, fetched: &FetchedEntry) -> bool {
    let entry = fetched.entry();
    let mut connection = instance.worker_connection(queue);
    match queue.store.count_delivery(&mut connection, &fetched.batch.consumer, &entry.id, entry.deliveries) {
        Ok(Holding::Held) => return true,
        Ok(Holding::Deleted) => {
            if fetched.batch.set_deleted(fetched.index) {
                instance.report_deleted(queue, &entry.id);
            }
            return true;
        }
        Ok(Holding::Lost | Holding::Foreign) => fetched.end_heartbeats(),
        Err(error) => {
            let action = format!("start the task {} in queue {:?}", entry.task_id(), queue.store.name);
            instance.report_unless(&instance.exiting, Error::call(action, error));
            instance.stopping.wait(FAILURE_PAUSE);
            instance.reassign(queue, fetched.clone(), NextInstance::AnyAtOnce);
        }
    }
    false
}

/// Hands a suspect back unless it may start now. Returns whether the caller goes on with the entry.
pub(super) fn take_turn(
    instance: &Instance,
    queue: &QueueState,
    fetched: &FetchedEntry,
    limits: RetryLimits,
) -> bool {
    let counts = fetched.entry().counts();
    let extra_attempts = counts.attempts.saturating_sub(limits.last_attempt());
    let will_run = fetched.cancelled_at().is_none() && (extra_attempts == 0 || limits.is_spared);
    // Under a Go leader, ordinary failures look like crashes.
    if counts.crashes < MIN_CRASHES || !will_run || instance.go_leader().is_some() {
        return true;
    }
    let (alibi, gap) =
        (Alibi::of_company(&counts, limits), suspect_gap(instance.pool.target(), extra_attempts));
    match instance.suspects.try_start(Suspect::new(queue.index, fetched, alibi), gap) {
        SuspectStart::Alone => {}
        SuspectStart::InCompany => {
            save_alibi(instance, queue, fetched, alibi);
            instance.queues.iter().for_each(|queue| _ = excuse_suspects(instance, queue));
            // The thread that reclaims also excuses this one, after its gap.
            queue.wakeups.wake(Topic::EntriesReturned);
        }
        SuspectStart::Behind(other, wait) => {
            if let Some(running) = other.fetched() {
                let alibi = Alibi::of_meeting(&running.entry().counts());
                save_alibi(instance, &instance.queues[other.queue], &running, alibi);
            }
            save_alibi(instance, queue, fetched, Alibi::of_meeting(&counts));
            instance.reassign(queue, fetched.clone(), NextInstance::TakesSuspect(wait));
            return false;
        }
    }
    log::warn!(
        "task {} in queue {:?} starts as a suspect after {} crashes; if this process dies within {gap:?}, it is the likely cause",
        fetched.entry().task_id(),
        queue.store.name,
        counts.crashes,
    );
    true
}

/// Records to which of a queue's suspects a crash would no longer point. Returns the time until the next one is due.
pub(super) fn excuse_suspects(instance: &Instance, queue: &QueueState) -> Duration {
    let (now, mut next) = (Instant::now(), Instant::NEVER);
    for (due, suspect) in instance.suspects.unexcused(queue.index) {
        let alibi = suspect.alibi.with_next_crash_excused();
        if due > now {
            next = next.min(due);
        } else if suspect.fetched().is_none_or(|fetched| save_alibi(instance, queue, &fetched, alibi)) {
            instance.suspects.set_excused(&suspect);
        } else {
            break;
        }
    }
    next.saturating_duration_since(now)
}

/// Returns whether it succeeded.
fn save_alibi(instance: &Instance, queue: &QueueState, fetched: &FetchedEntry, alibi: Alibi) -> bool {
    let connection = &mut instance.worker_connection(queue);
    let saved = queue.store.save_alibi(connection, fetched.entry(), &fetched.batch.consumer, alibi);
    instance.note_records(queue);
    saved.map_err(|error| instance.report_unless(&instance.exiting, error)).is_ok()
}
