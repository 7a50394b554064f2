//! Turns a delayed task that is due into the message for the stream, which may need the user's closure for its unique key.
//!
//! An *entry* is a member of a sorted set of delayed tasks, and to *plan* it is to find its queue, message and lock. There are
//! three sets: the group's *shared* one, with tasks for any queue; each queue's *own*; and each queue's *workflow* set, with
//! follow-ups (tasks that the end of another one starts) and members of batches.

use std::collections::HashMap;
use std::sync::Arc;

use super::closures::PendingResults;
use super::term::{Chores, LeaderTerm};
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, DelayedMessage, TasksByName};
use crate::runner::store::{DelayedSet, EntryFields, MoveTarget, PlannedMove, QueueStore, plan_task};

/// Plans moves, and keeps track of the one batch that is waiting for closures.
#[derive(Default)]
pub(super) struct MovePlanner {
    /// Each result has the entry's position in its batch.
    pending: Option<PendingResults<(usize, PlannedMove)>>,
    /// The task name of each call in that batch, for reporting a slow one.
    names: Vec<Arc<str>>,
}

impl MovePlanner {
    /// Plans these entries in order, leaving out those whose unique key is not known yet.
    ///
    /// [`take_late`](Self::take_late) returns those later. While an earlier batch is waiting, entries that need a closure
    /// are not planned at all: they stay in their set and are read again.
    pub(super) fn plan_all(
        &mut self,
        chores: &Chores,
        mut router: Router,
        entries: Vec<Vec<u8>>,
    ) -> Vec<PlannedMove> {
        // Most groups have no key closures, and then no entry is parsed twice.
        let has_closures = chores.tasks.values().any(AnyTask::has_key_closure);
        let mut planned = Vec::new();
        let mut needing_closure = Vec::new();
        let mut names = Vec::new();
        for (position, entry) in entries.into_iter().enumerate() {
            if has_closures && let Some(task) = task_with_closure(&chores.tasks, &entry) {
                names.push(Arc::clone(task.name()));
                needing_closure.push((position, entry));
            } else {
                planned.push((position, router.plan(&chores.tasks, entry)));
            }
        }

        // The closures run on another thread, one batch at a time. Those that return at once keep their entries' places.
        if !needing_closure.is_empty() && !self.is_waiting() {
            let tasks = Arc::clone(&chores.tasks);
            let calls = needing_closure
                .into_iter()
                .map(move |(position, entry)| (position, router.plan(&tasks, entry)));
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

    /// Takes the results that have arrived, and reports a closure that has been running for too long.
    fn take(&mut self, chores: &Chores) -> Vec<(usize, PlannedMove)> {
        let Some(pending) = &mut self.pending else { return Vec::new() };
        let planned = pending.take();
        if pending.left() == 0 {
            self.pending = None;
            return planned;
        }

        // The calls run in order, so the first one without a result is running.
        let running = &self.names[self.names.len() - pending.left()];
        let closure = format!("the closure for the unique key of task {running:?}");
        if let Some(error) = pending.overrun(&closure, "delayed tasks that need such a closure wait") {
            chores.callbacks.report(error);
        }
        planned
    }
}

/// The task of an entry, if a closure of the user's makes its unique key.
fn task_with_closure<'a>(tasks: &'a TasksByName<AnyTask>, entry: &[u8]) -> Option<&'a AnyTask> {
    let message = DelayedMessage::parse(entry).ok()?;
    tasks.get(&*message.task).filter(|task| task.has_key_closure())
}

/// Finds the queue of each entry of one set.
pub(super) struct Router {
    set: DelayedSet,
    /// The leader's main queue, from which the stores of other queues are made.
    main: Arc<QueueStore>,
    /// The queue whose chore reads the set.
    own_name: Arc<str>,
    own_stream: String,
    /// The queue of the entries that name none.
    default: Arc<str>,
    /// The other queues that entries have named so far, by name.
    others: HashMap<String, Arc<QueueStore>>,
}

impl Router {
    /// For the shared set, this may take a call, to find the queue that Go producers mean.
    pub(super) fn new(term: &mut LeaderTerm<'_>, set: DelayedSet) -> Result<Self, Error> {
        let mut router = Self::of(term.chores, term.store(), set);
        if set == DelayedSet::Shared {
            router.default = term.session.registry().queue_of_go_producers()?;
        }
        Ok(router)
    }

    /// A router for which an entry that names no queue belongs to `store`.
    pub(super) fn of(chores: &Chores, store: &QueueStore, set: DelayedSet) -> Self {
        Self {
            set,
            main: Arc::clone(&chores.store),
            own_name: Arc::clone(&store.name),
            own_stream: store.keys.stream.clone(),
            default: Arc::clone(&store.name),
            others: HashMap::new(),
        }
    }

    /// Decides where to move an entry. The message is built here, since a script would change numbers in the payload.
    pub(super) fn plan(&mut self, tasks: &TasksByName<AnyTask>, entry: Vec<u8>) -> PlannedMove {
        // The closure below sets these two: the stream entry's other fields, and the queue if it is not the set's own.
        let mut fields = EntryFields::default();
        let mut other_queue = None;
        let is_workflow = self.set == DelayedSet::Workflow;

        // An entry for which any of this fails becomes a dead letter. It keeps what was found out about it by then.
        let target_or_why = DelayedMessage::parse(&entry).and_then(|delayed| {
            fields = EntryFields::of(&delayed);
            // In the workflow set, `delayed.target` names the queue that a follow-up is for, if that is another one.
            let queue = delayed.target.as_deref().filter(|_| is_workflow).unwrap_or(&delayed.queue);
            other_queue = self.other_queue(queue).map_err(|error| error.to_string())?;
            let stream = other_queue.as_ref().map_or(&self.own_stream, |queue| &queue.keys.stream);
            plan_task(stream, tasks, &delayed, &entry, is_workflow).map_err(|error| error.to_string())
        });

        PlannedMove {
            target: target_or_why.unwrap_or_else(MoveTarget::DeadLetters),
            entry,
            source: self.set,
            // A follow-up for another queue counts as this queue's: the script puts it into an outbox, to be forwarded later.
            other_queue: other_queue.filter(|_| !is_workflow),
            headers: fields.headers,
            retry: fields.retry,
        }
    }

    /// The queue that an entry names, or the default one if `name` is empty. `None` if that is the queue whose chore reads
    /// the set, as it always is for a queue's own set.
    fn other_queue(&mut self, name: &str) -> Result<Option<Arc<QueueStore>>, Error> {
        let name = if name.is_empty() { &self.default } else { name };
        if self.set == DelayedSet::Own || name == &*self.own_name {
            return Ok(None);
        }

        if !self.others.contains_key(name) {
            self.others.insert(name.to_owned(), Arc::new(self.main.sibling(&name.into())?));
        }
        Ok(self.others.get(name).cloned())
    }
}
