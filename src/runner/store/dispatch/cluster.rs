//! Dispatching a unique task on a cluster.
//!
//! The lock and the stream can be on different nodes, so one call takes the lock and another adds the task. If the process
//! dies in between, the lock stays until it expires.
//!
//! A task's `fingerprint` is the digest of its idempotency key. A *repeat* has the key of an earlier task, and gets that
//! task's id. A *duplicate* finds the lock taken, and is an error.

use std::time::Duration;

use redis::Value;

use super::TaskAdder;
use super::parts::{PartSender, error_for_remaining, is_unknown};
use super::{DispatchStore, duplicate, entry_id};
use crate::base::Instant;
use crate::redis::{CallError, Outcome, Reply};
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, PreparedTask};
use crate::runner::store::locks::{LockRequest, TakenLock};
use crate::runner::store::{Script, Session, script};

const RECALL: Script = script!("dispatch/recall");

impl DispatchStore<'_> {
    /// Adds the tasks one by one. After a failure that would affect the remaining tasks too, it does not send them.
    pub(super) fn send_unique_on_cluster(
        &mut self,
        replicas: u32,
        task: &AnyTask,
        tasks: impl Iterator<Item = Result<PreparedTask, Error>>,
    ) -> Vec<Result<String, Error>> {
        let mut error_of_remaining: Option<Error> = None;
        let add_one = |prepared: Result<PreparedTask, Error>| {
            if let Some(error) = &error_of_remaining {
                return Err(error.clone());
            }
            let prepared = prepared?;

            // A dispatch with an idempotency key may repeat its calls, and gets more time for that.
            let call_limits = if prepared.fingerprint.is_some() { 2 } else { 1 };
            let deadline = Instant::now() + self.session.call_limit() * call_limits;
            let session = self.session.reborrow();
            let added = UniqueDispatch { session, replicas, task, deadline }.run(prepared);

            if let Err(error) = &added {
                error_of_remaining = error_for_remaining(task, error);
            }
            added
        };
        tasks.map(add_one).collect()
    }
}

/// The calls that dispatch one unique task.
struct UniqueDispatch<'a> {
    session: Session<'a>,
    replicas: u32,
    task: &'a AnyTask,
    /// For all calls together.
    deadline: Instant,
}

impl UniqueDispatch<'_> {
    /// Takes the task's lock, and then adds the task. Returns its id, or for a repeat that of the earlier task.
    ///
    /// Fails if another task holds the lock, or a call fails. After a failed call it releases the lock, unless the task
    /// may have been added.
    fn run(mut self, mut prepared: PreparedTask) -> Result<String, Error> {
        let task = self.task;
        let (lock, lasts) = prepared.lock.take().expect("a unique task has a lock");

        // Look for an earlier dispatch with this idempotency key first, or its lock would make this repeat a duplicate.
        if let Some(earlier) = self.recall(&prepared) {
            return entry_id(task, &prepared, earlier);
        }

        // A lock has two possible keys, and the request takes one of them. A full server refuses it, like any dispatch.
        let keys = self.session.keys.lock_keys(&lock.name, lock.scope());
        let request = LockRequest { keys, value: &lock.value, lasts, ignores_maxmemory: false };
        let mut taken = self.take(&request);
        let may_be_taken = taken.as_ref().is_err_and(|error: &CallError| error.outcome() == Outcome::Unknown);
        if may_be_taken {
            // The reply was lost, so try once more. If the first attempt has taken the lock, the script recognises its value.
            taken = self.take(&request);
        }

        let taken = match taken {
            Ok(taken) => taken,
            Err(error) => {
                let mut action =
                    format!("take its unique lock, so task {:?} was not dispatched", task.name());
                if may_be_taken && !self.release(&request) {
                    action.push_str(&format!("; the lock may be held until it expires, in {lasts:?}"));
                }
                // Whether or not the lock is taken, the task was not added.
                return Err(Error::call(action, error.with_outcome(Outcome::NotSent)));
            }
        };

        // Another producer may have sent the same idempotency key meanwhile. This task is then not added, so nothing else
        // would release a lock that this call has taken.
        if let Some(earlier) = self.recall(&prepared) {
            self.release(&request);
            return entry_id(task, &prepared, earlier);
        }
        let Some(taken) = taken else { return Err(duplicate(task)) };

        // The message names the key that was taken, so that the worker releases it.
        prepared.message = taken.lock.put_into(&prepared.message).into_owned();
        let added = self.add(&prepared);
        if added.is_err() && !is_unknown(&added) {
            self.release(&request);
        }
        entry_id(task, &prepared, added)
    }

    /// Looks for an earlier dispatch with the task's idempotency key. Returns that task's id, or the call's error.
    /// Returns `None` if there is no such dispatch, or the task has no key.
    fn recall(&mut self, prepared: &PreparedTask) -> Option<Reply> {
        let fingerprint = prepared.fingerprint?;
        let keys = self.session.keys;
        let (idempotency_keys, _) = keys.idempotency_keys([Some(fingerprint)]);
        // An idempotency key has two keys in Redis: its own, and the one that formats 4 and 5 stored.
        let script = |_: &[()], _: Option<&str>| RECALL.eval(&[&idempotency_keys[0], &idempotency_keys[1]]);

        let end = Instant::now() + self.quarters(2);
        // The lookup needs what `PartSender` does for a dispatch: repeat the call while its outcome is unknown, and wait
        // until the replicas have the earlier task. So it is sent as a dispatch of one placeholder task.
        let placeholder = [()];
        let per_command = 1;
        let is_repeatable = |(): ()| true;
        let waited_before = self.session.connection.time_for_replicas();
        let mut replies = self.session.connection.until(end, |connection| {
            let mut sender = PartSender::new(connection, self.replicas, &keys.stream);
            sender.send_repeating(&placeholder, per_command, is_repeatable, script)
        });
        self.deadline = self.deadline + (self.session.connection.time_for_replicas() - waited_before);
        match replies.swap_remove(0) {
            Ok(Value::Nil) => None,
            reply => Some(reply),
        }
    }

    /// Adds a task whose lock is taken.
    fn add(&mut self, prepared: &PreparedTask) -> Reply {
        let store = self.session.store;
        let end = Instant::now() + self.quarters(3);
        let mut replies = self.session.connection.until(end, |connection| {
            let mut sender = PartSender::new(connection, self.replicas, &store.keys.stream);
            let per_script = 1;
            TaskAdder { store }.send_by_rules(&mut sender, &[prepared], per_script)
        });
        replies.swap_remove(0)
    }

    /// Takes the lock. Returns `None` if another task holds it.
    fn take(&mut self, request: &LockRequest<'_>) -> Result<Option<TakenLock>, CallError> {
        let limit = self.quarters(2);
        self.session.locks().take(request, limit)
    }

    /// Returns whether the call succeeded. Otherwise the lock stays until it expires.
    fn release(&mut self, request: &LockRequest<'_>) -> bool {
        let limit = self.quarters(4);
        self.session.locks().undo_take(request, limit).is_ok()
    }

    /// This many quarters of the remaining time. A step takes fewer than four to leave time for those after it.
    fn quarters(&self, count: u32) -> Duration {
        self.deadline.saturating_duration_since(Instant::now()) / 4 * count
    }
}
