//! Sending any number of tasks, in parts of a bounded size.

use std::borrow::Cow;
use std::iter::{self, Fuse, Peekable};

use redis::{Cmd, Value};

use crate::redis::{Outcome, Repeat, Reply, Request, Round};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::AnyTask;
use crate::runner::store::BoundedConnection;
use crate::runner::store::connection::USAGE;
use crate::runner::store::reply::{malformed, text};

/// How many tasks are sent together.
pub(crate) const MAX_TASKS_IN_PART: usize = 1000;
/// How many bytes of tasks are sent together. A larger task is sent alone.
const MAX_BYTES_IN_PART: usize = 256 << 10;

/// Splits tasks into parts. It takes them from their iterator only as it needs them.
pub(crate) struct PartSplitter<T, I: Iterator> {
    tasks: Peekable<Fuse<I>>,
    max_tasks: usize,
    size_of: fn(&T) -> usize,
    /// Whether two tasks must not be in one part.
    conflicts: Option<fn(&T, &T) -> bool>,
}

impl<T, I: Iterator<Item = Result<T, Error>>> PartSplitter<T, I> {
    /// An error in `tasks` stands for a task that could not be prepared. `size_of` returns a task's bytes.
    pub(crate) fn new(tasks: I, max_tasks: usize, size_of: fn(&T) -> usize) -> Self {
        Self { tasks: tasks.fuse().peekable(), max_tasks, size_of, conflicts: None }
    }

    /// Ends a part before a task that conflicts with one in it.
    pub(super) fn separating(self, conflicts: fn(&T, &T) -> bool) -> Self {
        Self { conflicts: Some(conflicts), ..self }
    }

    /// How many tasks are in no part yet.
    pub(super) fn count_remaining(self) -> usize {
        self.tasks.count()
    }

    /// The next part, which is empty at the end.
    pub(super) fn next_part(&mut self) -> Vec<Result<T, Error>> {
        let size_of = |task: &Result<T, Error>| task.as_ref().map_or(0, self.size_of);
        let mut part = Vec::new();
        let mut bytes = 0;
        while part.len() < self.max_tasks && bytes < MAX_BYTES_IN_PART {
            // The server may refuse a large task, which must not fail those before it.
            let fits = |task: &Result<T, Error>| part.is_empty() || size_of(task) <= MAX_BYTES_IN_PART;
            let has_conflict = |task: &Result<T, Error>| match (self.conflicts, task) {
                (Some(conflicts), Ok(task)) => part.iter().flatten().any(|other| conflicts(task, other)),
                _ => false,
            };
            let Some(task) = self.tasks.next_if(|task| fits(task) && !has_conflict(task)) else { break };
            bytes += size_of(&task);
            part.push(task);
        }
        part
    }
}

/// Sends tasks of one name to one key.
pub(crate) struct PartSender<'a> {
    connection: &'a mut BoundedConnection,
    /// How many replicas must have a task, even if fewer are in sync.
    replicas: u32,
    key: &'a str,
    /// Prepares the next part while the server works. It is safe to call again.
    meanwhile: Option<&'a mut dyn FnMut()>,
}

impl<'a> PartSender<'a> {
    pub(crate) fn new(connection: &'a mut BoundedConnection, replicas: u32, key: &'a str) -> Self {
        Self { connection, replicas, key, meanwhile: None }
    }

