//! Delivering the messages of an outbox to their target queue.
//!
//! A message is a follow-up task, a *count* of a batch's members that have ended, or news of a cancellation.
//! The target ignores a message that it has received before, so a delivery is safe to repeat.
//!
//! An *outbox* holds what a script of the source queue could not write itself. A *unique* task has to take a lock before it
//! is enqueued. A queue's runners *register* its options in Redis, such as which tasks' results are kept.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use redis::{Cmd, Value, cmd};

use super::message::{Delivery, Locking, OutboxMessage};
use super::order::MessageRun;
use super::outbox::OutboxStore;
use crate::base::{log, millis};
use crate::redis::{CallError, Request};
use crate::runner::error::Error;
use crate::runner::model::UniqueLock;
use crate::runner::settings::Queue;
use crate::runner::store::keys::unique_lock;
use crate::runner::store::locks::LockRequest;
use crate::runner::store::settle::command::eval_ending;
use crate::runner::store::{QueueStore, Registry, Script, Session, script};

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
            let mut recipient =
                Recipient { session: self.session.for_queue(&target), source, cancelled: &[] };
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

    /// Delivers the runs of one round, and returns what became of each. `targets` caches each target with the options that its
    /// runners have registered. Messages for an invalid queue name are dropped.
    pub(super) fn deliver(
        &mut self,
        runs: &[MessageRun<'_>],
        locking: Locking,
        targets: &mut HashMap<String, QueueStore>,
    ) -> Vec<Result<Delivery, Error>> {
        let source = self.session.store;
        self.look_up_targets(runs, targets);
        let cancelled = self.cancelled_at_source(runs);

        // Each run's outcome. That of a run in `requests` comes with its reply.
        let mut deliveries = BTreeMap::new();
        let mut requests = Vec::new();
        let mut positions = Vec::new();
        for (position, run) in runs.iter().enumerate() {
            let Ok(with_defaults) = source.sibling(&Queue::named(&run[0].queue)) else {
                // A batch's id contains its queue's name. Clients check the names, so another program has written this one.
                log::warn!("a task in queue {:?} named the invalid batch {:?}", source.name, run[0].batch);
                deliveries.insert(position, Ok(Delivery::Done));
                continue;
            };
            let cancelled = match &cancelled {
                Ok(ids) => ids.as_slice(),
                Err(error) if has_members_for_another_queue(source, run) => {
                    deliveries.insert(position, Err(error.clone()));
                    continue;
                }
                Err(_) => &[],
            };

            let target = targets.get(&run[0].queue).unwrap_or(&with_defaults);
            let mut recipient = Recipient { session: self.session.for_queue(target), source, cancelled };
            match &run[0].lock {
                Some((lock, lasts)) if locking == Locking::OneByOne => {
                    deliveries.insert(position, recipient.receive_unique(run[0], lock, *lasts));
                }
                _ => {
                    requests.push(Request::one(&target.keys.stream, &recipient.command_for(run)));
                    positions.push(position);
                }
            }
        }

        let replies = self.session.moving(|session| session.connection.send_each(&requests));
        for (position, mut replies) in positions.into_iter().zip(replies) {
            let reply = replies.swap_remove(0);
            // Only a script that has taken locks replies with a list.
            if let Ok(Value::Array(duplicates)) = &reply {
                duplicates.iter().for_each(|_| log_duplicate());
            }
            deliveries.insert(position, reply.map(|_| Delivery::Done));
        }

        let explain = |(run, delivery): (&MessageRun<'_>, Result<Delivery, CallError>)| {
            let (from, to) = (&source.name, &run[0].queue);
            delivery.map_err(|error| {
                Error::call(
                    format!("forward follow-ups and batch counts from queue {from:?} to {to:?}"),
                    error,
                )
            })
        };
        runs.iter().zip(deliveries.into_values()).map(explain).collect()
    }

    /// Adds the targets of these runs to `targets`, with the options that their runners have registered.
    ///
    /// Delivering a task or a cancellation can end a task, whose result may have to be kept. Only those options tell that. A count
    /// does not depend on them.
    fn look_up_targets(&mut self, runs: &[MessageRun<'_>], targets: &mut HashMap<String, QueueStore>) {
        let source = self.session.store;
        let is_unknown = |run: &&MessageRun<'_>| {
            !targets.contains_key(&run[0].queue) && !run.iter().all(|message| message.is_count())
        };
        let is_valid = |run: &&MessageRun<'_>| source.sibling(&Queue::named(&run[0].queue)).is_ok();
        let unknown = Vec::from_iter(runs.iter().filter(is_unknown).filter(is_valid));
        if unknown.is_empty() {
            return;
        }

        // A queue is registered before it gets tasks, so that a cancellation finds it even if no runner serves it.
        let gets_tasks = |run: &&&MessageRun<'_>| {
            *run[0].queue != *source.name && run.iter().any(|message| message.is_task())
        };
        let names = Vec::from_iter(unknown.iter().filter(gets_tasks).map(|run| &*run[0].queue));
        let limit = self.session.call_limit();
        let mut registry = Registry::default();
        if !names.is_empty() {
            registry = self.session.registry().register_names(&names, limit).unwrap_or_default();
        }
        if registry.is_empty() {
            registry = self.session.registry().read_or_empty();
        }

        for name in unknown.iter().map(|run| &run[0].queue) {
            if let Ok(target) = source.sibling(&registry.served(name).unwrap_or_else(|| Queue::named(name))) {
                targets.insert(name.clone(), target);
            }
        }
    }

    /// The tasks and batches that this queue knows to be cancelled, if a target may need that: it may not have heard of them yet.
    fn cancelled_at_source(&mut self, runs: &[MessageRun<'_>]) -> Result<Vec<String>, CallError> {
        if !runs.iter().any(|run| has_members_for_another_queue(self.session.store, run)) {
            return Ok(Vec::new());
        }
        let key = self.session.keys.cancelled();
        self.session.query(&key, cmd("ZRANGE").arg(&key).arg(0).arg(-1))
    }
}

