//! The path that every dispatch takes. A [`Dispatcher`] checks the options and picks the queue, its [`Preparer`] turns each
//! payload into a message, and `QueueStore::dispatch` or `dispatch_delayed` sends the messages.

use std::borrow::{Borrow, Cow};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::Serialize;

use super::receipt::Dispatched;
use crate::base::{Instant, since_epoch};
use crate::runner::client::handle::{Backend, Client};
use crate::runner::client::prepare::{MessageOptions, Preparer, encode_headers};
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, DelayedDraft, PreparedTask, Tag};
use crate::runner::store::{BoundedConnection, DelayedSet, DueTime, QueueStore, Registry};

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

        if let Backend::Test(queue) = self.client.backend() {
            let preparer = self.preparer();
            let add = |payload: &B| {
                let draft = preparer.draft(payload, self.is_member, self.holding_queue())?;
                let id = queue.add_delayed(due, &draft);
                Ok(Dispatched::later(self.queue(), id, &draft))
            };
            return payloads.map(|payload| add(payload.borrow())).collect();
        }

        let added = self
            .client
            .with_store(|store, connection| Ok(self.store_delayed(store, connection, due, payloads.by_ref())))
            .unwrap_or_else(|error| fail_all(payloads, &error));
        let receipt = |(id, draft): (String, DelayedDraft)| Dispatched::later(self.queue(), id, &draft);
        added.into_iter().map(|added| added.map(receipt)).collect()
    }

    /// Registers the queue, so that the leader finds its delayed tasks, and then adds them. Returns their ids and drafts.
    fn store_delayed<B: Serialize + ?Sized>(
        &self,
        store: &QueueStore,
        connection: &mut BoundedConnection,
        due: DueTime,
        payloads: impl Iterator<Item = impl Borrow<B>>,
    ) -> Vec<Result<(String, DelayedDraft), Error>> {
        let preparer = self.preparer();
        let is_single = payloads.size_hint().1 == Some(1);

        let call_limit = connection.call_limit();
        let began = Instant::now();
        let registry = self.client.registry(store, connection, call_limit);
        // A dispatch with an idempotency key may repeat its call, and gets more time for that.
        let time_allowed = if self.message.key.is_some() { 2 * call_limit } else { call_limit };
        let time_left = time_allowed.saturating_sub(began.elapsed());

        let is_only_queue = registry.as_ref().is_ok_and(|registry| registry.names().eq([&*store.name]));
        let stores_lock = self.should_store_lock(is_only_queue);
        let holding_queue = self.holding_queue();
        let mut drafts =
            payloads.map(|payload| preparer.draft(payload.borrow(), stores_lock, holding_queue)).peekable();

        let set = match registry {
            Ok(registry) => self.delayed_set(store, &registry),
            Err(error) => {
                let error = error.and(&format!(", so task {:?} was not dispatched", self.task.name()));
                return drafts.map(|draft| draft.and(Err(error.clone()))).collect();
            }
        };

        // A single dispatch shares its call limit with the registration. The time to prepare its payload does not count:
        // `drafts` is lazy, and `peek` prepares the draft before the deadline is set.
        if is_single && drafts.peek().is_some() {
            connection.set_deadline(Instant::now() + time_left);
        }
        store.dispatch_delayed(connection, self.client.replicas(), self.task, set, due, drafts)
    }

    /// Whether a delayed unique task is stored with the name of its lock, for a leader that does not know the task.
    ///
    /// The name is left out only if a closure makes the key, the task is in no batch, and it goes to the client's main
    /// queue, which is the only one in the group. Then the leader calls the closure.
    fn should_store_lock(&self, is_only_queue: bool) -> bool {
        let is_left_to_leader = is_only_queue && self.client.is_main_queue() && self.task.has_key_closure();
        self.is_member || !is_left_to_leader
    }

    /// The sorted set in which these tasks wait.
    fn delayed_set(&self, store: &QueueStore, registry: &Registry) -> DelayedSet {
        // A coalescing task needs its id, which a Go leader drops, and the clock of its queue's server.
        let suits_any_leader =
            self.headers.is_none() && self.message.is_empty() && !self.task.limits().coalesces();
        if suits_any_leader {
            store.set_for_plain_tasks(registry, self.client.is_main_queue())
        } else if self.is_member && self.headers.is_some() {
            DelayedSet::Workflow
        } else {
            DelayedSet::Own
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
        if let Backend::Test(queue) = self.backend() {
            let added = tasks.map(|prepared| queue.add(task, &prepared?)).collect();
            if task.limits().coalesces() {
                queue.update_batches();
            }
            return added;
        }

        let added = self.with_store(|store, connection| {
            let began = Instant::now();
            // A task that this one replaces may have a result that only the runners know of.
            let served = if task.limits().coalesces() { self.served_store(store, connection) } else { None };
            let added =
                served.as_ref().unwrap_or(store).dispatch(connection, self.replicas(), task, tasks.by_ref());

            if added.iter().any(Result::is_ok) {
                // A single dispatch shares its call limit with the registration of its queue.
                let spent = if added.len() == 1 { began.elapsed() } else { Duration::ZERO };
                // The tasks are in the queue even if this fails, and a runner that serves it registers it, too.
                self.registry(store, connection, connection.call_limit().saturating_sub(spent)).ok();
            }
            Ok(added)
        });
        added.unwrap_or_else(|error| fail_all(tasks, &error))
    }

    /// The queue's store with the options that its runners have registered, if those can be read quickly.
    fn served_store(&self, store: &QueueStore, connection: &mut BoundedConnection) -> Option<QueueStore> {
        let registry = self.registry(store, connection, connection.call_limit() / 4).ok()?;
        let options = registry.served(&store.name)?;
        store.sibling(&options).ok()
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
