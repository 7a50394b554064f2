//! The form in which scripts get the tasks that they enqueue.

use crate::runner::model::{PreparedTask, millis};
use crate::runner::store::pack::Packer;

impl PreparedTask {
    /// Writes the list that `enqueue` takes: the fields, with the message first, and then the lanes.
    pub(super) fn pack_fields(&self, packer: &mut Packer) {
        packer.texts(&[self.fields(), vec![self.lanes.as_str()]].concat());
    }

    /// Writes a follow-up of a task in queue `from`. If it needs keys outside that queue's slot, it is for the outbox.
    pub(crate) fn pack_follow_up(&self, from: &str, packer: &mut Packer) {
        if *self.queue == *from && self.lock.is_none() {
            return self.pack_fields(packer.list(1));
        }
        self.pack_fields(packer.list(3));
        packer.text(&*self.queue);
        match &self.lock {
            Some((lock, lasts)) => {
                packer.list(3).text(&lock.name).text(&lock.value).text(millis(*lasts).to_string())
            }
            None => packer.list(0),
        };
    }
}
