//! Where a migration takes things from, and where it puts them.
//!
//! The *legacy queue* is the stream `default:queue` with its retries and dead letters. It moves to the group's own queue.

use std::time::Duration;

use crate::runner::settings::Queue;
use crate::runner::store::registry::instances::INSTANCE_LASTS;
use crate::runner::store::{QueueKeys, QueueStore};

/// The migration of one group. All its progress is stored in Redis.
#[derive(Debug)]
pub(crate) struct Migration<'a> {
    pub(super) legacy: QueueKeys,
    pub(super) own: &'a QueueKeys,
    pub(super) queue: &'a Queue,
    pub(super) tasks: Part,
    pub(super) retries: Part,
    pub(super) dead_letters: Part,
}

/// One key of the legacy queue, and its counterpart.
#[derive(Debug)]
pub(super) struct Part {
    /// The scripts' name for it.
    pub(super) kind: &'static str,
    pub(super) source: String,
    pub(super) target: String,
    /// A hash in the source's slot, with the batch in flight and the last dead letter that was handled.
    pub(super) outbox: String,
}

impl<'a> Migration<'a> {
    /// Returns `None` for any stream but `GROUP:queue`, and for the group `default`, whose own queue is the legacy queue.
    pub(crate) fn new(store: &'a QueueStore) -> Option<Self> {
        let own = &store.keys;
        let legacy = QueueKeys::new(&own.group, "default", "queue", own.is_cluster);
        if !store.options.is_own(&own.group) || own.stream == legacy.stream {
            return None;
        }

        let part = |kind, source: String, target| {
            let outbox = own.beside_key(&source, format!("migration:{}", own.group));
            Part { kind, source, target, outbox }
        };
        Some(Self {
            tasks: part("tasks", legacy.stream.clone(), own.stream.clone()),
            retries: part("retries", legacy.retries(), own.retries()),
            dead_letters: part("dead", legacy.dead_letters.clone(), own.dead_letters.clone()),
            legacy,
            own,
            queue: &store.options,
        })
    }

    /// A consumer that was active within this time counts as alive, even without an instance record.
    pub(super) fn quiet_period(&self) -> Duration {
        self.queue.reclaim_delay.min(INSTANCE_LASTS)
    }
}