fn has_members_for_another_queue(source: &QueueStore, run: &[&OutboxMessage]) -> bool {
    *run[0].queue != *source.name && run.iter().any(|message| message.is_task() && !message.batch.is_empty())
}

/// A queue that receives the messages of another queue's outbox, or of its own.
struct Recipient<'a> {
    session: Session<'a>,
    source: &'a QueueStore,
    /// The tasks and batches that the source knows to be cancelled.
    cancelled: &'a [String],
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
    /// The command that applies messages to this queue, and takes any locks that they need.
    fn command_for(&self, messages: &[&OutboxMessage]) -> Cmd {
        let locks = messages.iter().filter_map(|message| message.lock.as_ref());
        let keys =
            Vec::from_iter(locks.flat_map(|(lock, _)| self.session.keys.lock_keys(&lock.name, lock.scope())));
        let lock = if keys.is_empty() { LockOutcome::NotNeeded } else { LockOutcome::LeftToScript(keys) };
        self.command(messages, &lock)
    }

    /// Applies a unique task to this queue, after a call that takes its lock. If another task holds that, it
    /// is dropped, except that a batch's member waits while the holder may be a task that was just cancelled.
    fn receive_unique(
        &mut self,
        message: &OutboxMessage,
        lock: &UniqueLock,
        lasts: Duration,
    ) -> Result<Delivery, CallError> {
        let limit = self.session.call_limit();
        let request = LockRequest::for_stored_task(self.session.keys, lock, lasts);
        let mut taken = self.session.locks().take(&request, limit)?;
        let is_batch_member = !message.batch.is_empty();
        if taken.is_none() && is_batch_member {
            // Its batch may replace a cancelled one, whose tasks are still being ended and will soon release their locks.
            if self.cancelled_just_before(message)?.iter().any(|id| *id != message.batch) {
                return Ok(Delivery::WaitsForLock);
            }
            // The holder may have ended already, with the release of its lock still to come. Do those releases and retry.
            self.session.locks().release_ended(limit).ok();
            taken = self.session.locks().take(&request, limit)?;
        }

        let Some(taken) = taken else {
            log_duplicate();
            self.apply(message, &LockOutcome::HeldByOther)?;
            return Ok(Delivery::Done);
        };
        let is_new =
            self.apply(message, &LockOutcome::Taken(unique_lock(&taken.lock.name)))? == Value::Int(1);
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

    /// Runs the script for one message, and returns its reply.
    fn apply(&mut self, message: &OutboxMessage, lock: &LockOutcome) -> Result<Value, CallError> {
        let eval = self.command(&[message], lock);
        self.session.moving(|session| session.send(&session.keys.stream, &eval))
    }

    fn command(&self, messages: &[&OutboxMessage], lock: &LockOutcome) -> Cmd {
        let Session { store, keys, .. } = self.session;
        let batches = HashSet::<&String>::from_iter(messages.iter().map(|message| &message.batch));
        let cancelled =
            Vec::from_iter(self.cancelled.iter().filter(|id| batches.contains(id)).map(String::as_str));

        let lock_keys = match lock {
            LockOutcome::LeftToScript(keys) => Vec::from_iter(keys.iter().map(String::as_str)),
            _ => Vec::new(),
        };
        let mut eval = eval_ending(store, DELIVER, &lock_keys);
        eval.arg(&*self.source.name).arg(keys.cancel_channel()).arg(lock.as_arg()).arg(cancelled.join(" "));
        for message in messages {
            eval.arg(&message.packed);
        }
        eval
    }
}

fn log_duplicate() {
    log::debug!("a follow-up is dropped: another task with its unique key has not ended");
}
