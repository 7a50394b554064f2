//! Moving delayed tasks without a leader, for an operator who hands a queue over to Go instances.
//!
//! Their leaders read only the group's *shared* set, and know neither batches nor follow-ups for other queues.

use redis::cmd;

use super::DelayedStore;
use super::due::DueWindow;
use super::moves::PlannedMove;
use super::plan::{EntryFields, plan_task};
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{DelayedMessage, Tag, TasksByName};
use crate::runner::store::{DelayedSet, QueueStore, Script, Session, script};

const READ_DELAYED: Script = script!("delayed/read_at");
const SHARE: Script = script!("delayed/share");

/// How many bytes of delayed tasks one step reads. A single task can have more.
const STEP_BYTES: usize = 1 << 20;

/// A task's score and its member, in the order in which `ZADD` takes them.
type ScoredMember = (String, Vec<u8>);

impl DelayedStore<'_> {
    /// Enqueues the due tasks of a set, and returns how many. It leaves those that cannot be read, which a leader would
    /// make dead letters.
    pub(in crate::runner::store) fn enqueue_all_due(&mut self, set: DelayedSet) -> Result<u64, Error> {
        let store = self.session.store;
        let mut window = DueWindow { set, skipped: 0, max_bytes: STEP_BYTES };
        let mut moved = 0;
        loop {
            let due = self.read_due(window)?.entries;
            if due.is_empty() {
                return Ok(moved);
            }

            let due_count = due.len();
            let moves =
                Vec::from_iter(due.into_iter().filter_map(|entry| plan_from_entry(store, set, entry)));
            self.enqueue_unfenced(set, &moves)?;
            moved += moves.len() as u64;
            // The unreadable ones stay at the beginning of the set.
            window.skipped += due_count - moves.len();
        }
    }

    /// Moves the tasks of a set to the one that every leader reads, where that is safe. Returns how many.
    pub(in crate::runner::store) fn share(&mut self, set: DelayedSet) -> Result<u64, Error> {
        let Session { store, keys, .. } = self.session;
        let key = keys.delayed_set(set);
        let failed =
            |error| Error::call(format!("move the delayed tasks in {key:?} to {:?}", keys.delayed), error);

        let mut moved = 0;
        let mut skipped = 0;
        loop {
            let read = READ_DELAYED.eval_with(&[&key], &[skipped, STEP_BYTES]);
            let mut tasks: Vec<ScoredMember> = self.session.query(&key, &read).map_err(failed)?;
            if tasks.is_empty() {
                return Ok(moved);
            }

            let read_count = tasks.len();
            tasks.retain(|(_, member)| suits_go_leader(store, member));
            self.move_to_shared_set(&key, &tasks).map_err(failed)?;
            moved += tasks.len() as u64;
            // The others stay at the beginning of the set.
            skipped += read_count - tasks.len();
        }
    }

    /// Moves these tasks with their scores: atomically on one server, and in two calls on a cluster.
    fn move_to_shared_set(&mut self, from: &str, tasks: &[ScoredMember]) -> Result<(), CallError> {
        let keys = self.session.keys;
        let shared = &keys.delayed;
        if !keys.is_cluster {
            self.session.send(from, SHARE.eval(&[from, shared]).arg(tasks))?;
        } else if !tasks.is_empty() {
            // The sets can be on different nodes. In this order, a task can be repeated but not lost.
            self.session.send(shared, cmd("ZADD").arg(shared).arg(tasks))?;
            let members = Vec::from_iter(tasks.iter().map(|(_, member)| member));
            self.session.send(from, cmd("ZREM").arg(from).arg(members))?;
        }
        Ok(())
    }
}

/// Plans a move from the entry alone, without the task's declaration. `None` if the entry is invalid.
fn plan_from_entry(store: &QueueStore, source: DelayedSet, entry: Vec<u8>) -> Option<PlannedMove> {
    let delayed = DelayedMessage::parse(&entry).ok()?;
    let stream = match delayed.target.as_deref() {
        Some(queue) => store.sibling(&queue.into()).ok()?.keys.stream,
        None => store.keys.stream.clone(),
    };

    let EntryFields { retry, headers } = EntryFields::of(&delayed);
    // Without declarations, the task keeps the lock that its entry names, as in a workflow.
    let no_declarations = TasksByName::default();
    let is_workflow = true;
    let target = plan_task(&stream, &no_declarations, &delayed, &entry, is_workflow).ok()?;
    Some(PlannedMove { entry, source, other_queue: None, headers, retry, target })
}

/// Whether a Go leader would move this task correctly. It would lose the batch that a task belongs to, and put a
/// follow-up for another queue into this one.
fn suits_go_leader(store: &QueueStore, member: &[u8]) -> bool {
    let Ok(task) = DelayedMessage::parse(member) else { return false };
    let is_in_batch = task.headers.get(Tag::HEADER).is_some_and(|tag| Tag::parse(tag).batch.is_some());
    !is_in_batch && task.target.is_none_or(|queue| queue == *store.name)
}
