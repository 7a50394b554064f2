//! Adding tasks to the queue, one or many at once.

use std::iter;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use redis::{Cmd, Value};

use super::connection::BoundedConnection;
use super::keys::{LOCK_PREFIX, QueueKeys};
use super::queue::QueueStore;
use super::reply::{bytes, list, malformed, text, unexpected};
use super::scripts::{self, Script};
use crate::clock::Instant;
use crate::redis::{CallError, Outcome, Reply, Request};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, FIELD, PreparedTask, UniqueLock, millis};

/// The functions that every script needs which takes a unique lock.
pub(super) const LOCK_RULES: &str = include_str!("scripts/lock_rules.lua");
const TAKE_LOCK: Script = Script(&[LOCK_RULES, include_str!("scripts/take_lock.lua")]);
const DISPATCH_UNIQUE: Script = Script(&[LOCK_RULES, include_str!("scripts/dispatch_unique.lua")]);

/// How many tasks are sent together.
const MAX_TASKS_IN_PART: usize = 1000;
/// How many bytes of tasks are sent together. A single task can have more.
const MAX_BYTES_IN_PART: usize = 256 << 10;

impl QueueStore {
    /// Adds tasks of one name to the queue, and returns for each its id or why it was not added. A task counts as added
    /// once this many `replicas` have it.
    pub(crate) fn dispatch(
        &self,
        connection: &mut BoundedConnection,
        replicas: u32,
        task: &AnyTask,
        tasks: impl Iterator<Item = Result<PreparedTask, Error>>,
    ) -> Vec<Result<String, Error>> {
        let keys = &self.keys;
        if keys.is_cluster && task.is_unique() {
            let mut failed = None;
            let add_one = |prepared: Result<PreparedTask, Error>| {
                if let Some(error) = &failed {
                    return Err(Error::clone(error));
                }
                let added = add_unique_on_cluster(connection, keys, replicas, task, &prepared?);
                failed = added.as_ref().err().and_then(|error| error_of_later(task, error));
                added
            };
            return tasks.map(add_one).collect();
        }
        let (mut tasks, mut results) = (tasks.fuse(), Vec::new());
        let mut part = Part::next(&mut tasks, keys);
        while !part.tasks.is_empty() {
            let mut prepare = || Part::next(&mut tasks, keys);
            let (replies, next) = match replicas {
                // While the server adds these tasks, the next ones are prepared.
                0 => connection.send_and(&part.request, prepare),
                _ => (connection.send_durably(connection.call_limit(), &part.request, replicas), prepare()),
            };
            let added = part.results(task, replies);
            let failed = added.iter().filter_map(|added| error_of_later(task, added.as_ref().err()?)).next();
            results.extend(added);
            if let Some(error) = failed {
                let later = next.tasks.len() + tasks.count();
                results.extend(iter::repeat_n(Err(error), later));
                break;
            }
            part = next;
        }
        results
    }

    /// Adds a task that is due after `delay` by the server's clock. The server puts that time between the two halves of
    /// the entry. Returns the time and the whole entry.
    pub(crate) fn dispatch_after(
        &self,
        connection: &mut BoundedConnection,
        replicas: u32,
        task: &AnyTask,
        delay: Duration,
        (before, after): (&str, &str),
    ) -> Result<(SystemTime, String), Error> {
        let keys = &self.keys;
        let micros = delay.as_micros().to_string();
        let arguments = [micros.as_str(), before, after, &keys.delayed_channel()];
        let eval = scripts::DISPATCH_DELAYED.eval_with(&[&keys.delayed], &arguments);
        let reply = self.send_delayed(connection, replicas, task, &eval)?;
        let time = match &reply {
            Value::Array(parts) => match &parts[..] {
                [seconds, score] => {
                    text(seconds).zip(text(score).and_then(|score| score.parse::<f64>().ok()))
                }
                _ => None,
            },
            _ => None,
        };
        let (seconds, score) = time.ok_or_else(|| Error::call(dispatching(task), unexpected(&reply)))?;
        let due = UNIX_EPOCH + Duration::from_micros((score * 1e6).round() as u64);
        Ok((due, format!("{before}{seconds}{after}")))
    }

