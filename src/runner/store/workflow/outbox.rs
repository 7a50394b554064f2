//! Forwarding what a script could not write itself, because it needs the keys of another queue or a unique lock.
//!
//! The script leaves numbered messages in its queue's outbox. Each target gets its messages in order, and remembers the
//! last number that it has received from each source. So anybody can repeat a delivery without effect. A short lease
//! keeps instances from doing the same work.

use std::cell::OnceCell;
use std::collections::HashSet;
use std::time::Duration;

use redis::{Value, cmd};

use crate::clock::Instant;
use crate::log;
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{UniqueLock, queue_of_batch};
use crate::runner::settings::Queue;
use crate::runner::store::keys::unique_lock;
use crate::runner::store::locks::LockRequest;
use crate::runner::store::reply::{decode, list, malformed};
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const READ_OUTBOX: Script = script!("workflow/read_outbox");
const DELIVER: Script = script!("workflow/deliver");

/// How long a target is skipped after it has failed.
const SKIP_FOR: Duration = Duration::from_secs(4);

/// One party that forwards an outbox.
pub(crate) struct Forwarder {
    id: u64,
    pass: OutboxPass,
    /// Where the previous pass ended. This one does not start over before it has got as far.
    previous_end: u64,
}

#[derive(Default)]
struct OutboxPass {
    /// The number of the last message that was delivered or skipped.
    position: u64,
    /// The targets with a skipped message, which later ones must not overtake.
    skipped_queues: HashSet<String>,
    /// The batches with a skipped count. Their follow-ups wait, or a batch could finish early.
    skipped_batches: HashSet<String>,
    retry_at: Option<Instant>,
    registered: HashSet<String>,
}

impl Default for Forwarder {
    fn default() -> Self {
        Self { id: rand::random(), pass: OutboxPass::default(), previous_end: 0 }
    }
}

impl OutboxPass {
    fn must_skip(&self, message: &OutboxMessage) -> bool {
        self.skipped_queues.contains(&message.queue) || self.skipped_batches.contains(&message.batch)
    }

    fn skip(&mut self, messages: &[OutboxMessage]) {
        self.skipped_queues.insert(messages[0].queue.clone());
        let counts = messages.iter().filter(|message| !message.is_task && !message.batch.is_empty());
        self.skipped_batches.extend(counts.map(|count| count.batch.clone()));
    }
}

struct OutboxMessage {
    number: u64,
    queue: String,
    is_task: bool,
    /// The batch of a count or a task, or empty.
    batch: String,
    /// The lock that a unique task needs, and for how long.
    lock: Option<(UniqueLock, Duration)>,
    packed: Vec<u8>,
}

impl OutboxMessage {
    fn parse(value: Value) -> Option<Self> {
        let (number, kind, target, lock, batch, packed): (_, String, String, Value, _, _) =
            decode(value).ok()?;
        let queue = if kind == "count" { queue_of_batch(&target).unwrap_or_default() } else { target };
        let lock = decode(lock)
            .ok()
            .map(|(name, value, ms)| (UniqueLock { name, value }, Duration::from_millis(ms)));
        Some(Self { number, queue, is_task: kind == "task", batch, lock, packed })
    }
}

