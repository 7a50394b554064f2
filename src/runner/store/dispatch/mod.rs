//! Adding tasks to the queue, one or many at once.

pub(super) mod cluster;
pub(super) mod parts;

use std::cell::Cell;
use std::time::Duration;

use redis::{Cmd, Value, cmd};

use self::parts::{DispatchCommands, send_in_parts};
use super::reply::{bytes, is_denied, malformed};
use super::script::id_seed;
use super::{BoundedConnection, QueueKeys, QueueStore, Script, script};
use crate::clock::Instant;
use crate::log;
use crate::panics::locked;
use crate::redis::{CallError, Outcome, Reply};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, Entry, FIELD, PreparedTask, millis};

const DISPATCH_PLAIN: Script = script!("dispatch/plain");
const DISPATCH_UNIQUE: Script = script!("dispatch/unique");
pub(crate) const ADD_MOVED: Script = script!("dispatch/moved");

/// How many tasks are sent together.
pub(crate) const MAX_TASKS_IN_PART: usize = 1000;
/// How many tasks one script adds. Redis 6.2 hashes only a part of each string, so the time that it takes for similar
/// messages grows with the square of this.
const MAX_TASKS_IN_SCRIPT: usize = 50;
/// The same for tasks with limits. Each script is sent after the one before has succeeded, so that a failure leaves no gap
/// in the order.
const MAX_LIMITED_TASKS: usize = 100;
/// For how long a producer that may not run scripts does not try again.
const WITHOUT_SCRIPTS_FOR: Duration = Duration::from_secs(10 * 60);

impl QueueStore {
    /// Adds tasks of one name and with the same headers, and returns for each its id or why it was not added. A task
    /// counts as added once this many `replicas` have it.
    pub(crate) fn dispatch(
        &self,
        connection: &mut BoundedConnection,
        replicas: u32,
        task: &AnyTask,
        tasks: impl Iterator<Item = Result<PreparedTask, Error>>,
    ) -> Vec<Result<String, Error>> {
        let is_plain = !task.is_unique() && task.limits().is_empty();
        let was_denied =
            is_plain && locked(&self.scripts_denied_at).is_some_and(|at| at.elapsed() < WITHOUT_SCRIPTS_FOR);
        let commands =
            StreamCommands { keys: &self.keys, task, is_plain, uses_scripts: Cell::new(!was_denied) };
        if self.keys.is_cluster && task.is_unique() {
            return commands.add_unique_on_cluster(connection, replicas, tasks);
        }
        let results = send_in_parts(connection, replicas, task, &commands, tasks);
        if !was_denied && !commands.uses_scripts.get() && results.iter().any(Result::is_ok) {
            log::info!(
                "this user may not run scripts, so ids in queue {:?} can repeat those of other queues",
                self.name
            );
            *locked(&self.scripts_denied_at) = Some(Instant::now());
        }
        results
    }
}

/// Adds tasks to the stream, or to their limits.
pub(super) struct StreamCommands<'a> {
    keys: &'a QueueKeys,
    task: &'a AnyTask,
    is_plain: bool,
    uses_scripts: Cell<bool>,
}

impl DispatchCommands for StreamCommands<'_> {
    type Task = PreparedTask;
    type Added = String;

    fn key(&self) -> &str {
        &self.keys.stream
    }

    fn counts(&self) -> (usize, usize) {
        match self.task.limits().is_empty() {
            true => (if self.uses_scripts.get() { MAX_TASKS_IN_SCRIPT } else { 1 }, MAX_TASKS_IN_PART),
            false => (MAX_LIMITED_TASKS, MAX_LIMITED_TASKS),
        }
    }

    fn size(task: &PreparedTask) -> usize {
        task.message.len() + task.headers.as_deref().map_or(0, str::len)
    }

    fn command(&self, tasks: &[&PreparedTask]) -> Cmd {
        let (keys, first) = (self.keys, tasks[0]);
        if !self.task.limits().is_empty() {
            return keys.add_limited(tasks);
        }
        if !self.uses_scripts.get() {
            return cmd("XADD").arg(&keys.stream).arg("*").arg(first.fields()).take();
        }
        let locks = tasks.iter().filter_map(|task| task.lock.as_ref());
        let locks = Vec::from_iter(locks.flat_map(|(lock, _)| keys.lock_keys(&lock.name, lock.scope())));
        let script = if locks.is_empty() { DISPATCH_PLAIN } else { DISPATCH_UNIQUE };
        let mut eval =
            script.eval(&Vec::from_iter([&keys.stream].into_iter().chain(&locks).map(String::as_str)));
        eval.arg(id_seed()).arg(first.headers.as_deref().unwrap_or_default());
        for task in tasks {
            eval.arg(&task.message)
                .arg(task.lock.as_ref().map(|(lock, lasts)| (&lock.value, millis(*lasts))));
        }
        eval
    }

    fn read(&self, task: PreparedTask, reply: Reply) -> Result<String, Error> {
        let failed = |error| Error::call(dispatching(self.task), error);
        match (reply.map_err(failed)?, task.lock) {
            (Value::Nil, Some((lock, _))) => Err(duplicate(self.task, &lock.name)),
            (id, _) => bytes(id).and_then(|id| String::from_utf8(id).ok()).ok_or_else(|| failed(malformed())),
        }
    }

    /// A plain task needs a script only for its id.
    fn falls_back(&self, error: &CallError) -> bool {
        let lacks_scripts = is_denied(error) || error.to_string().contains("unknown command");
        self.is_plain
            && error.outcome() == Outcome::Refused
            && lacks_scripts
            && self.uses_scripts.replace(false)
    }
}

impl PreparedTask {
    /// The fields and values of its entry, with the message first.
    pub(crate) fn fields(&self) -> Vec<&str> {
        let headers = self.headers.iter().flat_map(|headers| [Entry::HEADERS_FIELD, headers]);
        [FIELD, &self.message].into_iter().chain(headers).collect()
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
