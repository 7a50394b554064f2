//! Sending any number of tasks, in parts of a bounded size.

use std::iter;
use std::time::Duration;

use redis::{Cmd, Value};

use crate::clock::Instant;
use crate::redis::{Outcome, Reply, Request};
use crate::runner::backoff::Backoff;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::AnyTask;
use crate::runner::store::BoundedConnection;
use crate::runner::store::connection::USAGE;
use crate::runner::store::reply::malformed;

/// How many tasks are sent together.
pub(crate) const MAX_TASKS_IN_PART: usize = 1000;
/// How many bytes of tasks are sent together. A single task can have more.
const MAX_BYTES_IN_PART: usize = 256 << 10;

/// Sends tasks of one name to one key. A task counts as added once this many `replicas` have it.
pub(crate) struct PartSender<'a> {
    pub(crate) connection: &'a mut BoundedConnection,
    pub(crate) replicas: u32,
    pub(crate) key: &'a str,
    /// Prepares the next part while the server works. It is safe to call again.
    meanwhile: Option<&'a mut dyn FnMut()>,
}

/// Returns a result for each task, and stops after a failure that would affect the rest. `send` gets up to `most` tasks,
/// and returns a reply for each.
pub(crate) fn send_in_parts<T, R>(
    (connection, replicas, key): (&mut BoundedConnection, u32, &str),
    (task, tasks): (&AnyTask, impl Iterator<Item = Result<T, Error>>),
    (most, size): (usize, fn(&T) -> usize),
    send: impl Fn(&mut PartSender<'_>, &[&T]) -> Vec<Reply>,
    read: impl Fn(T, Reply) -> Result<R, Error>,
) -> Vec<Result<R, Error>> {
    let (mut tasks, mut results) = (tasks.fuse(), Vec::new());
    let mut next_part = || {
        let (mut part, mut bytes) = (Vec::new(), 0);
        while part.len() < most
            && bytes < MAX_BYTES_IN_PART
            && let Some(task) = tasks.next()
        {
            bytes += task.as_ref().map_or(0, size);
            part.push(task);
        }
        part
    };
    let mut part = next_part();
    while !part.is_empty() {
        let mut next = None;
        let meanwhile = &mut || _ = next.get_or_insert_with(&mut next_part);
        let replies = send(
            &mut PartSender { connection, replicas, key, meanwhile: Some(meanwhile) },
            &Vec::from_iter(part.iter().flatten()),
        );
        let (first, mut replies, next) =
            (results.len(), replies.into_iter(), next.unwrap_or_else(&mut next_part));
        results.extend(
            part.into_iter().map(|sent| read(sent?, replies.next().unwrap_or_else(|| Err(malformed())))),
        );
        if let Some(error) =
            results[first..].iter().find_map(|added| error_of_later(task, added.as_ref().err()?))
        {
            results.extend(iter::repeat_n(error, next.len() + tasks.count()).map(Err));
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

impl<'a> PartSender<'a> {
    pub(super) fn new(connection: &'a mut BoundedConnection, replicas: u32, key: &'a str) -> Self {
        Self { connection, replicas, key, meanwhile: None }
    }

    /// Like [`send`](Self::send). Tasks that are `repeatable` are sent again while their outcome is unknown, for two call
    /// limits in all.
    pub(crate) fn send_repeating<T: Copy>(
        &mut self,
        tasks: &[T],
        count: usize,
        is_repeatable: impl Fn(T) -> bool,
        mut command: impl FnMut(&[T]) -> Cmd,
    ) -> Vec<Reply> {
        let end = Instant::now() + 2 * self.connection.call_limit();
        let mut replies = self.send(tasks, count, &mut command);
        let (mut backoff, mut pause) = (Backoff::default(), Duration::ZERO);
        loop {
            let (unknown, tasks): (Vec<_>, Vec<T>) = (replies.iter_mut().zip(tasks))
                .filter(|(reply, task)| is_repeatable(**task) && is_unknown(reply))
                .unzip();
            if tasks.is_empty() || !self.connection.pause_before(pause, end) {
                return replies;
            }
            let (replicas, key) = (self.replicas, self.key);
            let again = self.connection.until(end, |connection| {
                PartSender::new(connection, replicas, key).send(&tasks, count, &mut command)
            });
            // A repeat that fails says nothing about the first attempt.
            unknown
                .into_iter()
                .zip(again)
                .filter(|(_, again)| again.is_ok())
                .for_each(|(it, again)| *it = again);
            pause = backoff.next();
        }
    }

    /// Sends a command for each `count` tasks, whose reply is a list with a value for each, or just the value for one.
    pub(crate) fn send<T>(
        &mut self,
        tasks: &[T],
        count: usize,
        mut command: impl FnMut(&[T]) -> Cmd,
    ) -> Vec<Reply> {
        if self.replicas == 0 && (1..=count).contains(&tasks.len()) {
            return split_reply(self.connection.send(self.key, &command(tasks)), tasks.len());
        }
        let mut request = Request::about(self.key);
        tasks.chunks(count).for_each(|tasks| request.add(&command(tasks)));
        let split = |replies: Vec<Reply>| {
            replies
                .into_iter()
                .zip(tasks.chunks(count))
                .flat_map(|(reply, tasks)| split_reply(reply, tasks.len()))
                .collect()
        };
        match self.replicas {
            0 => split(self.connection.send_and(&request, || self.meanwhile.iter_mut().for_each(|it| it()))),
            replicas => self.connection.send_durably(&request, replicas, split),
        }
    }
}

pub(super) fn is_unknown(reply: &Reply) -> bool {
    reply.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown)
}

/// One reply for each of a command's tasks.
fn split_reply(reply: Reply, count: usize) -> Vec<Reply> {
    let of_task =
        |value| if let Value::ServerError(error) = &value { Err(USAGE.refused(error)) } else { Ok(value) };
    match reply {
        Ok(Value::Array(values)) if values.len() == count => values.into_iter().map(of_task).collect(),
        Ok(_) if count > 1 => vec![Err(malformed()); count],
        reply => vec![reply; count],
    }
}
