//! The locks of unique tasks. A lock is not in its stream's slot, so on a cluster it needs calls of its own.
//!
//! A lock's *scope* is the first 10 bytes of the SHA-1 of the stream, a newline and the task's name, in base32. While
//! another scope holds the key, a task takes it with `@<scope>` appended, and on a cluster a hash tag after `unique:`.
//! Go's locks have no scope, and exclude all scopes.

use std::borrow::Borrow;
use std::iter;
use std::time::Duration;

use redis::{Cmd, Value, cmd};

use super::connection::USAGE;
use super::keys::{LOCK_PREFIX, unique_lock};
use super::reply::{decode, malformed};
use super::{QueueKeys, QueueStore, Script, Session, script};
use crate::base::{Instant, millis};
use crate::redis::{CallError, ErrorCode, Reply, Request};
use crate::runner::error::Error;
use crate::runner::model::{Entry, UniqueLock};

const TAKE_LOCK: Script = script!("locks/take");
pub(crate) const UNLOCK: Script = script!("locks/release");
const EXTEND_LOCK: Script = script!("locks/extend");
const HELD_WITH: Script = script!("locks/held_with");
const RELEASE_ALL: Script = script!("locks/release_all");

/// How many locks one call releases.
const MAX_LOCKS: usize = 1000;
/// How many locks share a round trip on a cluster, where each is a request of its own.
pub(super) const CLUSTER_LOCKS: usize = 200;

/// A unique lock that is taken in a step of its own, because a cluster can have it on another node than the stream.
pub(crate) struct LockRequest<'a> {
    /// The key that all scopes share, and the key of this task's scope. See [`QueueKeys::lock_keys`].
    pub(super) keys: [String; 2],
    pub(super) value: &'a str,
    pub(super) lasts: Duration,
    /// A task that Redis already has gets its lock even on a full server, since only running it frees its memory.
    pub(super) ignores_maxmemory: bool,
}

/// When a worker takes the lock of a task that lacks it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockClaim {
    IfFree,
    /// Only if an earlier attempt has taken it.
    IfOwn,
}

pub(super) struct TakenLock {
    /// The lock that the task's message must name.
    pub(super) lock: UniqueLock,
    /// False if an earlier attempt had taken it.
    pub(super) was_free: bool,
}

impl<'a> LockRequest<'a> {
    /// The request for the lock of a task that Redis already has, which even a full server grants.
    pub(super) fn for_stored_task(keys: &QueueKeys, lock: &'a UniqueLock, lasts: Duration) -> Self {
        Self {
            keys: keys.lock_keys(&lock.name, lock.scope()),
            value: &lock.value,
            lasts,
            ignores_maxmemory: true,
        }
    }

    fn take_command(&self) -> Cmd {
        let [shared, scoped] = &self.keys;
        let mut eval = TAKE_LOCK.eval(&[shared, scoped]);
        eval.arg(self.value).arg(millis(self.lasts)).arg(u8::from(self.ignores_maxmemory));
        eval
    }

    /// Reads the reply to that command.
    fn taken(&self, reply: Reply) -> Result<Option<TakenLock>, CallError> {
        let reply: Option<(String, bool)> = decode(reply?)?;
        let Some((taken_key, was_already_ours)) = reply else { return Ok(None) };
        let name = taken_key.strip_prefix(LOCK_PREFIX).ok_or_else(malformed)?;
        let lock = UniqueLock { name: name.to_owned(), value: self.value.to_owned() };
        Ok(Some(TakenLock { lock, was_free: !was_already_ours }))
    }
}

/// The locks of a queue's unique tasks.
pub(crate) struct LockStore<'a> {
    pub(super) session: Session<'a>,
}

