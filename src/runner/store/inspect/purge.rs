//! Deleting the tasks of a queue.
//!
//! Tasks that instances hold are not deleted. A *follow-up* is a task that another task's end dispatches. It waits in the
//! *outbox* of that other task's queue until it is forwarded, so a purge empties the outboxes first.
//!
//! An instance *prefetches* tasks before it has a worker for them. When their queue is paused, it *hands them back*, and
//! they wait again. A stream is *shared* if other consumer groups read it too.

use std::time::Duration;

use redis::Value;

use super::queue::InspectedQueue;
use crate::base::text::counted;
use crate::base::{Instant, log};
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{Ending, TaskState};
use crate::runner::settings::Queue;
use crate::runner::store::reply::bytes;
use crate::runner::store::settle::command::{eval_ending, is_awaited};
use crate::runner::store::{Script, Session, script};

const PURGE: Script = script!("settle/purge");
const PURGE_SHARED: Script = script!("delayed/purge_shared");
const PURGE_DEAD: Script = script!("dead/purge");

/// The order in which tasks move, so that one that moves meanwhile is deleted in its next state.
const ORDER: [TaskState; 6] = [
    TaskState::Delayed,
    TaskState::Limited,
    TaskState::Failing,
    TaskState::Waiting,
    TaskState::Unhandled,
    TaskState::Dead,
];

/// How long a purge waits for the next prefetched tasks of a paused queue to be handed back, and how long for all.
const HAND_BACK_WAIT: Duration = Duration::from_secs(1);
const LONGEST_HAND_BACK: Duration = Duration::from_secs(10);
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// What a purge has achieved.
pub(crate) struct Purged {
    pub(crate) deleted: u64,
    /// The queues whose outboxes could not be emptied, and may still have follow-ups for the purged one.
    pub(crate) missed_outboxes: Vec<String>,
}

impl Purged {
    /// Why the purge is incomplete, if it is.
    #[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "the library only logs it"))]
    pub(crate) fn gap(&self) -> Option<String> {
        let names = Vec::from_iter(self.missed_outboxes.iter().map(|name| format!("{name:?}")));
        (!names.is_empty())
            .then(|| format!("follow-ups in the outbox of {} may still run", names.join(" or ")))
    }
}

