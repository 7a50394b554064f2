//! Ending tracked tasks: those from whose end something follows. Unlike a plain acknowledgement, it takes effect only
//! for the delivery that still holds the entry, and so once.

use std::iter;

use super::acknowledge::{Confirmations, confirmations, release_command};
use super::connection::BoundedConnection;
use super::ended::ENDED;
use super::pack::Packer;
use super::queue::QueueStore;
use super::reply::malformed;
use super::scripts::Script;
use crate::redis::CallError;
use crate::runner::model::{Ending, Entry, UniqueLock};

const FINISH: Script = Script(&[ENDED, include_str!("scripts/finish.lua")]);

/// A task that has ended on this instance.
pub(crate) struct FinishRequest<'a> {
    pub(crate) entry: &'a Entry,
    pub(crate) consumer: &'a str,
    pub(crate) ending: Ending,
    pub(crate) lock: Option<&'a UniqueLock>,
}

impl QueueStore {
    /// Ends up to 1000 tasks. It is safe to repeat. Returns a result for each lock in order, or none if the locks must
    /// be released separately.
    pub(crate) fn finish(
        &self,
        connection: &mut BoundedConnection,
        mut tasks: Vec<FinishRequest<'_>>,
    ) -> Result<Confirmations, CallError> {
        let keys = &self.keys;
        // The locks go first, so that whatever follows from a task finds its lock free.
        let locks = Vec::from_iter(tasks.iter().filter_map(|task| task.lock.filter(|_| !keys.is_cluster)));
        // The script reads the pending entries in ranges.
        tasks.sort_by_cached_key(|task| {
            (task.consumer, task.entry.id.split_once('-').map(|(ms, number)| (ms, number.len(), number)))
        });
        let mut values = Packer::default();
        values.list(5 * tasks.len());
        for FinishRequest { entry, consumer, ending, .. } in tasks {
            values.text(&*entry.id).text(consumer).number(entry.deliveries);
            values.text(entry.task_id()).text(ending.as_str());
        }
        let mut eval = keys.eval_ending(FINISH, &[&keys.stream, &keys.cancelled(), &keys.stream_index()]);
        eval.arg(&keys.group).arg(u8::from(self.options.delete_on_ack)).arg(values.0);
        let commands = locks.into_iter().map(release_command).chain(iter::once(eval));
        let mut replies = connection.send_all(&keys.stream, commands);
        replies.pop().ok_or_else(malformed)??;
        Ok(confirmations(replies))
    }
}
