//! Turns a delayed task that is due into the message for the stream, which may need the user's closure for its unique key.

use std::collections::HashMap;
use std::sync::Arc;

use super::closures::PendingResults;
use super::term::{Chores, LeaderTerm};
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, DelayedMessage, TasksByName};
use crate::runner::store::{
    BoundedConnection, DelayedSet, MoveTarget, PlannedMove, QueueStore, entry_fields, plan_task,
};

/// Plans moves, and keeps track of the one batch that is waiting for closures.
#[derive(Default)]
pub(super) struct MovePlanner {
    /// Each result has the entry's position in its batch.
    pending: Option<PendingResults<(usize, PlannedMove)>>,
    /// The task of each call in that batch.
    names: Vec<Arc<str>>,
}

impl MovePlanner {
    /// Plans these entries in order, leaving out those whose unique key is not known yet.
    pub(super) fn plan_all(
        &mut self,
        chores: &Chores,
        mut router: Router,
        entries: Vec<Vec<u8>>,
    ) -> Vec<PlannedMove> {
        let has_closures = chores.tasks.values().any(AnyTask::has_key_closure);
        let (mut planned, mut keyed, mut names) = (Vec::new(), Vec::new(), Vec::new());
        for (position, entry) in entries.into_iter().enumerate() {
            let task = has_closures.then(|| chores.tasks.get(&*DelayedMessage::parse(&entry).ok()?.task));
            if let Some(task) = task.flatten().filter(|task| task.has_key_closure()) {
                names.push(Arc::clone(task.name()));
                keyed.push((position, entry));
            } else {
                planned.push((position, router.plan(&chores.tasks, entry)));
            }
        }
        if !keyed.is_empty() && !self.is_waiting() {
            let tasks = Arc::clone(&chores.tasks);
            let calls =
                keyed.into_iter().map(move |(position, entry)| (position, router.plan(&tasks, entry)));
            *self = Self { pending: Some(chores.key_thread.start(calls)), names };
            planned.extend(self.take(chores));
            planned.sort_by_key(|(position, _)| *position);
        }
        planned.into_iter().map(|(_, planned)| planned).collect()
    }

    /// The moves that were left out and are ready now.
    pub(super) fn take_late(&mut self, chores: &Chores) -> Vec<PlannedMove> {
        self.take(chores).into_iter().map(|(_, planned)| planned).collect()
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.pending.is_some()
    }

    fn take(&mut self, chores: &Chores) -> Vec<(usize, PlannedMove)> {
        let Some(pending) = &mut self.pending else { return Vec::new() };
        let planned = pending.take();
        if let Some(name) = self.names.get(self.names.len() - pending.left()) {
            let closure = format!("the closure for the unique key of task {name:?}");
            if let Some(error) = pending.overrun(&closure, "delayed tasks that need such a closure wait") {
                chores.callbacks.report(error);
            }
        } else {
            self.pending = None;
        }
        planned
    }
}

/// Finds the queue of each entry of one set.
pub(super) struct Router {
    set: DelayedSet,
    main: Arc<QueueStore>,
    /// The name and the stream of the queue whose chore reads the set.
    own: (Arc<str>, String),
    /// The queue of the entries that name none.
    default: Arc<str>,
    others: HashMap<String, Arc<QueueStore>>,
}

impl Router {
    pub(super) fn new(
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
        set: DelayedSet,
    ) -> Result<Self, Error> {
        let (store, mut router) = (term.store(), Self::of(term.chores, term.store(), set));
        if set == DelayedSet::Shared {
            router.default = store.session(connection).registry().queue_of_older_producers()?;
        }
        Ok(router)
    }

    pub(super) fn of(chores: &Chores, store: &QueueStore, set: DelayedSet) -> Self {
        let own = (Arc::clone(&store.name), store.keys.stream.clone());
        Self {
            set,
            main: Arc::clone(&chores.store),
            own,
            default: Arc::clone(&store.name),
            others: HashMap::new(),
        }
    }

    /// Decides where to move an entry. The message is built here, since a script would change numbers in the payload.
    pub(super) fn plan(&mut self, tasks: &TasksByName<AnyTask>, entry: Vec<u8>) -> PlannedMove {
        let (mut retry, mut headers, mut other_queue) = (String::new(), String::new(), None);
        let is_workflow = self.set == DelayedSet::Workflow;
        let target = DelayedMessage::parse(&entry).and_then(|delayed| {
            (retry, headers) = entry_fields(&delayed);
            let queue = delayed.target.as_deref().filter(|_| is_workflow).unwrap_or(&delayed.queue);
            other_queue = self.other_queue(queue).map_err(|error| error.to_string())?;
            let stream = other_queue.as_ref().map_or(&self.own.1, |queue| &queue.keys.stream);
            plan_task(stream, tasks, &delayed, &entry, is_workflow).map_err(|error| error.to_string())
        });
        let target = target.unwrap_or_else(MoveTarget::DeadLetters);
        // A follow-up reaches another queue through the outbox.
        let other_queue = other_queue.filter(|_| !is_workflow);
        PlannedMove { entry, source: self.set, other_queue, headers, retry, target }
    }

    fn other_queue(&mut self, name: &str) -> Result<Option<Arc<QueueStore>>, Error> {
        let name = if name.is_empty() { &self.default } else { name };
        if self.set == DelayedSet::Own || name == &*self.own.0 {
            return Ok(None);
        }
        if !self.others.contains_key(name) {
            self.others.insert(name.to_owned(), Arc::new(self.main.sibling(&name.into())?));
        }
        Ok(self.others.get(name).cloned())
    }
}
