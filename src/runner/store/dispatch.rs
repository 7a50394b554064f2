//! Adding tasks to the queue, one or many at once.
//!
//! A plain task takes one `XADD`, or a script that only chooses its id ([`ids`]). A task with a lock, limits or an
//! idempotency key takes a script that applies those rules.
//!
//! Many tasks are sent in *parts*, one after another. A task's `lanes` are the limits that it must pass, each with its key.
//! Its `fingerprint` is the digest of its idempotency key. A *duplicate* finds its unique lock taken, and is an error. A
//! *repeat* has the idempotency key of an earlier task, and gets that task's id.

pub(super) mod cluster;
mod idempotency;
pub(super) mod ids;
pub(super) mod parts;

use redis::{Cmd, Value};

use self::ids::ID_STEP;
use self::parts::{MAX_TASKS_IN_PART, PartSender, PartSplitter};
use super::limits::dispatch::limited_script;
use super::reply::{bytes, is_denied, malformed, parse_id, text};
use super::script::id_seed;
use super::{QueueStore, Script, Session, script};
use crate::base::{Instant, in_one_process, locked, log, millis};
use crate::redis::{ErrorCode, Outcome, Reply};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, Entry, FIELD, PreparedTask};

const DISPATCH_PLAIN: Script = script!("dispatch/plain");
const DISPATCH_ONCE: Script = script!("dispatch/once");
pub(crate) const ADD_MOVED: Script = script!("dispatch/moved");

/// How many tasks one script adds. Redis 6.2 hashes only a part of each string, so the time that it takes for similar
/// messages grows with the square of this.
pub(super) const MAX_TASKS_IN_SCRIPT: usize = 50;
/// The same for tasks with limits. Each script is sent after the one before has succeeded, so that a failure leaves no gap
/// in the order.
const MAX_LIMITED_TASKS: usize = 100;
/// Without a script, each task takes a command of its own.
const TASKS_IN_XADD: usize = 1;

/// The way into a queue for tasks that may run at once.
pub(crate) struct DispatchStore<'a> {
    pub(super) session: Session<'a>,
}

impl DispatchStore<'_> {
    /// Adds tasks of one name and with the same headers, and returns for each its id or why it was not added. A task
    /// counts as added once the replicas have it: at least this many.
    pub(crate) fn send(
        &mut self,
        replicas: u32,
        task: &AnyTask,
        tasks: impl Iterator<Item = Result<PreparedTask, Error>>,
    ) -> Vec<Result<String, Error>> {
        if self.session.keys.is_cluster && task.is_unique() {
            // The lock and the stream may be on different nodes, so no script can use both.
            return self.send_unique_on_cluster(replicas, task, tasks);
        }

        // A part is sent in one round trip, and can have several scripts. With limits it has just one, to keep the order.
        let is_limited = !task.limits().is_empty();
        let per_part = if is_limited { MAX_LIMITED_TASKS } else { MAX_TASKS_IN_PART };
        let per_script = if is_limited { MAX_LIMITED_TASKS } else { MAX_TASKS_IN_SCRIPT };
        let parts = PartSplitter::new(tasks, per_part, PreparedTask::size);

        let adder = TaskAdder { store: self.session.store };
        let send_part = |sender: &mut PartSender<'_>, tasks: &[&PreparedTask]| {
            // The user's iterator and serializer, which could fork, run between the parts.
            in_one_process(|| {
                if tasks.iter().all(|task| task.is_plain()) {
                    adder.send_plain(sender, tasks)
                } else {
                    adder.send_by_rules(sender, tasks, per_script)
                }
            })
        };
        let read_reply = |prepared, reply| entry_id(task, &prepared, reply);

        let sender = PartSender::new(self.session.connection, replicas, &self.session.keys.stream);
        sender.send_in_parts(task, parts, send_part, read_reply)
    }
}

/// Chooses and sends the commands that add one part of a dispatch to a queue.
#[derive(Clone, Copy)]
struct TaskAdder<'a> {
    store: &'a QueueStore,
}

