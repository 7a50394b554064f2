//! Reading results, and listening for new ones.

use redis::{Cmd, cmd};

use super::records::RecordName;
use crate::runner::error::Error;
use crate::runner::model::{Completion, DelayedMessage, Tag};
use crate::runner::store::reply::malformed;
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const CANCEL_DELAYED: Script = script!("delayed/cancel");

impl QueueStore {
    pub(crate) fn read_result(
        &self,
        connection: &mut BoundedConnection,
        id: &str,
    ) -> Result<Option<Completion<String>>, Error> {
        self.read_record(connection, RecordName::Result(id))
            .and_then(|record| {
                record.map(|record| Completion::parse(&record).ok_or_else(malformed)).transpose()
            })
            .map_err(|error| {
                Error::call(format!("read the result of task {id:?} in queue {:?}", self.name), error)
            })
    }

    /// The command that cancels a delayed task in this set, and replies 1 if it was there. It also stores the result.
    pub(crate) fn cancel_delayed_command(&self, set: &str, member: &[u8]) -> Cmd {
        if set != self.keys.delayed
            && let Ok(task) = DelayedMessage::parse(member)
            && let Some(tag) = task.headers.get(Tag::HEADER)
        {
            return self.keys.eval_ending(CANCEL_DELAYED, &[set]).arg(member).arg(&*task.id).arg(tag).take();
        }
        cmd("ZREM").arg(set).arg(member).take()
    }
}