    /// Sends one part after another, and returns a result for each task. After a failure that would affect the remaining
    /// tasks too, it fails them without sending them.
    ///
    /// `send_part` returns a reply for each task of a part, and `read_reply` turns that into the task's result.
    /// `task` only gives its name to errors.
    pub(crate) fn send_in_parts<T, R>(
        self,
        task: &AnyTask,
        mut parts: PartSplitter<T, impl Iterator<Item = Result<T, Error>>>,
        send_part: impl Fn(&mut PartSender<'_>, &[&T]) -> Vec<Reply>,
        read_reply: impl Fn(T, Reply) -> Result<R, Error>,
    ) -> Vec<Result<R, Error>> {
        let Self { connection, replicas, key, .. } = self;
        let mut results = Vec::new();
        let mut part = parts.next_part();

        while !part.is_empty() {
            // The sender prepares the next part while it waits for the server, if it can.
            let may_have_more = parts.tasks.size_hint().1 != Some(0);
            let mut next = None;
            let mut prepare_next = || {
                if next.is_none() {
                    next = Some(parts.next_part());
                }
            };
            let meanwhile = may_have_more.then_some(&mut prepare_next as &mut dyn FnMut());
            let mut sender = PartSender { connection, replicas, key, meanwhile };
            let replies = send_part(&mut sender, &Vec::from_iter(part.iter().flatten()));
            let next = next.unwrap_or_else(|| parts.next_part());

            // A task that could not be prepared was not sent, and has no reply.
            let first_of_part = results.len();
            let mut replies = replies.into_iter();
            results.extend(part.into_iter().map(|prepared| {
                let sent = prepared?;
                read_reply(sent, replies.next().unwrap_or_else(|| Err(malformed())))
            }));

            // After a failure that is not just one task's, fail the tasks of the next part and all that are not yet read.
            let mut errors = results[first_of_part..].iter().filter_map(|result| result.as_ref().err());
            if let Some(error) = errors.find_map(|error| error_for_remaining(task, error)) {
                let remaining = next.len() + parts.count_remaining();
                results.extend(iter::repeat_n(error, remaining).map(Err));
                break;
            }
            part = next;
        }
        results
    }

    /// Sends one command for every `per_command` tasks, all in one round trip, and returns a reply for each task.
    ///
    /// A command must reply with a list that has a value for each of its tasks, or with just the value for a single task.
    /// A task that a former primary has given an id is sent again by itself, and `command` gets that id.
    pub(crate) fn send<T: Copy>(
        &mut self,
        tasks: &[T],
        per_command: usize,
        command: impl FnMut(&[T], Option<&str>) -> Cmd,
    ) -> Vec<Reply> {
        self.send_repeating(tasks, per_command, |_| false, command)
    }

    /// Like [`send`](Self::send), but a repeatable task is also sent again while its outcome is unknown.
    pub(crate) fn send_repeating<T: Copy>(
        &mut self,
        tasks: &[T],
        per_command: usize,
        is_repeatable: impl Fn(T) -> bool,
        mut command: impl FnMut(&[T], Option<&str>) -> Cmd,
    ) -> Vec<Reply> {
        let until_answered = self.connection.until_answered();
        let repeats =
            tasks.iter().map(|task| if is_repeatable(*task) { until_answered } else { Repeat::WithItsReply });
        let per_command_in = |round: &Round<'_>| {
            if round.writes.iter().any(|(_, answer)| answer.is_some()) { 1 } else { per_command }
        };

        let request = |round: &Round<'_>| {
            let commands = round.writes.chunks(per_command_in(round)).map(|writes| {
                let ((first, answer), (last, _)) = (writes[0], writes[writes.len() - 1]);
                let chunk = match &tasks[first..=last] {
                    all if all.len() == writes.len() => Cow::Borrowed(all),
                    _ => writes.iter().map(|(position, _)| tasks[*position]).collect(),
                };
                command(&chunk, answer.and_then(text))
            });
            Request::about(self.key).with(commands)
        };
        let split = |round: &Round<'_>, replies: Vec<Reply>| {
            let by_command = replies.into_iter().zip(round.writes.chunks(per_command_in(round)));
            by_command.flat_map(|(reply, writes)| split_reply(reply, writes.len())).collect()
        };
        let meanwhile = self.meanwhile.as_mut().map(|meanwhile| &mut **meanwhile as &mut dyn FnMut());
        self.connection.write_repeatable(repeats, self.replicas, request, split, meanwhile)
    }

    /// Whether no further part has to be prepared meanwhile.
    pub(super) fn is_last_part(&self) -> bool {
        self.meanwhile.is_none()
    }

    /// Like [`send`](Self::send) for one task, which is its script's [item](Request::with_item). Tasks of the same `kind` that
    /// share a round trip then take one call.
    pub(super) fn send_item(&mut self, kind: &str, script: impl Fn(Option<&str>) -> Cmd) -> Vec<Reply> {
        let request = |round: &Round<'_>| match round.writes[0].1.and_then(text) {
            None => Request::with_item(self.key, &script(None), kind),
            kept_id => Request::one(self.key, &script(kept_id)),
        };
        let split = |_: &Round<'_>, mut replies: Vec<Reply>| split_reply(replies.swap_remove(0), 1);
        self.connection.write_repeatable(
            iter::once(Repeat::WithItsReply),
            self.replicas,
            request,
            split,
            None,
        )
    }
}

/// The error for the tasks that follow a failed one. `None` if the failure concerns only that task.
pub(super) fn error_for_remaining(task: &AnyTask, error: &Error) -> Option<Error> {
    let kind = match error.kind() {
        ErrorKind::Payload | ErrorKind::Panicked | ErrorKind::Duplicate => return None,
        // The remaining tasks were not sent, so their outcome is known.
        ErrorKind::Unknown => ErrorKind::Transient,
        kind => kind,
    };
    let what = format!("task {:?} was not dispatched, since others before it failed", task.name());
    Some(Error::with(kind, what, error.clone()))
}

/// Whether the call has failed in such a way that the server may still have executed it.
pub(super) fn is_unknown(reply: &Reply) -> bool {
    reply.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown)
}

/// Splits a command's reply into one for each of its `count` tasks.
fn split_reply(reply: Reply, count: usize) -> Vec<Reply> {
    let task_reply = |value| match &value {
        Value::ServerError(error) => Err(USAGE.refused(error)),
        _ => Ok(value),
    };

    match reply {
        Ok(Value::Array(values)) if values.len() == count => values.into_iter().map(task_reply).collect(),
        Ok(_) if count > 1 => vec![Err(malformed()); count],
        // A single task's value, or an error that applies to all.
        reply => vec![reply; count],
    }
}
