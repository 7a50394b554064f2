//! Running a task on a worker thread, and passing its outcome on to be settled.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use super::admission::{FAILURE_PAUSE, admit, coalescing_key, hand_back_unchecked, is_limited};
use super::confirm::confirm_for_start;
use super::crashes::{count_start, limits_of, take_turn};
use super::expiry::{Expiry, check_expiry, record_start};
use super::handler::{Handler, RunError};
use super::instance::Instance;
use super::metrics::TaskOutcome;
use super::queue::QueueState;
use super::settlement::{Acknowledgement, EndedTask, GivenUpTask, Reassignment, ScheduledRetry, Settlement};
use crate::clock::Instant;
use crate::log;
use crate::panics::caught;
use crate::runner::client::Context;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    AnyTask, Effects, Ending, Entry, FailedTask, FailureKind, MAX_ERROR_CHARS, MIN_CRASHES, NextAttempt,
    NextInstance, RetryLimits, TaskMessage, TextError, Transition, UniqueLock, belongs_to_other_group,
    default_backoff, millis, stored_error,
};
use crate::runner::shared::callbacks::CallbackEvent;
use crate::runner::shared::fetched::{EntryBatch, FetchedEntry, TaskRun};
use crate::runner::store::{PendingDeadLetter, fits_script};
use crate::runner::text::UNREADABLE_PAYLOAD;
use crate::runner::text::counted;

/// Sets the number of worker threads.
pub(crate) fn resize_pool(instance: &Arc<Instance>, workers: u32) -> Result<(), Error> {
    instance.pool.resize(workers, || worker(instance))
}

/// Lets other workers take the place of those whose tasks do not end when they should.
pub(crate) fn substitute_workers(instance: &Arc<Instance>, overdue: usize) -> Result<(), Error> {
    instance.pool.substitute(overdue, || worker(instance))
}

fn worker(instance: &Arc<Instance>) -> impl FnOnce() + Send + use<> {
    let instance = Arc::clone(instance);
    move || work(&instance)
}

/// Runs tasks on a worker thread, until the pool has to shrink or close.
fn work(instance: &Instance) {
    let pool = &instance.pool;
    while let Some((shared, capped)) = pool.next_batch() {
        let queue = &instance.queues[shared.queue];
        while let Some((index, busy)) = pool.take(&shared) {
            // Panics of the user's code are caught closer to it. After one of ours the entry stays pending.
            if let Err(panic) = caught(|| run(instance, queue, &shared.batch, index)) {
                queue.leave_pending(&shared.batch.entry(index).id);
                shared.batch.end_heartbeats(index);
                instance.report_worker_panic(&full_id(queue, shared.batch.entry(index)), &panic);
            }
            drop(busy);
            if capped.is_some() {
                instance.wake_fetcher.wake();
            }
        }
    }
}

/// How many characters of its error a task has that waits for its next attempt.
const MAX_LISTED_CHARS: usize = 1000;

