//! Forwarding what a script could not write itself, because it needs the keys of another queue or a unique lock.
//!
//! The script leaves numbered messages in its queue's outbox. Each target gets its messages in order, and remembers the
//! last number that it has received from each source. So anybody can repeat a delivery without effect. A short lease
//! keeps instances from doing the same work.

use std::cell::OnceCell;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

use redis::{Value, cmd};

use crate::base::{Instant, log, millis};
use crate::redis::{CallError, Generation};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{UniqueLock, queue_of_batch};
use crate::runner::settings::Queue;
use crate::runner::store::connection::on_one_server;
use crate::runner::store::keys::unique_lock;
use crate::runner::store::reply::{decode, list, malformed};
use crate::runner::store::{BoundedConnection, QueueStore, Script, Session, script};

const READ_OUTBOX: Script = script!("workflow/read_outbox");
const DELIVER: Script = script!("workflow/deliver");

/// How long a target is skipped after it has failed.
const SKIP_FOR: Duration = Duration::from_secs(4);

/// For how long after a cancellation a batch's unique follow-up waits for its lock, and how often it tries.
const WAIT_FOR_LOCK: Duration = Duration::from_secs(10);
const TRY_LOCK_EVERY: Duration = Duration::from_millis(250);

/// One party that forwards an outbox.
pub(crate) struct Forwarder {
    id: u64,
    pass: OutboxPass,
    /// Where the previous pass ended. This one does not start over before it has got as far.
    previous_end: u64,
    /// It has given up its lease, and must not take it again.
    has_left: bool,
    /// The generation of the connections in which the pass began.
    generation: Generation,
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
    targets: HashMap<String, QueueStore>,
}

impl Default for Forwarder {
    fn default() -> Self {
        Self {
            id: rand::random(),
            pass: OutboxPass::default(),
            previous_end: 0,
            has_left: false,
            generation: 0,
        }
    }
}

impl OutboxPass {
    fn must_skip(&self, message: &OutboxMessage) -> bool {
        self.skipped_queues.contains(&message.queue) || self.skipped_batches.contains(&message.batch)
    }

    fn skip_for(&mut self, messages: &[OutboxMessage], pause: Duration) {
        self.skip(messages);
        self.retry_at = self.retry_at.max(Some(Instant::now() + pause));
    }

    fn skip(&mut self, messages: &[OutboxMessage]) {
        self.skipped_queues.insert(messages[0].queue.clone());
        let counts = messages.iter().filter(|message| !message.is_task() && !message.batch.is_empty());
        self.skipped_batches.extend(counts.map(|count| count.batch.clone()));
    }
}

struct OutboxMessage {
    number: u64,
    queue: String,
    kind: String,
    /// The batch of a count or a task, or empty.
    batch: String,
    /// The lock that a unique task needs, and for how long.
    lock: Option<(UniqueLock, Duration)>,
    packed: Vec<u8>,
}

impl OutboxMessage {
    fn is_task(&self) -> bool {
        self.kind == "task"
    }

    fn parse(value: Value) -> Option<Self> {
        let (number, kind, target, lock, batch, packed): (_, String, String, Value, _, _) =
            decode(value).ok()?;
        let queue = if kind == "count" { queue_of_batch(&target).unwrap_or_default() } else { target };
        let lock = decode(lock)
            .ok()
            .map(|(name, value, ms)| (UniqueLock { name, value }, Duration::from_millis(ms)));
        Some(Self { number, queue, kind, batch, lock, packed })
    }
}

