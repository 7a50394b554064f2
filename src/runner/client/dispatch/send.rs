//! The path that every dispatch takes: it checks the options, picks the queue, and sends the tasks.

use std::borrow::{Borrow, Cow};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Serialize;

use super::receipt::Dispatched;
use crate::clock::Instant;
use crate::runner::client::handle::{Backend, Client};
use crate::runner::client::prepare::{MessageOptions, Preparer, encode_headers};
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, DelayedDraft, PreparedTask, Tag};
use crate::runner::store::{DelayedSet, DueTime};

/// The longest delay. Up to this time a score, and an integer in Lua, are exact to the microsecond.
const MAX_DELAY: Duration = Duration::from_secs(200 * 365 * 24 * 60 * 60);

/// The longest delay in a batch, which expires after 30 days without a change.
const MAX_MEMBER_DELAY: Duration = Duration::from_secs(28 * 24 * 60 * 60);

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
    headers: Option<Arc<str>>,
    is_member: bool,
    message: MessageOptions,
}

impl<'a> Dispatcher<'a> {
    pub(in crate::runner::client) fn new(
        client: &'a Client,
        task: &'a AnyTask,
        options: &SendOptions,
    ) -> Result<Self, Error> {
        let mut options = options.clone();
        client.hooks().apply(task.name(), &mut options.headers)?;
        Self::without_hooks(client, task, &options)
    }

    pub(super) fn without_hooks(
        client: &'a Client,
        task: &'a AnyTask,
        options: &SendOptions,
    ) -> Result<Self, Error> {
        task.check()?;
        options.message.key.iter().try_for_each(|key| key.check(task.name()))?;
        let client_for = |queue: Option<&str>| match queue {
            Some(name) => client.for_queue(name).map(Cow::Owned),
            None => Ok(Cow::Borrowed(client)),
        };
        let client = client_for(options.queue.as_deref().or(task.queue()))?;
        if options.queue.is_some()
            && !task.limits().is_empty()
            && client_for(task.queue())?.queue_name() != client.queue_name()
        {
            return Err(Error::options(format!(
                "task {:?} cannot go to queue {:?}: it has limits, which are counted in its own queue; set that with \
                 Task::queue",
                task.name(),
                client.queue_name(),
            )));
        }
        let tag = Tag { result_ms: task.result_ms(), batch: options.batch.as_deref() };
        Ok(Self {
            client,
            task,
            headers: encode_headers(task, &options.headers, tag)?,
            is_member: options.batch.is_some(),
            message: options.message.clone(),
        })
    }

    pub(super) fn in_bulk(mut self, is_bulk: bool) -> Self {
        self.message.is_bulk = is_bulk;
        self
    }

    pub(in crate::runner::client) fn queue(&self) -> &Arc<str> {
        self.client.shared_queue_name()
    }

    pub(super) fn send<B: Serialize + ?Sized>(
        &self,
        due: Option<DueTime>,
        payloads: impl IntoIterator<Item = impl Borrow<B>>,
    ) -> Vec<Result<Dispatched, Error>> {
        match due {
            Some(due) => self.later(due, payloads),
            None => self.now(payloads).into_iter().map(|id| Ok(Dispatched::now(self.queue(), id?))).collect(),
        }
    }

    /// Adds tasks to the stream, and returns their ids.
    pub(in crate::runner::client) fn now<B: Serialize + ?Sized>(
        &self,
        payloads: impl IntoIterator<Item = impl Borrow<B>>,
    ) -> Vec<Result<String, Error>> {
        self.now_with(payloads, |_| ())
    }

    /// The same, and shows each task to `note` before it is sent.
    pub(in crate::runner::client) fn now_with<B: Serialize + ?Sized>(
        &self,
        payloads: impl IntoIterator<Item = impl Borrow<B>>,
        mut note: impl FnMut(&PreparedTask),
    ) -> Vec<Result<String, Error>> {
        let preparer = self.preparer();
        self.client.add_all(
            self.task,
            payloads.into_iter().map(|payload| preparer.prepare(payload.borrow()).inspect(&mut note)),
        )
    }

