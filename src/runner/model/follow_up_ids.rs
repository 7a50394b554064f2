//! The ids of a task's follow-ups. If a failover lets the task run again, they are the same.

use std::collections::HashMap;

use sha1::{Digest, Sha1};

use super::message::{DelayedDraft, TaskMessage};
use super::workflow::FollowUp;

/// Gives out the ids for one run: `then-` or, with a delay, `then-after-`, and 24 hex digits. A final task has `then-` too.
pub(crate) struct FollowUpIds {
    parent: Sha1,
    /// How many follow-ups with each name and payload there have been.
    counts: HashMap<[u8; 20], u32>,
}

impl FollowUpIds {
    /// Each group of a stream runs the parent, and adds follow-ups of its own.
    pub(crate) fn of(group: &str, queue: &str, parent_id: &str) -> Self {
        Self { parent: with_parts(Sha1::new(), &[group, queue, parent_id]), counts: HashMap::new() }
    }

    /// The id of the next follow-up. `None` for a coalescing one, whose id has to tell when it was added.
    pub(crate) fn next(&mut self, follow_up: &FollowUp) -> Option<String> {
        let content = match follow_up {
            FollowUp::Now(task) if !task.lanes.is_coalescing() => {
                // The rest of a message can be random, such as the value of its lock.
                let message = TaskMessage::parse(task.message.as_bytes()).ok()?;
                with_parts(self.parent.clone(), &[&message.task_name, message.payload.get()])
            }
            FollowUp::After(_, draft) if !draft.is_coalescing() => {
                let (_, payload) = draft.after_time.split_once(r#","payload":"#)?;
                with_parts(self.parent.clone(), &[&draft.before_time[DelayedDraft::RANDOM_CHARS..], payload])
            }
            FollowUp::Now(_) | FollowUp::After(..) => return None,
        };

        let count = self.counts.entry(content.clone().finalize().into()).or_default();
        *count += 1;
        let digest: [u8; 20] = content.chain_update(count.to_be_bytes()).finalize().into();
        let prefix = if matches!(follow_up, FollowUp::After(..)) { "then-after-" } else { "then-" };
        Some(format!("{prefix}{:024x}", u128::from_be_bytes(*digest.first_chunk()?) >> 32))
    }

    /// Whether this id is that of a follow-up or a final task that has had no delay.
    pub(crate) fn is_immediate(id: &str) -> bool {
        id.starts_with("then-") && !id.starts_with("then-after-")
    }
}

/// Each part comes after its length, so that none can pass for the end of another.
fn with_parts(digest: Sha1, parts: &[&str]) -> Sha1 {
    let add =
        |digest: Sha1, part: &&str| digest.chain_update((part.len() as u64).to_be_bytes()).chain_update(part);
    parts.iter().fold(digest, add)
}
