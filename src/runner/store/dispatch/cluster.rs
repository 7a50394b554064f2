//! Dispatching unique tasks on a cluster.
//!
//! A lock and the stream can be on different nodes, so one round trip takes the locks of a part and another adds its tasks. If the
//! process dies in between, the locks stay until they expire.
//!
//! A task's `fingerprint` is the digest of its idempotency key. A *repeat* has the key of an earlier task, and gets that
//! task's id. A *duplicate* finds the lock taken, and is an error.

use std::iter;
use std::time::Duration;

use redis::Value;

use super::parts::{PartSender, PartSplitter, error_for_remaining, is_unknown};
use super::{DispatchStore, MAX_TASKS_IN_SCRIPT, TaskAdder, duplicate, entry_id};
use crate::base::Instant;
use crate::redis::{CallError, Outcome};
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, PreparedTask, UniqueLock};
use crate::runner::store::locks::{LockRequest, TakenLock};
use crate::runner::store::{Script, Session, script};

const RECALL: Script = script!("dispatch/recall");

impl DispatchStore<'_> {
    /// Adds the tasks in parts. After a failure that would affect the remaining tasks too, it does not send them.
    pub(super) fn send_unique_on_cluster(
        &mut self,
        replicas: u32,
        task: &AnyTask,
        tasks: impl Iterator<Item = Result<PreparedTask, Error>>,
    ) -> Vec<Result<String, Error>> {
        // A task with the idempotency key of another one has to find that in the stream.
        let is_repeat = |one: &PreparedTask, other: &PreparedTask| {
            one.fingerprint.is_some() && one.fingerprint == other.fingerprint
        };
        let mut parts =
            PartSplitter::new(tasks, MAX_TASKS_IN_SCRIPT, PreparedTask::size).separating(is_repeat);
        let mut results = Vec::new();
        loop {
            let part = parts.next_part();
            if part.is_empty() {
                return results;
            }

            // A dispatch with an idempotency key may repeat its calls, and gets more time for that.
            let has_key = part.iter().flatten().any(|prepared| prepared.fingerprint.is_some());
            let deadline = Instant::now() + self.session.call_limit() * if has_key { 2 } else { 1 };
            let first_of_part = results.len();
            results.extend(
                UniqueDispatch { session: self.session.reborrow(), replicas, task, deadline }.run(part),
            );

            let mut errors = results[first_of_part..].iter().filter_map(|result| result.as_ref().err());
            if let Some(error) = errors.find_map(|error| error_for_remaining(task, error)) {
                results.extend(iter::repeat_n(Err(error), parts.count_remaining()));
                return results;
            }
        }
    }
}

/// The calls that dispatch one part.
struct UniqueDispatch<'a> {
    session: Session<'a>,
    replicas: u32,
    task: &'a AnyTask,
    /// For all calls together.
    deadline: Instant,
}

/// A task of that part.
struct Member {
    /// Without its lock.
    prepared: PreparedTask,
    lock: UniqueLock,
    lasts: Duration,
    /// Whether its lock may be taken, and no task in the stream would release it.
    must_release: bool,
    /// Why it is unknown whether the lock is taken.
    lock_error: Option<CallError>,
    /// `None` while it is still to be added.
    result: Option<Result<String, Error>>,
}

