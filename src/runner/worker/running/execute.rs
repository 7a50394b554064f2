//! A worker's second step: calling the task's handler, and recording the run in the metrics.
//!
//! A run's *effects* are written with its acknowledgement: its result, and its *follow-ups*, the tasks to
//! dispatch if it succeeds.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use super::admission::coalescing_key;
use super::check::RunnableTask;
use super::expiry::record_start;
use super::handler::RunError;
use super::held_task::{HeldTask, TaskFailure};
use super::metrics::TaskOutcome;
use crate::base::Instant;
use crate::runner::client::Context;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    Effects, Entry, FailureKind, LaneList, MAX_ERROR_CHARS, NextAttempt, stored_error,
};
use crate::runner::shared::fetched::TaskRun;
use crate::runner::text::UNREADABLE_PAYLOAD;
use crate::runner::worker::holding::run_lock::secure_lock;

/// Runs the user's code for a task, and records the run in the metrics. Returns its effects or its failure, for
/// the caller to settle.
pub(super) fn execute(
    task: &HeldTask<'_>,
    runnable: &RunnableTask<'_>,
) -> Result<Effects, TaskFailure<'static>> {
    let HeldTask { instance, queue, .. } = task;
    let RunnableTask { handler, message, .. } = runnable;

    let run = begin_run(task, runnable);
    let waited = time_in_queue(task.entry());
    let context = new_context(task, runnable);
    let result = handler.run(&instance.hooks, &context, message.payload);
    run.set_ended();

    let effects = std::mem::take(&mut context.workflow().effects);
    // Saved progress or a checkpoint stays on the server even after a failure, so upkeep has to look after that record.
    if effects.has_saved {
        instance.note_records(queue);
    }

    let times = RunDurations { waited, took: run.began.elapsed() };
    let Err(error) = result else {
        record_run(task, runnable, times, TaskOutcome::Succeeded, None);
        return Ok(effects);
    };

    let cutoff = Cutoff::of(run, times.took, instance.stopping.is_set());
    let outcome = failed_outcome(&error, cutoff, task.is_cancelled());
    let attempt_name = task.fetched.describe(handler.task.name(), &queue.store.name);
    let failure = explain(error, &attempt_name, cutoff);
    match outcome {
        Some(outcome) => record_run(task, runnable, times, outcome, Some(&failure.error)),
        // The payload was unreadable, so there was no run to record.
        None => task.count_rejected(),
    }
    Err(failure)
}

/// How long a task waited in the queue, and how long its run took.
#[derive(Clone, Copy)]
struct RunDurations {
    waited: Duration,
    took: Duration,
}

/// What had asked a failed run to end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cutoff {
    /// The run reached this timeout.
    Timeout(Duration),
    /// The task runner is stopping. The error need not say so: the program may have closed what the task uses.
    Stop,
    /// Its heartbeats have not reached the server, and the handler may have noticed.
    Silence,
}

impl Cutoff {
    /// What had asked a run to end, if anything. A timeout takes precedence.
    fn of(run: &TaskRun, took: Duration, is_stopping: bool) -> Option<Self> {
        match run.timeout {
            Some(timeout) if took >= timeout => Some(Self::Timeout(timeout)),
            _ if is_stopping => Some(Self::Stop),
            _ if run.was_cut_off() && run.may_know_end.get() => Some(Self::Silence),
            _ => None,
        }
    }
}

/// Publishes the run, so that the other threads can watch its timeout and ask it to end.
///
/// If the task has a deadline to start, this also records the start on the server, so that it cannot expire after a crash.
fn begin_run<'a>(task: &'a HeldTask<'_>, runnable: &RunnableTask<'_>) -> &'a TaskRun {
    let RunnableTask { handler, message, .. } = runnable;
    // A message can ask for more frequent heartbeats. They then apply to all entries in its fetched batch.
    if let Some(interval) = message.heartbeat_interval() {
        task.fetched.batch.limit_heartbeat_interval(interval);
    }

    let could_expire = task.start_deadline().is_some();
    // A task with an unreadable payload does not really start, and must still be able to expire.
    if could_expire && handler.can_deserialize(message.payload) {
        record_start(task);
    }

    secure_lock(task.instance, task.queue, task.entry(), message);

    let mut run = TaskRun::new(handler.task.name(), Instant::now(), handler.timeout_of(message));
    run.could_expire = could_expire;
    let producers_limits = task.entry().permit().filter(|_| handler.task.is_bare()).map(LaneList::in_permit);
    run.is_exclusive = message.unique
        || handler.task.limits().has_concurrency()
        || producers_limits.is_some_and(|lanes| lanes.has_concurrency());
    task.fetched.begin(run)
}

