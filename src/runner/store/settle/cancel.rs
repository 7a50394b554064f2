//! Cancelling a task by its id, wherever it is.
//!
//! A delayed task is a JSON *member* of one of several sorted sets, until it is due and moves to the queue's stream. The
//! id of a running task is added to the set of cancelled tasks and published, and the instance that runs it ends it.

use std::collections::BTreeSet;

use redis::{Value, cmd};

use super::command::{eval_ending, is_awaited};
use crate::base::log;
use crate::redis::{CallError, Outcome};
use crate::runner::error::Error;
use crate::runner::model::{Cancellation, DelayedMessage, Tag, queue_of_batch};
use crate::runner::store::delayed::sets::is_for_other_queue;
use crate::runner::store::inspect::find::{may_be_delayed, score_in_id};
use crate::runner::store::reply::{bytes, decode, malformed};
use crate::runner::store::{DelayedSet, Script, Session, script};

const CANCEL: Script = script!("settle/cancel");
const LOOK_UP_DELAYED: Script = script!("delayed/look_up");

/// How many members and about how many bytes one call of ZSCAN looks at.
const SCANNED_AT_ONCE: usize = 5000;
const SCANNED_BYTES: usize = 4 << 20;

/// The cancelled tasks and batches of a queue.
pub(crate) struct CancellationStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

/// When tasks are removed, if they are part of a list of ids to cancel.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Removal {
    InTurn,
    /// Before ids that precede them. That must finish no batch, since one of those ids may cancel it, or finish another first.
    /// So the last listed member of each batch stays, as do delayed members, which share no call anyway.
    Early,
}

