//! Acknowledging and deleting the entries of tasks that have ended, and releasing their locks.

use std::sync::Arc;

use redis::{Cmd, Value, cmd};

use super::EndingStore;
use crate::redis::{CallError, Outcome, Reply};
use crate::runner::model::{Entry, UniqueLock};
use crate::runner::store::inspect::index::index_member;
use crate::runner::store::locks::{Confirmations, bulk_confirmations, bulk_release_commands};
use crate::runner::store::reply::malformed;
use crate::runner::store::{QueueKeys, Script, script};

const DELETE_ACKNOWLEDGED: Script = script!("settle/delete_acknowledged");

/// The results of the commands that were sent along with an acknowledgement.
pub(crate) struct Acknowledged {
    /// The result of deleting the entries, or `None` if the queue keeps them.
    pub(crate) deleted: Option<Result<(), CallError>>,
    /// One result for each lock, or none if the locks must be released separately.
    pub(crate) unlocked: Confirmations,
}

impl EndingStore<'_> {
    /// Acknowledges entries. The same round trip deletes them unless the queue keeps them, and releases `locks` unless this
    /// is a cluster.
    ///
    /// `ended` has the same entries as `ids`, except those that belong to another group. Their tasks are also removed from
    /// the stream's index, which finds an entry by its task's id, and from the set of cancelled tasks, where they may be
    /// without this instance knowing.
    ///
    /// Fails only if the acknowledgement does. The results of the deletion and the releases are in the return value.
    pub(crate) fn acknowledge<'a>(
        &mut self,
        ids: impl Iterator<Item = &'a str> + Clone,
        locks: impl Iterator<Item = &'a UniqueLock>,
        ended: impl Iterator<Item = &'a Entry> + Clone,
    ) -> Result<Acknowledged, CallError> {
        let keys = self.session.keys;
        let deletes = self.session.store.options.delete_on_ack;
        let cancelled_key = keys.cancelled();
        let xdel = || with_ids(cmd("XDEL").arg(&keys.stream), ids.clone());

        // The locks come first. A crash or a failover can cut the pipeline short, and nobody would release the lock of an
        // acknowledged entry.
        let locks = if keys.is_cluster { Vec::new() } else { Vec::from_iter(locks) };
        let mut commands = bulk_release_commands(&locks);
        let release_count = commands.len();
        commands.push(with_ids(cmd("XACK").arg(&keys.stream).arg(&keys.group), ids.clone()));

        // A trim is a script, planned only for many entries, that drops whole blocks of them faster than XDEL does. It can
        // leave some behind, so XDEL still follows, unless the script deletes those itself (`deletes_rest`).
        let mut trim = if deletes { self.session.store.trimmer.plan(keys, ids.clone()) } else { None };
        if let Some(trim) = &mut trim {
            commands.push(trim.command.take());
        }
        let sends_xdel = deletes && !trim.as_ref().is_some_and(|trim| trim.deletes_rest);
        if sends_xdel {
            commands.push(xdel());
        }

        commands.extend(unindex_command(keys, ended.clone()));
        // The set of cancelled tasks rarely exists, so it is cleaned up in a second round trip, and only if it does.
        commands.push(cmd("EXISTS").arg(&cancelled_key).take());

        // The replies are in this order: releases, XACK, any trim, any XDEL, any ZREM (ignored), EXISTS.
        let mut replies = self.session.connection.send_all(&keys.stream, &commands);
        let has_cancelled_tasks = matches!(replies.pop(), Some(Ok(Value::Int(1))));
        let unlocked = bulk_confirmations(replies.drain(..release_count), &locks);
        let mut replies = replies.into_iter();
        let mut next_reply = || replies.next().unwrap_or_else(|| Err(malformed()));
        let acknowledged = next_reply();
        let trimmed = trim.is_some().then(&mut next_reply);

        // The trimmer plans the next trim by how this one went, even if the acknowledgement has failed.
        if let (Some(trim), Some(reply)) = (&trim, &trimmed) {
            self.session.store.trimmer.record(trim, reply);
        }
        acknowledged?;

        // Without an XDEL in the pipeline, either the trim was to delete all entries or the queue keeps them.
        let deleted = if sends_xdel {
            Some(next_reply())
        } else if trimmed.as_ref().is_some_and(is_refused) {
            // XDEL may work where the trim's script does not. The caller has pinned the connection to one server, so this
            // cannot reach a new primary, where the same ids may belong to other entries.
            Some(self.session.send(&keys.stream, &xdel()))
        } else {
            trimmed
        };

        if has_cancelled_tasks {
            // The empty member keeps the command valid if no task has ended.
            let zrem = with_ids(cmd("ZREM").arg(&cancelled_key).arg(""), ended.map(Entry::task_id));
            // If this fails, the ids do no harm, and the leader deletes them once they are old.
            self.session.send(&cancelled_key, &zrem).ok();
        }
        Ok(Acknowledged { deleted: deleted.map(|reply| reply.map(drop)), unlocked })
    }

    /// Checks that this connection can acknowledge, with an id that no entry has.
    pub(crate) fn check_acknowledge(&mut self) -> Result<(), CallError> {
        let keys = self.session.keys;
        self.session.send(&keys.stream, cmd("XACK").arg(&keys.stream).arg(&keys.group).arg("0-0")).map(drop)
    }

    /// Deletes acknowledged entries from the stream.
    pub(crate) fn delete_entries(&mut self, ids: &[Arc<str>]) -> Result<(), CallError> {
        let stream = &self.session.keys.stream;
        let mut eval = DELETE_ACKNOWLEDGED.eval_with(&[stream], &[&self.session.keys.group]);
        self.session.send(stream, &with_ids(&mut eval, ids.iter().map(|id| &**id))).map(drop)
    }
}

/// The command that removes these tasks from the stream's index, if any is in it. Only a follow-up or a task that was
/// delayed or retried is, since its entry has another id than the task. If the command fails, the leader sweeps the index.
fn unindex_command<'a>(keys: &QueueKeys, ended: impl Iterator<Item = &'a Entry>) -> Option<Cmd> {
    let members =
        Vec::from_iter(ended.filter_map(|entry| Some(index_member(entry.retried()?.first_id, &entry.id))));
    if members.is_empty() {
        return None;
    }
    Some(cmd("ZREM").arg(keys.stream_index()).arg(members).take())
}

/// Appends these ids to a command, and moves the command out of `command`.
fn with_ids<'a>(command: &mut Cmd, ids: impl Iterator<Item = &'a str>) -> Cmd {
    for id in ids {
        command.arg(id);
    }
    command.take()
}

fn is_refused(reply: &Reply) -> bool {
    reply.as_ref().is_err_and(|error| error.outcome() == Outcome::Refused)
}