/// The messages that a queue has for other queues.
pub(crate) struct OutboxStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl OutboxStore<'_> {
    /// Forwards messages for about this long, unless somebody else does. Returns whether more wait. A target's error goes
    /// to `report`, and that target is skipped for a while.
    pub(crate) fn forward(
        &mut self,
        forwarder: &mut Forwarder,
        limit: Duration,
        report: impl Fn(Error),
    ) -> Result<bool, Error> {
        if forwarder.has_left {
            return Ok(false);
        }
        let began = Instant::now();
        // What one primary has sent, another must not receive or delete: it may send something else under the same number.
        let store = self.session.store;
        on_one_server(self.session.connection, &store.keys.stream, |connection, generation| {
            if std::mem::replace(&mut forwarder.generation, generation) != generation {
                forwarder.pass.position = 0;
            }
            store.session(connection).outbox().forward_pass(forwarder, began + limit, &report)
        })
    }

    fn forward_pass(
        &mut self,
        forwarder: &mut Forwarder,
        end: Instant,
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
            let messages = self.read(forwarder, &std::mem::take(&mut delivered))?;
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
                } else {
                    match self.forward_run(run, &mut pass.targets) {
                        Ok(true) => delivered.extend(run.iter().map(|message| message.number)),
                        Ok(false) => pass.skip_for(run, TRY_LOCK_EVERY),
                        Err(error) if self.session.connection.is_outdated() => return Err(error),
                        Err(error) => {
                            pass.skip_for(run, SKIP_FOR);
                            report(error);
                        }
                    }
                }
                (pass.position, is_late) = (run[run.len() - 1].number, Instant::now() >= end);
                if is_late {
                    break;
                }
            }
        }
    }

    /// Like [`forward`](Self::forward), for a party that will not come back. Others can continue at once.
    pub(crate) fn forward_and_leave(
        &mut self,
        forwarder: &mut Forwarder,
        limit: Duration,
        report: impl Fn(Error),
    ) -> Result<(), Error> {
        if self.forward(forwarder, limit, report)? {
            // A read that finds nothing gives up the lease.
            (forwarder.pass.position, forwarder.has_left) = (u64::MAX, true);
            self.read(forwarder, &[])?;
        }
        Ok(())
    }

    /// Delivers messages with the same target. Returns false if they have to wait.
    fn forward_run(
        &mut self,
        run: &[OutboxMessage],
        targets: &mut HashMap<String, QueueStore>,
    ) -> Result<bool, Error> {
        let (from, to) = (&*self.session.store.name, &run[0].queue);
        let Ok(named) = self.session.store.sibling(&Queue::named(to)) else {
            // Clients check the names, so another program has written this one.
            log::warn!("a task in queue {from:?} named the invalid batch {:?}", run[0].batch);
            return Ok(true);
        };
        if !targets.contains_key(to) && run.iter().any(|message| message.kind != "count") {
            if from != to && run.iter().any(OutboxMessage::is_task) {
                // First, so that a cancellation finds the queue even if no runner serves it.
                let limit = self.session.call_limit();
                self.session.for_queue(&named).registry().register(limit).ok();
            }
            // Its runners know which tasks have results.
            targets.insert(to.clone(), self.session.for_queue(&named).registry().with_registered_options()?);
        }
        let target = targets.get(to).unwrap_or(&named);
        let action = || format!("forward follow-ups and batch counts from queue {from:?} to {to:?}");
        let source = self.session.store;
        self.session
            .for_queue(target)
            .outbox()
            .receive(source, run)
            .map_err(|error| Error::call(action(), error))
    }

    pub(crate) fn has_messages(&mut self) -> Result<bool, Error> {
        self.session.is_nonzero("EXISTS", &[self.session.keys.outbox()])
    }

    /// Forwards messages, or waits for whoever does, for as long as the outbox shrinks.
    pub(crate) fn drain(&mut self) -> Result<(), Error> {
        let (key, mut forwarder, failed) =
            (self.session.keys.outbox(), Forwarder::default(), OnceCell::new());
        let (mut least, mut shrank_at) = (u64::MAX, Instant::now());
        while failed.get().is_none() {
            let count = self.session.query(&key, cmd("ZCARD").arg(&key));
            match count.map_err(|error| Error::call(format!("read {key:?}"), error))? {
                0 => break,
                count if count < least => (least, shrank_at) = (count, Instant::now()),
                _ if self
                    .session
                    .connection
                    .pause_before(Duration::from_millis(20), shrank_at + SKIP_FOR) => {}
                count => {
                    return Err(Error::new(
                        ErrorKind::Transient,
                        format!("{count} messages stay in {key:?}; try again"),
                    ));
                }
            }
            self.forward(&mut forwarder, self.session.call_limit(), |error| _ = failed.set(error))?;
        }
        failed.into_inner().map_or(Ok(()), Err)
    }

    fn read(&mut self, forwarder: &Forwarder, delivered: &[u64]) -> Result<Vec<OutboxMessage>, Error> {
        let key = self.session.keys.outbox();
        let mut eval = self.session.keys.eval_records(READ_OUTBOX, Some(&key));
        let parse = |reply| list(reply)?.into_iter().map(OutboxMessage::parse).collect::<Option<_>>();
        self.session
            .send(
                &self.session.keys.stream,
                eval.arg(forwarder.id).arg(forwarder.pass.position).arg(delivered),
            )
            .and_then(|reply| parse(reply).ok_or_else(malformed))
            .map_err(|error| Error::call(format!("read {key:?}"), error))
    }

    /// Applies messages from another queue. A unique task comes alone. Returns false if it has to wait for its lock.
    fn receive(&mut self, source: &QueueStore, messages: &[OutboxMessage]) -> Result<bool, CallError> {
        let limit = self.session.call_limit();
        let Some((lock, lasts)) = &messages[0].lock else {
            return self.deliver(source, messages, "").map(|_| true);
        };
        let request = self.session.store.lock_request(lock, *lasts);
        let mut taken = request.take(self.session.connection, limit)?;
        if taken.is_none() && !messages[0].batch.is_empty() {
            // Its batch may replace a cancelled one, whose tasks are still being ended.
            if self.has_cancelled_just_before(&messages[0])? {
                return Ok(false);
            }
            self.session.locks().release_ended(limit).ok();
            taken = request.take(self.session.connection, limit)?;
        }
        let Some(taken) = taken else {
            log::debug!("a follow-up is dropped: another task with the lock {:?} has not ended", lock.name);
            return self.deliver(source, messages, "duplicate").map(|_| true);
        };
        if !self.deliver(source, messages, &unique_lock(&taken.lock.name))? && taken.was_free {
            // The task was delivered before, and has ended since.
            request.release(self.session.connection, limit)?;
        }
        Ok(true)
    }

    /// Whether something was cancelled here before this message was written, less than [`WAIT_FOR_LOCK`] ago, and has not ended.
    fn has_cancelled_just_before(&mut self, message: &OutboxMessage) -> Result<bool, CallError> {
        let key = self.session.keys.cancelled();

        let (from, to) =
            (self.session.server_millis()?.saturating_sub(millis(WAIT_FOR_LOCK)), message.number / 1000);
        let ids: Vec<String> =
            self.session.query(&key, cmd("ZRANGE").arg(&key).arg(from).arg(to).arg("BYSCORE"))?;
        Ok(ids.iter().any(|id| *id != message.batch))
    }

    /// Returns whether any message was new.
    fn deliver(
        &mut self,
        source: &QueueStore,
        messages: &[OutboxMessage],
        lock: &str,
    ) -> Result<bool, CallError> {
        let (key, mut cancelled) = (source.keys.cancelled(), Vec::<String>::new());
        if source.name != self.session.store.name
            && messages.iter().any(|message| message.is_task() && !message.batch.is_empty())
        {
            cancelled = self.session.query(&key, cmd("ZRANGE").arg(&key).arg(0).arg(-1))?;
            let batches = HashSet::<&String>::from_iter(messages.iter().map(|message| &message.batch));
            cancelled.retain(|id| batches.contains(id));
        }
        let mut eval = self.session.store.eval_ending(DELIVER, &[]);
        eval.arg(&*source.name).arg(self.session.keys.cancel_channel()).arg(lock).arg(cancelled.join(" "));
        messages.iter().for_each(|message| _ = eval.arg(&message.packed));
        Ok(self.session.send(&self.session.keys.stream, &eval)? == Value::Int(1))
    }
}
