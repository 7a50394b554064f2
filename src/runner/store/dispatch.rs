//! Adding tasks to the queue, one or many at once.

use std::iter;
use std::time::Duration;

use redis::{Cmd, Value};

use super::connection::BoundedConnection;
use super::keys::{LOCK_PREFIX, QueueKeys};
use super::queue::QueueStore;
use super::reply::{bytes, list, malformed, text};
use super::scripts::{self, Script, script};
use crate::clock::Instant;
use crate::redis::{CallError, Outcome, Reply, Request};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, Entry, FIELD, PreparedTask, UniqueLock, millis};

const TAKE_LOCK: Script = script!("scripts/take_lock");
const DISPATCH_UNIQUE: Script = script!("scripts/dispatch_unique");

/// How many tasks are sent together.
const MAX_TASKS_IN_PART: usize = 1000;
/// How many bytes of tasks are sent together. A single task can have more.
pub(super) const MAX_BYTES_IN_PART: usize = 256 << 10;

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
        if !task.limits().is_empty() {
            return self.dispatch_limited(connection, replicas, task, tasks);
        }
        let commands = tasks.map(|task| {
            let task = task?;
            let bytes = task.message.len() + task.headers.as_deref().map_or(0, str::len);
            Ok((task.command(keys), bytes, task.lock.map(|(lock, _)| lock.name)))
        });
        send_in_parts(connection, replicas, task, &keys.stream, commands, |lock, reply| {
            entry_id(task, reply)?.ok_or_else(|| duplicate(task, &lock.unwrap_or_default()))
        })
    }
}

/// The command that adds one task, the task's size, and what is needed to read the reply.
pub(super) type TaskCommand<T> = Result<(Cmd, usize, T), Error>;

/// Sends commands about one key in pipelines, and stops after a failure that would affect the rest.
pub(super) fn send_in_parts<T, R>(
    connection: &mut BoundedConnection,
    replicas: u32,
    task: &AnyTask,
    key: &str,
    commands: impl Iterator<Item = TaskCommand<T>>,
    read: impl Fn(T, Reply) -> Result<R, Error>,
) -> Vec<Result<R, Error>> {
    let (mut commands, mut results) = (commands.fuse(), Vec::new());
    let mut part = DispatchPart::next(&mut commands, key);
    while !part.tasks.is_empty() {
        let mut prepare = || DispatchPart::next(&mut commands, key);
        let (replies, next) = match replicas {
            // While the server adds these tasks, the next ones are prepared.
            0 => connection.send_and(&part.request, prepare),
            _ => (connection.send_durably(connection.call_limit(), &part.request, replicas), prepare()),
        };
        let (first, mut replies) = (results.len(), replies.into_iter());
        let result = |sent: Result<T, Error>| {
            read(sent?, replies.next().expect("a reply for each task that was sent"))
        };
        results.extend(part.tasks.into_iter().map(result));
        if let Some(error) =
            results[first..].iter().find_map(|added| error_of_later(task, added.as_ref().err()?))
        {
            results.extend(iter::repeat_n(error, next.tasks.len() + commands.count()).map(Err));
            break;
        }
        part = next;
    }
    results
}

/// The error for the tasks after one that failed, if its error says something about them.
pub(super) fn error_of_later(task: &AnyTask, error: &Error) -> Option<Error> {
    let kind = match error.kind() {
        ErrorKind::Payload | ErrorKind::Panicked | ErrorKind::Duplicate => return None,
        ErrorKind::Unknown => ErrorKind::Transient,
        kind => kind,
    };
    let what = format!("task {:?} was not dispatched, since others before it failed", task.name());
    Some(Error::with(kind, what, error.clone()))
}

/// Tasks that are sent together.
struct DispatchPart<T> {
    request: Request,
    /// An error stands for a task that is not sent.
    tasks: Vec<Result<T, Error>>,
}

impl<T> DispatchPart<T> {
    /// Takes as many tasks as fit.
    fn next(commands: &mut impl Iterator<Item = TaskCommand<T>>, key: &str) -> Self {
        let (mut part, mut bytes) = (Self { request: Request::about(key), tasks: Vec::new() }, 0);
        while part.tasks.len() < MAX_TASKS_IN_PART && bytes < MAX_BYTES_IN_PART {
            let Some(command) = commands.next() else { break };
            part.tasks.push(command.map(|(command, size, task)| {
                bytes += size;
                part.request.add(&command);
                task
            }));
        }
        part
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
    let add = match prepared.lanes.is_empty() {
        true => prepared.xadd(&keys.stream, &message),
        false => keys.add_limited(&[(prepared, &message)]),
    };
    let add = Request::one(&keys.stream, &add);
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
            None => self.xadd(stream, &self.message),
            Some((lock, lasts)) => {
                let [shared, scoped] = keys.lock_keys(&lock.name, lock.scope());
                let millis = millis(*lasts).to_string();
                let mut eval = DISPATCH_UNIQUE.eval(&[&shared, &scoped, stream]);
                eval.arg(&lock.value).arg(millis).arg(&self.message).arg(self.headers_field()).take()
            }
        }
    }

    fn xadd(&self, stream: &str, message: &str) -> Cmd {
        let mut command = Cmd::with_capacity(5, stream.len() + message.len() + 16);
        command.arg("XADD").arg(stream).arg("*").arg(FIELD).arg(message).arg(self.headers_field()).take()
    }

    pub(super) fn headers_field(&self) -> Option<(&str, &str)> {
        Some((Entry::HEADERS_FIELD, self.headers.as_deref()?))
    }
}

/// The id in the reply to a command that adds a task. `None` if another task holds the lock.
pub(super) fn entry_id(task: &AnyTask, reply: Reply) -> Result<Option<String>, Error> {
    let failed = |error| Error::call(dispatching(task), error);
    match reply.map_err(failed)? {
        Value::Nil => Ok(None),
        Value::Array(mut ids) if ids.len() == 1 => entry_id(task, Ok(ids.remove(0))),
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
pub(super) fn dispatching(task: &AnyTask) -> String {
    format!("dispatch task {:?}", task.name())
}