    /// Adds delayed tasks.
    pub(in crate::runner::client) fn later<B: Serialize + ?Sized>(
        &self,
        due: DueTime,
        payloads: impl IntoIterator<Item = impl Borrow<B>>,
    ) -> Vec<Result<Dispatched, Error>> {
        let (client, preparer, mut payloads) = (&*self.client, self.preparer(), payloads.into_iter());
        let waits_in = self.is_member.then(|| client.queue_name());
        if let Err(error) = self.check(due) {
            return fail_all(payloads, &error);
        }
        let receipt = |(id, draft): (String, DelayedDraft)| Dispatched::later(self.queue(), id, &draft);
        if let Backend::Test(queue) = client.backend() {
            let drafts = payloads.map(|payload| preparer.draft(payload.borrow(), self.is_member, waits_in));
            return drafts.map(|draft| draft.map(|it| receipt((queue.add_delayed(due, &it), it)))).collect();
        }
        let added = client.with_store(|store, connection| {
            let limit = connection.call_limit();
            // A single dispatch shares its call limit with the registration.
            let is_single = payloads.size_hint().1 == Some(1);
            let (began, registry) = (Instant::now(), client.registry(store, connection, limit));
            let has_key = self.message.key.is_some();
            let left = (limit * (1 + u32::from(has_key))).saturating_sub(began.elapsed());
            // The leader may not know the task. Only a group with a single queue is spared the call of the key's closure.
            let is_only_queue = registry.as_ref().is_ok_and(|it| it.names().eq([&*store.name]));
            let with_lock =
                self.is_member || !(is_only_queue && client.is_main_queue() && self.task.has_key_closure());
            let mut drafts = payloads
                .by_ref()
                .map(|payload| preparer.draft(payload.borrow(), with_lock, waits_in))
                .peekable();
            let set = match (registry, &self.headers) {
                // A coalescing task needs its id, which a Go leader drops, and the clock of its queue's server.
                (Ok(registry), None) if self.message.is_empty() && !self.task.limits().coalesces() => {
                    store.set_for_plain_tasks(&registry, client.is_main_queue())
                }
                (Ok(_), Some(_)) if self.is_member => DelayedSet::Workflow,
                (Ok(_), _) => DelayedSet::Own,
                (Err(error), _) => {
                    let error = error.and(&format!(", so task {:?} was not dispatched", self.task.name()));
                    return Ok(drafts.map(|draft| draft.and(Err(error.clone()))).collect());
                }
            };
            if is_single && drafts.peek().is_some() {
                connection.set_deadline(Instant::now() + left);
            }
            Ok(store.dispatch_delayed(connection, client.replicas(), self.task, (set, due), drafts))
        });
        let added = added.unwrap_or_else(|error| fail_all(payloads, &error));
        added.into_iter().map(|added| added.map(receipt)).collect()
    }

    /// A follow-up of a task in queue `from`.
    pub(in crate::runner::client) fn delayed_follow_up(
        &self,
        payload: &(impl Serialize + ?Sized),
        delay: Duration,
        from: &str,
    ) -> Result<DelayedDraft, Error> {
        self.check(DueTime::After(delay))?;
        self.preparer().draft(payload, true, Some(from))
    }

    pub(super) fn check(&self, due: DueTime) -> Result<(), Error> {
        Err(Error::options(match due {
            DueTime::After(delay) if self.is_member && delay > MAX_MEMBER_DELAY => {
                format!("the delay ({delay:?}) of a task in a batch must not be longer than 28 days")
            }
            DueTime::At(time) | DueTime::After(time) if time <= MAX_DELAY => return Ok(()),
            DueTime::At(time) => {
                format!("the time is {time:?} after 1970; it must not be more than {MAX_DELAY:?}")
            }
            DueTime::After(delay) => format!("the delay ({delay:?}) must not be longer than {MAX_DELAY:?}"),
        }))
    }

    pub(in crate::runner::client) fn preparer(&self) -> Preparer<'_> {
        Preparer::new(&self.client, self.task, self.headers.clone(), self.message.clone())
    }
}

impl Client {
    /// Adds tasks to this client's queue, and returns for each its id or why it was not added.
    pub(in crate::runner::client) fn add_all(
        &self,
        task: &AnyTask,
        mut tasks: impl Iterator<Item = Result<PreparedTask, Error>>,
    ) -> Vec<Result<String, Error>> {
        if let Backend::Test(queue) = self.backend() {
            let added = tasks.map(|prepared| queue.add(task, &prepared?)).collect();
            if task.limits().coalesces() {
                queue.update_batches();
            }
            return added;
        }
        let added = self.with_store(|store, connection| {
            let began = Instant::now();
            // A replaced task may have a result that only the runners know of.
            let registry = task
                .limits()
                .coalesces()
                .then(|| self.registry(store, connection, connection.call_limit() / 4));
            let served = registry.and_then(|it| store.sibling(&it.ok()?.served(&store.name)?).ok());
            let added =
                served.as_ref().unwrap_or(store).dispatch(connection, self.replicas(), task, tasks.by_ref());
            if added.iter().any(Result::is_ok) {
                let spent = if added.len() == 1 { began.elapsed() } else { Duration::ZERO };
                // The tasks are in the queue even if this fails, and a runner that serves it registers it, too.
                self.registry(store, connection, connection.call_limit().saturating_sub(spent)).ok();
            }
            Ok(added)
        });
        added.unwrap_or_else(|error| fail_all(tasks, &error))
    }
}

/// A time before 1970 is simply in the past.
pub(super) fn due_at(time: SystemTime) -> DueTime {
    DueTime::At(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

pub(super) fn fail_all<T>(payloads: impl IntoIterator, error: &Error) -> Vec<Result<T, Error>> {
    payloads.into_iter().map(|_| Err(error.clone())).collect()
}
