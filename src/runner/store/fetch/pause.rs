//! Pausing a queue for its group.

use redis::Value;

use crate::runner::error::Error;
use crate::runner::store::queue::key_exists;
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const PAUSE: Script = script!("fetch/pause");

impl QueueStore {
    /// Pauses or resumes the queue, and notifies the instances. Returns whether that changed anything.
    pub(crate) fn pause_queue(
        &self,
        connection: &mut BoundedConnection,
        pauses: bool,
    ) -> Result<bool, Error> {
        let (key, verb) = (self.keys.paused(), if pauses { "pause" } else { "resume" });
        let reply = connection.send(&key, &PAUSE.eval_with(&[&key], &[verb, &self.keys.pause_channel()]));
        Ok(reply.map_err(|error| Error::call(format!("{verb} queue {:?}", self.name), error))?
            == Value::Int(1))
    }

    pub(crate) fn is_queue_paused(&self, connection: &mut BoundedConnection) -> Result<bool, Error> {
        key_exists(connection, &self.keys.paused())
    }
}
