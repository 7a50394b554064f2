//! Ending tasks: after their run, by cancelling them, and by purging them.
//!
//! A plain task that has succeeded needs only to be [`acknowledge`]d. Every other task ends in a script that includes
//! `end.lua`, such as that of [`end_runs`].

pub(super) mod acknowledge;
pub(super) mod cancel;
pub(super) mod cancelled;
pub(super) mod end_runs;
pub(super) mod trim;

use redis::{Cmd, cmd};
use serde_json::json;

use super::script::id_seed;
use super::workflow::outbox::Forwarder;
use super::{BoundedConnection, DelayedSet, QueueStore, Script, Session, script};
use crate::base::log;
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{DelayedMessage, Ending, Tag};

const END_DELAYED: Script = script!("settle/end_delayed");

/// For how many call limits a client keeps releasing locks despite failures.
const RELEASE_CALL_LIMITS: u32 = 10;

/// The way out of a queue for its tasks.
pub(crate) struct EndingStore<'a> {
    pub(super) session: Session<'a>,
}

impl EndingStore<'_> {
    /// Ends delayed tasks that are in `set`, or that were removed from theirs. Returns how many.
    pub(crate) fn end_delayed(
        &mut self,
        set: Option<&str>,
        members: &[&[u8]],
        ending: Ending,
        error: &str,
    ) -> Result<u64, CallError> {
        let mut eval = self.session.store.eval_ending(END_DELAYED, set.as_slice());
        self.session.query(&self.session.keys.stream, eval.arg(ending.as_str()).arg(error).arg(members))
    }

    /// Cancels a member of a set of delayed tasks. Returns whether it was there.
    pub(crate) fn cancel_member(&mut self, set: &str, member: &[u8]) -> Result<bool, CallError> {
        let is_awaited = self.session.store.is_awaited(member);
        if is_awaited && set != self.session.keys.delayed {
            return Ok(self.end_delayed(Some(set), &[member], Ending::Cancelled, "")? == 1);
        }

        // A producer's ACL allows this much, and the shared set can be in another slot.
        let was_there = self.session.query(set, cmd("ZREM").arg(set).arg(member))?;
        if was_there
            && is_awaited
            && let Err(error) = self.end_delayed(None, &[member], Ending::Cancelled, "")
        {
            log::warn!("a delayed task was cancelled, but its result could not be stored: {error}");
        }
        Ok(was_there)
    }

    /// Releases the locks and forwards the messages that a client's call has left, since the queue may have no instance.
    pub(crate) fn clean_up_for_client(&mut self) -> Result<(), Error> {
        let limit = self.session.call_limit();
        let mut has_more_locks = Ok(true);
        while matches!(has_more_locks, Ok(true)) {
            has_more_locks = self.session.locks().release_ended(limit * RELEASE_CALL_LIMITS);
        }

        let warn = |error| {
            log::warn!("{error}; an instance that serves queue {:?} will try again", self.session.store.name)
        };
        if self.session.outbox().has_messages().unwrap_or(false)
            && let Err(error) =
                self.session.outbox().forward_and_leave(&mut Forwarder::default(), limit, warn)
        {
            warn(error);
        }

        has_more_locks
            .map(drop)
            .map_err(|error| error.and("; an instance that serves the queue will try again"))
    }
}

impl QueueStore {
    /// The command that runs a script which includes `end.lua`. The caller appends the script's own arguments.
    ///
    /// Those and the `extra_keys` come after what makes up the script's table `queue`: the keys in the stream's slot, a
    /// seed for ids, the group, whether acknowledged entries are deleted, a JSON object with the ms for which each task's
    /// result is kept (empty if none is), and the [retention of finished tasks](Self::finished_retention).
    pub(crate) fn eval_ending(&self, script: Script, extra_keys: &[&str]) -> Cmd {
        self.eval_ending_by(|keys| script.eval(keys), extra_keys)
    }

    /// Like [`eval_ending`](Self::eval_ending), but `eval` starts the command from its keys, so it can add a fence.
    pub(crate) fn eval_ending_by(&self, eval: impl FnOnce(&[&str]) -> Cmd, extra_keys: &[&str]) -> Cmd {
        let keys = &self.keys;
        let limit_keys = keys.limit_keys();
        let [finished, finished_expiries] = keys.finished();
        let shared_keys = [
            keys.stream_index(),
            keys.cancelled(),
            keys.records(),
            keys.expiries(),
            keys.outbox(),
            keys.ended_locks(),
            keys.delayed_set(DelayedSet::Workflow),
            keys.retries(),
            keys.retries_index(),
            keys.history(),
            finished,
            finished_expiries,
        ];
        let queue_keys =
            [&keys.stream].into_iter().chain(&limit_keys).chain(&shared_keys).map(String::as_str);
        let mut command = eval(&Vec::from_iter(queue_keys.chain(extra_keys.iter().copied())));

        let results = &self.options.results;
        let results = if results.is_empty() { String::new() } else { json!(results).to_string() };
        command.arg(id_seed()).arg(&keys.group).arg(self.options.delete_on_ack);
        command.arg(results).arg(self.finished_retention());
        command
    }

    /// Whether the end of this delayed task has to be recorded, for example as a result, in its batch or as a finished task.
    pub(crate) fn is_awaited(&self, member: &[u8]) -> bool {
        if self.options.finished.is_some() {
            return true;
        }

        let Ok(message) = DelayedMessage::parse(member) else { return false };
        let has_result = self.options.results.contains_key(&*message.task);
        message.headers.contains_key(Tag::HEADER) || message.target.is_some() || has_result
    }
}
