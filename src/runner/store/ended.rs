//! What all scripts that end a task have in common.

use redis::Cmd;

use super::keys::QueueKeys;
use super::scripts::Script;

/// Defines `task_ended` and `finish_ended`, and the functions of `index.lua` and `append_task.lua`.
pub(super) const ENDED: &str = concat!(
    include_str!("scripts/index.lua"),
    include_str!("scripts/append_task.lua"),
    include_str!("limits/records.lua"),
    include_str!("limits/line.lua"),
    include_str!("limits/rules.lua"),
    include_str!("limits/hand_over.lua"),
    include_str!("limits/opened.lua"),
    include_str!("scripts/workflow/records.lua"),
    include_str!("scripts/workflow/enqueue.lua"),
    include_str!("scripts/workflow/batches.lua"),
    include_str!("scripts/workflow/effects.lua"),
    include_str!("scripts/ended.lua"),
);

impl QueueKeys {
    /// The keys that [`ENDED`] uses, all in the stream's slot. Scripts count them from the end, so add new ones in front.
    pub(super) fn ended_keys(&self) -> Vec<String> {
        self.limit_keys()
            .into_iter()
            .chain([self.records(), self.expiries(), self.outbox(), self.cancelled(), self.stream.clone()])
            .collect()
    }

    /// The command that runs a script which includes [`ENDED`], on its own keys followed by those.
    pub(super) fn eval_ending(&self, script: Script, own: &[&str]) -> Cmd {
        let shared = self.ended_keys();
        script.eval(&Vec::from_iter(own.iter().copied().chain(shared.iter().map(String::as_str))))
    }
}