/// Runs the task of an entry, unless another instance has taken it over, and settles the entry.
fn run(instance: &Instance, queue: &QueueState, batch: &Arc<EntryBatch>, index: usize) {
    let is_confirmed = queue.is_confirmed(batch)
        || confirm_for_start(instance, queue, batch)
            .map_err(|error| {
                instance.report_unless(&instance.exiting, error);
                instance.stopping.wait(FAILURE_PAUSE);
            })
            .is_ok();
    if !batch.begin(index) {
        return;
    }
    // Until the entry is settled it gets heartbeats, or another instance would run the task again.
    let fetched = FetchedEntry { batch: Arc::clone(batch), index };
    let entry = batch.entry(index);
    if belongs_to_other_group(entry, &queue.store.keys.group, queue.store.options.delete_on_ack) {
        return instance
            .settle(queue, Settlement::Acknowledge(Acknowledgement { entry: fetched, lock: None }));
    }
    if queue.is_paused() || !is_confirmed {
        return instance.reassign(queue, fetched, NextInstance::AnyAtOnce);
    }
    let message = entry.message().ok_or_else(|| "it has no field payload".to_owned());
    let message = message.and_then(TaskMessage::parse);
    let handler = message.as_ref().ok().and_then(|message| instance.handlers.get(&*message.task_name));
    let limits = limits_of(instance, queue, entry, handler.map_or(0, Handler::retries));
    if entry.deliveries > 1 && handler.is_some() && !take_turn(instance, queue, &fetched, limits) {
        return;
    }
    let deadline = message.as_ref().ok().and_then(|message| message.expires_at).filter(|_| !entry.has_run());
    if (entry.deliveries > 1 || deadline.is_some()) && !count_start(instance, queue, &fetched) {
        return;
    }
    let lock = message.as_ref().ok().and_then(TaskMessage::lock);
    let expiry = match deadline.map(|deadline| check_expiry(instance, queue, &fetched, deadline)).transpose()
    {
        Ok(expiry) => expiry.unwrap_or(Expiry::MayRun),
        Err(error) => return hand_back_unchecked(instance, queue, &fetched, error),
    };
    let admitted = match (handler, &message) {
        _ if expiry == Expiry::Expired => Ok(true),
        (_, Ok(message)) if expiry == Expiry::InDoubt => {
            let what = format!(
                "task {:?} ({}) is past its expiry, but may have started on an instance that is gone; a requeue runs it late",
                message.task_name,
                full_id(queue, entry)
            );
            Err((FailureKind::Permanent, Error::new(ErrorKind::Failed, what)))
        }
        // Skipping the members of a cancelled batch must not use up their rate.
        _ if fetched.cancelled_at().is_some() && entry.tag().batch.is_some() => Ok(true),
        (Some(handler), Ok(message)) => admit(instance, queue, handler, message, &fetched),
        _ => Ok(true),
    };
    if matches!(admitted, Ok(false)) {
        return;
    }
    let result_ms = handler.map_or(0, |handler| handler.task.result_ms());
    let dropped = |ending, fetched, lock| {
        ended(queue, handler, fetched, lock, ending, Effects::of_failure(result_ms, String::new()))
    };
    let cancelled = |fetched, lock| dropped(Ending::Cancelled, fetched, lock);
    if fetched.cancelled_at().is_some() {
        log::debug!("the task {} was cancelled before it began here", full_id(queue, entry));
        return instance.settle(queue, cancelled(fetched, lock));
    }
    if expiry == Expiry::Expired {
        handler.iter().for_each(|handler| handler.metrics.of(queue.index).record_expired());
        let (name, id) = (message.as_ref().map_or("", |it| &it.task_name), full_id(queue, entry));
        let what = format!("task {name:?} ({id}) has expired, because it did not start in time");
        instance
            .callbacks
            .report_of(handler.map(|it| it.task.name()), Error::new(ErrorKind::Cancelled, what));
        return instance.settle(queue, dropped(Ending::Expired, fetched, lock));
    }
    let result =
        admitted.and_then(|_| run_task(instance, queue, handler, message.as_ref(), &fetched, limits));
    let message = message.as_ref().ok();
    let (failure, error) = match result {
        Err(failed) => failed,
        // It may have returned early, so nothing must follow from it.
        Ok(_) if fetched.cancelled_at().is_some() => return instance.settle(queue, cancelled(fetched, lock)),
        Ok(effects) => {
            let effects = Effects { result_ms, ..effects };
            return instance.settle(queue, ended(queue, handler, fetched, lock, Ending::Succeeded, effects));
        }
    };
    if fetched.cancelled_at().is_some() {
        log::debug!("{error}; it was cancelled, and is not tried again");
        return instance.settle(queue, cancelled(fetched, lock));
    }
    if batch.is_lost(index) {
        instance.counters.failed.fetch_add(1, Ordering::Relaxed);
        let error = error.and(if fetched.is_foreign() {
            ", and the server has lost its delivery"
        } else {
            ", and another instance has taken it over"
        });
        instance.callbacks.report_of(handler.map(|handler| handler.task.name()), error);
        return fetched.end_heartbeats();
    }
    // To e903b6a8, an entry that is handed back looks as if it had never started, and would expire.
    let failure = match (failure, message.and_then(|message| message.expires_at)) {
        (FailureKind::Interrupted(NextAttempt::ByBackoff), Some(_)) => {
            FailureKind::Interrupted(NextAttempt::Postponed(Duration::ZERO))
        }
        _ => failure,
    };
    let next = limits.transition(failure, &error, entry.counts(), stores_retry(instance, entry), || {
        call_failed_task_callback(instance, &failed_task(queue, entry, message, &error))
    });
    settle_failure(instance, queue, fetched, handler, message, next, error);
}

