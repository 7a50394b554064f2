//! Tasks with a deadline to start.
//!
//! After a crash, the server must show which of the fetched tasks had started. So the first delivery of such a task counts
//! only once a worker takes it, and its start is recorded before its handler runs.

use std::time::SystemTime;

use super::held_task::HeldTask;
use crate::base::unix_ms;
use crate::runner::error::Error;
use crate::runner::model::{Entry, TaskMessage};
use crate::runner::store::RunUpdate;

/// What its deadline means for a fetched task.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry {
    /// It has no deadline, is in time, or has started before.
    MayRun,
    /// It is late, and has never started.
    Expired,
    /// It is late, and may have started. It must neither run nor vanish, so it fails permanently.
    InDoubt,
}

/// Checks a task against its deadline to start, in Unix ms. The server must agree that it is late, since our clock may be
/// ahead. Fails if the server cannot be asked.
pub(super) fn check_expiry(task: &HeldTask<'_>, deadline: u64) -> Result<Expiry, Error> {
    if unix_ms(SystemTime::now()) <= deadline {
        return Ok(Expiry::MayRun);
    }

    let entry = task.entry();
    let store = &task.queue.store;
    let connection = &mut task.instance.worker_connection(task.queue);
    let server_now = store
        .session(connection)
        .server_millis()
        .map_err(|error| Error::call(format!("check whether task {} has expired", entry.task_id()), error))?;
    if server_now <= deadline {
        return Ok(Expiry::MayRun);
    }

    // The deadline applies only to the first start, which `record_start` has recorded if an earlier delivery got that far.
    let has_started =
        task.fetched.may_have_run() && store.session(connection).runs().has_record(entry.task_id())?;
    if has_started {
        Ok(Expiry::MayRun)
    } else if entry.counts().crashes == 0 {
        Ok(Expiry::Expired)
    } else {
        // An earlier delivery was counted and has no result. It may have started the task without recording that.
        Ok(Expiry::InDoubt)
    }
}

/// The ids of the entries that are delivered for the first time, and whose tasks have a deadline to start and have never run.
pub(crate) fn expiring_ids(entries: &[Entry]) -> Vec<&str> {
    let can_expire = |entry: &&Entry| {
        entry.deliveries == 1 && entry.message().is_some_and(TaskMessage::has_expiry) && !entry.has_run()
    };
    entries.iter().filter(can_expire).map(|entry| &*entry.id).collect()
}

/// Records on the server that a task with a deadline has started.
///
/// The task runs even if this fails. Its delivery is counted by now, so after a crash it is not dropped as expired.
pub(super) fn record_start(task: &HeldTask<'_>) {
    let HeldTask { instance, queue, fetched, .. } = task;
    let connection = &mut instance.worker_connection(queue);
    match queue.store.session(connection).runs().save(
        fetched.entry(),
        &fetched.batch.consumer,
        RunUpdate::Start,
    ) {
        // Upkeep must look after the new record. If the entry is no longer ours, its next heartbeat tells the task.
        Ok(_) => instance.note_records(queue),
        Err(error) => instance.report_unless(&instance.exiting, error),
    }
}
