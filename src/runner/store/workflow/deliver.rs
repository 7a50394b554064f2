//! Delivering the messages of an outbox to their target queue.
//!
//! A message is a follow-up task, a *count* of a batch's members that have ended, or news of a cancellation.
//! The target ignores a message that it has received before, so a delivery is safe to repeat.
//!
//! An *outbox* holds what a script of the source queue could not write itself. A *unique* task has to take a lock before it
//! is enqueued. A queue's runners *register* its options in Redis, such as which tasks' results are kept.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use redis::{Value, cmd};

use super::message::{Delivery, Locking, OutboxMessage};
use super::outbox::OutboxStore;
use crate::base::{log, millis};
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::settings::Queue;
use crate::runner::store::keys::unique_lock;
use crate::runner::store::locks::LockRequest;
use crate::runner::store::reply::{list, text};
use crate::runner::store::settle::command::eval_ending;
use crate::runner::store::{QueueStore, Script, Session, script};

const DELIVER: Script = script!("workflow/deliver");

/// For how long after a cancellation a batch's unique follow-up waits for its lock.
const WAIT_FOR_LOCK: Duration = Duration::from_secs(10);

impl OutboxStore<'_> {
    /// Chooses how these messages get their locks. The script cannot take them on a cluster, where they are in other slots. Nor
    /// can it let a batch's member wait for a lock that is about to be released.
    pub(super) fn prepare_locking(&mut self, messages: &[OutboxMessage]) -> Locking {
        let source = self.session.store;
        if source.keys.is_cluster {
            return Locking::OneByOne;
        }

        let unique_members = messages.iter().filter(|it| it.lock.is_some() && !it.batch.is_empty());
        let last_by_target = HashMap::<_, _>::from_iter(unique_members.map(|it| (&it.queue, it)));
        for (name, last) in last_by_target {
            let Ok(target) = source.sibling(&Queue::named(name)) else { continue };
            let mut recipient = Recipient { session: self.session.for_queue(&target), source };
            let limit = recipient.session.call_limit();
            // If a call fails here, the deliveries meet that error again wherever it matters.
            let are_holders_live = recipient.cancelled_just_before(last).is_ok_and(|ids| ids.is_empty())
                && recipient.session.locks().release_ended(limit).is_ok_and(|has_more| !has_more);
            if !are_holders_live {
                return Locking::OneByOne;
            }
        }
        Locking::InScript
    }

    /// Delivers one or more messages with the same target queue. `targets` caches each target with the options that its
    /// runners have registered. Messages for an invalid queue name are dropped.
    pub(super) fn deliver(
        &mut self,
        messages: &[OutboxMessage],
        locking: Locking,
        targets: &mut HashMap<String, QueueStore>,
    ) -> Result<Delivery, Error> {
        let source = self.session.store;
        let from = &*source.name;
        let to = &messages[0].queue;
        // The target queue with default options, which serves until its registered ones are known.
        let Ok(with_defaults) = source.sibling(&Queue::named(to)) else {
            // A batch's id contains its queue's name. Clients check the names, so another program has written this one.
            log::warn!("a task in queue {from:?} named the invalid batch {:?}", messages[0].batch);
            return Ok(Delivery::Done);
        };

        // Delivering a task or a cancellation can end a task, whose result may have to be kept. Only the registered options
        // tell that. A count does not depend on them.
        let needs_options = !messages.iter().all(OutboxMessage::is_count);
        if needs_options && !targets.contains_key(to) {
            let limit = self.session.call_limit();
            let mut session = self.session.for_queue(&with_defaults);
            if from != to && messages.iter().any(OutboxMessage::is_task) {
                // Register the queue before it gets tasks, so that a cancellation finds it even if no runner serves it.
                session.registry().register(limit).ok();
            }
            targets.insert(to.clone(), session.registry().with_registered_options()?);
        }

        let target = self.session.for_queue(targets.get(to).unwrap_or(&with_defaults));
        let action = || format!("forward follow-ups and batch counts from queue {from:?} to {to:?}");
        Recipient { session: target, source }
            .receive(messages, locking)
            .map_err(|error| Error::call(action(), error))
    }
}

/// A queue that receives the messages of another queue's outbox, or of its own.
struct Recipient<'a> {
    session: Session<'a>,
    source: &'a QueueStore,
}

/// What became of the lock of a delivered task.
enum LockOutcome {
    /// No message is a unique task.
    NotNeeded,
    /// The script takes the locks, and gets both keys of each.
    LeftToScript(Vec<String>),
    /// The task holds the lock with this key.
    Taken(String),
    /// The task is a duplicate, so the script ends it instead of enqueueing it.
    HeldByOther,
}

impl LockOutcome {
    /// The argument for `deliver.lua`.
    fn as_arg(&self) -> &str {
        match self {
            Self::NotNeeded => "",
            Self::LeftToScript(_) => "take",
            Self::Taken(key) => key.as_str(),
            Self::HeldByOther => "duplicate",
        }
    }
}