impl InspectedQueue<'_> {
    /// Deletes the tasks in these states, and passes the number so far to `progress` after each step.
    ///
    /// With a `cutoff` in Unix ms by the server's clock, it spares the later tasks in each state [that has times](TaskState::has_arrival_times).
    ///
    /// Running tasks are never deleted. An error can leave the purge half done, and it can be repeated.
    pub(crate) fn purge(
        &mut self,
        states: &[TaskState],
        cutoff: Option<u64>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Purged, Error> {
        let purges_waiting = states.contains(&TaskState::Waiting);
        let is_shared = self.is_shared()?;
        if is_shared && purges_waiting {
            self.check_group_has_read()?;
        }

        // Once it is forwarded, a follow-up waits in the stream or is held back by a limit.
        let purges_follow_ups = purges_waiting || states.contains(&TaskState::Limited);
        let missed_outboxes = if purges_follow_ups { self.drain_outboxes()? } else { Vec::new() };
        // The instances hand back what they have prefetched from a paused queue, and then it waits again.
        let is_paused = purges_waiting && self.session.consumer_group().is_paused().unwrap_or(false);
        if is_paused {
            self.wait_for_prefetched()?;
        }

        let mut purge = Purge { is_shared, cutoff, deleted: 0, can_release: true, progress };
        for state in in_order(states) {
            self.delete_all(state, &mut purge)?;
        }

        if states.contains(&TaskState::Dead) {
            // A separate set remembers each letter's coalescing key. Remove those of the deleted letters. If this fails, the
            // leader does it later.
            self.session.dead_letters().forget_missing_letters().ok();
        }
        // Store the time of this purge. A task that is still held and has had no heartbeat since then is with a dead
        // instance, and the command `forget` may delete it.
        if purges_waiting && let Err(error) = self.note_purge() {
            log::warn!("{error}; forget may refuse to delete the tasks that dead instances hold");
        }
        if is_paused {
            self.warn_of_held_tasks();
        }

        // Release the unique locks of the deleted tasks, including those that an earlier step or purge has left.
        let after = format!(" (after deleting {})", counted(purge.deleted, "task"));
        self.session.endings().clean_up_for_client().map_err(|error| error.and(&after))?;
        Ok(Purged { deleted: purge.deleted, missed_outboxes })
    }

    /// Whether other groups read the stream.
    fn is_shared(&mut self) -> Result<bool, Error> {
        let name = &self.session.store.name;
        let others = self.session.consumer_group().others();
        Ok(!others.map_err(|error| Error::call(format!("purge queue {name:?}"), error))?.is_empty())
    }

    /// Keeps a misspelt group from purging a stream that only others read.
    fn check_group_has_read(&mut self) -> Result<(), Error> {
        if self.session.stats().read_backlog()?.has_group {
            return Ok(());
        }
        Err(Error::options(format!(
            "queue {:?} was not purged: other groups use it, and group {:?} has never read it; check both names",
            self.session.store.name, self.session.keys.group,
        )))
    }

    /// Empties the outbox of each of the group's queues, since any can have follow-ups for this one. Returns the queues for
    /// which that has failed.
    fn drain_outboxes(&mut self) -> Result<Vec<String>, Error> {
        let mut missed = Vec::new();
        for name in self.session.inspection().queue_names()? {
            let queue = self.session.store.sibling(&Queue::named(&name));
            if let Err(error) = queue.and_then(|queue| self.session.for_queue(&queue).outbox().drain()) {
                log::warn!("the purge may miss follow-ups that are still in an outbox: {error}");
                missed.push(name);
            }
        }
        Ok(missed)
    }

    /// Waits until the instances have handed back what they had prefetched. The server cannot tell that from running tasks,
    /// so this ends when the number of both is zero or stays the same for [`HAND_BACK_WAIT`], or after [`LONGEST_HAND_BACK`].
    fn wait_for_prefetched(&mut self) -> Result<(), Error> {
        let end = Instant::now() + LONGEST_HAND_BACK;
        let mut last_held = None;
        let mut changed_at = Instant::now();
        loop {
            let held = self.session.stats().read_backlog()?.running();
            if last_held != Some(held) {
                last_held = Some(held);
                changed_at = Instant::now();
            }
            // `pause_before` sleeps, and returns false if the next check would come too late.
            let give_up_at = end.min(changed_at + HAND_BACK_WAIT);
            if held == 0 || !self.session.connection.pause_before(CHECK_EVERY, give_up_at) {
                return Ok(());
            }
        }
    }

    fn warn_of_held_tasks(&mut self) {
        let held = self.session.stats().read_backlog().map_or(0, |backlog| backlog.running());
        if held > 0 {
            log::warn!(
                "the purge of queue {:?} has left {} that instances are running or have fetched",
                self.session.store.name,
                counted(held, "task")
            );
        }
    }

    /// Deletes the tasks in one state, step by step.
    fn delete_all(&mut self, state: TaskState, purge: &mut Purge<'_>) -> Result<(), Error> {
        let name = &self.session.store.name;
        for key in self.keys_of(state) {
            let mut cursor = Some(first_cursor(state, purge.cutoff).into_bytes());
            while let Some(from) = cursor {
                let step = self.delete_step(state, &key, &from, purge.is_shared).map_err(|error| {
                    let tasks = counted(purge.deleted, "task");
                    Error::call(format!("finish purging queue {name:?} after deleting {tasks}"), error)
                })?;
                cursor = step.cursor;

                if step.deleted > 0 {
                    purge.deleted += step.deleted;
                    (purge.progress)(purge.deleted);
                    // Release the deleted tasks' locks. After a failure, that is left to the end of the purge.
                    purge.can_release =
                        purge.can_release && self.session.endings().clean_up_for_client().is_ok();
                }
            }
        }
        Ok(())
    }

    /// Deletes the next tasks in one of the [keys of a state](Self::keys_of).
    fn delete_step(
        &mut self,
        state: TaskState,
        key: &str,
        cursor: &[u8],
        is_shared: bool,
    ) -> Result<PurgeStep, CallError> {
        let Session { store, keys, .. } = self.session;
        if state == TaskState::Delayed && key == keys.delayed {
            return self.delete_shared_delayed(cursor);
        }

        let eval = if state == TaskState::Dead {
            // On a shared stream, the script keeps the letters that name no group, since they may be another's.
            PURGE_DEAD.eval(&[key, &keys.dead_index()]).arg(&keys.group).arg(cursor).arg(is_shared).take()
        } else {
            // A purged task ends like a cancelled one, so the script gets all keys of the queue. These come after them.
            let extra_keys: &[&str] = match state {
                TaskState::Delayed => &[key],
                TaskState::Failing => &[key, &keys.retries_index()],
                _ => &[],
            };
            // Waiting tasks can also be purged by moving the group's position past their entries, which then stay in the
            // stream. That suits a queue that keeps acknowledged entries. It is also the safe choice for a shared stream
            // if no runner has registered the queue's options.
            let keeps_entries = !store.options.delete_on_ack || (is_shared && !self.has_registered_options);
            eval_ending(store, PURGE, extra_keys).arg(state.as_str()).arg(cursor).arg(keeps_entries).take()
        };

        let (next_cursor, deleted) = self.session.query(key, &eval)?;
        Ok(PurgeStep { cursor: bytes(next_cursor), deleted })
    }

    /// Deletes this queue's next tasks in the delayed set that the group shares. That can be in another slot, so a second
    /// call records the end of those that are awaited: by a caller of their result, their batch or the finished tasks.
    fn delete_shared_delayed(&mut self, cursor: &[u8]) -> Result<PurgeStep, CallError> {
        let Session { store, keys, .. } = self.session;
        let mut eval = PURGE_SHARED.eval(&[&keys.delayed]);
        // Go's tasks name no queue, and go to the main queue of the leader that moves them. If that may be another queue,
        // the script keeps them.
        eval.arg(cursor).arg(self.has_other_main).arg(&*store.name);
        let (next_cursor, deleted): (Value, Vec<Vec<u8>>) = self.session.query(&keys.delayed, &eval)?;

        let awaited =
            Vec::from_iter(deleted.iter().map(Vec::as_slice).filter(|member| is_awaited(store, member)));
        if !awaited.is_empty() {
            // They are no longer in any set, and a cancellation has no error.
            let set = None;
            let error = "";
            self.session.endings().end_delayed(set, &awaited, Ending::Cancelled, error)?;
        }
        Ok(PurgeStep { cursor: bytes(next_cursor), deleted: deleted.len() as u64 })
    }
}