impl LockStore<'_> {
    /// Takes a lock within `limit`. Returns `None` if another task holds it. It is safe to repeat.
    pub(super) fn take(
        &mut self,
        request: &LockRequest<'_>,
        limit: Duration,
    ) -> Result<Option<TakenLock>, CallError> {
        request.taken(self.session.connection.send_within(limit, &request.keys[0], &request.take_command()))
    }

    /// Like [`take`](Self::take) for up to [`CLUSTER_LOCKS`] locks, in one round trip.
    pub(super) fn take_each(
        &mut self,
        requests: &[LockRequest<'_>],
        limit: Duration,
    ) -> Vec<Result<Option<TakenLock>, CallError>> {
        let calls = requests.iter().map(|request| Request::one(&request.keys[0], &request.take_command()));
        let replies = self.session.connection.send_each_within(limit, &Vec::from_iter(calls));
        requests
            .iter()
            .zip(replies.into_iter().flatten())
            .map(|(request, reply)| request.taken(reply))
            .collect()
    }

    /// Takes the lock of a task that is in the stream already. Returns the lock that its message must name, or `None` if
    /// another task holds it. It is safe to repeat.
    pub(crate) fn take_late(
        &mut self,
        lock: &UniqueLock,
        lasts: Duration,
        claim: LockClaim,
    ) -> Result<Option<UniqueLock>, Error> {
        let request = LockRequest::for_stored_task(self.session.keys, lock, lasts);
        let command = request.take_command().arg(claim == LockClaim::IfOwn).take();
        match request.taken(self.session.send(&request.keys[0], &command)) {
            Ok(taken) => Ok(taken.map(|taken| taken.lock)),
            Err(error) => Err(Error::call("take the unique lock of a task", error)),
        }
    }

    /// Undoes [`take`](Self::take) within `limit`, whichever of the two keys that has taken.
    pub(super) fn undo_take(&mut self, request: &LockRequest<'_>, limit: Duration) -> Reply {
        let [shared, scoped] = &request.keys;
        let unlock = UNLOCK.eval_with(&[shared, scoped], &[request.value]);
        self.session.connection.send_within(limit, shared, &unlock)
    }

    /// Whether the value of this lock's holder begins with `prefix`.
    pub(super) fn is_held_with(
        &mut self,
        request: &LockRequest<'_>,
        prefix: &str,
    ) -> Result<bool, CallError> {
        let [shared, scoped] = &request.keys;
        self.session.query(shared, &HELD_WITH.eval_with(&[shared, scoped], &[prefix]))
    }

    /// Extends the lock of a task that is about to start, or takes it again if it has expired and is still free.
    pub(crate) fn restore(&mut self, lock: &UniqueLock, lasts: Duration) -> Result<(), Error> {
        let key = unique_lock(&lock.name);
        let command = EXTEND_LOCK.eval(&[&key]).arg(&lock.value).arg(millis(lasts)).arg(true).take();
        let reply = self.session.send(&key, &command);
        reply.map(drop).map_err(|error| Error::call("extend the unique lock of a task that starts", error))
    }

    /// Lets each lock that its task still has last at least this long from now, within `limit`. Returns the first failure.
    ///
    /// A lock that is not extended expires, and another task can take it: that does less harm than a node that delays all others.
    pub(crate) fn extend(
        &mut self,
        locks: &[&(UniqueLock, Duration)],
        limit: Duration,
    ) -> Result<(), CallError> {
        let extend = |(lock, lasts): &&(UniqueLock, Duration)| {
            let key = unique_lock(&lock.name);
            let command = EXTEND_LOCK.eval(&[&key]).arg(&lock.value).arg(millis(*lasts)).take();
            (key, command)
        };
        confirmations(self.send_for_locks(limit, locks.iter().map(extend))).collect()
    }

    /// Extends the locks of tasks that wait for their next attempt, and passes the first failure to `report`.
    pub(super) fn extend_for_retries(&mut self, locks: &[&(UniqueLock, Duration)], report: impl Fn(Error)) {
        if let Err(error) = self.extend(locks, self.session.call_limit()) {
            report(Error::call("extend the unique lock of a task that waits for its next attempt", error));
        }
    }

    /// Whether a failover may have lost this entry and kept its lock, which on a cluster can be on another node.
    ///
    /// The caller no longer holds the entry. If the stream still has it, the lock is its next holder's to release.
    pub(crate) fn may_be_stray(&mut self, entry: &Entry) -> Result<bool, CallError> {
        let keys = self.session.keys;
        if !keys.is_cluster {
            return Ok(false);
        }

        let mut range = cmd("XRANGE");
        range.arg(&keys.stream).arg(&*entry.id).arg(&*entry.id);
        let found: Vec<(Value, Vec<Vec<u8>>)> = self.session.query(&keys.stream, &range)?;

        // A new primary may have given its id to another task, so the message has to match too.
        let mut values = found.iter().flat_map(|(_, fields)| fields);
        let is_in_stream = values.any(|value| Some(&value[..]) == entry.message());
        Ok(!is_in_stream)
    }

    /// Releases locks of ended tasks, for about this long. Returns whether there may be more.
    ///
    /// A script that ends a task but cannot release its lock lists the lock in a sorted set, the *ended locks*.
    pub(crate) fn release_ended(&mut self, limit: Duration) -> Result<bool, Error> {
        let store = self.session.store;
        self.release_listed(Instant::now() + limit).map_err(|error| {
            Error::call(
                format!("release the locks of unique tasks that have ended in queue {:?}", store.name),
                error,
            )
        })
    }

    /// Releases the first of the ended locks until `end`, and removes the released ones from the set. Returns whether there
    /// may be more, or the first error.
    fn release_listed(&mut self, end: Instant) -> Result<bool, CallError> {
        let key = self.session.keys.ended_locks();
        let listed: Vec<Vec<u8>> = self
            .session
            .unconfirmed(|session| session.query(&key, cmd("ZRANGE").arg(&key).arg(0).arg(MAX_LOCKS - 1)))?;

        // It goes on after a failure, since other cluster nodes may work.
        // A member that is not released stays in the set for the next call.
        let mut released = Vec::new();
        let mut first_error = None;
        for members in listed.chunks(locks_per_call(self.session.store)) {
            if Instant::now() >= end {
                break;
            }
            let locks = Vec::from_iter(members.iter().map(|member| parse_listed(member)));
            for (member, result) in members.iter().zip(self.release(&locks)) {
                match result {
                    // With a key of another type, there is no lock to release.
                    Err(error) if error.code() != Some(ErrorCode::WrongType) => {
                        first_error.get_or_insert(error);
                    }
                    _ => released.push(member),
                }
            }
        }

        if !released.is_empty() {
            self.session.send(&key, cmd("ZREM").arg(&key).arg(&released))?;
        }
        // There may be more if the read was full, or the time ran out.
        match first_error {
            Some(error) => Err(error),
            None => Ok(listed.len() == MAX_LOCKS || released.len() < listed.len()),
        }
    }

    /// Releases the locks that dispatches have asked for. Stops at the first failure.
    pub(crate) fn release_requested(&mut self, locks: &[UniqueLock]) -> Result<(), Error> {
        for locks in locks.chunks(locks_per_call(self.session.store)) {
            let results = self.release_either_key(locks, self.session.call_limit());
            Result::<(), _>::from_iter(results)
                .map_err(|error| Error::call("release the locks of unique tasks", error))?;
        }
        Ok(())
    }

    /// Releases locks within `limit`. It tries both the shared and the scoped key of each, since either may have been taken.
    pub(super) fn release_either_key(
        &mut self,
        locks: &[impl Borrow<UniqueLock>],
        limit: Duration,
    ) -> Confirmations {
        let keys = self.session.keys;
        let unlock = |lock: &UniqueLock| {
            let [shared, scoped] = keys.lock_keys(&lock.name, lock.scope());
            let command = UNLOCK.eval_with(&[&shared, &scoped], &[&lock.value]);
            (shared, command)
        };
        confirmations(self.send_for_locks(limit, locks.iter().map(|lock| unlock(lock.borrow()))))
    }

    /// Releases the locks of unique tasks.
    pub(crate) fn release(&mut self, locks: &[UniqueLock]) -> Confirmations {
        let unlock = |lock: &UniqueLock| (unique_lock(&lock.name), release_command(lock));
        confirmations(self.send_for_locks(self.session.call_limit(), locks.iter().map(unlock)))
    }

    /// Sends a command for each lock's key in one round trip, and returns their replies.
    fn send_for_locks(
        &mut self,
        limit: Duration,
        commands: impl Iterator<Item = (String, Cmd)>,
    ) -> Vec<Reply> {
        let mut requests = Vec::<Request>::new();
        for (key, command) in commands {
            match requests.last_mut() {
                // In one request, the commands also share a resend.
                Some(request) if !self.session.keys.is_cluster => request.add(&command),
                _ => requests.push(Request::one(&key, &command).in_any_order()),
            }
        }
        self.session.connection.send_each_within(limit, &requests).into_iter().flatten().collect()
    }
}

