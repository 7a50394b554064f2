//! Blaming a crash only on the tasks that had started, and finding the one that causes it.
//!
//! The server counts an entry's first delivery when it is fetched, so healthy tasks need no further call. It counts each
//! later one when the task starts, and also the first of a task that [can expire](super::expiry).
//!
//! A task that was present at `MIN_CRASHES` crashes or more is a *suspect*. Suspects start with a *gap* of time between them,
//! so that the next crash points to the last one that started. The others are *excused* from it. A suspect is *spared* if it
//! may run beyond its last attempt, because no crash has singled it out yet. `model/suspicion.rs` has the rules.
//!
//! Two suspects *meet* if one waits for the other, or if they run side by side (*in company*). A suspect's *record* on the
//! server numbers its crashes: `shared` is the last one that followed a meeting, and `excused` the last one that it is
//! excused from, or 0. `note_records` tells upkeep that the queue has records to look after.

use std::time::Duration;

use super::admission::FAILURE_PAUSE;
use super::suspects::{Suspect, SuspectStart};
use crate::base::{Instant, log};
use crate::runner::error::Error;
use crate::runner::model::{CrashRecord, Entry, MIN_CRASHES, NextInstance, RetryLimits};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::Holding;
use crate::runner::worker::instance::Instance;
use crate::runner::worker::instance::queue::QueueState;

/// What a check of an entry's earlier deliveries means for its worker.
#[derive(PartialEq, Eq)]
pub(super) enum CrashCheck {
    Passed,
    /// The entry was handed back, or this instance no longer holds it. The worker has nothing left to settle.
    Done,
}

/// The retry limits of a task with this many retries.
///
/// From a suspect's last attempt on, this asks the server whether its crashes may be another task's fault. If so, or if the
/// call fails with an error that may pass, the task is spared and gets further attempts.
pub(super) fn limits_of(instance: &Instance, queue: &QueueState, entry: &Entry, retries: u32) -> RetryLimits {
    let limits = instance.retry_limits(queue, retries);
    let counts = entry.counts();
    if counts.crashes < MIN_CRASHES || counts.attempts < limits.last_attempt() {
        return limits;
    }

    let is_spared = match read_crashes(instance, queue, entry) {
        Ok(record) => record.spares(&counts, limits),
        Err(error) => {
            // An outage must not make a dead letter of a task that may be healthy.
            let may_pass = error.may_pass();
            instance.report_unless(&instance.exiting, error);
            may_pass
        }
    };
    RetryLimits { is_spared, ..limits }
}

