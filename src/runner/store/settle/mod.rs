//! What all scripts that end a task have in common.

pub(super) mod acknowledge;
pub(super) mod cancel;
pub(super) mod end_runs;

use redis::Cmd;

use super::{QueueKeys, Script};

impl QueueKeys {
    /// The command that runs a script which includes `queue_keys.lua`, on its own keys followed by those. All of them are
    /// in the stream's slot.
    pub(super) fn eval_ending(&self, script: Script, own: &[&str]) -> Cmd {
        let shared = [&self.stream, &self.cancelled(), &self.records(), &self.expiries(), &self.outbox()];
        self.eval_limits(script, &[own, &shared.map(String::as_str)].concat())
    }
}
