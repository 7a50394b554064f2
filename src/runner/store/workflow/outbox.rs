//! Forwarding what a script could not write itself, because it needs the keys of another queue or a unique lock.
//!
//! The script leaves numbered messages in its queue's outbox. Each target gets its messages in order, and remembers the
//! last number that it has received from each source. So anybody can repeat a delivery without effect. A short lease
//! keeps instances from doing the same work.
//!
//! A message is a follow-up task, a *count* of a batch's members that have ended, or news of a cancellation.
//!
//! An instance that serves the source queue forwards the messages, or else the leader. If it dies, another continues within
//! about 5 s.
//!
//! All targets get their messages in the same round trip, as far as [`order`](super::order) allows.
//!
//! If Redis refuses a message for one target, those for other queues go ahead, with two exceptions:
//!
//! - If a batch's final task is in the refusing queue, that batch's follow-ups wait too. Otherwise the batch could finish
//!   early.
//! - Each queue receives its messages in order. So while such a follow-up waits, later messages for the same queue wait
//!   behind it.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::time::Duration;

use redis::cmd;

use super::message::{Delivery, Locking, OutboxMessage};
use super::order::{SkippedMessages, next_round};
use crate::base::{Instant, random};
use crate::redis::Generation;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::store::connection::on_one_server;
use crate::runner::store::reply::{list, malformed};
use crate::runner::store::{QueueStore, Script, Session, script};

const READ_OUTBOX: Script = script!("workflow/read_outbox");

/// How long a target is skipped after it has failed. A drain gives up if the outbox does not shrink for as long.
const SKIP_FOR: Duration = Duration::from_secs(4);
/// How often a follow-up that waits for its lock tries again.
const TRY_LOCK_EVERY: Duration = Duration::from_millis(250);
/// How often a caller that waits for another forwarder checks the outbox.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// One party that forwards an outbox.
pub(crate) struct Forwarder {
    /// Identifies it as the holder of the lease.
    id: u64,
    pass: OutboxPass,
    /// Where the previous pass ended. This one does not start over before it has got as far.
    previous_end: u64,
    /// It has given up its lease, and must not take it again.
    has_left: bool,
    /// The generation of the connections in which the pass began. A new one may lead to another primary.
    generation: Generation,
}

/// One walk through an outbox, from its oldest message on.
#[derive(Default)]
struct OutboxPass {
    /// The number of the last message that was delivered or skipped.
    position: u64,
    skipped: SkippedMessages,
    /// When to try the skipped messages again.
    retry_at: Option<Instant>,
    /// The target queues by name, with the options that their runners have registered.
    targets: HashMap<String, QueueStore>,
}

impl Default for Forwarder {
    fn default() -> Self {
        Self { id: random(), pass: OutboxPass::default(), previous_end: 0, has_left: false, generation: 0 }
    }
}

impl Forwarder {
    /// Begins a new pass, unless the current one has skipped messages. That one goes on until their retry is due and it has
    /// got as far as the previous pass, or the retries could keep later messages from ever being reached.
    fn start_over_if_due(&mut self, now: Instant) {
        let has_caught_up = self.pass.position >= self.previous_end;
        if self.pass.retry_at.is_none_or(|at| at <= now && has_caught_up) {
            self.previous_end = self.pass.position;
            self.pass = OutboxPass::default();
        }
    }
}

impl OutboxPass {
    /// Skips these messages, and keeps the next pass from beginning before the `pause` is over.
    fn skip_for(&mut self, messages: &[&OutboxMessage], pause: Duration) {
        for message in messages {
            self.skipped.add(message);
        }
        self.retry_at = self.retry_at.max(Some(Instant::now() + pause));
    }
}

