//! Sending any number of tasks, in parts of a bounded size.

use std::iter;

use redis::{Cmd, Value};

use crate::redis::{Reply, Request};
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
    meanwhile: &'a mut dyn FnMut(),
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
            &mut PartSender { connection, replicas, key, meanwhile },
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

impl PartSender<'_> {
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
            0 => split(self.connection.send_and(&request, &mut self.meanwhile)),
            replicas => self.connection.send_durably(self.connection.call_limit(), &request, replicas, split),
        }
    }
}

/// One reply for each of a command's tasks.
pub(super) fn split_reply(reply: Reply, count: usize) -> Vec<Reply> {
    let of_task =
        |value| if let Value::ServerError(error) = &value { Err(USAGE.refused(error)) } else { Ok(value) };
    match reply {
        Ok(Value::Array(values)) if values.len() == count => values.into_iter().map(of_task).collect(),
        Ok(_) if count > 1 => vec![Err(malformed()); count],
        reply => vec![reply; count],
    }
}
