//! Pausing a queue for its group.

use redis::Value;

use super::ConsumerGroupStore;
use crate::runner::error::Error;
use crate::runner::store::{Script, Session, script};

const PAUSE: Script = script!("fetch/pause");
const NOTE_RESUME: Script = script!("stats/note_resume");

impl ConsumerGroupStore<'_> {
    /// Pauses or resumes the queue, and notifies the instances. Returns whether that changed anything.
    pub(crate) fn set_paused(&mut self, is_paused: bool) -> Result<bool, Error> {
        let Session { store, keys, .. } = self.session;
        let key = keys.paused();
        let verb = if is_paused { "pause" } else { "resume" };

        let reply = self
            .session
            .send(&key, &PAUSE.eval_with(&[&key], &[verb, &keys.pause_channel()]))
            .map_err(|error| Error::call(format!("{verb} queue {:?}", store.name), error))?;
        let has_changed = reply == Value::Int(1);

        if has_changed && !is_paused {
            let history = keys.history();
            // Without this note, the pause only counts as a part of the predicted wait.
            self.session.send(&history, &NOTE_RESUME.eval(&[&history])).ok();
        }
        Ok(has_changed)
    }

    pub(crate) fn is_paused(&mut self) -> Result<bool, Error> {
        self.session.key_exists(&self.session.keys.paused())
    }
}
