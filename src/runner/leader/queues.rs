//! The chores of each queue. Every queue but the leader's main one has a thread for them, so that a cluster node that
//! hangs holds up only its own queues. The threads share the runner's connections.

use std::collections::HashSet;
use std::thread::{self, Scope};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};

use super::cancellations::Cancellations;
use super::delayed::{DelayedScheduler, PAUSE_FACTOR};
use super::periodic::PeriodicScheduler;
use super::pruner::Pruner;
use super::sweeper::Sweeper;
use super::term::{Chores, LeaderTerm};
use crate::base::{Instant, caught, defer_on_this_thread};
use crate::election::Leadership;
use crate::runner::backoff::LOOK_FOR_RETRIES_EVERY;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::Retention;
use crate::runner::settings::Queue;
use crate::runner::shared::chores::{Chore, ChoreLoop, WakeReason};
use crate::runner::shared::timings::RunTimes;
use crate::runner::store::{BoundedConnection, ChoreError, DelayedSet, QueueStore, Topic};

/// How often the retention is applied, and unused queues forgotten.
const CLEAN_UP_EVERY: Duration = Duration::from_secs(60);
/// How long a consumer without pending entries has to be idle before it is deleted, and how often that is checked.
const CONSUMER_IDLE: Duration = Duration::from_secs(10 * 60);
/// How long after the start of a term, and of each minute, the depth is sampled.
const SAMPLE_DELAY: Duration = Duration::from_secs(1);
/// How often the registry is read, in case a notification was lost.
const READ_REGISTRY_EVERY: Duration = Duration::from_secs(5);
/// How long an empty queue stays in the registry after its last use.
const FORGET_AFTER: Duration = Duration::from_secs(24 * 60 * 60);
/// Beyond this many threads, a queue gets one only once a runner serves it. Until then its tasks could not run anyway.
const MAX_THREADS: usize = 100;

/// What the chores of one queue remember during a term.
pub(super) struct QueueChores<'a> {
    pub(super) term: &'a LeaderTerm<'a>,
    pub(super) connection: &'a mut BoundedConnection,
    /// The time spent moving delayed tasks.
    pub(super) schedule_times: &'a RunTimes,
    pub(super) pruner: Pruner,
    delayed: [DelayedScheduler; 2],
    periodic: PeriodicScheduler,
    sweeper: Sweeper,
    cancellations: Cancellations,
    /// As set by the runners that serve the queue, if any ever did.
    delete_on_ack: Option<bool>,
    is_forgotten: bool,
}

impl AsMut<Self> for QueueChores<'_> {
    fn as_mut(&mut self) -> &mut Self {
        self
    }
}

impl<'a> QueueChores<'a> {
    pub(super) fn new(
        term: &'a LeaderTerm<'a>,
        connection: &'a mut BoundedConnection,
        schedule_times: &'a RunTimes,
    ) -> Self {
        Self {
            term,
            connection,
            schedule_times,
            pruner: Pruner::new(term.chores.settings.retention),
            delayed: [DelayedSet::Own, DelayedSet::Workflow].map(DelayedScheduler::of),
            periodic: PeriodicScheduler::default(),
            sweeper: Sweeper::default(),
            cancellations: Cancellations::default(),
            delete_on_ack: None,
            is_forgotten: false,
        }
    }