/// A stream's cursor begins with the last id to delete. Without one, the script takes the newest.
fn first_cursor(state: TaskState, cutoff: Option<u64>) -> String {
    match cutoff.filter(|_| state.has_arrival_times()) {
        Some(ms) if state == TaskState::Dead => format!("{ms} -"),
        Some(ms) => format!("{ms} "),
        None => String::new(),
    }
}

impl TaskState {
    /// Whether a purge can tell when a task has entered this state. If not, it must not begin once more tasks are in it than
    /// were confirmed.
    pub(crate) fn has_arrival_times(self) -> bool {
        matches!(self, Self::Waiting | Self::Unhandled | Self::Dead)
    }
}

/// Sorts the states of a purge.
fn in_order(states: &[TaskState]) -> Vec<TaskState> {
    let mut ordered = Vec::from_iter(ORDER.into_iter().filter(|state| states.contains(state)));
    // Deleting a task can admit a held-back one, which then waits. Unless those are purged too, it must be spared.
    if !states.contains(&TaskState::Limited) {
        ordered.sort_by_key(|state| *state != TaskState::Waiting);
    }
    ordered
}

/// A purge that is under way.
struct Purge<'a> {
    /// Other groups read the stream.
    is_shared: bool,
    cutoff: Option<u64>,
    deleted: u64,
    /// Each step releases the locks of its tasks, until that has failed once.
    can_release: bool,
    progress: &'a mut dyn FnMut(u64),
}

/// The result of one call.
struct PurgeStep {
    /// `None` at the end of its key.
    cursor: Option<Vec<u8>>,
    deleted: u64,
}
