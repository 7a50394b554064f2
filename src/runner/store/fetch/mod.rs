//! The stream's consumer group: creating it, reading new entries, and deleting consumers.

mod missing_group;
pub(super) mod pause;
pub(super) mod pending;
pub(super) mod sizer;

use std::time::Duration;

use redis::{Cmd, Value, cmd};

use super::reply::{list, malformed, pairs, text, unexpected, unsigned};
use super::{BoundedConnection, ChoreError, FencedStore, QueueKeys, QueueStore, Script, script};
use crate::redis::{CallError, ErrorCode, Request};
use crate::runner::error::Error;
use crate::runner::model::{Entry, millis};
use crate::runner::settings::MAX_PLAIN_READ;
use crate::runner::threads::StopSignal;

pub(crate) const OTHER_GROUPS: Script = script!("fetch/other_groups");
const CREATE_GROUP: Script = script!("fetch/create_group");
const DELETE_CONSUMER: Script = script!("fetch/delete_consumer");
const DELETE_IDLE_CONSUMERS: Script = script!("fetch/delete_idle_consumers");
const READ_NEW: Script = script!("fetch/read_new");
/// The script `read_new` stops after this many bytes.
pub(crate) const READ_BYTES: usize = 1 << 20;
/// In the reply to XREADGROUP, an entry is inside three lists: all streams, one stream, and its entries.
const ENTRY_DEPTH: usize = 3;

impl QueueStore {
    /// Creates the consumer group. Returns `false` if it already exists.
    pub(crate) fn create_group(&self, connection: &mut BoundedConnection) -> Result<bool, Error> {
        let QueueKeys { stream, group, .. } = &self.keys;
        match connection.send(stream, &CREATE_GROUP.eval_with(&[stream], &[group])) {
            Ok(_) => Ok(true),
            Err(error) if error.code() == Some(ErrorCode::BusyGroup) => Ok(false),
            Err(error) => {
                Err(Error::call(format!("create the group {group:?} of the stream {stream:?}"), error))
            }
        }
    }

    /// Deletes a consumer, unless it has pending entries.
    pub(crate) fn delete_consumer(
        &self,
        connection: &mut BoundedConnection,
        consumer: &str,
    ) -> Result<(), CallError> {
        let keys = &self.keys;
        let delete = DELETE_CONSUMER.eval_with(&[&keys.stream], &[keys.group.as_str(), consumer]);
        connection.send(&keys.stream, &delete).map(drop)
    }
}

impl FencedStore<'_> {
    /// Deletes consumers that have no pending entries and have been idle for this long. Returns how many.
    pub(crate) fn delete_idle_consumers(
        &self,
        connection: &mut BoundedConnection,
        idle: Duration,
    ) -> Result<u64, ChoreError> {
        let keys = self.keys();
        let mut eval = self.eval(DELETE_IDLE_CONSUMERS, &[&keys.stream]);
        eval.arg(&keys.group).arg(millis(idle));
        let action = || format!("delete idle consumers of the stream {:?}", keys.stream);
        let deleted = self.send(connection, &keys.stream, &eval, action)?;
        Ok(unsigned(&deleted).unwrap_or(0))
    }
}

/// Which undelivered entries to read.
pub(crate) struct ReadRequest<'a> {
    /// At least one queue. There [may be several](QueueStore::reads_queues_together).
    pub(crate) queues: &'a [&'a QueueStore],
    pub(crate) consumer: &'a str,
    /// The most entries from each queue. A count above [`MAX_PLAIN_READ`] reads only the first queue, and does not wait.
    pub(crate) count: u32,
    /// How long to wait for the first entry.
    pub(crate) block: Option<Duration>,
}

/// Reads undelivered entries, and returns a list for each queue of the request.
pub(crate) fn read_new(
    connection: &mut BoundedConnection,
    request: &ReadRequest<'_>,
    stopping: &StopSignal,
) -> Result<Vec<Vec<Entry>>, CallError> {
    let keys = &request.queues[0].keys;
    let read = Request::one(&keys.stream, &read_command(request)).pack_lists_at(ENTRY_DEPTH);

    // A stop interrupts a call that blocks, but waits for one that does not: the server can carry out an interrupted
    // command after later ones from another connection, such as those that return entries.
    let reply = match request.block {
        Some(block) => connection.request_until(stopping, block + connection.call_limit(), &read)?,
        None => connection.request(&read)?,
    };

    let streams = match reply {
        // RESP3 has a map of streams, and RESP2 a list of pairs.
        Value::Map(streams) => Some(streams),
        Value::Array(streams) => streams.into_iter().map(|stream| pairs(stream)?.pop()).collect(),
        Value::Nil => Some(Vec::new()),
        other => return Err(unexpected(&other)),
    };
    let streams = streams.ok_or_else(malformed)?;

    if request.count <= MAX_PLAIN_READ {
        missing_group::check_groups(connection, keys, &streams)?;
    }
    by_queue(request.queues, streams).ok_or_else(malformed)
}

/// A plain XREADGROUP for a small count. A larger one needs the script, which bounds the bytes of its reply.
fn read_command(request: &ReadRequest<'_>) -> Cmd {
    let ReadRequest { queues, consumer, count, block } = *request;
    let keys = &queues[0].keys;
    if count > MAX_PLAIN_READ {
        let mut eval = READ_NEW.eval(&[&keys.stream]);
        eval.arg(&keys.group).arg(consumer).arg(count).arg(READ_BYTES);
        return eval;
    }

    let mut read = cmd("XREADGROUP");
    read.arg("GROUP").arg(&keys.group).arg(consumer).arg("COUNT").arg(count);
    if let Some(block) = block {
        read.arg("BLOCK").arg(millis(block));
    }

    read.arg("STREAMS");
    for queue in queues {
        read.arg(&queue.keys.stream);
    }
    for _ in queues {
        read.arg(">");
    }
    read
}

/// Parses each stream's entries, and puts them in the order of `queues`. The reply leaves out the streams that have none.
fn by_queue(queues: &[&QueueStore], streams: Vec<(Value, Value)>) -> Option<Vec<Vec<Entry>>> {
    let mut all = Vec::from_iter(queues.iter().map(|_| Vec::new()));
    for (stream, entries) in streams {
        let index = queues.iter().position(|queue| Some(&*queue.keys.stream) == text(&stream))?;
        all[index] = list(entries)?.into_iter().map(Entry::from_packed_delivery).collect::<Option<_>>()?;
    }
    Some(all)
}
