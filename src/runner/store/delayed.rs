//! Tasks that wait for their time. This file adds them, [`sets`] says where they wait, and [`due`] moves them on.
//!
//! A delayed task's id is a version 8 UUID that starts with the due time: 48 bits of ms, the version, and 12 bits of
//! µs. For a coalescing task, the rest is the digit `c`, the time of its dispatch in 52 bits of Unix µs, and 8 random
//! bits. A follow-up that does not coalesce has an id without a time; see `model/follow_up_ids.rs`.
//!
//! A *draft* is a task's entry without the id and the time, which the script fills in by the server's clock.

pub(super) mod cluster;
pub(super) mod due;
mod enqueue;
mod hand_over;
pub(super) mod moves;
pub(super) mod plan;
pub(super) mod sets;

use std::time::Duration;

use redis::Cmd;
use serde::{Deserialize, Serialize};

use super::dispatch::parts::{MAX_TASKS_IN_PART, PartSender, PartSplitter};
use super::dispatch::{MAX_TASKS_IN_SCRIPT, dispatching};
use super::inspect::find::due_micros_of;
use super::reply::decode;
use super::{DelayedSet, QueueKeys, Script, Session, script};
use crate::redis::Reply;
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, DelayedDraft};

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
    /// Adds delayed tasks of one name. Returns for each its id and its draft, or why it was not added. A task counts as added
    /// once the replicas have it, at least this many. The tasks are sent in parts of a bounded size.
    pub(crate) fn dispatch(
        &mut self,
        replicas: u32,
        task: &AnyTask,
        set: DelayedSet,
        due: DueTime,
        drafts: impl Iterator<Item = Result<DelayedDraft, Error>>,
    ) -> Vec<Result<(String, DelayedDraft), Error>> {
        let keys = self.session.keys;
        // The text after the time has the payload, so its length stands for the size of the task.
        let parts = PartSplitter::new(drafts, MAX_TASKS_IN_PART, |draft| draft.after_time.len());

        // `send_in_parts` calls `send_part` for each part, and then `read_reply` for each of its tasks.
        let send_part = |sender: &mut PartSender<'_>, drafts: &[&DelayedDraft]| {
            // If a reply is lost, only a task with an idempotency key can safely be sent again.
            let has_idempotency_key = |draft: &DelayedDraft| draft.fingerprint.is_some();
            let script = |drafts: &[&DelayedDraft], kept_id: Option<&str>| {
                // With the due time of its id, a repeat is the same member of the set. A coalescing one is newer, and replaces it.
                let kept_due =
                    kept_id.and_then(due_micros_of).map(|micros| DueTime::At(Duration::from_micros(micros)));
                dispatch_script(keys, set, kept_due.unwrap_or(due), drafts)
            };
            sender.send_repeating(drafts, MAX_TASKS_IN_SCRIPT, has_idempotency_key, script)
        };
        let read_reply = |draft: DelayedDraft, reply: Reply| {
            let id = reply.and_then(decode).map_err(|error| Error::call(dispatching(task), error))?;
            Ok((id, draft))
        };

        let key = keys.delayed_set(set);
        PartSender::new(self.session.connection, replicas, &key)
            .send_in_parts(task, parts, send_part, read_reply)
    }
}

/// The call of `dispatch.lua`, which completes each draft with its id and its time by the server's clock.
fn dispatch_script(keys: &QueueKeys, set: DelayedSet, due: DueTime, drafts: &[&DelayedDraft]) -> Cmd {
    // For `window_ms`, these keys make a repeated dispatch return the first one's id. Tasks without a fingerprint have none.
    let (idempotency_keys, window_ms) = keys.idempotency_keys(drafts.iter().map(|draft| draft.fingerprint));
    let key = keys.delayed_set(set);
    let mut eval = DISPATCH_DELAYED
        .eval(&Vec::from_iter([&key].into_iter().chain(&idempotency_keys).map(String::as_str)));

    match due {
        DueTime::At(time) => eval.arg("at").arg(micros_of(time)),
        DueTime::After(delay) => eval.arg("after").arg(micros_of(delay)),
    };
    // On a channel that wakes every queue's chores, the script announces only tasks that are due soon.
    let channel_wakes_all_queues = set != DelayedSet::Shared;
    eval.arg(keys.delayed_channel(set)).arg(channel_wakes_all_queues).arg(window_ms);

    for draft in drafts {
        eval.arg(&draft.before_time).arg(&draft.after_time);
    }
    eval
}

/// The time in µs, rounded up, since a task must not run early.
pub(crate) fn micros_of(time: Duration) -> String {
    time.as_nanos().div_ceil(1000).to_string()
}