impl TaskAdder<'_> {
    /// Adds plain tasks with `XADD` if this producer can choose their ids, and otherwise by a script. It can while it has
    /// a fresh reading of the server's clock, and no other producer has overtaken it lately.
    fn send_plain(&self, sender: &mut PartSender<'_>, tasks: &[&PreparedTask]) -> Vec<Reply> {
        let first_id = locked(&self.store.ids).choose(id_seed(), Instant::now());
        let Some((ms, first_number)) = first_id else { return self.send_plain_by_script(sender, tasks) };

        // The ids are `<ms>-<number>`, all with the same ms. This range is endless, so `next` always returns a number.
        let mut numbers = (first_number..).step_by(ID_STEP as usize);
        let mut replies = sender.send(tasks, TASKS_IN_XADD, |tasks, kept_id| match kept_id {
            None => self.xadd(&format!("{ms}-{}", numbers.next().unwrap_or(first_number)), tasks[0]),
            Some(_) => self.dispatch_script(tasks, id_seed(), kept_id),
        });

        // The stream refuses an id if another producer has added a later one meanwhile. The script adds those tasks instead,
        // and its replies overwrite the refusals.
        let (refusals, refused_tasks): (Vec<_>, Vec<_>) =
            replies.iter_mut().zip(tasks).filter(|(reply, _)| is_overtaken(reply)).unzip();
        if !refusals.is_empty() {
            locked(&self.store.ids).overtaken_at = Some(Instant::now());
            let new_replies = self.send_plain_by_script(sender, &refused_tasks);
            for (reply, new_reply) in refusals.into_iter().zip(new_replies) {
                *reply = new_reply;
            }
        }
        replies
    }

    /// Adds plain tasks by a script that chooses their ids. If this user may not run scripts, the stream chooses them.
    fn send_plain_by_script(&self, sender: &mut PartSender<'_>, tasks: &[&PreparedTask]) -> Vec<Reply> {
        // The random part of the ids that the script chooses.
        let seed = id_seed();
        let may_run_scripts = locked(&self.store.ids).may_run_scripts(Instant::now());
        if may_run_scripts {
            let script =
                |tasks: &[&PreparedTask], kept_id: Option<&str>| self.dispatch_script(tasks, seed, kept_id);
            let replies = match tasks {
                [task] if sender.is_last_part() => {
                    let headers = task.headers.as_deref().unwrap_or_default();
                    sender.send_item(headers, |kept_id| script(tasks, kept_id))
                }
                _ => sender.send(tasks, MAX_TASKS_IN_SCRIPT, script),
            };
            if !replies.iter().all(is_script_denied) {
                self.note_server_time(&replies, seed);
                return replies;
            }
        }

        let replies = sender.send(tasks, TASKS_IN_XADD, |tasks, _| self.xadd("*", tasks[0]));
        // XADD works where the script was denied. Remembering that saves the next dispatches the attempt.
        if may_run_scripts && replies.iter().any(Result::is_ok) {
            log::debug!(
                "this user may not run scripts, so ids in queue {:?} can repeat those of other queues",
                self.store.name
            );
            locked(&self.store.ids).scripts_denied_at = Some(Instant::now());
        }
        replies
    }

    /// Reads the server's time from the first id of the last script, so that this producer can choose the next ids.
    fn note_server_time(&self, replies: &[Reply], seed: u32) {
        // There is a reply for each task, and every script but the last has had the full number of tasks.
        let first_of_last_script = replies.iter().step_by(MAX_TASKS_IN_SCRIPT).next_back();
        if let Some(Ok(reply)) = first_of_last_script
            && let Some(id) = text(reply).and_then(parse_id)
        {
            locked(&self.store.ids).note(id, seed, Instant::now());
        }
    }

    /// Adds tasks that have a lock, limits or an idempotency key, `per_script` of them with each script. Those with an
    /// idempotency key are sent again while their outcome is unknown.
    fn send_by_rules(
        &self,
        sender: &mut PartSender<'_>,
        tasks: &[&PreparedTask],
        per_script: usize,
    ) -> Vec<Reply> {
        let script =
            |tasks: &[&PreparedTask], kept_id: Option<&str>| self.dispatch_script(tasks, id_seed(), kept_id);
        let has_idempotency_key = |task: &PreparedTask| task.fingerprint.is_some();

        let mut replies = Vec::new();
        loop {
            let remaining = &tasks[replies.len()..];
            replies.extend(sender.send_repeating(remaining, per_script, has_idempotency_key, script));

            // `coalesce/dispatch.lua` limits its work per call, and replies 0 for the last tasks if it has skipped them.
            // Those are sent again. It never skips the first, so the loop ends.
            match replies.iter().position(|reply| matches!(reply, Ok(Value::Int(0)))) {
                Some(first_skipped) => replies.truncate(first_skipped),
                None => return replies,
            }
        }
    }

    fn xadd(&self, id: &str, task: &PreparedTask) -> Cmd {
        // The capacities are estimates: the number of arguments, and their bytes.
        let mut command = Cmd::with_capacity(5, self.store.keys.stream.len() + task.message.len() + 40);
        command.arg("XADD").arg(&self.store.keys.stream).arg(id).arg(FIELD).arg(&task.message);
        if let Some(headers) = task.headers.as_deref() {
            command.arg(Entry::HEADERS_FIELD).arg(headers);
        }
        command
    }

    /// The script that adds these tasks. The first task decides which script that is. Only a single task can keep an id.
    fn dispatch_script(&self, tasks: &[&PreparedTask], seed: u32, kept_id: Option<&str>) -> Cmd {
        let first = tasks[0];
        let has_limits = !first.lanes.is_empty();
        let mut eval = if has_limits {
            limited_script(self.store, tasks)
        } else if first.is_plain() && kept_id.is_none() {
            self.plain_script(tasks, seed)
        } else {
            self.once_script(tasks, seed)
        };
        eval.arg(kept_id);
        eval
    }

    /// The call of `plain.lua`, which chooses ids for plain tasks and adds them. They all have the same headers.
    fn plain_script(&self, tasks: &[&PreparedTask], seed: u32) -> Cmd {
        let headers = tasks[0].headers.as_deref().unwrap_or_default();
        let mut eval = DISPATCH_PLAIN.eval(&[&self.store.keys.stream]);
        eval.arg(seed).arg(headers);

        for task in tasks {
            eval.arg(&task.message);
        }
        eval
    }

    /// The call of `once.lua`, which takes the tasks' locks and skips duplicates and repeats.
    fn once_script(&self, tasks: &[&PreparedTask], seed: u32) -> Cmd {
        let keys = &self.store.keys;
        let locks = tasks.iter().filter_map(|task| task.lock.as_ref());
        let lock_keys = Vec::from_iter(locks.flat_map(|(lock, _)| keys.lock_keys(&lock.name, lock.scope())));
        // `window_ms` is for how long Redis remembers the idempotency keys.
        let (idempotency_keys, window_ms) = keys.idempotency_keys(tasks.iter().map(|task| task.fingerprint));
        let all_keys = [&keys.stream].into_iter().chain(&idempotency_keys).chain(&lock_keys);

        let headers = tasks[0].headers.as_deref().unwrap_or_default();
        let mut eval = DISPATCH_ONCE.eval(&Vec::from_iter(all_keys.map(String::as_str)));
        eval.arg(seed).arg(idempotency_keys.len()).arg(window_ms).arg(headers);

        for task in tasks {
            // An empty value means that the task has no lock.
            let lock = task.lock.as_ref().map(|(lock, lasts)| (&*lock.value, millis(*lasts)));
            let (lock_value, lock_ms) = lock.unwrap_or_default();
            eval.arg(&task.message).arg(lock_value).arg(lock_ms);
        }
        eval
    }
}

