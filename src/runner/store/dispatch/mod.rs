//! Adding tasks to the queue, one or many at once.

pub(super) mod cluster;

use std::iter;

use redis::{Cmd, Value};

use self::cluster::add_unique_on_cluster;
use super::reply::{bytes, malformed};
use super::{BoundedConnection, QueueKeys, QueueStore, Script, script};
use crate::redis::{Reply, Request};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, Entry, FIELD, PreparedTask, millis};

const DISPATCH_UNIQUE: Script = script!("dispatch/unique");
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

    pub(super) fn xadd(&self, stream: &str, message: &str) -> Cmd {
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
