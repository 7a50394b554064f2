//! Sending any number of tasks, in parts of a bounded size.

use std::iter::{self, Fuse, Peekable};
use std::time::Duration;

use redis::{Cmd, Value};

use crate::base::Instant;
use crate::redis::{Outcome, Reply, Request};
use crate::runner::backoff::BACKOFF;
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
}

impl<T, I: Iterator<Item = Result<T, Error>>> PartSplitter<T, I> {
    /// An error in `tasks` stands for a task that could not be prepared. `size_of` returns a task's bytes.
    pub(crate) fn new(tasks: I, max_tasks: usize, size_of: fn(&T) -> usize) -> Self {
        Self { tasks: tasks.fuse().peekable(), max_tasks, size_of }
    }

    /// The next part, which is empty at the end.
    fn next_part(&mut self) -> Vec<Result<T, Error>> {
        let size_of = |task: &Result<T, Error>| task.as_ref().map_or(0, self.size_of);
        let mut part = Vec::new();
        let mut bytes = 0;
        while part.len() < self.max_tasks && bytes < MAX_BYTES_IN_PART {
            // The server may refuse a large task, which must not fail those before it.
            let fits = |task: &Result<T, Error>| part.is_empty() || size_of(task) <= MAX_BYTES_IN_PART;
            let Some(task) = self.tasks.next_if(fits) else { break };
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
            let mut next = None;
            let mut prepare_next = || {
                if next.is_none() {
                    next = Some(parts.next_part());
                }
            };
            let mut sender = PartSender { connection, replicas, key, meanwhile: Some(&mut prepare_next) };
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
                let remaining = next.len() + parts.tasks.count();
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
    /// After a failover, each task is sent again by itself, and `command` gets any id that the former primary has given it.
    pub(crate) fn send<T>(
        &mut self,
        tasks: &[T],
        per_command: usize,
        mut command: impl FnMut(&[T], Option<&str>) -> Cmd,
    ) -> Vec<Reply> {
        let mut request = Request::about(self.key);
        for chunk in tasks.chunks(per_command) {
            request.add(&command(chunk, None));
        }

        // Turns one reply for each command into one for each task.
        let split_replies = |replies: Vec<Reply>| {
            let per_command = if replies.len() == tasks.len() { 1 } else { per_command };
            let by_command = replies.into_iter().zip(tasks.chunks(per_command));
            by_command.flat_map(|(reply, chunk)| split_reply(reply, chunk.len())).collect()
        };
        let meanwhile = || {
            if let Some(meanwhile) = &mut self.meanwhile {
                meanwhile();
            }
        };
        let resend = |replies: &[Reply]| {
            let mut request = Request::about(self.key);
            for (task, reply) in tasks.chunks(1).zip(replies) {
                request.add(&command(task, reply.as_ref().ok().and_then(text)));
            }
            request
        };
        self.connection.send_durably(&request, self.replicas, meanwhile, split_replies, resend)
    }

    /// Like [`send`](Self::send), but sends a repeatable task again while its outcome is unknown, for two call
    /// limits (timeouts of a call) in all. A task keeps its first error unless a repeat succeeds.
    pub(crate) fn send_repeating<T: Copy>(
        &mut self,
        tasks: &[T],
        per_command: usize,
        is_repeatable: impl Fn(T) -> bool,
        mut command: impl FnMut(&[T], Option<&str>) -> Cmd,
    ) -> Vec<Reply> {
        let deadline = Instant::now() + 2 * self.connection.call_limit();
        let mut replies = self.send(tasks, per_command, &mut command);

        let mut backoff = BACKOFF;
        let mut pause = Duration::ZERO;
        loop {
            // The tasks to send again, and their places in `replies`. The first repeat follows without a pause.
            let (unknown_replies, unknown_tasks): (Vec<_>, Vec<T>) = replies
                .iter_mut()
                .zip(tasks)
                .filter(|(reply, task)| is_repeatable(**task) && is_unknown(reply))
                .unzip();
            // `pause_before` sleeps. It returns false if the deadline would pass, or the connection is stopping.
            if unknown_tasks.is_empty() || !self.connection.pause_before(pause, deadline) {
                return replies;
            }

            let new_replies = self.connection.until(deadline, |connection| {
                PartSender::new(connection, self.replicas, self.key).send(
                    &unknown_tasks,
                    per_command,
                    &mut command,
                )
            });
            for (reply, new_reply) in unknown_replies.into_iter().zip(new_replies) {
                // A repeat that fails says nothing about the first attempt.
                if new_reply.is_ok() {
                    *reply = new_reply;
                }
            }
            pause = backoff.next();
        }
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
