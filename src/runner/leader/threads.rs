//! The threads for the chores of each queue but the leader's main one. With them, a cluster node that hangs holds up only its
//! own queues. They share the runner's connections.
//!
//! The *registry* lists the group's queues. A queue that leaves it is *forgotten*, and its thread ends. A runner *serves* a
//! queue if it runs its tasks.

use std::collections::HashSet;
use std::thread::Scope;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};

use super::queues::QueueChores;
use super::refused::PAUSE_FACTOR;
use super::term::{Chores, LeaderTerm};
use crate::base::{Instant, caught, defer_on_this_thread, named_thread};
use crate::election::{Leadership, LockoutWatch};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::settings::Queue;
use crate::runner::shared::chores::{Chore, ChoreLoop, WakeReason};
use crate::runner::shared::timings::RunTimes;
use crate::runner::store::{ChoreError, QueueStore, Session, Topic, unless_polled};

/// How often the registry is read, in case a notification was lost.
const READ_REGISTRY_EVERY: Duration = Duration::from_secs(5);
/// Beyond this many threads, a queue gets one only once a runner serves it. Until then its tasks could not run anyway.
const MAX_THREADS: usize = 100;

/// The threads of one term. Dropping this ends them.
pub(super) struct QueueThreads<'scope, 'env> {
    scope: &'scope Scope<'scope, 'env>,
    /// What each new thread starts from.
    template: QueueThread<'env>,
    /// The queues that need no new thread.
    known: HashSet<String>,
    /// The queues whose threads have ended.
    ended: Receiver<String>,
    /// Dropping it disconnects each thread's `alive`.
    _alive: Sender<()>,
}

/// What the thread of one queue works with.
#[derive(Clone)]
struct QueueThread<'env> {
    chores: &'env Chores,
    leadership: &'env Leadership,
    schedule_times: &'env RunTimes,
    /// Gets the queue's name when the thread ends.
    ended: Sender<String>,
    /// Disconnects when the thread has to end.
    alive: Receiver<()>,
}

impl<'scope, 'env> QueueThreads<'scope, 'env> {
    pub(super) fn new(
        scope: &'scope Scope<'scope, 'env>,
        chores: &'env Chores,
        leadership: &'env Leadership,
        schedule_times: &'env RunTimes,
    ) -> Self {
        let (ended_sender, ended) = unbounded();
        let (alive_sender, alive) = bounded(0);
        Self {
            scope,
            template: QueueThread { chores, leadership, schedule_times, ended: ended_sender, alive },
            known: HashSet::from([chores.store.name.to_string()]),
            ended,
            _alive: alive_sender,
        }
    }

    /// Starts a thread for each queue that has none. Returns when to run again.
    pub(super) fn start_missing(&mut self, main: &mut Session<'_>) -> Result<Instant, ChoreError> {
        let chores = self.template.chores;
        for name in self.ended.try_iter() {
            self.known.remove(&name);
        }
        // The configured queues get their threads even if the registry cannot be read.
        for queue in chores.settings.queues() {
            self.start(queue)?;
        }

        let began = Instant::now();
        let registry = match main.registry().read() {
            Ok(registry) => registry,
            // A cluster node that hangs must not take most of this thread's time.
            Err(error) if began.elapsed() >= main.call_limit() => {
                chores.callbacks.report(error);
                return Ok(began + began.elapsed() * PAUSE_FACTOR);
            }
            Err(error) => return Err(error.into()),
        };

        // On one server, the instance's poll wakes this chore when there is a new queue, so it can sleep longer.
        let mut pause = unless_polled(main.store, READ_REGISTRY_EVERY);
        for (name, queue) in registry.names().zip(registry.queues()) {
            if self.known.len() <= MAX_THREADS || registry.was_served(name) {
                self.start(&queue)?;
            } else {
                // No poll announces that a runner has begun to serve it.
                pause = READ_REGISTRY_EVERY;
            }
        }
        Ok(Instant::now() + pause)
    }

    /// Starts a thread for this queue, unless it has one.
    fn start(&mut self, queue: &Queue) -> Result<(), Error> {
        let main = &self.template.chores.store;
        let name = queue.name_in(&main.keys.group);
        if !self.known.insert(name.clone()) {
            return Ok(());
        }

        // An invalid name stays known, so it is reported once.
        let store = main.sibling(queue)?;
        let queue_thread = self.template.clone();
        let run = move || queue_thread.run(&store);
        if let Err(error) = named_thread("tr-chores").spawn_scoped(self.scope, run) {
            self.known.remove(&name);
            return Err(Error::system(&format!("a thread for the chores of queue {name:?}"), error));
        }
        Ok(())
    }
}

impl QueueThread<'_> {
    /// The thread's body. A panic ends the term.
    fn run(&self, store: &QueueStore) {
        // While this guard lives, the user's logger and destructors run elsewhere, so a slow one cannot hold up this thread.
        let _defers = defer_on_this_thread();
        if let Err(panic) = caught(|| self.do_chores(store)) {
            let what = format!(
                "the chores of queue {:?} panicked, so this instance steps down: {panic}",
                store.name
            );
            let error = Error::new(ErrorKind::System, what);
            self.chores.callbacks.report(error.clone());
            return self.leadership.fail(error);
        }

        // The queue may have been registered again just now, so `start_missing` has to check whether it needs a new thread.
        if self.ended.send(store.name.to_string()).is_ok() {
            self.chores.wakeups.wake(Topic::QueuesChanged);
        }
    }

    /// Does the chores of one queue, until it is forgotten or `alive` disconnects.
    fn do_chores(&self, store: &QueueStore) {
        let Chores { settings, callbacks, exiting, .. } = self.chores;
        // A branch is this thread's own receiver: it gets every notification without taking it from the other threads.
        let wakeups = self.chores.wakeups.branch();
        let mut connection = store.connection(exiting, settings.call_limit);
        let term = LeaderTerm::new(self.chores, store.session(&mut connection), self.leadership);
        let mut state = QueueChores::new(term, self.schedule_times);

        let mut chores = QueueChores::chores();
        chores.push(Chore::new(Instant::now(), QueueChores::keep_registered).woken_by(Topic::QueuesChanged));
        let mut chores = ChoreLoop { chores, wakeups: &wakeups, callbacks, exiting };
        let mut lockout = LockoutWatch::default();

        // One chore at a time, so that a node that hangs delays the end of the term by only one call.
        while !state.is_forgotten && matches!(chores.wait(&self.alive), WakeReason::Chore) {
            if !self.leadership.is_valid() {
                // The term is over. Ending before `alive` disconnects could get this thread started again.
                self.alive.recv().ok();
                break;
            }
            chores.run_most_overdue(&mut state);
            self.chores.make_way_if_locked_out(self.leadership, &mut lockout, chores.errors());
        }
        state.report_remaining();
    }
}
