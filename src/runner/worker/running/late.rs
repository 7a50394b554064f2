//! Keeps a late worker from calling the user's callbacks for a task that is no longer its own.
//!
//! A worker that was frozen or cut off for the reclaim delay may have lost its task to another instance, where it may have
//! succeeded. The server refuses that worker's writes, but cannot stop its callbacks. So the worker asks first.
//!
//! The answer takes as long as the outage, and no time limit could tell what it will be. So a worker that gets none reports the
//! failure. On a cluster, a new thread replaces it meanwhile, and serves the queues of other nodes.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use super::held_task::HeldTask;
use crate::base::log;
use crate::redis::ErrorClass;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::FailureKind;
use crate::runner::worker::holding::confirm::confirm_batch;
use crate::runner::worker::holding::pool::ReplacedWorker;

/// How long one question may take, so that a stop is noticed soon. A slower server's answer comes with the regular heartbeat.
const QUESTION_LIMIT: Duration = Duration::from_millis(500);
/// The pause between two questions to a server that does not answer.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

const OTHER_SERVER: &str =
    "Redis has restarted, failed over or moved the queue since it began, or the Redis user lacks +info";

/// Whether a failed task is no longer this instance's to settle.
///
/// If that is in doubt and a callback would be called, it asks the server first.
pub(super) fn has_lost(task: &HeldTask<'_>, kind: FailureKind<'_>, error: &Error) -> bool {
    let HeldTask { instance, fetched, .. } = task;
    let is_lost = || fetched.batch.is_lost(fetched.index);
    let has_callback = instance.has_failure_callback();
    if is_lost() || !has_callback || !fetched.batch.may_be_taken_over() || !task.is_given_up_by(kind, error) {
        return is_lost();
    }

    let mut wait = Wait { task, failure: error, has_begun: false, _replaced: None };
    await_confirmation(&mut wait);
    // A foreign task was not taken over, but forgotten by the server. The callbacks may be its last trace.
    is_lost() && !fetched.is_foreign() && !may_be_forgotten(&mut wait)
}

/// A worker's wait for a server that does not answer. Dropping it returns the worker to the pool.
struct Wait<'a> {
    task: &'a HeldTask<'a>,
    failure: &'a Error,
    has_begun: bool,
    _replaced: Option<ReplacedWorker<'a>>,
}

impl<'a> Wait<'a> {
    /// Pauses after a question without an answer. Returns whether a stop has ended the wait.
    fn pause(&mut self) -> bool {
        let instance = self.task.instance;
        if !self.has_begun && !instance.interrupting.is_set() {
            self.has_begun = true;
            self._replaced = self.replace_worker();
            self.report_failure();
        }
        instance.interrupting.wait(RETRY_PAUSE)
    }

    /// This report is about the wait. The failure gets one of its own kind once its consequence is known.
    fn report_failure(&self) {
        let what = "the failure callbacks wait until Redis says whether this instance still holds the task";
        self.task.report(Error::with(ErrorKind::Transient, what, self.failure.clone()));
    }

    /// Gives this worker's place to a new thread, if another queue can use that.
    fn replace_worker(&self) -> Option<ReplacedWorker<'a>> {
        let HeldTask { instance, work, .. } = *self.task;
        if !instance.store.has_several_servers() {
            return None;
        }

        // A silent queue starts no more tasks, so it holds up one pool of workers at most.
        let other_queues = instance.queues.len() as u32 - 1;
        let most_replaced = instance.settings.max_workers().saturating_mul(other_queues);
        let shared = Arc::clone(instance);
        instance.pool.replace_worker(most_replaced, move || work(&shared)).unwrap_or_else(|error| {
            self.task.report(error.and(" to replace a worker that waits for Redis"));
            None
        })
    }
}

/// Whether the server may have restarted or failed over since the task began. In a busy queue, a task that it has forgotten
/// looks taken over.
fn may_be_forgotten(wait: &mut Wait<'_>) -> bool {
    let task = wait.task;
    let HeldTask { instance, queue, fetched, .. } = task;
    let Some(run) = fetched.run() else { return false };
    let cause = loop {
        let call_limit = instance.settings.call_limit;
        let mut connection = match instance.interrupting.is_set() {
            false => queue.store.connection(&instance.interrupting, call_limit),
            // One short try is left.
            true => queue.store.connection(&instance.exiting, QUESTION_LIMIT.min(call_limit)),
        };
        match queue.server.ask(&queue.store, &mut connection) {
            Ok(since) if since <= run.began => return false,
            Ok(_) => break OTHER_SERVER.to_owned(),
            Err(error) if error.class() == ErrorClass::Permanent || wait.pause() => {
                break error.to_string();
            }
            // The heartbeats fail in the same way, and report that.
            Err(_) => {}
        }
    };
    warn_of_doubt(task, &cause);
    true
}

/// Waits until the server has said whether this instance still holds the task.
///
/// It gives up if the server refuses to say, or when a stop asks the running tasks to end. The task then counts as held,
/// since leaving it to another instance would run it again.
fn await_confirmation(wait: &mut Wait<'_>) {
    let task = wait.task;
    let HeldTask { instance, queue, fetched, .. } = task;
    let limit = QUESTION_LIMIT.min(instance.settings.call_limit);
    while !task.is_cancelled() && !fetched.batch.is_lost(fetched.index) && !queue.is_confirmed(&fetched.batch)
    {
        // The heartbeats fail in the same way, and report that.
        let Err(error) = confirm_batch(instance, queue, &fetched.batch, limit) else { return };
        if !error.may_pass() || wait.pause() {
            return warn_of_doubt(task, &error);
        }
    }
}

fn warn_of_doubt(task: &HeldTask<'_>, cause: &dyn Display) {
    let id = task.full_id();
    log::warn!(
        "calling the callbacks for the failed task {id}, although another instance may have taken it over: {cause}"
    );
}
