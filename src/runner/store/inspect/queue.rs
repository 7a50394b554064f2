//! A queue with all the keys that can hold its tasks.
//!
//! A queue's delayed tasks are in sets of its own, and perhaps in the *shared set*, which the whole group shares with Go.
//! A Go leader moves its tasks to its *main queue*: the one that its runner was set up with.
//! The *registry* lists the queues that runners have served, with their options. Go's queue is not in it.

use crate::runner::error::Error;
use crate::runner::model::TaskState;
use crate::runner::settings::Queue;
use crate::runner::store::delayed::sets::delayed_keys;
use crate::runner::store::{QueueStore, Registry, Session};

/// The inspector's view of a group, from one of its queues.
pub(crate) struct InspectionStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

/// One of the group's queues, with the options that its runners have registered.
pub(crate) struct InspectedQueue<'a> {
    pub(crate) session: Session<'a>,
    delayed_sets: Vec<String>,
    /// Whether the options are those of the queue's runners, rather than a guess.
    pub(super) has_registered_options: bool,
    /// Whether a delayed task that names no queue may be meant for another main queue.
    pub(super) has_other_main: bool,
}

impl InspectionStore<'_> {
    /// Calls `body` with a queue of the same group.
    pub(crate) fn with_queue<T>(
        &mut self,
        queue: &Queue,
        body: impl FnOnce(&mut InspectedQueue<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        queue.check(&self.session.keys.group)?;
        let registry = self.session.registry().read()?;
        self.with_queue_in(&registry, queue, body)
    }

    /// Like [`with_queue`](Self::with_queue), for a caller that has read the registry.
    pub(super) fn with_queue_in<T>(
        &mut self,
        registry: &Registry,
        queue: &Queue,
        body: impl FnOnce(&mut InspectedQueue<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let own = self.session.store;
        let name = queue.name_in(&own.keys.group);
        // Prefer the options that the queue's runners have registered, then this client's own, then the caller's.
        let registered = registry.served(&name);
        let unregistered = if name == *own.name { &own.options } else { queue };
        let store = own.sibling(registered.as_ref().unwrap_or(unregistered))?;

        let delayed_sets = self.delayed_sets_of(registry, queue, &store)?;

        body(&mut InspectedQueue {
            delayed_sets,
            ..InspectedQueue::new(self.session.for_queue(&store), registry)
        })
    }

    /// The keys with a queue's delayed tasks. `asked` is how the caller has named the queue, and `store` is its store.
    ///
    /// Go does not say which queue its tasks in the shared set are for. That set is left out unless there
    /// is evidence for this queue, or purging a misspelt or newly added one would delete them.
    fn delayed_sets_of(
        &mut self,
        registry: &Registry,
        asked: &Queue,
        store: &QueueStore,
    ) -> Result<Vec<String>, Error> {
        let own = self.session.store;
        let live_main_queues = registry.main_queues();
        // Whether the shared set's tasks are likely to go to this queue.
        let has_evidence = if !live_main_queues.is_empty() {
            live_main_queues.contains(&&*store.name)
        } else if !registry.past_main_queues().is_empty() {
            // No runner is live. `delayed_keys` then includes the shared set only for a past main queue.
            true
        } else {
            // No main queue was ever registered, so guess that of the Go instances. If this client has named its stream
            // with a prefix, as they do, it is the client's own queue, provided that is registered. Otherwise it is the
            // group's default queue, which `is_own` tests for.
            let is_likely = if own.options.has_prefix() {
                store.name == own.name && registry.get(&store.name).is_some()
            } else {
                asked.is_own(&own.keys.group)
            };
            // It also counts if the group has ever read this queue's stream.
            is_likely || self.session.for_queue(store).stats().read_backlog()?.has_group
        };

        let mut sets = delayed_keys(store, registry);
        if !has_evidence {
            sets.retain(|key| *key != own.keys.delayed);
        }
        Ok(sets)
    }
}

impl<'a> InspectedQueue<'a> {
    /// It includes the shared set wherever that can have the queue's tasks.
    pub(super) fn new(session: Session<'a>, registry: &Registry) -> Self {
        Self {
            delayed_sets: delayed_keys(session.store, registry),
            has_registered_options: registry.was_served(&session.store.name),
            // Several queues have been a main queue, and the live runners do not single one out.
            has_other_main: registry.main_queues().len() != 1 && registry.past_main_queues().len() > 1,
            session,
        }
    }

    /// Whether a Go leader moves the group's shared set of delayed tasks to this queue.
    pub(super) fn has_shared_set(&self) -> bool {
        self.delayed_sets.contains(&self.session.keys.delayed)
    }

    /// The keys that hold the tasks in a state.
    pub(super) fn keys_of(&self, state: TaskState) -> Vec<String> {
        let keys = self.session.keys;
        match state {
            TaskState::Waiting | TaskState::Running | TaskState::Unhandled => vec![keys.stream.clone()],
            TaskState::Delayed => self.delayed_sets.clone(),
            TaskState::Limited => vec![keys.limit_held()],
            TaskState::Failing => vec![keys.retries()],
            TaskState::Dead => vec![keys.dead_letters.clone()],
        }
    }
}
