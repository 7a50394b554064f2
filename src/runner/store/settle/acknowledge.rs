//! Acknowledging and deleting the entries of tasks that have ended, and releasing their locks.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use redis::{Cmd, Value, cmd};

use crate::redis::CallError;
use crate::runner::model::{Entry, UniqueLock};
use crate::runner::store::inspect::index::index_member;
use crate::runner::store::locks::{Confirmations, confirmations, release_command};
use crate::runner::store::reply::parse_id;
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const DELETE_ACKNOWLEDGED: Script = script!("settle/delete_acknowledged");
const TRIM: Script = script!("settle/trim");
/// From how many entries on a trim saves the server more time than its script takes.
const LEAST_TRIMMED: usize = 200;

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
        let mut commands = vec![with_ids(cmd("XACK").arg(&keys.stream).arg(&keys.group), ids.clone())];
        let trim = self.trim_command(ids.clone());
        let trims = trim.is_some();
        commands.extend(trim);
        if deletes {
            commands.push(with_ids(cmd("XDEL").arg(&keys.stream), ids));
        }
        if !keys.is_cluster {
            commands.extend(locks.map(release_command));
        }
        let confirmed = commands.len();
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
        replies.truncate(confirmed);
        // XDEL has deleted whatever it has left.
        if trims && matches!(replies.remove(1), Ok(Value::Int(0))) {
            self.cannot_trim.store(true, Ordering::Relaxed);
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
        Ok(Acknowledged { deleted, unlocked: replies })
    }

    /// The command that deletes most of these entries at once, if that is worthwhile.
    fn trim_command<'a>(&self, ids: impl Iterator<Item = &'a str> + Clone) -> Option<Cmd> {
        if !self.options.delete_on_ack
            || self.cannot_trim.load(Ordering::Relaxed)
            || ids.clone().count() < LEAST_TRIMMED
        {
            return None;
        }
        let ids = Vec::from_iter(ids.filter_map(parse_id));
        let range = [ids.iter().min()?, ids.iter().max()?].map(|(ms, number)| format!("{ms}-{number}"));
        Some(TRIM.eval_with(&[&self.keys.stream], &range).arg(&self.keys.group).take())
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

#[cfg(test)]
mod tests {
    use std::iter::empty;

    use super::*;
    use crate::election::RedisStore;
    use crate::runner::settings::Queue;
    use crate::server::Server;
    use crate::server::wait::CAP;

    const STREAM: &str = "tests:queue";

    /// Delivers the entries `0-1` to `0-2000`, runs `command`, and acknowledges 1,000 of them in two calls, from `first` on and
    /// except `running`. Returns the number of entries left, and of XTRIM calls.
    fn acknowledge_after(command: &[&str], first: u32, running: u32) -> (i64, u64) {
        let server = Server::start();
        let fill = "for i = 1, 2000 do redis.call('XADD', KEYS[1], '0-' .. i, 'payload', '') end";
        server.command(&["EVAL", fill, "1", STREAM]);
        server.command(&["XGROUP", "CREATE", STREAM, "group", "0"]);
        server.command(&["XREADGROUP", "GROUP", "group", "worker", "STREAMS", STREAM, ">"]);
        server.command(command);
        let redis = RedisStore::open(&server.url()).expect("a good URL");
        let store = QueueStore::new(redis, "group", &Queue::new("tests", "queue")).expect("good names");
        let mut connection = store.connection(&Arc::default(), CAP);
        let ids = Vec::from_iter(
            (first..).filter(|number| *number != running).take(1000).map(|number| format!("0-{number}")),
        );
        for ids in ids.chunks(500) {
            let done = store.acknowledge(&mut connection, ids.iter().map(String::as_str), empty(), empty());
            done.expect("they are acknowledged").deleted.expect("it deletes").expect("they are deleted");
        }
        (server.command(&["XLEN", STREAM]).int(), server.admin().calls("xtrim"))
    }

    #[test]
    #[ignore = "needs a Redis server: tests/run.sh"]
    fn a_trim_deletes_nothing_but_the_acknowledged_entries() {
        assert_eq!(acknowledge_after(&["PING"], 1, 0), (1000, 2));
        assert_eq!(acknowledge_after(&["PING"], 1, 250), (1000, 1));
        // The first entries are pending, kept from earlier, or not yet read by another group.
        assert_eq!(acknowledge_after(&["PING"], 301, 0), (1000, 0));
        assert_eq!(acknowledge_after(&["XACK", STREAM, "group", "0-1"], 2, 0), (1000, 0));
        assert_eq!(acknowledge_after(&["XGROUP", "CREATE", STREAM, "other", "0"], 1, 0), (1000, 0));
        // A group that is created again delivers whatever is left.
        assert_eq!(acknowledge_after(&["XGROUP", "DESTROY", STREAM, "group"], 1, 250), (1000, 0));
        assert_eq!(acknowledge_after(&["ACL", "SETUSER", "default", "-xtrim"], 1, 0), (1000, 0));
    }
}