impl CancellationStore<'_> {
    /// Removes a task that waits, or asks the instance that has it to cancel it.
    pub(crate) fn cancel(&mut self, id: &str) -> Result<Cancellation, Error> {
        if !is_id(id) {
            return Ok(Cancellation::NotFound);
        }

        // Only the runners know whether the task has a result to store, so use the options that they have registered.
        let served = self.session.registry().with_registered_options()?;
        let mut session = self.session.for_queue(&served);
        let outcome = session.cancellations().find_and_cancel(id);
        let outcome = outcome.map_err(|error| Error::call(format!("cancel the task {id}"), error))?;

        // Ending the task may have left a lock to release, or messages for other queues.
        if outcome == Cancellation::Removed
            && let Err(error) = session.endings().clean_up_for_client()
        {
            log::warn!("{error}");
        }
        Ok(outcome)
    }

    /// Removes those of these tasks that wait and need no search, and adds their ids to `removed`, even if it then fails.
    /// They share their calls, so pass no more than about 50. It [finishes no batch](Removal::Early).
    #[cfg(feature = "cli")]
    pub(crate) fn remove_waiting(
        &mut self,
        ids: &[String],
        removed: &mut BTreeSet<String>,
    ) -> Result<(), Error> {
        let mut seen = BTreeSet::new();
        let ids = Vec::from_iter(ids.iter().map(String::as_str).filter(|id| is_id(id) && seen.insert(*id)));
        let served = self.session.registry().with_registered_options()?;
        let mut session = self.session.for_queue(&served);
        let result =
            unless_refused(session.cancellations().remove_without_search(&ids, Removal::Early, removed));

        if !removed.is_empty()
            && let Err(error) = session.endings().clean_up_for_client()
        {
            log::warn!("{error}");
        }
        result.map_err(|error| Error::call("cancel tasks", error))
    }

    /// Removes the waiting tasks to which their id or an index leads, and adds their ids to `removed`.
    fn remove_without_search(
        &mut self,
        ids: &[&str],
        removal: Removal,
        removed: &mut BTreeSet<String>,
    ) -> Result<(), CallError> {
        let Session { store, keys, .. } = self.session;
        for set in DelayedSet::ALL {
            let left = ids.iter().filter(|id| !removed.contains(**id));
            let scores = Vec::from_iter(left.filter_map(|id| Some((*id, score_in_id(id)?))));
            let mut done = 0;
            while done < scores.len() {
                done +=
                    self.remove_delayed(&keys.delayed_set(set), &scores[done..], removal, removed)?.max(1);
            }
        }

        let mode = if removal == Removal::Early { "early" } else { "listed" };
        let left = Vec::from_iter(ids.iter().filter(|id| !removed.contains(**id)));
        let mut done = 0;
        while done < left.len() {
            let mut eval = eval_ending(store, CANCEL, &[]);
            eval.arg("").arg(keys.cancel_channel()).arg(mode).arg(&left[done..]);
            let (examined, found): (usize, Vec<String>) = self.session.query(&keys.stream, &eval)?;
            removed.extend(found);
            done += examined.max(1);
        }
        Ok(())
    }

    /// Removes the delayed tasks with these ids and scores from a set, and adds their ids to `removed`. Returns how many
    /// of `scores` fitted into the script's budget.
    fn remove_delayed(
        &mut self,
        set: &str,
        scores: &[(&str, String)],
        removal: Removal,
        removed: &mut BTreeSet<String>,
    ) -> Result<usize, CallError> {
        let store = self.session.store;
        let (examined, found): (usize, Vec<Value>) =
            self.session.query(set, &LOOK_UP_DELAYED.eval_with(&[set], scores))?;

        let mut plain = Vec::new();
        for row in found {
            let (id, member): (String, Vec<u8>) = decode(row)?;
            let must_wait = removal == Removal::Early && is_in_batch(&member);
            if must_wait || is_for_other_queue(store, &member) {
                continue;
            }
            if !is_awaited(store, &member) {
                plain.push((id, member));
            } else if self.session.endings().cancel_member(set, &member)? {
                removed.insert(id);
            }
        }

        let removals = plain.iter().map(|(_, member)| cmd("ZREM").arg(set).arg(member).take());
        let replies = self.session.connection.send_all(set, removals);
        for ((id, _), reply) in plain.into_iter().zip(replies) {
            if reply? == Value::Int(1) {
                removed.insert(id);
            }
        }
        Ok(examined)
    }

    /// Cancels a task in the first place that has it: a set of delayed tasks, or the queue.
    fn find_and_cancel(&mut self, id: &str) -> Result<Cancellation, CallError> {
        // The delayed sets come first, so that a task which moves from there to the queue meanwhile is not missed.
        if may_be_delayed(id) {
            let mut removed = BTreeSet::new();
            unless_refused(self.remove_without_search(&[id], Removal::InTurn, &mut removed))?;
            if !removed.is_empty() {
                return Ok(Cancellation::Removed);
            }

            for set in DelayedSet::ALL {
                if self.cancel_delayed(set, id)? {
                    return Ok(Cancellation::Removed);
                }
            }
        }
        self.cancel_queued(id)
    }

    /// Cancels a task that is in the stream, is held back by a limit, or waits for a retry.
    ///
    /// Each call of the script searches one step. It replies with the outcome, or with a cursor `<place> <position>`.
    fn cancel_queued(&mut self, id: &str) -> Result<Cancellation, CallError> {
        let Session { store, keys, .. } = self.session;
        let mut cursor = String::new();
        loop {
            let mut eval = eval_ending(store, CANCEL, &[]);
            eval.arg(id).arg(keys.cancel_channel()).arg(&cursor);

            let reply: String = self.session.query(&keys.stream, &eval)?;
            match &*reply {
                "removed" => return Ok(Cancellation::Removed),
                "requested" => return Ok(Cancellation::Requested),
                "none" => return Ok(Cancellation::NotFound),
                _ if reply.contains(' ') => cursor = reply,
                _ => return Err(malformed()),
            }
        }
    }

    /// Cancels a delayed task. `entry` is its member of a sorted set of delayed tasks, not a stream entry. Returns
    /// whether it was there.
    pub(crate) fn cancel_entry(&mut self, entry: &str) -> Result<bool, Error> {
        // Only the runners know whether the task has a result to store, so use the options that they have registered.
        let served = self.session.registry().with_registered_options()?;
        let mut session = self.session.for_queue(&served);
        let was_there = session.cancellations().find_and_cancel_entry(entry.as_bytes());
        let was_there = was_there.map_err(|error| Error::call("cancel a delayed task", error))?;

        // An awaited task is one whose end is recorded, for example as a result. Only such a task has ended in a script,
        // which may have left a lock to release, or messages for other queues.
        if was_there
            && is_awaited(&served, entry.as_bytes())
            && let Err(error) = session.endings().clean_up_for_client()
        {
            log::warn!("{error}");
        }
        Ok(was_there)
    }

    /// Cancels this member in whichever set of delayed tasks has it. Returns whether one did.
    fn find_and_cancel_entry(&mut self, member: &[u8]) -> Result<bool, CallError> {
        for set in DelayedSet::ALL {
            let key = self.session.keys.delayed_set(set);
            if self.session.endings().cancel_member(&key, member)? {
                return Ok(true);
            }
        }

        // A dispatch that repeats an idempotency key returns a member that can differ from the stored one in all but its
        // id. So search the queue's own set for that id.
        match DelayedMessage::parse(member) {
            Ok(task) if task.idempotency_key.is_some() && is_id(&task.id) => {
                self.cancel_delayed(DelayedSet::Own, &task.id)
            }
            _ => Ok(false),
        }
    }

    /// Searches a set of delayed tasks for an id, and cancels that task. Returns whether it was there.
    fn cancel_delayed(&mut self, set: DelayedSet, id: &str) -> Result<bool, CallError> {
        let key = self.session.keys.delayed_set(set);
        // A member is JSON that begins with the task's id. One of the sets is shared by all queues of the group, so a match
        // can be another queue's task.
        let pattern = format!(r#"{{"id":"{id}"*"#);
        match scan_for(&mut self.session, &key, &pattern, 1)?.pop() {
            Some(member) if !is_for_other_queue(self.session.store, &member) => {
                self.session.endings().cancel_member(&key, &member)
            }
            _ => Ok(false),
        }
    }
}

