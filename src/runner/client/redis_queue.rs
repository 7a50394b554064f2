//! A client's calls to one queue in Redis. [`Backend`](super::backend::Backend) documents the operations.

mod wait;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::workflow::listener::EndListener;
use crate::base::{Instant, PerProcess, locked, log};
use crate::runner::error::Error;
use crate::runner::model::{
    AnyTask, BatchInfo, Cancellation, Completion, DeclaredSchedule, DelayedDraft, Fingerprint, PreparedTask,
    UniqueLock,
};
use crate::runner::settings::{Queue, Settings};
use crate::runner::store::{
    BatchChange, DelayedSet, DueTime, Eviction, QueueStore, Registry, Session, set_for_plain_tasks,
};
use crate::runner::threads::StopSignal;

/// How often a client renews the registration of a queue while it dispatches to it.
const REGISTER_EVERY: Duration = Duration::from_secs(10);

/// How often it checks that the server evicts no task.
const CHECK_EVICTION_EVERY: Duration = Duration::from_secs(60);

/// One queue in Redis, as a client uses it.
pub(super) struct RedisQueue {
    store: Arc<QueueStore>,
    shared: Arc<SharedByQueues>,
    /// When the queue was last registered.
    registered: Mutex<Option<Instant>>,
    /// When the server was last found to evict no task, and what else it may evict.
    eviction_checked: Mutex<Option<(Instant, Eviction)>>,
    /// How many idempotency keys it has sent with a copy.
    copies: AtomicUsize,
    listener: PerProcess<Arc<EndListener>>,
}

/// What all queues of a client share.
struct SharedByQueues {
    call_limit: Duration,
    max_connections: u32,
    /// How many replicas must confirm a dispatch, even if fewer are in sync.
    replicas: u32,
    /// Ends all calls when the client's task runner stops.
    stop: Arc<StopSignal>,
    /// As of the last registration that succeeded.
    registry: Mutex<Arc<Registry>>,
}

/// What the delayed tasks of one dispatch have in common.
pub(super) struct DelayedDispatch<'a> {
    pub(super) task: &'a AnyTask,
    pub(super) due: DueTime,
    /// The tasks go to the client's main queue.
    pub(super) is_main_queue: bool,
    /// The tasks join a batch.
    pub(super) is_member: bool,
    pub(super) has_headers: bool,
    pub(super) has_idempotency_key: bool,
    /// The messages have an idempotency key or an expiry.
    pub(super) has_message_options: bool,
}

/// For each delayed task, its id and its draft, or why it was not added.
pub(super) type AddedDrafts = Vec<Result<(String, DelayedDraft), Error>>;

impl RedisQueue {
    pub(super) fn new(store: Arc<QueueStore>, settings: &Settings, stop: Arc<StopSignal>) -> Self {
        let shared = SharedByQueues {
            call_limit: settings.call_limit,
            max_connections: settings.max_connections,
            replicas: settings.wait_for_replicas,
            stop,
            registry: Mutex::default(),
        };
        Self::sharing(store, Arc::new(shared))
    }

    pub(super) fn sibling(&self, queue: &Queue) -> Result<Self, Error> {
        let store = self.store.sibling(queue)?;
        Ok(Self::sharing(Arc::new(store), Arc::clone(&self.shared)))
    }

    fn sharing(store: Arc<QueueStore>, shared: Arc<SharedByQueues>) -> Self {
        Self {
            store,
            shared,
            registered: Mutex::default(),
            eviction_checked: Mutex::default(),
            copies: AtomicUsize::new(0),
            listener: PerProcess::default(),
        }
    }

    pub(super) fn stream(&self) -> &str {
        &self.store.keys.stream
    }

    /// Adds tasks to the stream, and then registers the queue.
    pub(super) fn add(
        &self,
        task: &AnyTask,
        tasks: impl Iterator<Item = Result<PreparedTask, Error>>,
    ) -> Result<Vec<Result<String, Error>>, Error> {
        self.with_session(|session| {
            let began = Instant::now();
            let mut tasks = tasks.peekable();
            let has_key = matches!(tasks.peek(), Some(Ok(task)) if task.fingerprint.is_some());
            let eviction = match self.check_eviction(session, has_key) {
                Ok(eviction) => eviction,
                Err(error) => return Ok(tasks.map(|task| task.and(Err(error.clone()))).collect()),
            };
            let tasks = tasks.map(|mut task| {
                if let Ok(task) = &mut task {
                    protect(&mut task.fingerprint, eviction);
                }
                task
            });
            // A task that this one replaces may have a result that only the runners know of.
            let served = if task.limits().coalesces() { self.served_store(session) } else { None };
            let store = served.as_ref().unwrap_or(session.store);
            let added = session.for_queue(store).dispatch().send(self.shared.replicas, task, tasks);

            if added.iter().any(Result::is_ok) {
                // A single dispatch shares its call limit with the registration of its queue.
                let spent = if added.len() == 1 { began.elapsed() } else { Duration::ZERO };
                // The tasks are in the queue even if this fails, and a runner that serves it registers it, too.
                self.registry(session, self.shared.call_limit.saturating_sub(spent)).ok();
                if has_key {
                    self.delete_ended_copies(session, eviction, added.len());
                }
            }
            Ok(added)
        })
    }

