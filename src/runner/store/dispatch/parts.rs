//! Sending any number of tasks, in parts of a bounded size.

use std::iter;

use redis::{Cmd, Value};

use crate::redis::{CallError, Reply, Request};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::AnyTask;
use crate::runner::store::BoundedConnection;
use crate::runner::store::connection::USAGE;
use crate::runner::store::reply::malformed;

/// How many bytes of tasks are sent together. A single task can have more.
const MAX_BYTES_IN_PART: usize = 256 << 10;

/// One way to add tasks of one name.
pub(crate) trait DispatchCommands {
    type Task;
    type Added;

    fn key(&self) -> &str;
    /// How many tasks one command adds, and how many are sent together.
    fn counts(&self) -> (usize, usize);
    fn size(task: &Self::Task) -> usize;
    /// Its reply is a list with a value for each task, or just the value for a single one.
    fn command(&self, tasks: &[&Self::Task]) -> Cmd;
    fn read(&self, task: Self::Task, reply: Reply) -> Result<Self::Added, Error>;

    /// Whether to send a part again, with other commands, after the server has refused it with this error.
    fn falls_back(&self, _: &CallError) -> bool {
        false
    }
}

/// Returns a result for each task, and stops after a failure that would affect the rest. A task counts as added once this
/// many `replicas` have it.
pub(crate) fn send_in_parts<C: DispatchCommands>(
    connection: &mut BoundedConnection,
    replicas: u32,
    task: &AnyTask,
    commands: &C,
    tasks: impl Iterator<Item = Result<C::Task, Error>>,
) -> Vec<Result<C::Added, Error>> {
    let (mut tasks, mut results) = (tasks.fuse(), Vec::new());
    let mut part = DispatchPart::next(commands, &mut tasks);
    while !part.tasks.is_empty() {
        let (mut replies, mut next) =
            part.send(connection, replicas, commands.key(), || DispatchPart::next(commands, &mut tasks));
        if matches!(replies.first(), Some(Err(error)) if commands.falls_back(error)) {
            (part, next) = (DispatchPart::of(commands, part.tasks), DispatchPart::of(commands, next.tasks));
            (replies, ()) = part.send(connection, replicas, commands.key(), || ());
        }
        let (first, mut replies) = (results.len(), replies.into_iter());
        let result = |sent| commands.read(sent?, replies.next().unwrap_or_else(|| Err(malformed())));
        results.extend(part.tasks.into_iter().map::<Result<_, Error>, _>(result));
        if let Some(error) =
            results[first..].iter().find_map(|added| error_of_later(task, added.as_ref().err()?))
        {
            results.extend(iter::repeat_n(error, next.tasks.len() + tasks.count()).map(Err));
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
    /// An error stands for a task that is not sent.
    tasks: Vec<Result<T, Error>>,
    /// Each with its number of tasks.
    commands: Vec<(Cmd, usize)>,
}

impl<T> DispatchPart<T> {
    /// Takes as many tasks as fit.
    fn next<C: DispatchCommands<Task = T>>(
        commands: &C,
        all: &mut impl Iterator<Item = Result<T, Error>>,
    ) -> Self {
        let (mut tasks, mut bytes, (_, most)) = (Vec::new(), 0, commands.counts());
        while tasks.len() < most
            && bytes < MAX_BYTES_IN_PART
            && let Some(task) = all.next()
        {
            bytes += task.as_ref().map_or(0, C::size);
            tasks.push(task);
        }
        Self::of(commands, tasks)
    }

    fn of(commands: &impl DispatchCommands<Task = T>, tasks: Vec<Result<T, Error>>) -> Self {
        let valid = Vec::from_iter(tasks.iter().flatten());
        let commands =
            valid.chunks(commands.counts().0).map(|tasks| (commands.command(tasks), tasks.len())).collect();
        Self { tasks, commands }
    }

    /// Returns a reply for each task that was sent. `meanwhile` runs while the server works, if that is worthwhile.
    fn send<M>(
        &self,
        connection: &mut BoundedConnection,
        replicas: u32,
        key: &str,
        meanwhile: impl FnOnce() -> M,
    ) -> (Vec<Reply>, M) {
        let split = |replies: Vec<Reply>| {
            replies
                .into_iter()
                .zip(&self.commands)
                .flat_map(|(reply, (_, count))| split_reply(reply, *count))
                .collect()
        };
        if let ([(only, _)], 0) = (&self.commands[..], replicas) {
            return (split(vec![connection.send(key, only)]), meanwhile());
        }
        let mut request = Request::about(key);
        self.commands.iter().for_each(|(command, _)| request.add(command));
        if replicas > 0 {
            return (
                connection.send_durably(connection.call_limit(), &request, replicas, split),
                meanwhile(),
            );
        }
        let (replies, done) = connection.send_and(&request, meanwhile);
        (split(replies), done)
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