    /// Adds a task that is due at a Unix time in microseconds.
    pub(crate) fn dispatch_at(
        &self,
        connection: &mut BoundedConnection,
        replicas: u32,
        task: &AnyTask,
        micros: u64,
        entry: &str,
    ) -> Result<(), Error> {
        let score = format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000);
        let arguments = [score.as_str(), entry, &self.keys.delayed_channel()];
        let eval = scripts::DISPATCH_AT.eval_with(&[&self.keys.delayed], &arguments);
        self.send_delayed(connection, replicas, task, &eval).map(drop)
    }

    fn send_delayed(
        &self,
        connection: &mut BoundedConnection,
        replicas: u32,
        task: &AnyTask,
        command: &Cmd,
    ) -> Result<Value, Error> {
        let request = Request::one(&self.keys.delayed, command);
        let mut replies = connection.send_durably(connection.call_limit(), &request, replicas);
        replies.swap_remove(0).map_err(|error| Error::call(dispatching(task), error))
    }
}

/// The error for the tasks after one that failed, if its error says something about them.
fn error_of_later(task: &AnyTask, error: &Error) -> Option<Error> {
    let kind = match error.kind() {
        ErrorKind::Payload | ErrorKind::Panicked | ErrorKind::Duplicate => return None,
        ErrorKind::Unknown => ErrorKind::Transient,
        kind => kind,
    };
    let what = format!("task {:?} was not dispatched, since others before it failed", task.name());
    Some(Error::with(kind, what, error.clone()))
}

/// Tasks that are sent together.
struct Part {
    request: Request,
    /// For each task the name of its lock, or why it is not sent.
    tasks: Vec<Result<Option<String>, Error>>,
}

impl Part {
    /// Takes as many tasks as fit.
    fn next(tasks: &mut impl Iterator<Item = Result<PreparedTask, Error>>, keys: &QueueKeys) -> Self {
        let (mut part, mut bytes) = (Self { request: Request::about(&keys.stream), tasks: Vec::new() }, 0);
        while part.tasks.len() < MAX_TASKS_IN_PART && bytes < MAX_BYTES_IN_PART {
            let Some(task) = tasks.next() else { break };
            part.tasks.push(task.map(|task| {
                bytes += task.message.len();
                part.request.add(&task.command(keys));
                task.lock.map(|(lock, _)| lock.name)
            }));
        }
        part
    }

    /// Each task's id, or why it was not added.
    fn results(self, task: &AnyTask, replies: Vec<Reply>) -> Vec<Result<String, Error>> {
        let mut replies = replies.into_iter();
        let result = |lock: Result<Option<String>, Error>| {
            let (lock, reply) = (lock?, replies.next().expect("a reply for each task that was sent"));
            entry_id(task, reply)?.ok_or_else(|| duplicate(task, &lock.unwrap_or_default()))
        };
        self.tasks.into_iter().map(result).collect()
    }
}

/// Takes the lock of a unique task and adds its message, on a cluster, where they can be on different nodes. If the process
/// dies in between, the lock stays until it expires.
fn add_unique_on_cluster(
    connection: &mut BoundedConnection,
    keys: &QueueKeys,
    replicas: u32,
    task: &AnyTask,
    prepared: &PreparedTask,
) -> Result<String, Error> {
    let (lock, lasts) = prepared.lock.as_ref().expect("a unique task has a lock");
    let deadline = Instant::now() + connection.call_limit();
    // Each step leaves time for those after it.
    let quarters = |count: u32| deadline.saturating_duration_since(Instant::now()) / 4 * count;
    let lock_keys = keys.lock_keys(&lock.name, lock.scope());
    let request =
        LockRequest { keys: lock_keys, value: &lock.value, lasts: *lasts, ignores_maxmemory: false };
    let is_unknown = |error: &CallError| error.outcome() == Outcome::Unknown;
    let mut taken = request.take(connection, quarters(2));
    let may_be_taken = taken.as_ref().is_err_and(is_unknown);
    if may_be_taken {
        // If the first attempt has taken the lock, the script recognises its value.
        taken = request.take(connection, quarters(2));
    }
    let message = match taken {
        Ok(None) => return Err(duplicate(task, &lock.name)),
        Ok(Some(taken)) => taken.lock.put_into(&prepared.message),
        Err(error) => {
            let (task, lock) = (task.name(), &lock.name);
            let mut action = format!("take the lock {lock:?}, so task {task:?} was not dispatched");
            if may_be_taken && request.release(connection, quarters(4)).is_err() {
                action.push_str(&format!("; the lock may be held until it expires, in {lasts:?}"));
            }
            // Whether or not the lock is taken, the task was not added.
            return Err(Error::call(action, error.with_outcome(Outcome::NotSent)));
        }
    };
    let add = Request::one(&keys.stream, &xadd(&keys.stream, &message));
    let added = connection.send_durably(quarters(3), &add, replicas).swap_remove(0);
    if added.as_ref().is_err_and(|error| !is_unknown(error)) {
        // If this fails, the lock expires.
        request.release(connection, quarters(4)).ok();
    }
    entry_id(task, added)?.ok_or_else(|| Error::call(dispatching(task), malformed()))
}