/// Ignores that the server has refused a shortcut. The search that follows may need fewer permissions, and reports its own errors.
fn unless_refused(result: Result<(), CallError>) -> Result<(), CallError> {
    result.or_else(|error| if error.outcome() == Outcome::Refused { Ok(()) } else { Err(error) })
}

/// Whether this delayed task belongs to a batch.
fn is_in_batch(member: &[u8]) -> bool {
    let Ok(message) = DelayedMessage::parse(member) else { return false };
    message.headers.get(Tag::HEADER).is_some_and(|tag| Tag::parse(tag).batch.is_some())
}

/// Whether a task can have this id, which rules out that of a batch. It then has no character that is special in a pattern.
fn is_id(id: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    (1..=100).contains(&id.len()) && id.bytes().all(is_plain) && queue_of_batch(id).is_none()
}

/// Scans a sorted set until at least `enough` members match or the set ends, and returns them in lexical order.
pub(crate) fn scan_for(
    session: &mut Session<'_>,
    key: &str,
    pattern: &str,
    enough: usize,
) -> Result<Vec<Vec<u8>>, CallError> {
    // The server copies each member before it matches it, so large members need a smaller COUNT. The largest member of a
    // first, small scan tells how many fit in `SCANNED_BYTES`.
    let (_, sample): (String, Vec<Value>) =
        session.query(key, cmd("ZSCAN").arg(key).arg(0).arg("COUNT").arg(8))?;
    let largest = sample.into_iter().filter_map(bytes).map(|member| member.len()).max().unwrap_or(0);
    let count = (SCANNED_BYTES / largest.max(1)).clamp(1, SCANNED_AT_ONCE);

    let mut found = BTreeSet::new();
    let mut cursor = "0".to_owned();
    loop {
        let mut scan = cmd("ZSCAN");
        scan.arg(key).arg(&cursor).arg("MATCH").arg(pattern).arg("COUNT").arg(count);
        let (next_cursor, members_and_scores): (String, Vec<Value>) = session.query(key, &scan)?;

        found.extend(members_and_scores.into_iter().step_by(2).filter_map(bytes));
        if next_cursor == "0" || found.len() >= enough {
            return Ok(Vec::from_iter(found));
        }
        cursor = next_cursor;
    }
}
