//! The path that every dispatch takes. A [`Dispatcher`] checks the options and picks the queue, its [`Preparer`] turns each
//! payload into a message, and the client's `Backend` adds the messages.

use std::borrow::{Borrow, Cow};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::Serialize;

use super::receipt::Dispatched;
use crate::base::since_epoch;
use crate::runner::client::handle::Client;
use crate::runner::client::prepare::{MessageOptions, Preparer, encode_headers};
use crate::runner::client::redis_queue::DelayedDispatch;
use crate::runner::client::unused_options::warn_of_replaced_functions;
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, DelayedDraft, PreparedTask, Tag};
use crate::runner::store::DueTime;

/// The longest delay. Up to this time a score, and an integer in Lua, are exact to the microsecond.
const MAX_DELAY: Duration = Duration::from_secs(200 * 365 * 24 * 60 * 60);

/// The longest delay in a batch, which expires after 30 days without a change.
const MAX_MEMBER_DELAY: Duration = Duration::from_secs(28 * 24 * 60 * 60);

/// The options of one dispatch, except for its time.
#[derive(Clone, Default)]
pub(in crate::runner::client) struct SendOptions {
    pub(in crate::runner::client) queue: Option<String>,
    pub(in crate::runner::client) headers: BTreeMap<String, String>,
    /// The id of the batch that the tasks join.
    pub(in crate::runner::client) batch: Option<String>,
    pub(in crate::runner::client) message: MessageOptions,
}

/// Dispatches tasks of one name to one queue.
pub(in crate::runner::client) struct Dispatcher<'a> {
    /// The client of that queue.
    client: Cow<'a, Client>,
    task: &'a AnyTask,
    /// As a JSON object.
    headers: Option<Arc<str>>,
    /// The tasks join a batch, as its *members*.
    is_member: bool,
    message: MessageOptions,
}

impl<'a> Dispatcher<'a> {
    /// Lets the `on_dispatch` hooks add their headers, checks the task and the options, and picks the queue.
    pub(in crate::runner::client) fn new(
        client: &'a Client,
        task: &'a AnyTask,
        options: &SendOptions,
    ) -> Result<Self, Error> {
        let mut options = options.clone();
        client.hooks().apply(task.name(), &mut options.headers)?;
        Self::without_hooks(client, task, &options)
    }

    /// Like [`new`](Self::new), for options that the hooks have already seen.
    pub(super) fn without_hooks(
        client: &'a Client,
        task: &'a AnyTask,
        options: &SendOptions,
    ) -> Result<Self, Error> {
        task.check()?;
        warn_of_replaced_functions(task);
        if let Some(key) = &options.message.key {
            key.check(task.name())?;
        }

        let client = pick_queue(client, task, options.queue.as_deref())?;
        let tag = Tag { result_ms: task.result_ms(), batch: options.batch.as_deref() };
        Ok(Self {
            client,
            task,
            headers: encode_headers(task, &options.headers, tag)?,
            is_member: options.batch.is_some(),
            message: options.message.clone(),
        })
    }

    /// In bulk, an idempotency key applies to each different payload, and not to the dispatch as a whole.
    pub(super) fn in_bulk(mut self, is_bulk: bool) -> Self {
        self.message.is_bulk = is_bulk;
        self
    }

    pub(in crate::runner::client) fn queue(&self) -> &Arc<str> {
        self.client.shared_queue_name()
    }

