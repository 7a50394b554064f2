//! What the scripts of `includes/checkpoint.lua` and `includes/progress.lua` do.

use std::sync::Arc;

use super::GroupKeys;
use crate::election::model::{Answer, Checkpoint, InstanceId, JobAnswer, Progress};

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

    /// Stores whatever is newer than the record's. `token` is the holder's, or `None` for a former leader.
    pub(super) fn write_progress(&mut self, progress: &Progress, token: Option<u64>) {
        if let Some(checkpoint) = &progress.checkpoint {
            // No stored token is above this one, so only the versions count.
            self.write_checkpoint(checkpoint, token.unwrap_or(u64::MAX));
        }
        self.period = self.period.max(progress.period);
    }

    /// Stores a checkpoint for the term with this token, unless the store has it or a newer one.
    fn write_checkpoint(&mut self, checkpoint: &Arc<Checkpoint>, token: u64) {
        if self.lacks_checkpoint(checkpoint, token) {
            self.checkpoint = Some(Arc::clone(checkpoint));
        }
    }

    pub(super) fn lacks_checkpoint(&self, checkpoint: &Checkpoint, token: u64) -> bool {
        match &self.checkpoint {
            // An operator has lowered the token, unless the lease was only taken back.
            Some(stored) if stored.version.token > token => self.taken_back != Some(token),
            Some(stored) => stored.version < checkpoint.version,
            None => true,
        }
    }
}
