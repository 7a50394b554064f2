//! Pausing a queue for its group.

use redis::Value;

use super::ConsumerGroupStore;
use crate::runner::error::Error;
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const PAUSE: Script = script!("fetch/pause");

impl ConsumerGroupStore<'_> {
    /// Pauses or resumes the queue, and notifies the instances. Returns whether that changed anything.
    pub(crate) fn set_paused(&mut self, pauses: bool) -> Result<bool, Error> {
        let (key, verb) = (self.session.keys.paused(), if pauses { "pause" } else { "resume" });
        let reply =
            self.session.send(&key, &PAUSE.eval_with(&[&key], &[verb, &self.session.keys.pause_channel()]));
        Ok(reply
            .map_err(|error| Error::call(format!("{verb} queue {:?}", self.session.store.name), error))?
            == Value::Int(1))
    }

    pub(crate) fn is_paused(&mut self) -> Result<bool, Error> {
        self.session.key_exists(&self.session.keys.paused())
    }
}