/// A Go leader does not move retries back to the stream, and Go instances can take over only pending entries.
fn stores_retry(instance: &Instance, entry: &Entry) -> bool {
    fits_script(entry) && instance.go_leader().is_none()
}

/// The settlement of a task that has ended without a dead letter.
fn ended(
    queue: &QueueState,
    handler: Option<&Handler>,
    entry: FetchedEntry,
    lock: Option<UniqueLock>,
    ending: Ending,
    effects: Effects,
) -> Settlement {
    // An earlier run may have left a checkpoint.
    let may_have_saved = queue.has_records.load(Ordering::Relaxed) && entry.may_have_run();
    let has_record =
        entry.entry().deliveries > MIN_CRASHES || entry.run().is_some_and(|run| run.could_expire);
    let has_workflow = has_record || !effects.is_empty() || !entry.entry().tag().is_empty() || may_have_saved;
    let is_tracked = ending != Ending::Succeeded
        || has_workflow
        || queue.store.options.finished.is_some()
        || is_limited(handler, entry.entry());
    match is_tracked {
        true => Settlement::End(Box::new(EndedTask { entry, ending, effects, lock })),
        false => Settlement::Acknowledge(Acknowledgement { entry, lock }),
    }
}

/// Reports a task's error, and carries out its transition.
fn settle_failure(
    instance: &Instance,
    queue: &QueueState,
    fetched: FetchedEntry,
    handler: Option<&Handler>,
    message: Option<&TaskMessage<'_>>,
    next: Transition,
    error: Error,
) {
    let (entry, before) = (fetched.entry(), fetched.entry().counts());
    let lock = message.and_then(TaskMessage::lock);
    let report = |error| instance.callbacks.report_of(handler.map(|handler| handler.task.name()), error);
    let result_ms = handler.map_or(0, |handler| handler.task.result_ms());
    let uses_attempt = match &next {
        Transition::HandBack(_) => false,
        Transition::Retry(_, counts) if counts.attempts < before.attempts => false,
        _ => before.given_up.is_none(),
    };
    instance.counters.failed.fetch_add(uses_attempt.into(), Ordering::Relaxed);
    let settlement = match next {
        Transition::Acknowledge => {
            let effects = Effects::of_failure(result_ms, stored_error(&error, MAX_ERROR_CHARS));
            report(error);
            ended(queue, handler, fetched, lock, Ending::Dead, effects)
        }
        Transition::Retry(delay, counts) if fits_script(entry) => {
            let backoff = || Some(backoff_delay(instance, &handler?.task, counts.attempts));
            let delay = delay.or_else(backoff).unwrap_or_default();
            let why = stored_error(&error, MAX_LISTED_CHARS);
            match (&counts.given_up, error.kind()) {
                (Some(_), _) => report(error),
                (None, ErrorKind::Payload) if before.unreadable_ms > 0 => log::debug!("{error}"),
                (None, ErrorKind::Payload) => {
                    report(error.and(", so it waits up to an hour for an instance that can"));
                }
                _ if !uses_attempt => log::debug!("{error}"),
                _ => {
                    let coalesces = handler.is_some_and(|handler| handler.task.limits().coalesces());
                    let unless = if coalesces { " unless a later task replaces it" } else { "" };
                    let delay = Duration::from_millis(millis(delay));
                    report(error.and(&format!(", and is tried again in {delay:?}{unless}")));
                }
            }
            let lock = lock.zip(message.map(|message| delay.saturating_add(message.lock_lasts())));
            Settlement::Retry(Box::new(ScheduledRetry { entry: fetched, delay, counts, lock, error: why }))
        }
        Transition::Abandon => {
            let delay = queue.store.options.reclaim_delay;
            report(error.and(&format!(", and is tried again after the reclaim delay ({delay:?})")));
            queue.leave_pending(&entry.id);
            return fetched.end_heartbeats();
        }
        Transition::Retry(..) | Transition::DeadLetter => {
            call_dead_letter_callback(instance, &failed_task(queue, entry, message, &error));
            // It is logged later, with the id of the dead letter.
            instance.callbacks.send(CallbackEvent::Error(error.clone()));
            let error = stored_error(&error, MAX_ERROR_CHARS);
            let letter = PendingDeadLetter { error, lock, result_ms, copied_to: None };
            Settlement::DeadLetter(Box::new(GivenUpTask { entry: fetched, letter }))
        }
        Transition::HandBack(to) => {
            match to {
                NextInstance::KnowsTask(_) => report(error),
                _ => log::info!("{}", error.and(", and is handed back without using an attempt")),
            }
            Settlement::Reassign(Reassignment { entry: fetched, to })
        }
    };
    instance.settle(queue, settlement);
}

