//! Settling a task that has failed. The pure rules in `model::lifecycle` (*the model*) choose its [`Transition`], such as a retry.
//! This file reports the error, and carries the transition out.
//!
//! - An instance *refuses* a task if it has no handler for it or cannot read its payload. That uses no attempt.
//! - A task is *given up* once it will not run again. It becomes a dead letter, unless the user's `on_failed_task` handles it.
//! - A task is *lost* if this instance no longer holds its entry, after a takeover or a failover.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::held_task::{HeldTask, TaskFailure};
use super::late::has_lost;
use super::settle::{end, end_without_effects};
use crate::base::{log, millis};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    Counts, Effects, Ending, FailedTask, FailureKind, MAX_ERROR_CHARS, NextAttempt, NextInstance, TextError,
    Transition, default_backoff, stored_error,
};
use crate::runner::shared::callbacks::CallbackEvent;
use crate::runner::store::{LetterProgress, PendingDeadLetter, fits_script};
use crate::runner::worker::settling::settlement::{GivenUpTask, ScheduledRetry, Settlement};

/// How many characters of its error a task keeps while it waits for a retry.
const MAX_LISTED_CHARS: usize = 1000;

/// Settles a task that could not start, or whose handler has failed.
pub(super) fn settle_failure(task: HeldTask<'_>, failure: TaskFailure<'_>) {
    let TaskFailure { kind, error } = failure;
    // This comes first, since the server's answer can also bring a cancellation.
    let is_lost = has_lost(&task, kind, &error);
    if task.is_cancelled() {
        log::debug!("{error}; it was cancelled, and is not tried again");
        return end_without_effects(task, Ending::Cancelled);
    }
    if is_lost {
        // If a unique task has failed for good and the server no longer has it, nobody else would release its lock.
        release_stray_lock(&task, kind, &error);
        return release_lost(&task, error);
    }

    if matches!(kind, FailureKind::UnknownTask { .. } | FailureKind::UnreadablePayload) {
        note_refusal(&task);
    }

    let transition = choose_transition(&task, kind, &error);
    let counts_before = task.entry().counts();
    let uses_attempt = uses_attempt(&transition, &counts_before);
    if uses_attempt {
        count_failure(&task);
    }

    match transition {
        Transition::Retry(delay, counts) if fits_script(task.entry()) => {
            let delay = delay.unwrap_or_else(|| backoff_delay(&task, counts.attempts));
            let was_unreadable = counts_before.unreadable_ms > 0;
            retry(task, error, NextTry { delay, counts, uses_attempt, was_unreadable });
        }
        // A retry cannot be stored if its entry has more fields than a script can copy.
        Transition::Retry(..) | Transition::DeadLetter => move_to_dead_letters(task, &error),
        Transition::Handled => end_handled(task, error),
        Transition::HandBack(to) => hand_back(task, error, to),
        // The entry stays pending, so an instance takes it over after the reclaim delay.
        Transition::Abandon => abandon(&task, error),
    }
}

/// Leaves a trace of a coalescing task, for `problems` and so that keys remember their last run. The task is kept without it,
/// and its next refusal tries again, so a failure is only logged.
fn note_refusal(task: &HeldTask<'_>) {
    let HeldTask { instance, queue, handler, .. } = task;
    // Without a handler, a permit is the only sign that the task has limits.
    let may_coalesce = handler.map_or(task.entry().permit().is_some(), |it| it.task.limits().coalesces());
    if !may_coalesce {
        return;
    }

    let connection = &mut instance.worker_connection(queue);
    if let Err(error) = queue.store.session(connection).coalescing().note_refusal(
        task.name(),
        task.entry().task_id(),
        handler.is_some(),
    ) {
        log::debug!("{error}");
    }
}

/// Asks the model what happens to a failed task. If that gives it up, this calls the callback for failed tasks.
fn choose_transition(task: &HeldTask<'_>, kind: FailureKind<'_>, error: &Error) -> Transition {
    // An interrupted task is normally handed back. If its start could not be recorded, the next worker would then
    // let it expire. So a task with an expiry becomes a retry without a delay, which shows that it has run.
    let has_expiry = task.message.is_ok_and(|message| message.expires_at.is_some());
    let kind = match kind {
        FailureKind::Interrupted(NextAttempt::ByBackoff) if has_expiry => {
            FailureKind::Interrupted(NextAttempt::Postponed(Duration::ZERO))
        }
        kind => kind,
    };

    let call_callback = || call_failed_task_callback(task, error);
    let mut transition =
        task.retry_limits.transition(kind, error, task.entry().counts(), task.stores_retry(), call_callback);

    if let Transition::Retry(_, counts @ Counts { given_up: None, .. }) = &mut transition {
        match kind {
            // A refusal is no start, so the task can still expire.
            FailureKind::UnreadablePayload => {
                counts.is_only_refused = task.start_deadline().is_some();
                // Its retry will be a new entry, which would make it look newer than later tasks with its key.
                let has_order = task.handler.is_some_and(|handler| handler.task.limits().orders_by_key());
                counts.first_refusal = has_order.then(|| task.entry().arrival());
            }
            // This instance has read the payload, which ends the wait for one that can.
            _ => {
                counts.unreadable_ms = 0;
                counts.first_refusal = None;
            }
        }
    }
    transition
}

