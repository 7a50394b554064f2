//! What the scripts of `includes/checkpoint.lua` do.

use std::sync::Arc;

use super::GroupKeys;
use crate::election::model::{Answer, Checkpoint, InstanceId, JobAnswer};

impl GroupKeys {
    pub(super) fn read_checkpoint(&self, id: &InstanceId, token: u64) -> Answer {
        if !self.is_held(id, token) {
            return Answer::Outdated;
        }
        Answer::Job(JobAnswer::Checkpoint(self.checkpoint.clone()))
    }

    pub(super) fn save_checkpoint(&mut self, id: &InstanceId, checkpoint: Checkpoint) -> Answer {
        let (token, at) = (checkpoint.version.token, checkpoint.saved_at);
        if !self.is_held(id, token) {
            return Answer::Outdated;
        }
        self.write_checkpoint(&Arc::new(checkpoint), token);
        Answer::Job(JobAnswer::Saved { at })
    }

    /// Stores a checkpoint for the term with this token, unless the store has it or a newer one.
    pub(super) fn write_checkpoint(&mut self, checkpoint: &Arc<Checkpoint>, token: u64) {
        if self.lacks_checkpoint(checkpoint, token) {
            self.checkpoint = Some(Arc::clone(checkpoint));
        }
    }

    pub(super) fn lacks_checkpoint(&self, checkpoint: &Checkpoint, token: u64) -> bool {
        let stored = self.checkpoint.as_ref().map(|stored| stored.version);
        stored.is_none_or(|stored| stored < checkpoint.version || stored.token > token)
    }
}
