//! The form in which scripts get the tasks that they enqueue.
//!
//! A task's *lanes* are the rate and concurrency limits that it must pass, each with the task's key under it.

use std::time::Duration;

use crate::base::millis;
use crate::runner::model::{PreparedTask, RETRY_FIELD, Retried, UniqueLock};
use crate::runner::store::pack::Packer;

/// A follow-up, or a member of a batch, that a script is to enqueue.
pub(in crate::runner::store) struct EnqueuedTask<'a> {
    /// The fields and values of its entry, with the message first, and then its lanes.
    pub(in crate::runner::store) fields_and_lanes: Vec<&'a str>,
    pub(in crate::runner::store) queue: &'a str,
    /// The lock that a unique task needs, and for how long.
    pub(in crate::runner::store) lock: Option<&'a (UniqueLock, Duration)>,
}

impl EnqueuedTask<'_> {
    /// Writes it for a script of queue `from`. If it needs keys outside that queue's slot, it also gets its queue and its
    /// lock, and the script puts it into the outbox.
    pub(in crate::runner::store) fn pack(&self, from: &str, packer: &mut Packer) {
        if self.lock.is_none() && self.queue == from {
            packer.list(1).texts(&self.fields_and_lanes);
            return;
        }

        packer.list(3).texts(&self.fields_and_lanes).text(self.queue);
        match self.lock {
            Some((lock, lasts)) => packer.texts(&[&lock.name, &lock.value, &millis(*lasts).to_string()]),
            None => packer.list(0),
        };
    }
}

impl PreparedTask {
    /// The list that `enqueue.lua` takes: the fields, with the message first, and then the lanes.
    pub(super) fn fields_and_lanes(&self) -> Vec<&str> {
        [self.fields(), vec![self.lanes.as_str()]].concat()
    }

    /// Writes a follow-up of a task in queue `from`. Without an id, it gets that of its entry.
    pub(crate) fn pack_follow_up(&self, id: Option<&str>, from: &str, packer: &mut Packer) {
        let retry = id.map(|first_id| Retried { first_id, attempts: 0, group: "" }.to_field());
        let mut fields_and_lanes = self.fields();
        fields_and_lanes.extend(retry.iter().flat_map(|retry| [RETRY_FIELD, retry]));
        fields_and_lanes.push(self.lanes.as_str());
        let task = EnqueuedTask { fields_and_lanes, queue: &self.queue, lock: self.lock.as_ref() };
        task.pack(from, packer);
    }
}