/// How long a task waits after this attempt.
fn backoff_delay(instance: &Instance, task: &AnyTask, attempt: u32) -> Duration {
    task.delay_after(attempt, rand::random()).unwrap_or_else(|panic| {
        let name = task.name();
        let what = format!("the backoff of task {name:?} panicked, so the default is used: {panic}");
        instance.callbacks.report(Error::new(ErrorKind::Panicked, what));
        default_backoff(attempt, rand::random())
    })
}

/// Runs the user's code for a task, unless the message cannot be read, the task is unknown, or there were too many
/// deliveries.
fn run_task<'a>(
    instance: &Instance,
    queue: &QueueState,
    handler: Option<&Handler>,
    message: Result<&'a TaskMessage<'_>, &String>,
    fetched: &FetchedEntry,
    limits: RetryLimits,
) -> Result<Effects, (FailureKind<'a>, Error)> {
    let (entry, counts) = (fetched.entry(), fetched.entry().counts());
    if let Some(given_up) = &counts.given_up {
        return Err((FailureKind::Permanent, given_up.error()));
    }
    let reject = || instance.counters.queues[queue.index].rejected.fetch_add(1, Ordering::Relaxed);
    let message = message.map_err(|why| {
        reject();
        let what = format!("could not read the entry {}: {why}", full_id(queue, entry));
        (FailureKind::Permanent, Error::new(ErrorKind::Payload, what))
    })?;
    let Some(handler) = handler else {
        reject();
        let (id, name) = (full_id(queue, entry), &message.task_name);
        let what = format!("entry {id} needs task {name:?}, which is not registered on this instance");
        let failure = FailureKind::UnknownTask { name, has_waited: entry.has_waited };
        return Err((failure, Error::new(ErrorKind::UnknownTask, what)));
    };
    let name = handler.task.name();
    if counts.attempts > limits.last_attempt() && !limits.is_spared {
        let what = format!(
            "task {name:?} ({}) was delivered {} times and is given up, because {} ended without a result; check \
             whether it crashes its process",
            full_id(queue, entry),
            counts.attempts,
            counted(counts.crashes, "attempt"),
        );
        return Err((FailureKind::Permanent, Error::new(ErrorKind::Failed, what)));
    }
    if let Some(interval) = message.heartbeat_interval() {
        fetched.batch.limit_heartbeat_interval(interval);
    }
    let could_expire = message.expires_at.is_some() && !entry.has_run();
    if could_expire {
        record_start(instance, queue, fetched);
    }
    let mut run = TaskRun::new(name, Instant::now(), handler.timeout());
    run.could_expire = could_expire;
    let run = fetched.begin(run);
    let waited = time_in_queue(entry);
    let context = Context {
        entry: fetched.clone(),
        scope: Arc::clone(&instance.scopes[queue.index]),
        headers: OnceLock::new(),
        workflow: Mutex::default(),
        // Only after a crash does it matter how retries are stored.
        has_retry: limits.has_retry(&counts, counts.crashes == 0 || stores_retry(instance, entry)),
    };
    let result = handler.run(&instance.hooks, &context, message.payload);
    run.set_ended();
    let effects = std::mem::take(&mut context.workflow().effects);
    if effects.has_saved {
        instance.note_records(queue);
    }
    let took = run.began.elapsed();
    let record = |outcome, error: Option<&Error>| {
        let metrics = handler.metrics.of(queue.index);
        handler.times.add(took);
        metrics.record(outcome, waited, took);
        if outcome == TaskOutcome::Succeeded || TaskOutcome::FAILURES.contains(&outcome) {
            metrics.record_details(
                coalescing_key(handler, message, entry),
                error.map(Error::to_string).as_deref(),
            );
        }
    };
    result.map(|()| record(TaskOutcome::Succeeded, None)).map(|()| effects).map_err(|error| {
        let timed_out = run.timeout.filter(|timeout| took >= *timeout);
        // The error need not mention the stop: the program may have closed what the task uses.
        let is_interrupted = instance.interrupting.is_set() && timed_out.is_none();
        let outcome = match error {
            RunError::Payload(_) => None,
            RunError::Panicked(..) => Some(TaskOutcome::Panicked),
            RunError::Failed(..) if fetched.cancelled_at().is_some() => Some(TaskOutcome::Cancelled),
            RunError::Failed(_, NextAttempt::Postponed(_)) => Some(TaskOutcome::Postponed),
            RunError::Failed(..) if timed_out.is_some() => Some(TaskOutcome::TimedOut),
            RunError::Failed(..) if is_interrupted => Some(TaskOutcome::Interrupted),
            RunError::Failed(..) => Some(TaskOutcome::Failed),
        };
        let (failure, error) =
            explain(error, &fetched.describe(name, &queue.store.name), timed_out, is_interrupted);
        match outcome {
            Some(outcome) => record(outcome, Some(&error)),
            None => _ = reject(),
        }
        (failure, error)
    })
}