/// Makes the server count this delivery, now that its task is about to start. The count was put off at the fetch, since the
/// entry has come back or can expire.
///
/// Returns `Done` if the task must not start: the entry is no longer ours, or the call failed and the entry is handed back.
pub(super) fn count_start(instance: &Instance, queue: &QueueState, fetched: &FetchedEntry) -> CrashCheck {
    let entry = fetched.entry();
    let mut connection = instance.worker_connection(queue);
    let mut session = queue.store.session(&mut connection);

    match session.pending().count_delivery(&fetched.batch.consumer, &entry.id, entry.deliveries) {
        Ok(Holding::Held) => CrashCheck::Passed,
        // The task still runs, from our copy of the entry. Only the first thread to notice the deletion reports it.
        Ok(Holding::Deleted) => {
            if fetched.batch.set_deleted(fetched.index) {
                instance.report_deleted(queue, &entry.id);
            }
            CrashCheck::Passed
        }
        // Another instance has taken the entry over, or a failover has lost its delivery.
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

/// Keeps the gap between suspects: hands one back and returns `Done` if another has started here too recently.
/// Any other task passes.
pub(super) fn check_suspect(
    instance: &Instance,
    queue: &QueueState,
    fetched: &FetchedEntry,
    limits: RetryLimits,
) -> CrashCheck {
    let counts = fetched.entry().counts();
    // While an instance of the Go TaskRunner leads, failed tasks stay pending, so ordinary failures look like crashes.
    if counts.crashes < MIN_CRASHES || instance.go_leader().is_some() {
        return CrashCheck::Passed;
    }

    // A task that is cancelled or has no attempt left only ends, and so cannot crash.
    let has_attempt_left = limits.extra_attempts(&counts) == 0 || limits.is_spared;
    let will_run = fetched.cancelled_at().is_none() && has_attempt_left;
    let check = if will_run { start_suspect(instance, queue, fetched, limits) } else { CrashCheck::Passed };
    // Notes that a suspect was here, even if it was alone or did not start. This comes last, since `start_suspect` reads the
    // note and would take this suspect for another one.
    instance.suspects.note_seen();
    check
}

/// Lets a suspect start, or hands it back until the gap after the last suspect has passed.
///
/// A crash would leave no time to write anything. So the server learns beforehand which suspects have met here.
fn start_suspect(
    instance: &Instance,
    queue: &QueueState,
    fetched: &FetchedEntry,
    limits: RetryLimits,
) -> CrashCheck {
    let counts = fetched.entry().counts();
    let stored = read_crashes(instance, queue, fetched.entry()).unwrap_or_else(|error| {
        instance.report_unless(&instance.exiting, error);
        // The task counts as a new suspect. At worst, it then takes more crashes to give it up.
        CrashRecord::default()
    });
    let gap = stored.gap(instance.pool.target(), &counts, limits);
    // Saved only if the task runs in company, now or later.
    let record = stored.with_company(&counts);

    match instance.suspects.try_start(Suspect::new(queue.index, fetched, record), gap) {
        // It has just become a suspect, and may share its crashes so far with another one.
        SuspectStart::Alone if counts.crashes == MIN_CRASHES && has_other_suspect(instance, queue) => {
            save_crashes(instance, queue, fetched, CrashRecord { shared: counts.crashes, excused: 0 });
        }
        SuspectStart::Alone => {}
        // The next crash points to this one, and no longer to those that started earlier.
        SuspectStart::InCompany => {
            save_crashes(instance, queue, fetched, record);
            for other_queue in &instance.queues {
                excuse_suspects(instance, other_queue);
            }
            queue.intake.suspect_started_in_company();
        }
        // It has to wait. Both records note the meeting, since either task may have caused the earlier crashes.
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

    // The host's name tells people where the suspect ran. It plays no part in blaming a crash.
    save_host(instance, queue, fetched);
    log::warn!(
        "task {} in queue {:?} starts as a suspect after {} crashes, of which another task may be the cause",
        fetched.entry().task_id(),
        queue.store.name,
        counts.crashes,
    );
    CrashCheck::Passed
}

/// Records on which host a suspect runs. Only people read that, so a failure changes nothing for the task.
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

/// Whether another suspect is pending in this queue or was here lately, and so may have caused the caller's crashes. Also
/// true if the server cannot be asked.
fn has_other_suspect(instance: &Instance, queue: &QueueState) -> bool {
    let pending = queue.store.session(&mut instance.worker_connection(queue)).pending().list_suspects();
    // The list includes the caller's own suspect.
    let is_only_one_pending = pending.is_ok_and(|suspects| suspects.len() <= 1);

    // The server no longer lists a suspect that has just ended here. Looking locally after the call cannot miss that one.
    !is_only_one_pending || instance.suspects.has_met_one_lately()
}

/// Tells the server which of a queue's running suspects are not to blame if this instance crashes now: they have outlasted
/// their gap in company, or a later suspect has started.
///
/// Returns the time until the next one is due, when this should be called again. A failed write ends the loop, and leaves the
/// remaining suspects to a later call.
pub(crate) fn excuse_suspects(instance: &Instance, queue: &QueueState) -> Duration {
    let now = Instant::now();
    let mut next = Instant::NEVER;

    for (due, suspect) in instance.suspects.unexcused(queue.index) {
        if due > now {
            next = next.min(due);
            continue;
        }

        // A suspect that was settled meanwhile needs no record.
        if let Some(fetched) = suspect.fetched() {
            let is_saved = save_crashes(instance, queue, &fetched, suspect.record.with_next_crash_excused());
            if !is_saved {
                break;
            }
        }
        instance.suspects.set_excused(&suspect);
    }
    next.saturating_duration_since(now)
}

/// Reads a suspect's record from the server.
fn read_crashes(instance: &Instance, queue: &QueueState, entry: &Entry) -> Result<CrashRecord, Error> {
    let connection = &mut instance.worker_connection(queue);
    queue.store.session(connection).runs().read_crashes(entry.task_id())
}

/// Stores a suspect's record on the server. If that fails, it reports the error and returns false.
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

    if let Err(error) = saved {
        instance.report_unless(&instance.exiting, error);
        return false;
    }
    true
}

#[cfg(test)]
mod tests {
    use servers::{CAP, Server};

    use super::*;
    use crate::runner::settings::Queue;
    use crate::runner::shared::fetched::EntryBatch;
    use crate::runner::task_runner::TaskRunner;

    #[test]
    #[ignore = "needs a server"]
    fn an_excuse_that_could_not_be_saved_is_saved_later() {
        let server = Server::start();
        server.command(&["XGROUP", "CREATE", "tests:queue", "group", "0", "MKSTREAM"]);
        let entries = ["0-1", "0-2"].map(|id| {
            server.command(&["XADD", "tests:queue", id, "payload", "x"]);
            let fields = [("payload", "x")].into_iter().collect();
            Entry { id: id.to_owned().into(), fields, deliveries: 1, has_waited: false }
        });
        server.command(&["XREADGROUP", "GROUP", "group", "consumer", "STREAMS", "tests:queue", ">"]);
        let batch = EntryBatch::new(&"consumer".into(), entries.into(), CAP);

        let queue = Queue::new("tests", "queue").reclaim_delay(4 * CAP);
        let runner = TaskRunner::builder(server.url(), "group").queue(queue).call_limit(CAP);
        let runner = runner.start().expect("it starts");
        let instance = &runner.instance;
        let queue = &instance.queues[0];

        // The start of the second suspect excuses the first, while no record can be written.
        let records = queue.store.keys.records();
        server.command(&["SET", &records, "not a hash"]);
        // `excused` differs from `shared`, so an excuse changes the record.
        let record = CrashRecord { shared: 4, excused: 3 };
        for index in 0..2 {
            let fetched = FetchedEntry { batch: batch.clone(), index };
            instance.suspects.try_start(Suspect::new(queue.index, &fetched, record), Duration::ZERO);
        }
        excuse_suspects(instance, queue);
        assert_eq!(instance.suspects.unexcused(queue.index).len(), 2, "nothing was saved");

        server.command(&["DEL", &records]);
        excuse_suspects(instance, queue);
        let saved = read_crashes(instance, queue, batch.entry(0)).expect("the server answers");
        assert_eq!(saved, record.with_next_crash_excused());
    }
}
