//! Adding tasks to the queue, one or many at once.

pub(super) mod cluster;
mod idempotency;
pub(super) mod ids;
pub(super) mod parts;

use redis::{Cmd, Value};

use self::ids::ID_STEP;
use self::parts::{MAX_TASKS_IN_PART, PartSender, send_in_parts};
use super::reply::{bytes, is_denied, malformed, parse_id, text};
use super::script::id_seed;
use super::{BoundedConnection, QueueStore, Script, script};
use crate::clock::Instant;
use crate::log;
use crate::panics::locked;
use crate::redis::{CallError, Outcome, Reply};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, Entry, FIELD, PreparedTask, millis};

const DISPATCH_PLAIN: Script = script!("dispatch/plain");
const DISPATCH_ONCE: Script = script!("dispatch/once");
pub(crate) const ADD_MOVED: Script = script!("dispatch/moved");

/// How many tasks one script adds. Redis 6.2 hashes only a part of each string, so the time that it takes for similar
/// messages grows with the square of this.
pub(super) const MAX_TASKS_IN_SCRIPT: usize = 50;
/// The same for tasks with limits. Each script is sent after the one before has succeeded, so that a failure leaves no gap
/// in the order.
const MAX_LIMITED_TASKS: usize = 100;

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
        if self.keys.is_cluster && task.is_unique() {
            return self.dispatch_unique_on_cluster(connection, replicas, task, tasks);
        }
        let is_limited = !task.limits().is_empty();
        let (most, per_script) = if is_limited {
            (MAX_LIMITED_TASKS, MAX_LIMITED_TASKS)
        } else {
            (MAX_TASKS_IN_PART, MAX_TASKS_IN_SCRIPT)
        };
        let size = |task: &PreparedTask| task.message.len() + task.headers.as_deref().map_or(0, str::len);
        let send = |sender: &mut PartSender<'_>, tasks: &[&PreparedTask]| match tasks
            .iter()
            .all(|task| task.is_plain())
        {
            true => self.send_plain(sender, tasks),
            false => self.send_by_rules(sender, tasks, per_script),
        };
        send_in_parts(
            (connection, replicas, &self.keys.stream),
            (task, tasks),
            (most, size),
            send,
            |prepared, reply| entry_id(task, &prepared, reply),
        )
    }

    fn send_by_rules(
        &self,
        sender: &mut PartSender<'_>,
        tasks: &[&PreparedTask],
        count: usize,
    ) -> Vec<Reply> {
        let script = |tasks: &[&PreparedTask]| self.dispatch_script(tasks, id_seed());
        let mut replies = Vec::new();
        loop {
            replies.extend(sender.send_repeating(
                &tasks[replies.len()..],
                count,
                |task| task.fingerprint.is_some(),
                script,
            ));
            // A script that has used up its budget leaves the last tasks, but never the first.
            let Some(left) = replies.iter().position(|reply| matches!(reply, Ok(Value::Int(0)))) else {
                return replies;
            };
            replies.truncate(left);
        }
    }

    /// Adds tasks under ids that are chosen here if that is possible, and otherwise by a script.
    fn send_plain(&self, sender: &mut PartSender<'_>, tasks: &[&PreparedTask]) -> Vec<Reply> {
        let chosen = locked(&self.ids).choose(id_seed(), Instant::now());
        let Some((ms, first)) = chosen else { return self.send_by_script(sender, tasks) };
        let mut numbers = (first..).step_by(ID_STEP as usize);
        let mut replies = sender.send(tasks, 1, |tasks| {
            self.xadd(&format!("{ms}-{}", numbers.next().unwrap_or(first)), tasks[0])
        });
        let is_overtaken =
            |reply: &Reply| reply.as_ref().is_err_and(|error| error.to_string().contains("equal or smaller"));
        let (refused, tasks): (Vec<_>, Vec<_>) =
            replies.iter_mut().zip(tasks).filter(|(reply, _)| is_overtaken(reply)).unzip();
        if !refused.is_empty() {
            locked(&self.ids).overtaken_at = Some(Instant::now());
            refused
                .into_iter()
                .zip(self.send_by_script(sender, &tasks))
                .for_each(|(reply, again)| *reply = again);
        }
        replies
    }

    /// A plain task needs a script only for its id, so a producer that may not run one leaves that to the stream.
    fn send_by_script(&self, sender: &mut PartSender<'_>, tasks: &[&PreparedTask]) -> Vec<Reply> {
        let (seed, may_run_scripts) = (id_seed(), locked(&self.ids).may_run_scripts(Instant::now()));
        if may_run_scripts {
            let replies = sender.send(tasks, MAX_TASKS_IN_SCRIPT, |tasks| self.dispatch_script(tasks, seed));
            let lacks_scripts = |error: &CallError| {
                error.outcome() == Outcome::Refused
                    && (is_denied(error) || error.to_string().contains("unknown command"))
            };
            if !replies.iter().all(|reply| reply.as_ref().is_err_and(lacks_scripts)) {
                let first_of_last = replies.iter().step_by(MAX_TASKS_IN_SCRIPT).next_back();
                let id = first_of_last.and_then(|reply| parse_id(text(reply.as_ref().ok()?)?));
                id.into_iter().for_each(|id| locked(&self.ids).note(id, seed, Instant::now()));
                return replies;
            }
        }
        let replies = sender.send(tasks, 1, |tasks| self.xadd("*", tasks[0]));
        if may_run_scripts && replies.iter().any(Result::is_ok) {
            log::debug!(
                "this user may not run scripts, so ids in queue {:?} can repeat those of other queues",
                self.name
            );
            locked(&self.ids).scripts_denied_at = Some(Instant::now());
        }
        replies
    }

    fn xadd(&self, id: &str, task: &PreparedTask) -> Cmd {
        let mut command = Cmd::with_capacity(5, self.keys.stream.len() + task.message.len() + 40);
        command.arg("XADD").arg(&self.keys.stream).arg(id).arg(FIELD).arg(&task.message);
        command.arg(task.headers.as_deref().map(|headers| (Entry::HEADERS_FIELD, headers))).take()
    }

    /// The script that adds these tasks and takes their locks.
    fn dispatch_script(&self, tasks: &[&PreparedTask], seed: u32) -> Cmd {
        let (keys, first) = (&self.keys, tasks[0]);
        if !first.lanes.is_empty() {
            return self.add_limited(tasks);
        }
        let headers = first.headers.as_deref().unwrap_or_default();
        if first.is_plain() {
            let mut eval = DISPATCH_PLAIN.eval(&[&keys.stream]).arg(seed).arg(headers).take();
            tasks.iter().for_each(|task| _ = eval.arg(&task.message));
            return eval;
        }
        let locks = tasks.iter().filter_map(|task| task.lock.as_ref());
        let locks = Vec::from_iter(locks.flat_map(|(lock, _)| keys.lock_keys(&lock.name, lock.scope())));
        let (sent, window) = keys.idempotency_keys(tasks.iter().map(|task| task.fingerprint));
        let all = Vec::from_iter([&keys.stream].into_iter().chain(&sent).chain(&locks).map(String::as_str));
        let mut eval = DISPATCH_ONCE.eval(&all).arg(seed).arg(sent.len()).arg(window).arg(headers).take();
        for task in tasks {
            let lock = task.lock.as_ref().map(|(lock, lasts)| (&*lock.value, millis(*lasts)));
            eval.arg(&task.message).arg(lock.unwrap_or_default());
        }
        eval
    }
}

pub(super) fn entry_id(task: &AnyTask, prepared: &PreparedTask, reply: Reply) -> Result<String, Error> {
    let failed = |error| Error::call(dispatching(task), error);
    match (reply.map_err(failed)?, &prepared.lock) {
        (Value::Nil, Some((lock, _))) => Err(duplicate(task, &lock.name)),
        (id, _) => bytes(id).and_then(|id| String::from_utf8(id).ok()).ok_or_else(|| failed(malformed())),
    }
}

impl PreparedTask {
    fn is_plain(&self) -> bool {
        self.lock.is_none() && self.lanes.is_empty() && self.fingerprint.is_none()
    }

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
