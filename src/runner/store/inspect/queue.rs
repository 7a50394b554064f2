//! A queue with all the keys that can hold its tasks.

use crate::runner::error::Error;
use crate::runner::model::TaskState;
use crate::runner::settings::Queue;
use crate::runner::store::delayed::sets::delayed_keys;
use crate::runner::store::{QueueStore, Registry, Session};

pub(crate) struct InspectedQueue {
    pub(crate) store: QueueStore,
    delayed_sets: Vec<String>,
    /// Whether the store's options are those of the queue's runners, rather than a guess.
    pub(super) has_registered_options: bool,
    /// Whether a delayed task that names no queue may be meant for another main queue.
    pub(in crate::runner::store) has_other_main: bool,
}

/// The inspector's view of a queue and of its group.
pub(crate) struct InspectionStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl InspectionStore<'_> {
    /// A queue of the same group, with the options that its runners have registered.
    pub(crate) fn inspect(&mut self, queue: &Queue) -> Result<InspectedQueue, Error> {
        queue.check(&self.session.keys.group)?;
        let registry = self.session.registry().read()?;
        self.inspect_with(&registry, queue)
    }

    pub(super) fn inspect_with(
        &mut self,
        registry: &Registry,
        queue: &Queue,
    ) -> Result<InspectedQueue, Error> {
        let name = queue.name_in(&self.session.keys.group);
        let unregistered = if name == *self.session.store.name { &self.session.store.options } else { queue };
        let registered = registry.served(&name);
        let (store, has_registered_options) =
            (self.session.store.sibling(registered.as_ref().unwrap_or(unregistered))?, registered.is_some());
        let mut delayed_sets = delayed_keys(&store, registry);
        // Go and older releases do not say which queue their delayed tasks are for. Without some evidence, purging a
        // misspelt or newly added queue would delete them.
        let live = registry.main_queues();
        let has_other_main = live.len() != 1 && registry.past_main_queues().len() > 1;
        let is_main = if !live.is_empty() {
            live.contains(&&*name)
        } else {
            let is_likely = match self.session.store.options.has_prefix() {
                true => name == *self.session.store.name && registry.get(&name).is_some(),
                false => queue.is_own(&self.session.keys.group),
            };
            is_likely
                || !registry.past_main_queues().is_empty()
                || self.session.for_queue(&store).stats().read_backlog()?.has_group
        };
        if !is_main {
            delayed_sets.retain(|key| *key != self.session.keys.delayed);
        }
        Ok(InspectedQueue { store, delayed_sets, has_registered_options, has_other_main })
    }
}

impl InspectedQueue {
    /// Whether a Go or older leader moves the group's shared set of delayed tasks to this queue.
    pub(in crate::runner::store) fn has_shared_set(&self) -> bool {
        self.delayed_sets.contains(&self.store.keys.delayed)
    }

    /// The keys that hold the tasks in a state.
    pub(super) fn keys_of(&self, state: TaskState) -> Vec<String> {
        let keys = &self.store.keys;
        match state {
            TaskState::Waiting | TaskState::Running | TaskState::Unhandled => vec![keys.stream.clone()],
            TaskState::Delayed => self.delayed_sets.clone(),
            TaskState::Limited => vec![keys.limit_held()],
            TaskState::Failing => vec![keys.retries()],
            TaskState::Dead => vec![keys.dead_letters.clone()],
        }
    }
}