/// Whether the stream has refused an id because it already has a later one.
fn is_overtaken(reply: &Reply) -> bool {
    reply.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::IdTooSmall))
}

/// Whether the server has refused to run a script at all.
fn is_script_denied(reply: &Reply) -> bool {
    let Err(error) = reply else { return false };
    error.outcome() == Outcome::Refused
        && (is_denied(error) || error.code() == Some(ErrorCode::UnknownCommand))
}

/// Reads a task's reply, which is its id. A nil means that another task holds its lock, and becomes a [`duplicate`] error.
pub(super) fn entry_id(task: &AnyTask, prepared: &PreparedTask, reply: Reply) -> Result<String, Error> {
    let failed = |error| Error::call(dispatching(task), error);
    let value = reply.map_err(failed)?;
    if matches!(value, Value::Nil) && prepared.lock.is_some() {
        return Err(duplicate(task));
    }

    let id = bytes(value).and_then(|id| String::from_utf8(id).ok());
    id.ok_or_else(|| failed(malformed()))
}

impl PreparedTask {
    /// Whether it has no lock, limits or idempotency key.
    fn is_plain(&self) -> bool {
        self.lock.is_none() && self.lanes.is_empty() && self.fingerprint.is_none()
    }

    /// The bytes of its message and headers.
    fn size(&self) -> usize {
        self.message.len() + self.headers.as_deref().map_or(0, str::len)
    }

    /// The fields and values of its entry, with the message first.
    pub(crate) fn fields(&self) -> Vec<&str> {
        let headers = self.headers.iter().flat_map(|headers| [Entry::HEADERS_FIELD, headers]);
        [FIELD, &self.message].into_iter().chain(headers).collect()
    }
}

/// The error for a task whose lock another task holds.
pub(crate) fn duplicate(task: &AnyTask) -> Error {
    let name = task.name();
    let what = format!("task {name:?} was not dispatched: another one with its unique key has not ended");
    Error::new(ErrorKind::Duplicate, what)
}

/// The action that a failed dispatch names in its error.
pub(super) fn dispatching(task: &AnyTask) -> String {
    format!("dispatch task {:?}", task.name())
}