/// Whether a failure counts as one of the task's attempts. `before` has its counts at this delivery.
fn uses_attempt(transition: &Transition, before: &Counts) -> bool {
    match transition {
        Transition::HandBack(_) => false,
        // The model has taken this attempt back, as it does for a postponement.
        Transition::Retry(_, counts) if counts.attempts < before.attempts => false,
        // A task that was given up earlier has not run this time.
        _ => before.given_up.is_none(),
    }
}

/// Adds to the instance's statistics. The task's own attempts are in its [`Counts`].
fn count_failure(task: &HeldTask<'_>) {
    task.instance.counters.failed.fetch_add(1, Ordering::Relaxed);
}

/// Only reports the failure of a task that this instance no longer holds, since its entry is not ours to change.
fn release_lost(task: &HeldTask<'_>, error: Error) {
    count_failure(task);

    // A foreign entry was delivered by another server, as before a failover.
    let consequence = if task.fetched.is_foreign() {
        ", and the server has lost its delivery"
    } else {
        ", and another instance has taken it over"
    };
    task.report(error.and(consequence));
    task.fetched.end_heartbeats();
}

/// Releases the unique lock of a lost task that has failed for good, if the server no longer has the task. Nobody else would
/// release it, so it would block new tasks until it expires.
fn release_stray_lock(task: &HeldTask<'_>, kind: FailureKind<'_>, error: &Error) {
    let HeldTask { instance, queue, .. } = *task;
    // An instance that has taken the task over still needs the lock.
    let Some(lock) = task.unique_lock().filter(|_| !task.fetched.batch.may_be_taken_over()) else { return };
    if !task.is_given_up_by(kind, error) {
        return;
    }

    match queue.store.session(&mut instance.worker_connection(queue)).locks().may_be_stray(task.entry()) {
        Ok(true) => instance.settle(queue, Settlement::Unlock(lock)),
        Ok(false) => {}
        Err(error) => {
            let action = format!("release the lock of unique task {:?}", task.name());
            instance.report_unless(&instance.exiting, Error::call(action, error));
        }
    }
}

/// The retry of a failed task.
struct NextTry {
    delay: Duration,
    /// The counts that are stored with the retry.
    counts: Counts,
    /// Whether the failure has used one of the task's attempts.
    uses_attempt: bool,
    /// An instance has already found the payload unreadable, and reported that.
    was_unreadable: bool,
}

/// Lets the task wait on the server until its next try.
fn retry(task: HeldTask<'_>, error: Error, next: NextTry) {
    let listed_error = stored_error(&error, MAX_LISTED_CHARS);
    report_retry(&task, error, &next);

    // A unique task keeps its lock while it waits, so the lock must last that much longer.
    let NextTry { delay, counts, .. } = next;
    let lock_lasts = task.message.ok().map(|message| delay.saturating_add(message.lock_lasts()));
    let lock = task.unique_lock().zip(lock_lasts);

    let retry =
        ScheduledRetry { entry: task.fetched, delay, counts, lock, error: listed_error, message: None };
    task.instance.settle(task.queue, Settlement::Retry(Box::new(retry)));
}

/// Reports the error behind a retry. A postponement, an interruption and a repeated unreadable payload are only logged.
fn report_retry(task: &HeldTask<'_>, error: Error, next: &NextTry) {
    // Only the callback for failed tasks is tried again, not the task.
    if next.counts.given_up.is_some() {
        return task.report(error);
    }

    if error.kind() == ErrorKind::Payload {
        if next.was_unreadable {
            return log::debug!("{error}");
        }
        // The error says that this instance could not read the payload. The hour is the model's `UNKNOWN_TASK_WAIT`.
        return task.report(error.and(", so it waits up to an hour for an instance that can"));
    }

    if !next.uses_attempt {
        return log::debug!("{error}");
    }

    if task.fetched.batch.is_deleted(task.fetched.index) {
        return task.report(error.and(", and is not tried again because its entry was deleted"));
    }

    // A task that coalesces gives way to a newer one with the same key.
    let coalesces = task.handler.is_some_and(|handler| handler.task.limits().coalesces());
    let unless = if task.fetched.batch.may_be_taken_over() && !task.queue.is_confirmed(&task.fetched.batch) {
        " unless another instance has taken it over"
    } else if coalesces {
        " unless a later task replaces it"
    } else {
        ""
    };
    // Whole milliseconds keep the message short.
    let delay = Duration::from_millis(millis(next.delay));
    task.report(error.and(&format!(", and is tried again in {delay:?}{unless}")));
}