/// A unique lock that is taken in a step of its own, because a cluster can have it on another node than the stream.
pub(super) struct LockRequest<'a> {
    /// See [`QueueKeys::lock_keys`].
    pub(super) keys: [String; 2],
    pub(super) value: &'a str,
    pub(super) lasts: Duration,
    /// The leader takes locks even on a full server, since only running the tasks frees its memory.
    pub(super) ignores_maxmemory: bool,
}

pub(super) struct TakenLock {
    /// The lock that the task's message must name.
    pub(super) lock: UniqueLock,
    /// False if an earlier attempt had taken it.
    pub(super) was_free: bool,
}

impl LockRequest<'_> {
    /// Returns `None` if another task holds the lock. It is safe to repeat.
    pub(super) fn take(
        &self,
        connection: &mut BoundedConnection,
        limit: Duration,
    ) -> Result<Option<TakenLock>, CallError> {
        let [shared, scoped] = &self.keys;
        let mut eval = TAKE_LOCK.eval(&[shared, scoped]);
        eval.arg(self.value).arg(millis(self.lasts)).arg(u8::from(self.ignores_maxmemory));
        match list(connection.send_within(limit, shared, &eval)?).as_deref() {
            Some([]) => Ok(None),
            Some([key, is_own]) => {
                let name = text(key).and_then(|key| key.strip_prefix(LOCK_PREFIX)).ok_or_else(malformed)?;
                let lock = UniqueLock { name: name.to_owned(), value: self.value.to_owned() };
                Ok(Some(TakenLock { lock, was_free: *is_own == Value::Int(0) }))
            }
            _ => Err(malformed()),
        }
    }

    /// Releases whichever key was taken.
    pub(super) fn release(&self, connection: &mut BoundedConnection, limit: Duration) -> Reply {
        let [shared, scoped] = &self.keys;
        connection.send_within(limit, shared, &scripts::UNLOCK.eval_with(&[shared, scoped], &[self.value]))
    }
}

impl PreparedTask {
    /// The command that adds it, and takes the lock if it needs one. Without a cluster, one server has both.
    fn command(&self, keys: &QueueKeys) -> Cmd {
        let stream = &keys.stream;
        match &self.lock {
            None => xadd(stream, &self.message),
            Some((lock, lasts)) => {
                let [shared, scoped] = keys.lock_keys(&lock.name, lock.scope());
                let millis = millis(*lasts).to_string();
                DISPATCH_UNIQUE.eval_with(&[&shared, &scoped, stream], &[&lock.value, &millis, &self.message])
            }
        }
    }
}

fn xadd(stream: &str, message: &str) -> Cmd {
    let mut command = Cmd::with_capacity(5, stream.len() + message.len() + 16);
    command.arg("XADD").arg(stream).arg("*").arg(FIELD).arg(message).take()
}

/// The id in the reply to a command that adds a task. `None` if another task holds the lock.
fn entry_id(task: &AnyTask, reply: Reply) -> Result<Option<String>, Error> {
    let failed = |error| Error::call(dispatching(task), error);
    match reply.map_err(failed)? {
        Value::Nil => Ok(None),
        reply => {
            let id = bytes(reply).and_then(|id| String::from_utf8(id).ok());
            id.map(Some).ok_or_else(|| failed(malformed()))
        }
    }
}

/// The error for a task whose lock another task holds.
pub(crate) fn duplicate(task: &AnyTask, lock: &str) -> Error {
    let name = task.name();
    let what = format!("task {name:?} was not dispatched: another one with the lock {lock:?} has not ended");
    Error::new(ErrorKind::Duplicate, what)
}

/// What was being done, for errors.
fn dispatching(task: &AnyTask) -> String {
    format!("dispatch task {:?}", task.name())
}