    /// The chores of a term that begins now, in the order in which they run.
    pub(super) fn chores<S: AsMut<Self>>() -> Vec<Chore<S>> {
        let (now, chore) = (Instant::now(), Chore::<S>::new);
        vec![
            chore(now, |state| state.as_mut().move_delayed(0)).woken_by(Topic::OwnDelayedAdded),
            chore(now, |state| state.as_mut().move_delayed(1)).woken_by(Topic::WorkflowDelayed),
            chore(now, |state| move_retries(state.as_mut().term, state.as_mut().connection))
                .woken_by(Topic::RetryAdded),
            chore(now, |state| {
                let Self { term, connection, periodic, .. } = state.as_mut();
                periodic.run(term, connection)
            })
            .woken_by(Topic::SchedulesChanged),
            chore(now + CLEAN_UP_EVERY, |state| {
                let Self { term, connection, .. } = state.as_mut();
                term.store()
                    .session(connection)
                    .consumer_group()
                    .delete_idle_consumers(&term.fence, CONSUMER_IDLE)?;
                Ok(Instant::now() + CONSUMER_IDLE)
            }),
            chore(now, |state| state.as_mut().prune()),
            chore(now + SAMPLE_DELAY, |state| {
                let Self { term, connection, delete_on_ack, .. } = state.as_mut();
                let until_next_minute =
                    term.store().session(connection).history().sample_depth(&term.fence, *delete_on_ack)?;
                Ok(Instant::now() + until_next_minute + SAMPLE_DELAY)
            }),
            chore(now, |state| {
                let Self { term, connection, sweeper, .. } = state.as_mut();
                sweeper.run(term, connection)
            }),
            chore(now, |state| {
                let Self { term, connection, cancellations, .. } = state.as_mut();
                Ok(cancellations.run(term, connection)?)
            })
            .woken_by(Topic::TaskCancelled),
        ]
    }

    fn move_delayed(&mut self, set: usize) -> Result<Instant, ChoreError> {
        self.delayed[set].run(self.term, self.connection, self.schedule_times)
    }

    /// Applies the retention of the runners that serve the queue. If none ever did, its dead letters stay.
    fn prune(&mut self) -> Result<Instant, ChoreError> {
        let store = self.term.store();
        if !self.term.is_served() {
            let registry = store.session(self.connection).registry().read()?;
            self.delete_on_ack = registry.served(&store.name).map(|queue| queue.delete_on_ack);
            self.pruner.set_retention(registry.retention(&store.name).unwrap_or(Retention::unlimited()));
        } else {
            self.delete_on_ack = Some(store.options.delete_on_ack);
        }
        Ok(self.pruner.run(self.term, self.connection)?.min(Instant::now() + CLEAN_UP_EVERY))
    }

    /// Restores the queue's entry in the registry if it was lost, and removes it once the queue is empty and unused.
    fn keep_registered(&mut self) -> Result<Instant, ChoreError> {
        let (store, connection) = (self.term.store(), &mut *self.connection);
        let registry = store.session(connection).registry().read()?;
        let Some(unused_for) = registry.unused_for(&store.name) else {
            // Set first, so that an operator can also remove a queue that the leader cannot read.
            let is_configured = |queue: &Queue| queue.name_in(&store.keys.group) == *store.name;
            self.is_forgotten = !self.term.chores.settings.queues().any(is_configured);
            if !store.session(connection).registry().is_queue_unused()? {
                let limit = connection.call_limit();
                store.session(connection).registry().register(limit)?;
                self.is_forgotten = false;
            }
            return Ok(Instant::now() + CLEAN_UP_EVERY);
        };
        if unused_for > FORGET_AFTER && store.session(connection).registry().is_queue_unused()? {
            self.is_forgotten =
                self.term.store().session(connection).registry().forget_queue(&self.term.fence, &registry)?;
        }
        Ok(Instant::now() + CLEAN_UP_EVERY)
    }
}

/// The threads of one term. Dropping this ends them.
pub(super) struct QueueThreads<'scope, 'env> {
    scope: &'scope Scope<'scope, 'env>,
    chores: &'env Chores,
    leadership: &'env Leadership,
    schedule_times: &'env RunTimes,
    /// The queues that need no new thread.
    known: HashSet<String>,
    /// The queues whose threads have ended.
    ended: (Sender<String>, Receiver<String>),
    /// Disconnects when this is dropped.
    alive: (Sender<()>, Receiver<()>),
}

impl<'scope, 'env> QueueThreads<'scope, 'env> {
    pub(super) fn new(
        scope: &'scope Scope<'scope, 'env>,
        chores: &'env Chores,
        leadership: &'env Leadership,
        schedule_times: &'env RunTimes,
    ) -> Self {
        let known = HashSet::from([chores.store.name.to_string()]);
        Self { scope, chores, leadership, schedule_times, known, ended: unbounded(), alive: bounded(0) }
    }