/// The messages that a queue has for other queues, and its own follow-ups that need a lock.
pub(crate) struct OutboxStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl OutboxStore<'_> {
    pub(crate) fn has_messages(&mut self) -> Result<bool, Error> {
        self.session.any_exists(&[self.session.keys.outbox()])
    }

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

        let store = self.session.store;
        let end = Instant::now() + limit;
        // After a failover, the new primary may use the same numbers for other messages. So messages are read and deleted
        // on one server, and a position from another server is void.
        // The generation changes when the connection may lead to another primary. The closure may then run again.
        on_one_server(self.session.connection, &store.keys.stream, |connection, generation| {
            if forwarder.generation != generation {
                forwarder.generation = generation;
                forwarder.pass.position = 0;
            }
            store.session(connection).outbox().forward_until(forwarder, end, &report)
        })
    }

    /// Like [`forward`](Self::forward), for a party that will not come back. Others can continue at once.
    pub(crate) fn forward_and_leave(
        &mut self,
        forwarder: &mut Forwarder,
        limit: Duration,
        report: impl Fn(Error),
    ) -> Result<(), Error> {
        let has_more = self.forward(forwarder, limit, report)?;
        if has_more {
            // A read that finds nothing gives up the lease, so read past the last message.
            forwarder.pass.position = u64::MAX;
            forwarder.has_left = true;
            self.read_next(forwarder, &[])?;
        }
        Ok(())
    }

    /// Forwards messages, or waits for whoever does, until the outbox is empty. Fails if it stops shrinking, or a
    /// target fails.
    pub(crate) fn drain(&mut self) -> Result<(), Error> {
        let key = self.session.keys.outbox();
        let mut forwarder = Forwarder::default();
        let mut lowest_count = u64::MAX;
        let mut shrank_at = Instant::now();

        loop {
            let count: u64 = self
                .session
                .query(&key, cmd("ZCARD").arg(&key))
                .map_err(|error| Error::call(format!("read {key:?}"), error))?;
            if count == 0 {
                return Ok(());
            }
            if count < lowest_count {
                lowest_count = count;
                shrank_at = Instant::now();
            } else if !self.session.connection.pause_before(CHECK_EVERY, shrank_at + SKIP_FOR) {
                // The pause was refused: the outbox has not shrunk for `SKIP_FOR`, or the connection is stopping.
                return Err(Error::new(
                    ErrorKind::Transient,
                    format!("{count} messages stay in {key:?}; try again"),
                ));
            }

            // `forward` only reports a target's failure, and carries on. Here the first such failure ends the drain.
            let first_error = OnceCell::new();
            let keep_first = |error| {
                first_error.get_or_init(|| error);
            };
            self.forward(&mut forwarder, self.session.call_limit(), keep_first)?;
            if let Some(error) = first_error.into_inner() {
                return Err(error);
            }
        }
    }

    /// Reads and delivers messages in turns, until none is left to read or `end` has passed. Returns whether more wait.
    fn forward_until(
        &mut self,
        forwarder: &mut Forwarder,
        end: Instant,
        report: impl Fn(Error),
    ) -> Result<bool, Error> {
        forwarder.start_over_if_due(Instant::now());

        // The numbers of the messages that were delivered since the last read. The next read deletes them.
        let mut delivered = Vec::new();
        let mut is_late = false;
        loop {
            // This comes even after the time is up, since it deletes the messages that were delivered.
            let messages = self.read_next(forwarder, &delivered)?;
            if messages.is_empty() {
                // The outbox ends here, or somebody else has the lease. This pass can get no further, so `start_over_if_due`
                // must not wait for it to reach `previous_end`.
                forwarder.previous_end = 0;
                return Ok(false);
            }
            if is_late {
                return Ok(true);
            }

            delivered = self.deliver_until(&messages, &mut forwarder.pass, end, &report)?;
            is_late = Instant::now() >= end;
        }
    }

    /// Delivers or skips messages until a round ends after `end`. Returns the numbers of those that were delivered.
    fn deliver_until(
        &mut self,
        messages: &[OutboxMessage],
        pass: &mut OutboxPass,
        end: Instant,
        report: impl Fn(Error),
    ) -> Result<Vec<u64>, Error> {
        let locking = self.prepare_locking(messages);
        let mut left = Vec::from_iter(messages);
        let mut delivered = Vec::new();
        let mut is_late = false;
        loop {
            pass.skipped.remove_blocked(&mut left);
            if left.is_empty() || is_late {
                break;
            }

            let runs = next_round(&mut left, locking);
            let deliveries = self.deliver(&runs, locking, &mut pass.targets);
            for (run, delivery) in runs.iter().zip(deliveries) {
                let count = self.conclude(run, delivery, locking, pass, &report)?;
                delivered.extend(run[..count].iter().map(|message| message.number));
            }
            is_late = Instant::now() >= end;
        }

        // The messages that are left have to be read again.
        pass.position = left.first().map_or(messages[messages.len() - 1].number, |first| first.number - 1);
        Ok(delivered)
    }

    /// Returns how many of a run's first messages were delivered, and notes in `pass` that the others are skipped.
    /// Fails only if the outbox may be on another server by now; other errors go to `report`.
    fn conclude(
        &mut self,
        run: &[&OutboxMessage],
        delivery: Result<Delivery, Error>,
        locking: Locking,
        pass: &mut OutboxPass,
        report: &impl Fn(Error),
    ) -> Result<usize, Error> {
        let shares_locks = run.len() > 1 && run.iter().any(|message| message.lock.is_some());
        match delivery {
            Ok(Delivery::Done) => return Ok(run.len()),
            Ok(Delivery::WaitsForLock) => pass.skip_for(run, TRY_LOCK_EVERY),
            Err(error) if self.session.connection.is_outdated() => return Err(error),
            // An ACL that denies one lock's key refuses the whole call. The messages before that one can still go.
            Err(error) if shares_locks && !error.may_pass() => {
                for (count, &single) in run.iter().enumerate() {
                    let delivery = self.deliver(&[vec![single]], locking, &mut pass.targets).swap_remove(0);
                    if self.conclude(&[single], delivery, locking, pass, report)? == 0 {
                        // The others are tasks for the same queue, and so wait behind this one.
                        return Ok(count);
                    }
                }
                return Ok(run.len());
            }
            Err(error) => {
                pass.skip_for(run, SKIP_FOR);
                report(error);
            }
        }
        Ok(0)
    }

    /// Deletes the messages with the `delivered` numbers, and reads those after the forwarder's position. It finds none
    /// while somebody else has the lease.
    fn read_next(&mut self, forwarder: &Forwarder, delivered: &[u64]) -> Result<Vec<OutboxMessage>, Error> {
        let keys = self.session.keys;
        let key = keys.outbox();
        let mut eval = keys.eval_records(READ_OUTBOX, Some(&key));
        eval.arg(forwarder.id).arg(forwarder.pass.position).arg(delivered);

        let failed = |error| Error::call(format!("read {key:?}"), error);
        let reply = self.session.send(&keys.stream, &eval).map_err(failed)?;
        let messages = list(reply).and_then(|values| values.into_iter().map(OutboxMessage::parse).collect());
        messages.ok_or_else(|| failed(malformed()))
    }
}
