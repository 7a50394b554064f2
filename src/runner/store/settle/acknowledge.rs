//! Acknowledging and deleting the entries of tasks that have ended, and releasing their locks.

use std::sync::Arc;

use redis::{Cmd, Value, cmd};

use crate::redis::{CallError, Outcome};
use crate::runner::model::{Entry, UniqueLock};
use crate::runner::store::inspect::index::index_member;
use crate::runner::store::locks::{Confirmations, bulk_confirmations, bulk_release_commands, confirmations};
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const DELETE_ACKNOWLEDGED: Script = script!("settle/delete_acknowledged");

/// The results of the commands that were sent along with an acknowledgement.
pub(crate) struct Acknowledged {
    /// `None` if the queue keeps its entries.
    pub(crate) deleted: Option<Result<(), CallError>>,
    /// One for each lock, or none if the locks must be released separately.
    pub(crate) unlocked: Confirmations,
}

impl QueueStore {
    /// Acknowledges entries. The same round trip deletes them unless the queue keeps them, and releases `locks` where possible. The
    /// tasks in `ended` are removed from the index, and from the cancelled ones: this instance may not have heard of
    /// them all.
    pub(crate) fn acknowledge<'a>(
        &self,
        connection: &mut BoundedConnection,
        ids: impl Iterator<Item = &'a str> + Clone,
        locks: impl Iterator<Item = &'a UniqueLock>,
        ended: impl Iterator<Item = &'a Entry> + Clone,
    ) -> Result<Acknowledged, CallError> {
        let (keys, deletes) = (&self.keys, self.options.delete_on_ack);
        // A crash or a failover can cut the pipeline short, and nobody would release the lock of an acknowledged entry.
        let locks = Vec::from_iter(locks.filter(|_| !keys.is_cluster));
        let mut commands = bulk_release_commands(&locks);
        let releases = commands.len();
        commands.push(with_ids(cmd("XACK").arg(&keys.stream).arg(&keys.group), ids.clone()));
        let mut trim = deletes.then(|| self.trimmer.plan(keys, ids.clone())).flatten();
        commands.extend(trim.as_mut().map(|trim| trim.command.take()));
        let delete = || with_ids(cmd("XDEL").arg(&keys.stream), ids.clone());
        if deletes && !trim.as_ref().is_some_and(|trim| trim.deletes_rest) {
            commands.push(delete());
        }
        let moved =
            ended.clone().filter_map(|entry| Some(index_member(entry.retried()?.first_id, &entry.id)));
        let moved = Vec::from_iter(moved);
        if !moved.is_empty() {
            // If this fails, the leader sweeps them.
            commands.push(cmd("ZREM").arg(keys.stream_index()).arg(moved).take());
        }
        let cancelled = keys.cancelled();
        commands.push(cmd("EXISTS").arg(&cancelled).take());
        let mut replies = connection.send_all(&keys.stream, &commands);
        let has_cancelled = matches!(replies.pop(), Some(Ok(Value::Int(1))));
        let unlocked = bulk_confirmations(replies.drain(..releases), &locks);
        if let Some(trim) = trim {
            self.trimmer.record(&trim, &replies[1]);
            if !trim.deletes_rest {
                // Only the reply to the XDEL counts.
                drop(replies.remove(1));
            } else if replies[0].is_ok()
                && replies[1].as_ref().is_err_and(|it| it.outcome() == Outcome::Refused)
            {
                // XDEL may work where the script does not. The caller's `on_one_server` keeps it from reaching a new primary.
                replies[1] = connection.send(&keys.stream, &delete());
            }
        }
        let mut replies = confirmations(replies);
        replies.next().transpose()?;
        if has_cancelled {
            // An id that stays there does no harm, and expires.
            connection
                .send(&cancelled, &with_ids(cmd("ZREM").arg(&cancelled).arg(""), ended.map(Entry::task_id)))
                .ok();
        }
        let deleted = if deletes { replies.next() } else { None };
        Ok(Acknowledged { deleted, unlocked })
    }

    /// Checks that this connection can acknowledge, with an id that no entry has.
    pub(crate) fn check_acknowledge(&self, connection: &mut BoundedConnection) -> Result<(), CallError> {
        let keys = &self.keys;
        connection.send(&keys.stream, cmd("XACK").arg(&keys.stream).arg(&keys.group).arg("0-0")).map(drop)
    }

    /// Deletes acknowledged entries from the stream.
    pub(crate) fn delete_entries(
        &self,
        connection: &mut BoundedConnection,
        ids: &[Arc<str>],
    ) -> Result<(), CallError> {
        let stream = &self.keys.stream;
        let mut eval = DELETE_ACKNOWLEDGED.eval_with(&[stream], &[&self.keys.group]);
        connection.send(stream, &with_ids(&mut eval, ids.iter().map(|id| &**id))).map(drop)
    }
}

fn with_ids<'a>(command: &mut Cmd, ids: impl Iterator<Item = &'a str>) -> Cmd {
    ids.for_each(|id| _ = command.arg(id));
    command.take()
}