    /// Starts a thread for each queue that has none. Returns when to run again.
    pub(super) fn start_missing(
        &mut self,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, ChoreError> {
        let Chores { store, settings, .. } = self.chores;
        self.ended.1.try_iter().for_each(|name| _ = self.known.remove(&name));
        // These do not depend on the registry.
        settings.queues().try_for_each(|queue| self.start(queue))?;
        let began = Instant::now();
        let registry = match store.session(connection).registry().read() {
            Ok(registry) => registry,
            // A cluster node that hangs must not take most of this thread's time.
            Err(error) if began.elapsed() >= connection.call_limit() => {
                self.chores.callbacks.report(error);
                return Ok(began + began.elapsed() * PAUSE_FACTOR);
            }
            Err(error) => return Err(error.into()),
        };
        let mut pause = store.unless_polled(READ_REGISTRY_EVERY);
        for (name, queue) in registry.names().zip(registry.queues()) {
            match self.known.len() <= MAX_THREADS || registry.retention(name).is_some() {
                true => self.start(&queue)?,
                false => pause = READ_REGISTRY_EVERY,
            }
        }
        Ok(Instant::now() + pause)
    }

    fn start(&mut self, queue: &Queue) -> Result<(), Error> {
        let Self { chores, leadership, schedule_times, .. } = *self;
        let name = queue.name_in(&chores.store.keys.group);
        if !self.known.insert(name.clone()) {
            return Ok(());
        }
        // An invalid name stays known, so it is reported once.
        let store = chores.store.sibling(queue)?;
        let (ended, alive) = (self.ended.0.clone(), self.alive.1.clone());
        let body = move || {
            let _defers = defer_on_this_thread();
            if let Err(panic) = caught(|| run(chores, &store, leadership, schedule_times, &alive)) {
                let what = format!(
                    "the chores of queue {:?} panicked, so this instance steps down: {panic}",
                    store.name
                );
                let error = Error::new(ErrorKind::System, what);
                chores.callbacks.report(error.clone());
                return leadership.fail(error);
            }
            // The queue may have been registered again just now.
            if ended.send(store.name.to_string()).is_ok() {
                chores.wakeups.wake(Topic::QueuesChanged);
            }
        };
        thread::Builder::new().name("tr-chores".to_owned()).spawn_scoped(self.scope, body).map(drop).map_err(
            |error| {
                self.known.remove(&name);
                Error::system(&format!("a thread for the chores of queue {name:?}"), error)
            },
        )
    }
}

/// Does the chores of one queue, until it is forgotten or `alive` disconnects.
fn run(chores: &Chores, store: &QueueStore, leadership: &Leadership, times: &RunTimes, alive: &Receiver<()>) {
    let Chores { settings, callbacks, exiting, .. } = chores;
    let (term, wakeups) = (LeaderTerm::new(chores, store, leadership), chores.wakeups.branch());
    let mut connection = store.connection(exiting, settings.call_limit);
    let mut state = QueueChores::new(&term, &mut connection, times);
    let mut chores = ChoreLoop { chores: QueueChores::chores(), wakeups: &wakeups, callbacks, exiting };
    chores
        .chores
        .push(Chore::new(Instant::now(), QueueChores::keep_registered).woken_by(Topic::QueuesChanged));
    // One chore at a time, so that a node that hangs delays the end of the term by only one call.
    while !state.is_forgotten && matches!(chores.wait(alive), WakeReason::Chore) {
        if !leadership.is_valid() {
            alive.recv().ok();
            break;
        }
        chores.run_most_overdue(&mut state);
    }
    state.pruner.report(&term);
}

/// Moves failed tasks whose next attempt is due back to the stream. Returns when to look again.
pub(super) fn move_retries(
    term: &LeaderTerm<'_>,
    connection: &mut BoundedConnection,
) -> Result<Instant, ChoreError> {
    let began = Instant::now();
    let next =
        term.store().session(connection).retries().move_due_as_leader(&term.fence, LOOK_FOR_RETRIES_EVERY)?;
    // Counted from before the call, so that no task is late for the time that it took.
    Ok(began + next.unwrap_or(term.unless_polled(LOOK_FOR_RETRIES_EVERY)))
}
