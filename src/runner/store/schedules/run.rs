//! Adding the tasks of schedules that are due, for many schedules in one call.

use std::time::Duration;

use base32::Alphabet::Rfc4648;
use redis::{Cmd, Value};
use sha1::{Digest, Sha1};

use super::{SCHEDULES_PER_CALL, ScheduleStore, hash_of};
use crate::base::millis;
use crate::base::text::counted;
use crate::lua::constants::NEVER_DUE_SCORE;
use crate::runner::error::Error;
use crate::runner::model::{ScheduleRecord, UniqueLock};
use crate::runner::store::connection::USAGE;
use crate::runner::store::locks::LockRequest;
use crate::runner::store::reply::{list, malformed, text};
use crate::runner::store::script::id_seed;
use crate::runner::store::{ChoreError, ChoreFence, QueueKeys, Script, script};

const RUN_SCHEDULES: Script = script!("schedules/run");

/// How many bytes one call adds. A single step can have more.
const MAX_BYTES: usize = 256 << 10;

/// How to advance a schedule. Times are in Unix ms.
pub(crate) struct ScheduleStep<'a> {
    pub(crate) schedule: &'a ScheduleRecord,
    /// The occurrences to add a task for.
    pub(crate) due: Vec<u64>,
    pub(crate) done_until: u64,
    /// When the schedule needs a look after this step. `u64::MAX` means never.
    pub(crate) next_look: u64,
    /// If it adds a unique task, the name of the lock and how long that lasts.
    pub(crate) lock: Option<(String, Duration)>,
    /// If an earlier task of this schedule holds the lock, the occurrence stays due instead of being skipped.
    pub(crate) waits_for_lock: bool,
}

/// The result of a [`ScheduleStep`].
pub(crate) enum ScheduleRun {
    Done,
    /// An earlier task of this schedule holds the unique lock.
    Locked,
    /// Any other task holds the lock, so the step stays due.
    Busy,
    /// The schedule has changed since it was read.
    Changed,
    /// An instance declares the name of this stored schedule, which has advanced without a task.
    Overridden,
    /// The server has refused this step, so it stays due.
    Refused(Error),
}

/// What the script has to know about a step's unique lock. Each `message` names the lock.
enum StepLock {
    Unneeded,
    ForScript { message: String, keys: [String; 2], value: String, lasts: Duration },
    Taken { message: String, lock: UniqueLock, was_free: bool },
    HeldByEarlierTask,
    Busy,
}

impl ScheduleStore<'_> {
    /// How many of these steps, from the first, fit into one call of [`run`](Self::run). The first one always does.
    ///
    /// Steps that need a lock share no call with others, so that an ACL that refuses locks delays only them.
    pub(crate) fn steps_per_call<'a>(&self, steps: impl Iterator<Item = &'a ScheduleStep<'a>>) -> usize {
        let mut steps = steps.peekable();
        let needs_lock = steps.peek().is_some_and(|first| first.lock.is_some());
        // A leader that crashes between the two calls leaves a lock without a task. That must not hit many schedules.
        if needs_lock && self.session.keys.is_cluster {
            return 1;
        }

        let mut entries = 0;
        let mut bytes = 0;
        let fitting = steps.take_while(|step| {
            let tasks = step.due.len().max(1);
            entries += tasks;
            bytes += step.schedule.name.len() + tasks * step.schedule.message.len();
            step.lock.is_some() == needs_lock && entries <= SCHEDULES_PER_CALL && bytes <= MAX_BYTES
        });
        fitting.count().max(1)
    }

    /// Adds each schedule's task once for each time that is due in its step, and advances the schedule. Returns a result for
    /// each step. `steps` must not be empty, and be all of declared or all of stored schedules.
    ///
    /// A unique task first takes its lock. If another task holds the lock, none is added, and the schedule advances only if
    /// that task is its own and the step does not wait for it.
    pub(crate) fn run(
        &mut self,
        fence: &ChoreFence<'_>,
        steps: &[&ScheduleStep<'_>],
    ) -> Result<Vec<ScheduleRun>, ChoreError> {
        let keys = self.session.keys;
        let key = keys.schedules();
        let locks: Vec<_> =
            steps.iter().map(|step| self.prepare_lock(fence, step)).collect::<Result<_, _>>()?;
        match (steps, &locks[..]) {
            ([step], [StepLock::HeldByEarlierTask]) if step.waits_for_lock => {
                return Ok(vec![ScheduleRun::Locked]);
            }
            (_, [StepLock::Busy]) => return Ok(vec![ScheduleRun::Busy]),
            _ => {}
        }

        let mut script_keys = vec![key.as_str(), &keys.stream];
        let are_stored = steps[0].schedule.is_stored;
        let stored_keys = [keys.stored_schedules(), keys.stored_due()];
        if are_stored {
            script_keys.extend(stored_keys.iter().map(String::as_str));
        }
        for lock in &locks {
            if let StepLock::ForScript { keys, .. } = lock {
                script_keys.extend(keys.iter().map(String::as_str));
            }
        }
        let mut eval = fence.eval(RUN_SCHEDULES, &script_keys);
        eval.arg(id_seed()).arg(are_stored);
        for (step, lock) in steps.iter().zip(&locks) {
            append_step(&mut eval, keys, step, lock);
        }

        let reply = fence.send(&mut self.session, &key, &eval, || running(keys, steps))?;
        let replies = list(reply).filter(|replies| replies.len() == steps.len());
        let replies = replies.ok_or_else(|| Error::call(running(keys, steps), malformed()))?;

        let mut results = Vec::new();
        for ((step, lock), reply) in steps.iter().zip(locks).zip(&replies) {
            let result = parse_run(keys, step, &lock, reply);
            // No task will release this lock. One that was not free may belong to the task of an earlier attempt.
            if let StepLock::Taken { lock, was_free: true, .. } = lock
                && matches!(result, ScheduleRun::Changed | ScheduleRun::Overridden)
            {
                self.session.locks().release_requested(&[lock])?;
            }
            results.push(result);
        }
        Ok(results)
    }

    /// The script takes a unique task's lock, except on a cluster, where this takes it in a call of its own.
    fn prepare_lock(
        &mut self,
        fence: &ChoreFence<'_>,
        step: &ScheduleStep<'_>,
    ) -> Result<StepLock, ChoreError> {
        let Some((name, lasts)) = step.lock.clone() else { return Ok(StepLock::Unneeded) };

        let keys = self.session.keys;
        let mut task = step.schedule.task()?;
        let lock = lock_of_next_run(keys, step.schedule, &task.task_name, name);
        // A client that has stored the schedule may not have known that its task is unique.
        task.unique = true;
        task.unique_for = i64::try_from(millis(lasts).div_ceil(1000)).unwrap_or(i64::MAX);
        task.unique_key = lock.name.clone().into();
        task.unique_lock_value = lock.value.clone().into();
        let request = LockRequest::for_stored_task(keys, &lock, lasts);
        if !keys.is_cluster {
            return Ok(StepLock::ForScript {
                message: task.to_json(),
                keys: request.keys,
                value: lock.value,
                lasts,
            });
        }

        // This call has no fence, so it must end within the term.
        let limit = fence.unfenced_limit(&self.session)?;
        match self.session.locks().take(&request, limit) {
            Ok(Some(taken)) => {
                // A lock has two possible keys, and the message must name the one that was taken.
                task.unique_key = taken.lock.name.into();
                Ok(StepLock::Taken { message: task.to_json(), lock, was_free: taken.was_free })
            }
            Ok(None) => {
                match self.session.locks().is_held_with(&request, &lock_prefix(keys, step.schedule)) {
                    Ok(true) => Ok(StepLock::HeldByEarlierTask),
                    Ok(false) => Ok(StepLock::Busy),
                    Err(error) => Err(Error::call(running(keys, &[step]), error).into()),
                }
            }
            Err(error) => Err(Error::call(running(keys, &[step]), error).into()),
        }
    }
}