/// The context that the handler receives.
fn new_context(task: &HeldTask<'_>, runnable: &RunnableTask<'_>) -> Context {
    let counts = &runnable.counts;
    // `has_retry` tells the handler whether a failure would be retried. Crashes use up retries only where failed tasks stay
    // pending instead of being stored, since the two then look alike. Without crashes, the look-up is needless.
    let stores_retry = counts.crashes == 0 || task.stores_retry();
    Context {
        entry: task.fetched.clone(),
        scope: Arc::clone(&task.instance.scopes[task.queue.index]),
        headers: OnceLock::new(),
        workflow: Mutex::default(),
        has_retry: task.retry_limits.has_retry(counts, stores_retry),
    }
}

/// How long ago an entry was added. Its id has the server's time, so any clock skew is included.
fn time_in_queue(entry: &Entry) -> Duration {
    // A stream id is `<Unix ms>-<sequence number>`.
    let added_ms = entry.id.split_once('-').and_then(|(ms, _)| ms.parse().ok());
    let Some(added_ms) = added_ms else { return Duration::ZERO };

    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    now.saturating_sub(Duration::from_millis(added_ms))
}

/// Adds a run to its handler's timings and metrics.
fn record_run(
    task: &HeldTask<'_>,
    runnable: &RunnableTask<'_>,
    times: RunDurations,
    outcome: TaskOutcome,
    error: Option<&Error>,
) {
    let RunnableTask { handler, message, .. } = runnable;
    let metrics = handler.metrics.of(task.queue.index);
    handler.times.add(times.took);
    metrics.record(outcome, times.waited, times.took);

    // The details are the coalescing key and the error, for the queue's history. A cancelled, postponed or interrupted run is
    // neither a success nor a failure, so it leaves none.
    if outcome == TaskOutcome::Succeeded || TaskOutcome::FAILURES.contains(&outcome) {
        let key = coalescing_key(handler, message, task.entry());
        let error = error.map(|error| stored_error(error, MAX_ERROR_CHARS));
        metrics.record_details(key, error.as_deref());
    }
}

/// How the metrics count a failed run. `None` if the payload was unreadable, so that the user's code never ran.
fn failed_outcome(error: &RunError, cutoff: Option<Cutoff>, is_cancelled: bool) -> Option<TaskOutcome> {
    let outcome = match error {
        RunError::Payload(_) => return None,
        RunError::Panicked(..) => TaskOutcome::Panicked,
        RunError::Failed(..) if is_cancelled => TaskOutcome::Cancelled,
        RunError::Failed(_, NextAttempt::Postponed(_)) => TaskOutcome::Postponed,
        RunError::Failed(..) => match cutoff {
            Some(Cutoff::Timeout(_)) => TaskOutcome::TimedOut,
            Some(Cutoff::Stop | Cutoff::Silence) => TaskOutcome::Interrupted,
            None => TaskOutcome::Failed,
        },
    };
    Some(outcome)
}

/// Builds a failed run's error, and the kind that decides what happens to its task next. `attempt` names the run in the
/// error, and `cutoff` is what had asked it to end.
fn explain(error: RunError, attempt: &str, cutoff: Option<Cutoff>) -> TaskFailure<'static> {
    let kind_of = |next| match cutoff {
        Some(Cutoff::Stop | Cutoff::Silence) => FailureKind::Interrupted(next),
        Some(Cutoff::Timeout(_)) | None => FailureKind::Failed(next),
    };

    match error {
        RunError::Payload(error) => {
            let what = format!("{UNREADABLE_PAYLOAD} of {attempt} as the type that the task takes");
            let error = Error::with(ErrorKind::Payload, what, error);
            TaskFailure { kind: FailureKind::UnreadablePayload, error }
        }
        RunError::Failed(error, next) => {
            let what = match cutoff {
                _ if matches!(next, NextAttempt::Postponed(_)) => format!("{attempt} asked to run later"),
                Some(Cutoff::Timeout(timeout)) => {
                    format!("{attempt} did not succeed within its timeout ({timeout:?})")
                }
                Some(Cutoff::Stop) => format!("{attempt} was interrupted by the stop"),
                Some(Cutoff::Silence) => format!("{attempt} was interrupted while Redis was out of reach"),
                None => format!("{attempt} failed"),
            };
            TaskFailure { kind: kind_of(next), error: Error::with(ErrorKind::Failed, what, error) }
        }
        RunError::Panicked(panic, next) => {
            let error = Error::with(ErrorKind::Panicked, format!("{attempt} panicked"), panic);
            TaskFailure { kind: kind_of(next), error }
        }
    }
}