impl UniqueDispatch<'_> {
    /// Takes the tasks' locks, and then adds the tasks. Returns for each its id, or for a repeat that of the earlier task.
    ///
    /// A task fails if another one holds its lock, or a call fails. After a failed call its lock is released, unless the task
    /// may have been added.
    fn run(mut self, part: Vec<Result<PreparedTask, Error>>) -> Vec<Result<String, Error>> {
        let mut part = Vec::from_iter(part.into_iter().map(|prepared| prepared.map(Member::new)));
        let mut members = Vec::from_iter(part.iter_mut().flatten());

        // Look for earlier dispatches with these idempotency keys first, or their locks would make these repeats duplicates.
        self.recall(&mut members);
        let mut duplicates = self.take_locks(&mut members);
        // Another producer may have sent the same idempotency key meanwhile.
        self.recall(&mut members);
        duplicates.retain(|position| members[*position].result.is_none());
        for position in &duplicates {
            members[*position].result = Some(Err(duplicate(self.task)));
        }
        self.add(&mut members);
        // The lock's holder may be an earlier task of this part, which has not been added after all.
        for position in duplicates {
            let mut errors =
                members[..position].iter().filter_map(|member| member.result.as_ref()?.as_ref().err());
            if let Some(error) = errors.find_map(|error| error_for_remaining(self.task, error)) {
                members[position].result = Some(Err(error));
            }
        }
        self.release(&mut members);

        part.into_iter()
            .map(|member| member?.result.expect("each step leaves fewer without a result"))
            .collect()
    }

    /// Looks for earlier dispatches with the tasks' idempotency keys. Such a task gets that one's id, or the call's error.
    fn recall(&mut self, members: &mut [&mut Member]) {
        let keys = self.session.keys;
        let open = Vec::from_iter(open(members).filter(|member| member.prepared.fingerprint.is_some()));
        let fingerprints = Vec::from_iter(open.iter().map(|member| member.prepared.fingerprint));
        let script = |fingerprints: &[_], _: Option<&str>| {
            let (idempotency_keys, _) = keys.idempotency_keys([fingerprints[0]]);
            RECALL.eval(&[&idempotency_keys[0], &idempotency_keys[1], &idempotency_keys[2]])
        };

        // A lookup needs what a dispatch does: a repeat while its outcome is unknown, and the replicas to have the earlier task.
        let (per_command, end) = (1, Instant::now() + self.quarters(2));
        let waited_before = self.session.connection.time_for_replicas();
        let replies = self.session.connection.until(end, |connection| {
            let mut sender = PartSender::new(connection, self.replicas, &keys.stream);
            sender.send_repeating(&fingerprints, per_command, |_| true, script)
        });
        self.deadline = self.deadline + (self.session.connection.time_for_replicas() - waited_before);

        for (member, reply) in open.into_iter().zip(replies) {
            if !matches!(reply, Ok(Value::Nil)) {
                member.result = Some(entry_id(self.task, &member.prepared, reply));
            }
        }
    }

    /// Takes the locks, and returns the positions of the tasks whose lock another one holds.
    fn take_locks(&mut self, members: &mut [&mut Member]) -> Vec<usize> {
        let is_lost =
            |result: &Result<_, CallError>| result.as_ref().is_err_and(|it| it.outcome() == Outcome::Unknown);
        let positions =
            Vec::from_iter((0..members.len()).filter(|position| members[*position].result.is_none()));
        let mut results = self.take(positions.iter().map(|position| &*members[*position]));

        // A reply was lost, so try once more. If the first attempt has taken the lock, the script recognises its value.
        let (lost_results, lost): (Vec<_>, Vec<usize>) =
            results.iter_mut().zip(&positions).filter(|(result, _)| is_lost(result)).unzip();
        let repeats = self.take(lost.iter().map(|position| &*members[*position]));
        for ((result, position), repeat) in lost_results.into_iter().zip(lost).zip(repeats) {
            members[position].must_release = repeat.is_err();
            *result = repeat;
        }

        let mut duplicates = Vec::new();
        let mut error_of_remaining = None;
        for (position, result) in positions.into_iter().zip(results) {
            let member = &mut *members[position];
            // No task overtakes one that has failed.
            member.result = error_of_remaining.clone().map(Err);
            match result {
                Ok(None) => duplicates.push(position),
                Ok(Some(taken)) => {
                    // The message names the key that was taken, so that the worker releases it.
                    member.prepared.message = taken.lock.put_into(&member.prepared.message).into_owned();
                    member.must_release = true;
                }
                Err(_) if error_of_remaining.is_some() => {}
                Err(error) => {
                    let failure = self.lock_failure(error.clone(), "");
                    error_of_remaining = error_for_remaining(self.task, &failure);
                    member.result = Some(Err(failure));
                    member.lock_error = Some(error);
                }
            }
        }
        duplicates
    }

    /// Each result is `None` if another task holds that lock. A full server refuses it, like any dispatch.
    fn take<'m>(
        &mut self,
        members: impl Iterator<Item = &'m Member>,
    ) -> Vec<Result<Option<TakenLock>, CallError>> {
        let requests = members.map(|Member { lock, lasts, .. }| LockRequest {
            keys: self.session.keys.lock_keys(&lock.name, lock.scope()),
            value: &lock.value,
            lasts: *lasts,
            ignores_maxmemory: false,
        });
        let (requests, limit) = (Vec::from_iter(requests), self.quarters(2));
        self.session.locks().take_each(&requests, limit)
    }

    /// Adds the tasks whose locks are taken.
    fn add(&mut self, members: &mut [&mut Member]) {
        let (store, open) = (self.session.store, Vec::from_iter(open(members)));
        let tasks = Vec::from_iter(open.iter().map(|member| &member.prepared));
        if tasks.is_empty() {
            return;
        }
        let end = Instant::now() + self.quarters(3);
        let replies = self.session.connection.until(end, |connection| {
            let mut sender = PartSender::new(connection, self.replicas, &store.keys.stream);
            TaskAdder { store }.send_by_rules(&mut sender, &tasks, MAX_TASKS_IN_SCRIPT)
        });
        for (member, reply) in open.into_iter().zip(replies) {
            member.must_release = reply.is_err() && !is_unknown(&reply);
            member.result = Some(entry_id(self.task, &member.prepared, reply));
        }
    }

    /// Releases the locks of the tasks that were not added. If that fails, they stay until they expire.
    fn release(&mut self, members: &mut [&mut Member]) {
        let members = Vec::from_iter(members.iter_mut().filter(|member| member.must_release));
        let locks = Vec::from_iter(members.iter().map(|member| &member.lock));
        // A wait for replicas may have used up the time.
        let limit = self.quarters(4).max(self.session.call_limit() / 8);
        let results = self.session.locks().release_either_key(&locks, limit);
        for (member, _) in members.into_iter().zip(results).filter(|(_, result)| result.is_err()) {
            let remark = format!("; the lock may be held until it expires, in {:?}", member.lasts);
            member.result = match member.lock_error.take() {
                Some(error) => Some(Err(self.lock_failure(error, &remark))),
                None => member.result.take().map(|result| result.map_err(|error| error.and(&remark))),
            };
        }
    }

    fn lock_failure(&self, error: CallError, remark: &str) -> Error {
        let action =
            format!("take its unique lock, so task {:?} was not dispatched{remark}", self.task.name());
        // Whether or not the lock is taken, the task was not added.
        Error::call(action, error.with_outcome(Outcome::NotSent))
    }

    /// This many quarters of the remaining time. A step takes fewer than four to leave time for those after it.
    fn quarters(&self, count: u32) -> Duration {
        self.deadline.saturating_duration_since(Instant::now()) / 4 * count
    }
}

impl Member {
    fn new(mut prepared: PreparedTask) -> Self {
        let (lock, lasts) = prepared.lock.take().expect("a unique task has a lock");
        Self { prepared, lock, lasts, must_release: false, lock_error: None, result: None }
    }
}

/// The tasks that have no result yet.
fn open<'a>(members: &'a mut [&mut Member]) -> impl Iterator<Item = &'a mut Member> {
    members.iter_mut().map(|member| &mut **member).filter(|member| member.result.is_none())
}
