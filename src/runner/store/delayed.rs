//! Which sorted set holds a delayed task, and adding and removing tasks there.
//!
//! A delayed task's id is a version 8 UUID that starts with the due time: 48 bits of ms, the version, and 12 bits of
//! µs. For a coalescing task, the rest is the digit `c`, the time of its dispatch in 52 bits of Unix µs, and 8 random
//! bits.

pub(super) mod cluster;
pub(super) mod due;
mod enqueue;
mod hand_over;
pub(super) mod plan;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::dispatch::parts::{MAX_TASKS_IN_PART, PartSender, PartSplitter};
use super::dispatch::{MAX_TASKS_IN_SCRIPT, dispatching};
use super::registry::Registry;
use super::reply::decode;
use super::{BoundedConnection, DelayedSet, QueueStore, Script, Session, script};
use crate::redis::Reply;
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, DelayedDraft, DelayedMessage};

const DISPATCH_DELAYED: Script = script!("delayed/dispatch");

/// When a delayed task is due, by the server's clock.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DueTime {
    /// Since the Unix epoch.
    At(Duration),
    After(Duration),
}

/// The tasks of a queue that wait for their time.
pub(crate) struct DelayedStore<'a> {
    pub(super) session: Session<'a>,
}

impl DelayedStore<'_> {
    /// Whether the queue has delayed tasks that an older leader does not move.
    pub(crate) fn has_own(&mut self) -> Result<bool, Error> {
        self.session.is_nonzero("EXISTS", &[self.session.keys.own_delayed()])
    }

    /// Adds delayed tasks of one name. Returns for each its id and its draft, or why it was not added.
    pub(crate) fn dispatch(
        &mut self,
        replicas: u32,
        task: &AnyTask,
        set: DelayedSet,
        due: DueTime,
        drafts: impl Iterator<Item = Result<DelayedDraft, Error>>,
    ) -> Vec<Result<(String, DelayedDraft), Error>> {
        let (key, channel) = (self.session.keys.delayed_set(set), self.session.keys.delayed_channel(set));
        let (mode, micros) = match due {
            DueTime::At(time) => ("at", micros_of(time)),
            DueTime::After(delay) => ("after", micros_of(delay)),
        };
        let command = |drafts: &[&DelayedDraft]| {
            let (sent, window) =
                self.session.keys.idempotency_keys(drafts.iter().map(|draft| draft.fingerprint));
            let keys = Vec::from_iter([&key].into_iter().chain(&sent).map(String::as_str));
            let mut eval = DISPATCH_DELAYED.eval_with(&keys, &[mode, &micros, &channel]);
            eval.arg(set != DelayedSet::Shared).arg(window);
            for draft in drafts {
                eval.arg(&draft.before_time).arg(&draft.after_time);
            }
            eval
        };
        let read = |draft: DelayedDraft, reply: Reply| {
            let id = reply.and_then(decode).map_err(|error| Error::call(dispatching(task), error))?;
            Ok((id, draft))
        };
        let send_part = |sender: &mut PartSender<'_>, drafts: &[&DelayedDraft]| {
            sender.send_repeating(drafts, MAX_TASKS_IN_SCRIPT, |draft| draft.fingerprint.is_some(), command)
        };

        let parts = PartSplitter::new(drafts, MAX_TASKS_IN_PART, |draft| draft.after_time.len());
        PartSender::new(self.session.connection, replicas, &key).send_in_parts(task, parts, send_part, read)
    }
}

impl QueueStore {
    /// The set for a new task without headers. An older leader moves the whole shared set to its own stream, so only the
    /// group's single main queue may use that. While no runner is registered, the client's main queue is taken for it.
    pub(crate) fn set_for_plain_tasks(&self, registry: &Registry, is_clients_main: bool) -> DelayedSet {
        let is_shared = match registry.main_queues()[..] {
            [] => {
                is_clients_main
                    && self.options.may_have_older_leader(&self.keys.group)
                    && self.uses_shared_set(registry)
            }
            [only] => only == &*self.name,
            _ => false,
        };
        if is_shared { DelayedSet::Shared } else { DelayedSet::Own }
    }

    /// The keys that hold this queue's delayed tasks.
    pub(crate) fn delayed_sets(&self, registry: &Registry) -> Vec<String> {
        let shared = self.uses_shared_set(registry).then(|| self.keys.delayed.clone());
        shared
            .into_iter()
            .chain([self.keys.own_delayed(), self.keys.delayed_set(DelayedSet::Workflow)])
            .collect()
    }

    fn uses_shared_set(&self, registry: &Registry) -> bool {
        match &registry.past_main_queues()[..] {
            [] => {
                self.options.may_have_older_leader(&self.keys.group)
                    || registry.names().all(|name| name == &*self.name)
            }
            main_queues => main_queues.contains(&&*self.name),
        }
    }
}

/// Whether a member of the group's shared set names another queue.
pub(super) fn is_for_other_queue(store: &QueueStore, member: &[u8]) -> bool {
    DelayedMessage::parse(member).is_ok_and(|message| !message.belongs_to(&store.name))
}

/// Rounded up, since a task must not run early.
pub(crate) fn micros_of(time: Duration) -> String {
    time.as_nanos().div_ceil(1000).to_string()
}
