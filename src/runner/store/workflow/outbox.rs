//! Forwarding what a script could not write itself, because it needs the keys of another queue or a unique lock.
//!
//! The script leaves numbered messages in its queue's outbox. They are delivered strictly in order, and each queue
//! remembers the last number that it has received from each other one. So anybody can repeat a delivery without effect.
//! A short lease merely keeps instances from doing the same work.

use std::time::Duration;

use redis::{Value, cmd};

use super::records::RECORDS;
use crate::clock::Instant;
use crate::log;
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{UniqueLock, queue_of_batch};
use crate::runner::settings::Queue;
use crate::runner::store::connection::BoundedConnection;
use crate::runner::store::dispatch::{LOCK_RULES, LockRequest};
use crate::runner::store::ended::ENDED;
use crate::runner::store::keys::unique_lock;
use crate::runner::store::queue::QueueStore;
use crate::runner::store::reply::{bytes, list, malformed, text, texts, unsigned};
use crate::runner::store::scripts::Script;

const READ_OUTBOX: Script = Script(&[
    RECORDS,
    "local outbox = {key = KEYS[#KEYS - 2]}\n",
    include_str!("../scripts/workflow/read_outbox.lua"),
]);
const DELIVER: Script = Script(&[ENDED, LOCK_RULES, include_str!("../scripts/workflow/deliver.lua")]);

struct OutboxMessage {
    number: u64,
    queue: String,
    is_task: bool,
    /// The lock that a unique task needs, and for how long.
    lock: Option<(UniqueLock, Duration)>,
    packed: Vec<u8>,
}

impl OutboxMessage {
    fn parse(value: Value) -> Option<Self> {
        let [number, kind, target, lock, packed] = <[Value; 5]>::try_from(list(value)?).ok()?;
        let (kind, target) = (text(&kind)?, text(&target)?);
        let queue =
            if kind == "count" { queue_of_batch(target).unwrap_or_default() } else { target.to_owned() };
        let lock = match <[String; 3]>::try_from(texts::<Vec<_>>(lock)) {
            Ok([name, value, ms]) => {
                Some((UniqueLock { name, value }, Duration::from_millis(ms.parse().ok()?)))
            }
            Err(_) => None,
        };
        Some(Self {
            number: unsigned(&number)?,
            queue,
            is_task: kind == "task",
            lock,
            packed: bytes(packed)?,
        })
    }
}

impl QueueStore {
    /// Forwards messages for about this long, unless somebody other than `forwarder` does. Returns whether more wait.
    pub(crate) fn forward(
        &self,
        connection: &mut BoundedConnection,
        forwarder: &str,
        limit: Duration,
    ) -> Result<bool, Error> {
        let (end, mut delivered) = (Instant::now() + limit, 0);
        loop {
            let messages = self.read_outbox(connection, forwarder, delivered);
            let messages =
                messages.map_err(|error| Error::call(format!("read {:?}", self.keys.outbox()), error))?;
            if messages.is_empty() || (delivered > 0 && Instant::now() >= end) {
                return Ok(!messages.is_empty());
            }
            for run in messages.chunk_by(|a, b| a.queue == b.queue && a.lock.is_none() && b.lock.is_none()) {
                let (from, to) = (&*self.name, &run[0].queue);
                match self.sibling(&Queue::named(to)) {
                    Ok(target) => target.receive(connection, self, run).map_err(|error| {
                        Error::call(
                            format!("forward follow-ups and batch counts from queue {from:?} to {to:?}"),
                            error,
                        )
                    })?,
                    // Clients check the names, so another program has written this one.
                    Err(error) => log::warn!("a task in queue {from:?} named an invalid batch: {error}"),
                }
                delivered = run[run.len() - 1].number;
                if Instant::now() >= end {
                    break;
                }
            }
        }
    }

    /// Forwards what a client's call has left in the outbox, since the queue may have no instance to do it.
    pub(in crate::runner::store) fn forward_for_client(&self, connection: &mut BoundedConnection) {
        let key = self.keys.outbox();
        if matches!(connection.send(&key, cmd("EXISTS").arg(&key)), Ok(Value::Int(1)))
            && let Err(error) = self.forward(connection, "client", connection.call_limit())
        {
            log::warn!("{error}; an instance that serves queue {:?} will try again", self.name);
        }
    }

    fn read_outbox(
        &self,
        connection: &mut BoundedConnection,
        forwarder: &str,
        delivered: u64,
    ) -> Result<Vec<OutboxMessage>, CallError> {
        let mut eval = self.keys.eval_ending(READ_OUTBOX, &[]);
        let reply = connection.send(&self.keys.stream, eval.arg(forwarder).arg(delivered))?;
        list(reply).and_then(|all| all.into_iter().map(OutboxMessage::parse).collect()).ok_or_else(malformed)
    }

    /// Applies messages from another queue. A unique task comes alone.
    fn receive(
        &self,
        connection: &mut BoundedConnection,
        source: &Self,
        messages: &[OutboxMessage],
    ) -> Result<(), CallError> {
        let (keys, limit) = (&self.keys, connection.call_limit());
        let Some((lock, lasts)) = &messages[0].lock else {
            return self.deliver(connection, source, messages, "").map(drop);
        };
        let keys = keys.lock_keys(&lock.name, lock.scope());
        let request = LockRequest { keys, value: &lock.value, lasts: *lasts, ignores_maxmemory: true };
        let Some(taken) = request.take(connection, limit)? else {
            log::debug!("a follow-up is dropped: another task with the lock {:?} has not ended", lock.name);
            return self.deliver(connection, source, messages, "duplicate").map(drop);
        };
        if !self.deliver(connection, source, messages, &unique_lock(&taken.lock.name))? && taken.was_free {
            // The task was delivered before, and has ended since.
            request.release(connection, limit)?;
        }
        Ok(())
    }

    /// Returns whether any message was new.
    fn deliver(
        &self,
        connection: &mut BoundedConnection,
        source: &Self,
        messages: &[OutboxMessage],
        lock: &str,
    ) -> Result<bool, CallError> {
        let mut eval = self.keys.eval_ending(DELIVER, &[]);
        eval.arg(&*source.name).arg(self.keys.cancel_channel()).arg(lock);
        messages.iter().for_each(|message| _ = eval.arg(&message.packed));
        let is_new = connection.send(&self.keys.stream, &eval)? == Value::Int(1);
        if source.name != self.name && messages.iter().any(|message| message.is_task) {
            // So that the queue is listed even if no runner serves it.
            self.register(connection, connection.call_limit()).ok();
        }
        Ok(is_new)
    }
}