/// How long a task waits after this attempt, by its own backoff. The random numbers are the default backoff's jitter.
fn backoff_delay(task: &HeldTask<'_>, attempt: u32) -> Duration {
    // Only a task with a handler is retried by backoff.
    let Some(handler) = task.handler else { return Duration::ZERO };

    match handler.task.delay_after(attempt, rand::random()) {
        Ok(delay) => delay,
        Err(panic) => {
            let name = handler.task.name();
            let what = format!("the backoff of task {name:?} panicked, so the default is used: {panic}");
            task.instance.callbacks.report(Error::new(ErrorKind::Panicked, what));
            default_backoff(attempt, rand::random())
        }
    }
}

/// Calls the user's callbacks for a task that was given up, and asks the settler to store its dead letter.
fn move_to_dead_letters(task: HeldTask<'_>, error: &Error) {
    // The callback comes before the dead letter is stored, so that a crash repeats the call instead of losing it.
    call_dead_letter_callback(&task, error);
    // The settler logs the error, once it has the dead letter's id.
    task.instance.callbacks.send(CallbackEvent::Error(error.clone()));

    let letter = PendingDeadLetter {
        error: stored_error(error, MAX_ERROR_CHARS),
        lock: task.unique_lock(),
        result_ms: task.result_ms(),
        may_be_taken_over: false,
        progress: LetterProgress::NotBegun,
    };
    let given_up = GivenUpTask { entry: task.fetched, letter, needs_own_call: false };
    task.instance.settle(task.queue, Settlement::DeadLetter(Box::new(given_up)));
}

/// Ends a task that the callback for failed tasks has handled, so that it needs no dead letter.
fn end_handled(task: HeldTask<'_>, error: Error) {
    let effects = Effects::of_failure(task.result_ms(), stored_error(&error, MAX_ERROR_CHARS));
    task.report(error);
    end(task, Ending::Dead, effects);
}

/// Leaves the task to another instance, without using an attempt.
fn hand_back(task: HeldTask<'_>, error: Error, to: NextInstance) {
    match to {
        // This instance has no handler for the task, which is an error.
        NextInstance::KnowsTask(_) => task.report(error),
        // A stop has interrupted the task, which is routine.
        _ => log::info!("{}", error.and(", and is handed back without using an attempt")),
    }
    task.instance.reassign(task.queue, task.fetched, to);
}

/// Leaves the entry pending, so that an instance reclaims it after the reclaim delay.
fn abandon(task: &HeldTask<'_>, error: Error) {
    let delay = task.queue.store.options.reclaim_delay;
    task.report(error.and(&format!(", and is tried again after the reclaim delay ({delay:?})")));

    task.queue.leave_pending(task.fetched.id());
    task.fetched.end_heartbeats();
}

/// Calls `on_failed_task`. Returns whether it succeeded, or `None` if there is no such callback.
fn call_failed_task_callback(task: &HeldTask<'_>, error: &Error) -> Option<bool> {
    let instance = task.instance;
    let callback = instance.failed_task_callback.as_ref()?;
    log_before_callback(task, error, "on_failed_task");
    let failed = failed_task(task, error);
    let result = instance.health.call(|| callback(&failed).map_err(|error| TextError::new(&*error)));

    let FailedTask { id, queue, .. } = &failed;
    let what = format!("the callback for failed tasks could not take care of {id} in queue {queue:?}");
    let callback_error = match result {
        Ok(Ok(())) => return Some(true),
        Ok(Err(error)) => Error::with(ErrorKind::Failed, what, error),
        Err(panic) => Error::new(ErrorKind::Panicked, format!("{what}: it panicked: {panic}")),
    };
    instance.callbacks.report(callback_error);
    Some(false)
}

/// Calls `on_dead_letter`, if there is such a callback.
fn call_dead_letter_callback(task: &HeldTask<'_>, error: &Error) {
    let instance = task.instance;
    let Some(callback) = &instance.hooks.dead_letter else { return };

    log_before_callback(task, error, "on_dead_letter");
    let failed = failed_task(task, error);
    if let Err(panic) = instance.health.call(|| callback(&failed)) {
        let what = format!("on_dead_letter panicked for {} in queue {:?}: {panic}", failed.id, failed.queue);
        instance.callbacks.report(Error::new(ErrorKind::Panicked, what));
    }
}

/// The callback of this name may exit, so the log gets the task's error first.
fn log_before_callback(task: &HeldTask<'_>, error: &Error, callback: &'static str) {
    let name = task.handler.map(|handler| handler.task.name());
    task.instance.callbacks.announce(name, error, callback);
    log::wait_for_reasons(task.instance.elector.log_limit());
}

/// The task as the user's callbacks see it.
fn failed_task<'a>(task: &'a HeldTask<'_>, error: &'a Error) -> FailedTask<'a> {
    let entry = task.entry();
    let message = task.message.ok();
    FailedTask {
        queue: &task.queue.store.name,
        headers: entry.headers(),
        id: entry.task_id(),
        name: message.map(|message| &*message.task_name),
        payload: message.map(|message| message.payload.get()),
        message: entry.message(),
        attempts: entry.attempt(),
        error,
    }
}