/// Appends the eleven arguments that `run.lua` takes for a schedule.
fn append_step(eval: &mut Cmd, keys: &QueueKeys, step: &ScheduleStep<'_>, lock: &StepLock) {
    let schedule = step.schedule;
    let due = Vec::from_iter(step.due.iter().map(u64::to_string)).join(" ");

    eval.arg(&schedule.name).arg(schedule.declared_at).arg(step.next_look.min(NEVER_DUE_SCORE));
    eval.arg(schedule.done_until);
    match lock {
        StepLock::Unneeded => eval.arg(step.done_until).arg(&schedule.message).arg(due),
        StepLock::ForScript { message, .. } | StepLock::Taken { message, .. } => {
            eval.arg(step.done_until).arg(message).arg(due)
        }
        // The schedule advances without a task.
        StepLock::HeldByEarlierTask | StepLock::Busy => eval.arg(step.done_until).arg("").arg(""),
    };
    match lock {
        StepLock::ForScript { value, lasts, .. } => eval.arg(value).arg(millis(*lasts)),
        _ => eval.arg("").arg(0),
    };
    let prefix = step.lock.as_ref().map(|_| lock_prefix(keys, schedule));
    eval.arg(step.waits_for_lock).arg(prefix.unwrap_or_default());
}

fn parse_run(keys: &QueueKeys, step: &ScheduleStep<'_>, lock: &StepLock, reply: &Value) -> ScheduleRun {
    if let Value::ServerError(error) = reply {
        return ScheduleRun::Refused(Error::call(running(keys, &[step]), USAGE.refused(error)));
    }
    match text(reply) {
        Some("changed") => ScheduleRun::Changed,
        Some("overridden") => ScheduleRun::Overridden,
        Some("busy") => ScheduleRun::Busy,
        Some("done") if !matches!(lock, StepLock::HeldByEarlierTask) => ScheduleRun::Done,
        // The script has replied "duplicate", or the lock was found to be held before it ran.
        _ => ScheduleRun::Locked,
    }
}

/// The lock of a unique schedule's next task. Its value is made from the schedule, so that every later attempt recognises it.
fn lock_of_next_run(keys: &QueueKeys, schedule: &ScheduleRecord, task: &str, name: String) -> UniqueLock {
    let digest =
        Sha1::digest(format!("{} {} {}", hash_of(keys, schedule), schedule.done_until, schedule.name));
    let mut lock = UniqueLock::new(&keys.stream, task, name, &digest);
    let prefix = lock_prefix(keys, schedule);
    lock.value.replace_range(..prefix.len(), &prefix);
    lock
}

/// How the value of each lock of this schedule begins, which tells its own tasks from others.
fn lock_prefix(keys: &QueueKeys, schedule: &ScheduleRecord) -> String {
    let digest = Sha1::digest(format!("{} {}", hash_of(keys, schedule), schedule.name));
    base32::encode(Rfc4648 { padding: false }, &digest[..10])
}

/// The action for an error about these steps.
fn running(keys: &QueueKeys, steps: &[&ScheduleStep<'_>]) -> String {
    let others = match steps.len() - 1 {
        0 => String::new(),
        count => format!(" and {}", counted(count, "other")),
    };
    format!("run the schedule {:?}{others} in {:?}", steps[0].schedule.name, hash_of(keys, steps[0].schedule))
}
