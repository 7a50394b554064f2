//! Deleting the tasks of a queue.

use std::time::Duration;

use redis::Value;

use super::queue::InspectedQueue;
use crate::base::text::counted;
use crate::base::{Instant, log};
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{Ending, TaskState};
use crate::runner::settings::Queue;
use crate::runner::store::fetch::OTHER_GROUPS;
use crate::runner::store::reply::{bytes, list, malformed};
use crate::runner::store::settle::command::{eval_ending, is_awaited};
use crate::runner::store::{BoundedConnection, Script, script};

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

impl InspectedQueue {
    /// Waits until the instances have handed back what they had prefetched. The server cannot tell that from running tasks,
    /// so this ends when the number of both is zero or stays the same.
    fn wait_for_prefetched(&self, connection: &mut BoundedConnection) -> Result<(), Error> {
        let (end, mut changed_at, mut before) = (Instant::now() + LONGEST_HAND_BACK, Instant::now(), None);
        loop {
            let held = self.store.session(connection).stats().read_backlog()?.running();
            if before.replace(held) != Some(held) {
                changed_at = Instant::now();
            }
            if held == 0 || !connection.pause_before(CHECK_EVERY, end.min(changed_at + HAND_BACK_WAIT)) {
                return Ok(());
            }
        }
    }

    pub(crate) fn purge(
        &self,
        connection: &mut BoundedConnection,
        states: &[TaskState],
        progress: &mut dyn FnMut(u64),
    ) -> Result<Purged, Error> {
        let (store, keys) = (&self.store, &self.store.keys);
        let others = connection.send(&keys.stream, &OTHER_GROUPS.eval_with(&[&keys.stream], &[&keys.group]));
        let others = others.and_then(|others| list(others).ok_or_else(malformed));
        let is_shared =
            !others.map_err(|error| Error::call(format!("purge queue {:?}", store.name), error))?.is_empty();
        if is_shared
            && states.contains(&TaskState::Waiting)
            && !store.session(connection).stats().read_backlog()?.has_group
        {
            return Err(Error::options(format!(
                "queue {:?} was not purged: other groups use it, and group {:?} has never read it; check both names",
                store.name, keys.group,
            )));
        }
        let mut missed_outboxes = Vec::new();
        if states.iter().any(|state| matches!(state, TaskState::Waiting | TaskState::Limited)) {
            // Follow-ups for this queue can wait in any queue's outbox.
            for name in store.session(connection).inspection().queue_names()? {
                if let Err(error) = store
                    .sibling(&Queue::named(&name))
                    .and_then(|queue| queue.session(connection).outbox().drain())
                {
                    log::warn!("the purge may miss follow-ups that are still in an outbox: {error}");
                    missed_outboxes.push(name);
                }
            }
        }
        let (mut deleted, mut can_release) = (0, true);
        let is_paused = states.contains(&TaskState::Waiting)
            && store.session(connection).consumer_group().is_paused().unwrap_or(false);
        let passes = ORDER.into_iter().filter(|state| states.contains(state)).map(|state| (state, false));
        for (state, is_for_prefetched) in passes.chain(is_paused.then_some((TaskState::Waiting, true))) {
            if is_for_prefetched {
                self.wait_for_prefetched(connection)?;
            }
            for key in self.keys_of(state) {
                let mut cursor = Some(Vec::new());
                while let Some(from) = cursor {
                    let (next, count) =
                        self.purge_step(connection, (state, &key), is_shared, &from).map_err(|error| {
                            let tasks = counted(deleted, "task");
                            Error::call(
                                format!("finish purging queue {:?} after deleting {tasks}", store.name),
                                error,
                            )
                        })?;
                    (cursor, deleted) = (bytes(next), deleted + count);
                    if count > 0 {
                        progress(deleted);
                        can_release =
                            can_release && store.session(connection).endings().clean_up_for_client().is_ok();
                    }
                }
            }
        }
        if states.contains(&TaskState::Dead) {
            // If this fails, the leader sweeps them up.
            store.session(connection).dead_letters().forget_missing_letters().ok();
        }
        if states.contains(&TaskState::Waiting)
            && let Err(error) = self.note_purge(connection)
        {
            log::warn!("{error}; forget may refuse to delete the tasks that dead instances hold");
        }
        if is_paused
            && let Ok(held @ 1..) =
                store.session(connection).stats().read_backlog().map(|backlog| backlog.running())
        {
            log::warn!(
                "the purge of queue {:?} has left {} that instances are running or have fetched",
                store.name,
                counted(held, "task")
            );
        }
        // Also for the locks that an earlier step or purge has left.
        let after = format!(" (after deleting {})", counted(deleted, "task"));
        store.session(connection).endings().clean_up_for_client().map_err(|error| error.and(&after))?;
        Ok(Purged { deleted, missed_outboxes })
    }

    /// Returns the next cursor, and the number of deleted tasks.
    fn purge_step(
        &self,
        connection: &mut BoundedConnection,
        (state, key): (TaskState, &str),
        is_shared: bool,
        cursor: &[u8],
    ) -> Result<(Value, u64), CallError> {
        let (store, keys) = (&self.store, &self.store.keys);
        let mut eval = match state {
            TaskState::Dead => {
                let mut eval = PURGE_DEAD.eval(&[key, &keys.dead_index()]);
                return connection.query(key, eval.arg(&keys.group).arg(cursor).arg(is_shared));
            }
            TaskState::Delayed if key == keys.delayed => {
                let mut eval = PURGE_SHARED.eval(&[key]);
                let (next, heads): (_, Vec<Vec<u8>>) =
                    connection.query(key, eval.arg(cursor).arg(self.has_other_main).arg(&*store.name))?;
                let awaited =
                    Vec::from_iter(heads.iter().map(Vec::as_slice).filter(|head| is_awaited(store, head)));
                if !awaited.is_empty() {
                    store.session(connection).endings().end_delayed(None, &awaited, Ending::Cancelled, "")?;
                }
                return Ok((next, heads.len() as u64));
            }
            TaskState::Delayed => eval_ending(store, PURGE, &[key]),
            TaskState::Failing => eval_ending(store, PURGE, &[key, &keys.retries_index()]),
            _ => eval_ending(store, PURGE, &[]),
        };
        // Runners that delete what they acknowledge would never remove skipped entries.
        let keeps = !store.options.delete_on_ack || (is_shared && !self.has_registered_options);
        connection.query(key, eval.arg(state.as_str()).arg(cursor).arg(keeps))
    }
}