    pub(in crate::runner::client) fn preparer(&self) -> Preparer<'_> {
        Preparer::new(&self.client, self.task, self.headers.clone(), self.message.clone())
    }

    /// Dispatches a task for each payload, at once or for a due time.
    pub(super) fn send<B: Serialize + ?Sized>(
        &self,
        due: Option<DueTime>,
        payloads: impl IntoIterator<Item = impl Borrow<B>>,
    ) -> Vec<Result<Dispatched, Error>> {
        if let Some(due) = due {
            return self.send_later(due, payloads);
        }

        let ids = self.send_now(payloads);
        ids.into_iter().map(|id| Ok(Dispatched::now(self.queue(), id?))).collect()
    }

    /// Adds tasks to the stream, and returns their ids.
    pub(super) fn send_now<B: Serialize + ?Sized>(
        &self,
        payloads: impl IntoIterator<Item = impl Borrow<B>>,
    ) -> Vec<Result<String, Error>> {
        self.send_now_with(payloads, |_| ())
    }

    /// Like [`send_now`](Self::send_now), and calls `inspect` with each task before it is sent.
    pub(in crate::runner::client) fn send_now_with<B: Serialize + ?Sized>(
        &self,
        payloads: impl IntoIterator<Item = impl Borrow<B>>,
        mut inspect: impl FnMut(&PreparedTask),
    ) -> Vec<Result<String, Error>> {
        let preparer = self.preparer();
        // This is lazy: the store prepares the next part of a bulk while the server adds the one before.
        let prepared =
            payloads.into_iter().map(|payload| preparer.prepare(payload.borrow()).inspect(&mut inspect));
        self.client.add_prepared(self.task, prepared)
    }

    /// Adds delayed tasks.
    pub(in crate::runner::client) fn send_later<B: Serialize + ?Sized>(
        &self,
        due: DueTime,
        payloads: impl IntoIterator<Item = impl Borrow<B>>,
    ) -> Vec<Result<Dispatched, Error>> {
        let mut payloads = payloads.into_iter();
        if let Err(error) = self.check_due(due) {
            return fail_all(payloads, &error);
        }

        let preparer = self.preparer();
        let holding_queue = self.holding_queue();
        let dispatch = self.delayed_dispatch(due);
        let added =
            self.client.backend().add_delayed(&dispatch, payloads.by_ref(), |payload, stores_lock| {
                preparer.draft(payload.borrow(), stores_lock, holding_queue)
            });
        let added = added.unwrap_or_else(|error| fail_all(payloads, &error));

        let receipt = |(id, draft): (String, DelayedDraft)| Dispatched::later(self.queue(), id, &draft);
        added.into_iter().map(|added| added.map(receipt)).collect()
    }

    fn delayed_dispatch(&self, due: DueTime) -> DelayedDispatch<'_> {
        DelayedDispatch {
            task: self.task,
            due,
            is_main_queue: self.client.is_main_queue(),
            is_member: self.is_member,
            has_headers: self.headers.is_some(),
            has_idempotency_key: self.message.key.is_some(),
            has_message_options: !self.message.is_empty(),
        }
    }

    /// The queue in whose workflow set a delayed member of a batch waits until it is due. `None` for other tasks.
    fn holding_queue(&self) -> Option<&str> {
        self.is_member.then(|| self.client.queue_name())
    }

    /// Prepares a delayed follow-up of a task in queue `from`.
    pub(in crate::runner::client) fn delayed_follow_up(
        &self,
        payload: &(impl Serialize + ?Sized),
        delay: Duration,
        from: &str,
    ) -> Result<DelayedDraft, Error> {
        self.check_due(DueTime::After(delay))?;
        let stores_lock = true;
        self.preparer().draft(payload, stores_lock, Some(from))
    }

    /// Refuses a due time that is too far away.
    pub(super) fn check_due(&self, due: DueTime) -> Result<(), Error> {
        let problem = match due {
            DueTime::After(delay) if self.is_member && delay > MAX_MEMBER_DELAY => {
                format!("the delay ({delay:?}) of a task in a batch must not be longer than 28 days")
            }
            DueTime::After(delay) if delay > MAX_DELAY => {
                format!("the delay ({delay:?}) must not be longer than {MAX_DELAY:?}")
            }
            DueTime::At(time) if time > MAX_DELAY => {
                format!("the time is {time:?} after 1970; it must not be more than {MAX_DELAY:?}")
            }
            DueTime::After(_) | DueTime::At(_) => return Ok(()),
        };
        Err(Error::options(problem))
    }
}

/// The client of the queue that a task goes to: the `chosen` one, or else the task's own, or else that of `client`.
fn pick_queue<'a>(
    client: &'a Client,
    task: &AnyTask,
    chosen: Option<&str>,
) -> Result<Cow<'a, Client>, Error> {
    let client_for = |queue: Option<&str>| match queue {
        Some(name) => client.for_queue(name).map(Cow::Owned),
        None => Ok(Cow::Borrowed(client)),
    };
    let picked = client_for(chosen.or(task.queue()))?;

    let has_limits = !task.limits().is_empty();
    if chosen.is_some() && has_limits && client_for(task.queue())?.queue_name() != picked.queue_name() {
        return Err(Error::options(format!(
            "task {:?} cannot go to queue {:?}: it has limits, which are counted in its own queue; set that with \
             Task::queue",
            task.name(),
            picked.queue_name(),
        )));
    }
    Ok(picked)
}

impl Client {
    /// Adds tasks to this client's queue, and returns for each its id or why it was not added.
    pub(in crate::runner::client) fn add_prepared(
        &self,
        task: &AnyTask,
        mut tasks: impl Iterator<Item = Result<PreparedTask, Error>>,
    ) -> Vec<Result<String, Error>> {
        let added = self.backend().add(task, tasks.by_ref());
        added.unwrap_or_else(|error| fail_all(tasks, &error))
    }
}

/// A time before 1970 is simply in the past.
pub(super) fn due_at(time: SystemTime) -> DueTime {
    DueTime::At(since_epoch(time))
}

/// The same error for each payload.
pub(super) fn fail_all<T>(payloads: impl IntoIterator, error: &Error) -> Vec<Result<T, Error>> {
    payloads.into_iter().map(|_| Err(error.clone())).collect()
}