/// Classifies and describes a failed attempt.
fn explain(
    error: RunError,
    attempt: &str,
    timed_out: Option<Duration>,
    is_interrupted: bool,
) -> (FailureKind<'static>, Error) {
    let failure = if is_interrupted { FailureKind::Interrupted } else { FailureKind::Failed };
    match error {
        RunError::Payload(error) => {
            let what = format!("{UNREADABLE_PAYLOAD} of {attempt} as the type that the task takes");
            (FailureKind::UnreadablePayload, Error::with(ErrorKind::Payload, what, error))
        }
        RunError::Failed(error, next) => {
            let what = match timed_out {
                _ if matches!(next, NextAttempt::Postponed(_)) => format!("{attempt} asked to run later"),
                Some(timeout) => format!("{attempt} did not succeed within its timeout ({timeout:?})"),
                None if is_interrupted => format!("{attempt} was interrupted by the stop"),
                None => format!("{attempt} failed"),
            };
            (failure(next), Error::with(ErrorKind::Failed, what, error))
        }
        RunError::Panicked(panic, next) => {
            (failure(next), Error::with(ErrorKind::Panicked, format!("{attempt} panicked"), panic))
        }
    }
}

/// How long ago an entry was added. Its id has the server's time, so any clock skew is included.
fn time_in_queue(entry: &Entry) -> Duration {
    let added = entry.id.split_once('-').and_then(|(ms, _)| ms.parse().ok()).map(Duration::from_millis);
    added.and_then(|added| UNIX_EPOCH.elapsed().ok()?.checked_sub(added)).unwrap_or_default()
}

/// Identifies a task in a message.  An id does not name its queue.
fn full_id(queue: &QueueState, entry: &Entry) -> String {
    format!("{} in queue {:?}", entry.task_id(), queue.store.name)
}

fn failed_task<'a>(
    queue: &'a QueueState,
    entry: &'a Entry,
    message: Option<&'a TaskMessage<'_>>,
    error: &'a Error,
) -> FailedTask<'a> {
    FailedTask {
        queue: &queue.store.name,
        headers: entry.headers(),
        id: entry.task_id(),
        name: message.map(|message| &*message.task_name),
        payload: message.map(|message| message.payload.get()),
        message: entry.message(),
        attempts: entry.attempt(),
        error,
    }
}

/// Calls the callback for failed tasks, if there is one. Returns whether it succeeded.
fn call_failed_task_callback(instance: &Instance, failed: &FailedTask<'_>) -> Option<bool> {
    let (callback, FailedTask { id, queue, .. }) = (instance.failed_task_callback.as_ref()?, failed);
    let result = instance.health.call(|| callback(failed).map_err(|error| TextError::new(&*error)));
    let what = format!("the callback for failed tasks could not take care of {id} in queue {queue:?}");
    let error = match result {
        Ok(Ok(())) => return Some(true),
        Ok(Err(error)) => Error::with(ErrorKind::Failed, what, error),
        Err(panic) => Error::new(ErrorKind::Panicked, format!("{what}: it panicked: {panic}")),
    };
    instance.callbacks.report(error);
    Some(false)
}

/// Called before the dead letter is stored, so that a crash repeats the call instead of losing it.
fn call_dead_letter_callback(instance: &Instance, failed: &FailedTask<'_>) {
    let Some(callback) = &instance.hooks.dead_letter else { return };
    if let Err(panic) = instance.health.call(|| callback(failed)) {
        let what = format!("on_dead_letter panicked for {} in queue {:?}: {panic}", failed.id, failed.queue);
        instance.callbacks.report(Error::new(ErrorKind::Panicked, what));
    }
}