    /// Registers the queue, so that the leader finds its delayed tasks, and then adds them.
    pub(super) fn add_delayed<P>(
        &self,
        dispatch: &DelayedDispatch<'_>,
        payloads: impl Iterator<Item = P>,
        draft: impl Fn(P, bool) -> Result<DelayedDraft, Error>,
    ) -> Result<AddedDrafts, Error> {
        let DelayedDispatch { task, due, .. } = *dispatch;
        self.with_session(|session| {
            let is_single = payloads.size_hint().1 == Some(1);

            let call_limit = self.shared.call_limit;
            let began = Instant::now();
            let checked = self.check_eviction(session, dispatch.has_idempotency_key);
            let eviction = *checked.as_ref().unwrap_or(&Eviction::Harmless);
            let registry =
                checked.and_then(|_| self.registry(session, call_limit.saturating_sub(began.elapsed())));
            // A dispatch with an idempotency key may repeat its call, and gets more time for that.
            let time_allowed = if dispatch.has_idempotency_key { 2 * call_limit } else { call_limit };
            let time_left = time_allowed.saturating_sub(began.elapsed());

            let is_only_queue =
                registry.as_ref().is_ok_and(|registry| registry.names().eq([&*self.store.name]));
            let stores_lock = dispatch.should_store_lock(is_only_queue);
            let protected_draft = |payload| -> Result<DelayedDraft, Error> {
                let mut draft = draft(payload, stores_lock)?;
                protect(&mut draft.fingerprint, eviction);
                Ok(draft)
            };
            let mut drafts = payloads.map(protected_draft).peekable();

            let set = match registry {
                Ok(registry) => dispatch.delayed_set(&self.store, &registry),
                Err(error) => {
                    let error = error.and(&format!(", so task {:?} was not dispatched", task.name()));
                    return Ok(drafts.map(|draft| draft.and(Err(error.clone()))).collect());
                }
            };

            // A single dispatch shares its call limit with the registration. The time to prepare its payload does not
            // count: `drafts` is lazy, and `peek` prepares the draft before the deadline is set.
            if is_single && drafts.peek().is_some() {
                session.connection.set_deadline(Instant::now() + time_left);
            }
            let added = session.delayed().dispatch(self.shared.replicas, task, set, due, drafts);
            if dispatch.has_idempotency_key && added.iter().any(Result::is_ok) {
                self.delete_ended_copies(session, eviction, added.len());
            }
            Ok(added)
        })
    }

    pub(super) fn cancel(&self, id: &str) -> Result<Cancellation, Error> {
        self.order(|session| session.cancellations().cancel(id))
    }

    pub(super) fn cancel_entry(&self, entry: &str) -> Result<bool, Error> {
        self.order(|session| session.cancellations().cancel_entry(entry))
    }

    pub(super) fn result(&self, id: &str) -> Result<Option<Completion<String>>, Error> {
        self.with_session(|session| session.records().read_result(id))
    }

    pub(super) fn batch_info(&self, id: &str) -> Result<Option<BatchInfo>, Error> {
        self.with_session(|session| session.batches().read(id))
    }

    pub(super) fn change_batch(&self, id: &str, change: &BatchChange) -> Result<Option<bool>, Error> {
        self.with_session(|session| {
            if matches!(change, BatchChange::Open(_)) {
                self.check_eviction(session, false)?;
            }
            let was_unfinished = session.batches().change(self.shared.replicas, id, change)?;
            if matches!(change, BatchChange::Open(_)) {
                // If this fails, a runner that serves the queue registers it.
                self.registry(session, self.shared.call_limit).ok();
            }
            Ok(was_unfinished)
        })
    }

    pub(super) fn coalesce_members(&self, batch: &str, ids: &[String]) -> Result<(), Error> {
        self.order(|session| session.coalescing().seal_members(batch, ids))
    }

    pub(super) fn set_schedule(&self, schedule: &DeclaredSchedule) -> Result<(), Error> {
        self.with_session(|session| {
            self.check_eviction(session, false)?;
            session.schedules().set_in_group(schedule, self.shared.replicas)
        })
    }