impl QueueStore {
    /// Forwards messages for about this long, unless somebody else does. Returns whether more wait. A target's error goes
    /// to `report`, and that target is skipped for a while.
    pub(crate) fn forward(
        &self,
        connection: &mut BoundedConnection,
        forwarder: &mut Forwarder,
        limit: Duration,
        report: impl Fn(Error),
    ) -> Result<bool, Error> {
        let (now, mut delivered, mut is_late) = (Instant::now(), Vec::new(), false);
        if forwarder
            .pass
            .retry_at
            .is_none_or(|at| at <= now && forwarder.pass.position >= forwarder.previous_end)
        {
            forwarder.previous_end = std::mem::take(&mut forwarder.pass).position;
        }
        loop {
            let messages = self.read_outbox(connection, forwarder, &std::mem::take(&mut delivered));
            let messages =
                messages.map_err(|error| Error::call(format!("read {:?}", self.keys.outbox()), error))?;
            if messages.is_empty() {
                forwarder.previous_end = 0;
                return Ok(false);
            }
            if is_late {
                return Ok(true);
            }
            let pass = &mut forwarder.pass;
            for run in messages.chunk_by(|a, b| a.queue == b.queue && a.lock.is_none() && b.lock.is_none()) {
                if run.iter().any(|message| pass.must_skip(message)) {
                    pass.skip(run);
                } else if let Err(error) = self.forward_run(connection, run, &mut pass.registered) {
                    pass.skip(run);
                    pass.retry_at = Some(Instant::now() + SKIP_FOR);
                    report(error);
                } else {
                    delivered.extend(run.iter().map(|message| message.number));
                }
                (pass.position, is_late) = (run[run.len() - 1].number, now.elapsed() >= limit);
                if is_late {
                    break;
                }
            }
        }
    }

    /// Delivers messages with the same target.
    fn forward_run(
        &self,
        connection: &mut BoundedConnection,
        run: &[OutboxMessage],
        registered: &mut HashSet<String>,
    ) -> Result<(), Error> {
        let (from, to) = (&*self.name, &run[0].queue);
        let Ok(target) = self.sibling(&Queue::named(to)) else {
            // Clients check the names, so another program has written this one.
            log::warn!("a task in queue {from:?} named the invalid batch {:?}", run[0].batch);
            return Ok(());
        };
        let action = || format!("forward follow-ups and batch counts from queue {from:?} to {to:?}");
        target.receive(connection, self, run).map_err(|error| Error::call(action(), error))?;
        if from != to && run.iter().any(|message| message.is_task) && registered.insert(to.clone()) {
            // So that the queue is listed even if no runner serves it.
            target.register(connection, connection.call_limit()).ok();
        }
        Ok(())
    }

    pub(crate) fn has_outbox(&self, connection: &mut BoundedConnection) -> Result<bool, Error> {
        self.is_nonzero(connection, "EXISTS", &[self.keys.outbox()])
    }

    /// Forwards messages, or waits for whoever does, for as long as the outbox shrinks.
    pub(crate) fn drain_outbox(&self, connection: &mut BoundedConnection) -> Result<(), Error> {
        let (key, mut forwarder, failed) = (self.keys.outbox(), Forwarder::default(), OnceCell::new());
        let (mut least, mut shrank_at) = (u64::MAX, Instant::now());
        while shrank_at.elapsed() < SKIP_FOR && failed.get().is_none() {
            let count = connection.query(&key, cmd("ZCARD").arg(&key));
            match count.map_err(|error| Error::call(format!("read {key:?}"), error))? {
                0 => break,
                count if count < least => (least, shrank_at) = (count, Instant::now()),
                _ => std::thread::sleep(Duration::from_millis(20)),
            }
            self.forward(connection, &mut forwarder, connection.call_limit(), |error| _ = failed.set(error))?;
        }
        failed.into_inner().map_or(Ok(()), Err)
    }

    fn read_outbox(
        &self,
        connection: &mut BoundedConnection,
        forwarder: &Forwarder,
        delivered: &[u64],
    ) -> Result<Vec<OutboxMessage>, CallError> {
        let mut eval = self.keys.eval_records(READ_OUTBOX, Some(&self.keys.outbox()));
        let reply = connection
            .send(&self.keys.stream, eval.arg(forwarder.id).arg(forwarder.pass.position).arg(delivered))?;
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
        let mut eval = self.eval_ending(DELIVER, &[]);
        eval.arg(&*source.name).arg(self.keys.cancel_channel()).arg(lock);
        messages.iter().for_each(|message| _ = eval.arg(&message.packed));
        Ok(connection.send(&self.keys.stream, &eval)? == Value::Int(1))
    }
}