impl Recipient<'_> {
    /// Applies messages to this queue. A unique task takes its lock first. If another task holds that, it
    /// is dropped, except that a batch's member waits while the holder may be a task that was just cancelled.
    fn receive(&mut self, messages: &[OutboxMessage], locking: Locking) -> Result<Delivery, CallError> {
        if locking == Locking::InScript && messages.iter().any(|message| message.lock.is_some()) {
            let locks = messages.iter().filter_map(|message| message.lock.as_ref());
            let keys =
                locks.flat_map(|(lock, _)| self.session.keys.lock_keys(&lock.name, lock.scope())).collect();
            let duplicates = self.apply(messages, &LockOutcome::LeftToScript(keys))?;
            for name in list(duplicates).unwrap_or_default() {
                log_duplicate(text(&name).unwrap_or_default());
            }
            return Ok(Delivery::Done);
        }

        let first = &messages[0];
        let Some((lock, lasts)) = &first.lock else {
            self.apply(messages, &LockOutcome::NotNeeded)?;
            return Ok(Delivery::Done);
        };

        let limit = self.session.call_limit();
        let request = LockRequest::for_stored_task(self.session.keys, lock, *lasts);
        let mut taken = self.session.locks().take(&request, limit)?;
        let is_batch_member = !first.batch.is_empty();
        if taken.is_none() && is_batch_member {
            // Its batch may replace a cancelled one, whose tasks are still being ended and will soon release their locks.
            if self.cancelled_just_before(first)?.iter().any(|id| *id != first.batch) {
                return Ok(Delivery::WaitsForLock);
            }
            // The holder may have ended already, with the release of its lock still to come. Do those releases and retry.
            self.session.locks().release_ended(limit).ok();
            taken = self.session.locks().take(&request, limit)?;
        }

        let Some(taken) = taken else {
            log_duplicate(&lock.name);
            self.apply(messages, &LockOutcome::HeldByOther)?;
            return Ok(Delivery::Done);
        };
        let is_new =
            self.apply(messages, &LockOutcome::Taken(unique_lock(&taken.lock.name)))? == Value::Int(1);
        if !is_new && taken.was_free {
            // The task was delivered before, and has ended since. Nobody else would release the lock that this repeat took.
            self.session.locks().undo_take(&request, limit)?;
        }
        Ok(Delivery::Done)
    }

    /// This queue's unfinished tasks and batches that were cancelled before the message was written, and less than
    /// [`WAIT_FOR_LOCK`] ago.
    fn cancelled_just_before(&mut self, message: &OutboxMessage) -> Result<Vec<String>, CallError> {
        let key = self.session.keys.cancelled();
        let earliest_ms = self.session.server_millis()?.saturating_sub(millis(WAIT_FOR_LOCK));
        // A message's number is about the Unix µs at which it was written. The set's scores are cancellation times in ms.
        let written_ms = message.number / 1000;

        let mut range = cmd("ZRANGE");
        range.arg(&key).arg(earliest_ms).arg(written_ms).arg("BYSCORE");
        self.session.query(&key, &range)
    }

    /// Runs the script, and returns its reply.
    fn apply(&mut self, messages: &[OutboxMessage], lock: &LockOutcome) -> Result<Value, CallError> {
        let Session { store, keys, .. } = self.session;
        let cancelled = self.cancelled_at_source(messages)?;

        let lock_keys = match lock {
            LockOutcome::LeftToScript(keys) => Vec::from_iter(keys.iter().map(String::as_str)),
            _ => Vec::new(),
        };
        let mut eval = eval_ending(store, DELIVER, &lock_keys);
        eval.arg(&*self.source.name).arg(keys.cancel_channel()).arg(lock.as_arg()).arg(cancelled.join(" "));
        for message in messages {
            eval.arg(&message.packed);
        }
        self.session.send(&keys.stream, &eval)
    }

    /// The batches of these messages that the source knows to be cancelled. This queue may not have heard of that yet.
    fn cancelled_at_source(&mut self, messages: &[OutboxMessage]) -> Result<Vec<String>, CallError> {
        let has_members = messages.iter().any(|message| message.is_task() && !message.batch.is_empty());
        if !has_members || self.source.name == self.session.store.name {
            return Ok(Vec::new());
        }

        let key = self.source.keys.cancelled();
        let mut cancelled: Vec<String> = self.session.query(&key, cmd("ZRANGE").arg(&key).arg(0).arg(-1))?;
        let batches = HashSet::<&String>::from_iter(messages.iter().map(|message| &message.batch));
        cancelled.retain(|id| batches.contains(id));
        Ok(cancelled)
    }
}

fn log_duplicate(lock: &str) {
    log::debug!("a follow-up is dropped: another task with the lock {lock:?} has not ended");
}
