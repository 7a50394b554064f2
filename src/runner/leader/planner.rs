//! Turns a delayed task that is due into the message for the stream, which may need the user's closure for its unique key.

use std::sync::Arc;

use sha1::{Digest, Sha1};

use super::closures::PendingCalls;
use super::term::Chores;
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, DelayedMessage, Retried, TasksByName, UniqueLock};
use crate::runner::store::{MoveTarget, PlannedMove};

/// Plans moves, and keeps track of the one batch that is waiting for closures.
#[derive(Default)]
pub(super) struct Planner {
    /// Each result has the entry's position in its batch.
    pending: Option<PendingCalls<(usize, PlannedMove)>>,
    /// The task of each call in that batch.
    names: Vec<Arc<str>>,
}

impl Planner {
    /// Plans these entries in order, leaving out those whose unique key is not known yet.
    pub(super) fn plan_all(&mut self, chores: &Chores, entries: Vec<Vec<u8>>) -> Vec<PlannedMove> {
        let has_closures = chores.tasks.values().any(AnyTask::has_key_closure);
        let (mut planned, mut keyed, mut names) = (Vec::new(), Vec::new(), Vec::new());
        for (position, entry) in entries.into_iter().enumerate() {
            let task = has_closures.then(|| chores.tasks.get(&*DelayedMessage::parse(&entry).ok()?.task));
            if let Some(task) = task.flatten().filter(|task| task.has_key_closure()) {
                names.push(Arc::clone(task.name()));
                keyed.push((position, entry));
            } else {
                planned.push((position, plan(&chores.store.keys.stream, &chores.tasks, entry)));
            }
        }
        if !keyed.is_empty() && !self.is_waiting() {
            let (stream, tasks) = (chores.store.keys.stream.clone(), Arc::clone(&chores.tasks));
            let calls =
                keyed.into_iter().map(move |(position, entry)| (position, plan(&stream, &tasks, entry)));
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

/// Decides where to move an entry. The message is built here, since a script would change numbers in the payload.
pub(super) fn plan(stream: &str, tasks: &TasksByName<AnyTask>, entry: Vec<u8>) -> PlannedMove {
    let mut retry = String::new();
    let target = DelayedMessage::parse(&entry).and_then(|delayed| {
        // Spaces separate the parts of the field, and another producer's id can be any text.
        retry = Retried { first_id: &delayed.id.replace(' ', "_"), attempts: 0, group: "" }.to_field();
        plan_task(stream, tasks, &delayed, &entry).map_err(|error| error.to_string())
    });
    PlannedMove { entry, retry, target: target.unwrap_or_else(MoveTarget::DeadLetters) }
}

fn plan_task(
    stream: &str,
    tasks: &TasksByName<AnyTask>,
    delayed: &DelayedMessage<'_>,
    entry: &[u8],
) -> Result<MoveTarget, Error> {
    // A task that is not declared here has the default options.
    let undeclared = AnyTask::from(&*delayed.task);
    let task = tasks.get(&*delayed.task).unwrap_or(&undeclared);
    // The value is made from the entry, so that every later attempt recognises the lock.
    let new_lock = |name| UniqueLock::new(stream, &delayed.task, name, &Sha1::digest(entry));
    let lock = task.lock(delayed.payload)?.map(|(name, lasts)| (new_lock(name), lasts));
    let named = lock.as_ref().map(|(lock, _)| (lock.name.as_str(), lock.value.as_str()));
    Ok(MoveTarget::Stream { message: task.message(named, delayed.payload).to_json(), lock })
}