    pub(super) fn remove_schedule(&self, name: &str) -> Result<bool, Error> {
        self.with_session(|session| session.schedules().remove_from_group(name, self.shared.replicas))
    }

    pub(super) fn release_locks(&self, locks: &[UniqueLock]) -> Result<(), Error> {
        self.order(|session| session.locks().release_requested(locks))
    }

    /// The store, unless the client has been stopped.
    pub(super) fn store(&self) -> Result<&QueueStore, Error> {
        if self.shared.stop.is_set() {
            return Err(Error::stopped());
        }
        Ok(&self.store)
    }

    pub(super) fn with_session<T>(
        &self,
        body: impl FnOnce(&mut Session<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let store = self.store()?;
        let SharedByQueues { stop, call_limit, max_connections, .. } = &*self.shared;
        body(&mut store.session(&mut store.client_connection(stop, *call_limit, *max_connections)))
    }

    /// Like [`with_session`](Self::with_session), but each call waits for the replicas.
    pub(super) fn order<T>(
        &self,
        body: impl FnOnce(&mut Session<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.with_session(|session| session.confirming(body))
    }

    /// Fails if the server may evict what is sent next. One that has passed lately is not asked.
    ///
    /// A dispatch with an idempotency key outlasts one failed call, so this is repeated for it too.
    fn check_eviction(&self, session: &mut Session<'_>, has_key: bool) -> Result<Eviction, Error> {
        let last = *locked(&self.eviction_checked);
        if let Some((_, eviction)) = last.filter(|(at, _)| at.elapsed() < CHECK_EVICTION_EVERY) {
            return Ok(eviction);
        }
        let eviction = match session.check_eviction() {
            Err(error) if error.may_pass() && has_key => session.check_eviction()?,
            result => result?,
        };
        *locked(&self.eviction_checked) = Some((Instant::now(), eviction));
        Ok(eviction)
    }

    /// Does this client's share of the clean-up, after it has sent this many idempotency keys.
    fn delete_ended_copies(&self, session: &mut Session<'_>, eviction: Eviction, sent: usize) {
        if eviction == Eviction::OfExpiringKeys {
            let before = self.copies.fetch_add(sent, Ordering::Relaxed);
            // A minimal ACL leaves it to the leader.
            session
                .dispatch()
                .keep_pace_with(before..before + sent)
                .unwrap_or_else(|error| log::debug!("{error}"));
        }
    }

    /// The queue's store with the options that its runners have registered, if those can be read quickly.
    fn served_store(&self, session: &mut Session<'_>) -> Option<QueueStore> {
        let registry = self.registry(session, self.shared.call_limit / 4).ok()?;
        let options = registry.served(&self.store.name)?;
        self.store.sibling(&options).ok()
    }

    /// The group's queues. Unless it has done so lately, this registers the queue, within `limit`.
    fn registry(&self, session: &mut Session<'_>, limit: Duration) -> Result<Arc<Registry>, Error> {
        let is_due = locked(&self.registered).is_none_or(|at| at.elapsed() >= REGISTER_EVERY);
        if is_due {
            let registry = session.registry().register(limit)?;
            if !registry.is_empty() {
                *locked(&self.shared.registry) = Arc::new(registry);
            }
            *locked(&self.registered) = Some(Instant::now());
        }

        Ok(Arc::clone(&locked(&self.shared.registry)))
    }
}

impl DelayedDispatch<'_> {
    /// Whether a delayed unique task is stored with the name of its lock, for a leader that does not know the task.
    ///
    /// The name is left out only if a closure makes the key, the task is in no batch, and it goes to the client's main
    /// queue, which is the only one in the group. Then the leader calls the closure, or a worker if the leader lacks it.
    fn should_store_lock(&self, is_only_queue: bool) -> bool {
        let is_left_to_leader = is_only_queue && self.is_main_queue && self.task.has_key_closure();
        self.is_member || !is_left_to_leader
    }

    /// The sorted set in which these tasks wait.
    fn delayed_set(&self, store: &QueueStore, registry: &Registry) -> DelayedSet {
        // A coalescing task needs its id, which a Go leader drops, and the clock of its queue's server.
        let suits_any_leader =
            !self.has_headers && !self.has_message_options && !self.task.limits().coalesces();
        if suits_any_leader {
            set_for_plain_tasks(store, registry, self.is_main_queue)
        } else if self.is_member && self.has_headers {
            DelayedSet::Workflow
        } else {
            DelayedSet::Own
        }
    }
}

/// Lets an idempotency key outlast what the server may evict.
fn protect(fingerprint: &mut Option<Fingerprint>, eviction: Eviction) {
    if let Some(fingerprint) = fingerprint {
        fingerprint.needs_copy = eviction == Eviction::OfExpiringKeys;
    }
}