/// Whether a lock needs a call apart from its task's script.
pub(crate) fn locks_need_own_calls(store: &QueueStore) -> bool {
    store.keys.is_cluster
}

/// How many locks one call of [`LockStore::release`] can release.
pub(crate) fn locks_per_call(store: &QueueStore) -> usize {
    if store.keys.is_cluster { CLUSTER_LOCKS } else { MAX_LOCKS }
}

/// Reads a member of the set of ended locks, which has the name and the value as a JSON list.
fn parse_listed(member: &[u8]) -> UniqueLock {
    let (name, value) = serde_json::from_slice(member).unwrap_or_default();
    UniqueLock { name, value }
}

pub(super) fn release_command(lock: &UniqueLock) -> Cmd {
    UNLOCK.eval_with(&[&unique_lock(&lock.name)], &[&lock.value])
}

/// The commands that release these locks on a single server. Each releases many, because their pipeline sends scripts in full.
pub(super) fn bulk_release_commands(locks: &[&UniqueLock]) -> Vec<Cmd> {
    let command = |locks: &[&UniqueLock]| {
        let keys = Vec::from_iter(locks.iter().map(|lock| unique_lock(&lock.name)));
        let values = Vec::from_iter(locks.iter().map(|lock| &lock.value));
        RELEASE_ALL.eval_with(&Vec::from_iter(keys.iter().map(String::as_str)), &values)
    };
    locks.chunks(MAX_LOCKS).map(command).collect()
}

