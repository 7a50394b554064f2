//! Ending tasks: after their run, by cancelling them, and by purging them.
//!
//! A plain task that has succeeded needs only to be [`acknowledge`]d. Every other task ends in a script that includes
//! `end.lua`, such as that of [`end_runs`].

pub(super) mod acknowledge;
pub(super) mod cancel;
pub(super) mod cancelled;
pub(super) mod command;
pub(super) mod end_runs;
pub(super) mod trim;

use redis::cmd;

use self::command::{eval_ending, is_awaited};
use super::workflow::outbox::Forwarder;
use super::{Script, Session, script};
use crate::base::log;
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::Ending;

const END_DELAYED: Script = script!("settle/end_delayed");

/// For how many call limits a client keeps releasing locks despite failures.
const RELEASE_CALL_LIMITS: u32 = 10;

/// The way out of a queue for its tasks.
pub(crate) struct EndingStore<'a> {
    pub(super) session: Session<'a>,
}

impl EndingStore<'_> {
    /// Ends delayed tasks, given as members of a sorted set, and returns how many. With a `set`, it removes and ends only
    /// those that are still in it. With `None`, the caller has already removed them.
    pub(crate) fn end_delayed(
        &mut self,
        set: Option<&str>,
        members: &[&[u8]],
        ending: Ending,
        error: &str,
    ) -> Result<u64, CallError> {
        let mut eval = eval_ending(self.session.store, END_DELAYED, set.as_slice());
        self.session.query(&self.session.keys.stream, eval.arg(ending.as_str()).arg(error).arg(members))
    }

    /// Cancels a member of a sorted set of delayed tasks. Returns whether it was there.
    ///
    /// Usually one ZREM or one script does it all. An awaited task in the set that the group's queues share takes both.
    pub(crate) fn cancel_member(&mut self, set: &str, member: &[u8]) -> Result<bool, CallError> {
        // The end of an awaited task must be recorded, for example as its result or in its batch. That takes a script.
        let is_awaited = is_awaited(self.session.store, member);
        let is_shared_set = set == self.session.keys.delayed;
        let no_error = "";
        if is_awaited && !is_shared_set {
            return Ok(self.end_delayed(Some(set), &[member], Ending::Cancelled, no_error)? == 1);
        }

        // A plain ZREM needs only a producer's ACL. It also reaches the set that the group's queues share, which can be in
        // another cluster slot than the script's keys.
        let was_there = self.session.query(set, cmd("ZREM").arg(set).arg(member))?;
        if was_there
            && is_awaited
            && let Err(error) = self.end_delayed(None, &[member], Ending::Cancelled, no_error)
        {
            log::warn!("a delayed task was cancelled, but its result could not be stored: {error}");
        }
        Ok(was_there)
    }

    /// Releases the locks and forwards the messages that a client's call has left, since the queue may have no instance.
    pub(crate) fn clean_up_for_client(&mut self) -> Result<(), Error> {
        let released = self.release_all_ended_locks();
        // The outbox keeps a message until its copy is confirmed.
        self.session.unconfirmed(|session| session.endings().forward_outbox());
        released.map_err(|error| error.and("; an instance that serves the queue will try again"))
    }

    fn release_all_ended_locks(&mut self) -> Result<(), Error> {
        let limit = self.session.call_limit() * RELEASE_CALL_LIMITS;
        loop {
            let has_more = self.session.locks().release_ended(limit)?;
            if !has_more {
                return Ok(());
            }
        }
    }

    /// Forwards the outbox for one call limit. A failure is only logged.
    fn forward_outbox(&mut self) {
        let queue = &self.session.store.name;
        let warn = |error| log::warn!("{error}; an instance that serves queue {queue:?} will try again");
        let limit = self.session.call_limit();

        let mut outbox = self.session.outbox();
        if outbox.has_messages().unwrap_or(false)
            && let Err(error) = outbox.forward_and_leave(&mut Forwarder::default(), limit, warn)
        {
            warn(error);
        }
    }
}