/// The result for each lock, from the replies to its [`bulk_release_commands`]. Each reply is a list with an error or a 0
/// for each lock of its command.
pub(super) fn bulk_confirmations(
    replies: impl Iterator<Item = Reply>,
    locks: &[&UniqueLock],
) -> Confirmations {
    let of_lock = |value| match value {
        Value::ServerError(error) => Err(USAGE.refused(&error)),
        value => Ok(value),
    };
    let mut results = Vec::with_capacity(locks.len());
    for (reply, locks) in replies.zip(locks.chunks(MAX_LOCKS)) {
        match reply {
            Ok(Value::Array(values)) if values.len() == locks.len() => {
                results.extend(values.into_iter().map(of_lock));
            }
            // The command as a whole has failed or is malformed, which counts for each of its locks.
            other => {
                let failure = other.and(Err(malformed()));
                results.extend(iter::repeat_n(failure, locks.len()));
            }
        }
    }
    confirmations(results)
}

/// The result of each command of a pipeline, in order.
pub(crate) type Confirmations = iter::Map<std::vec::IntoIter<Reply>, fn(Reply) -> Result<(), CallError>>;

pub(super) fn confirmations(replies: Vec<Reply>) -> Confirmations {
    replies.into_iter().map(|reply| reply.map(drop))
}
