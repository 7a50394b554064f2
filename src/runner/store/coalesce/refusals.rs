//! For how long instances have been refusing a coalescing task.
//!
//! An instance *refuses* a task if it has no handler for it or cannot read its payload. The task is offered again later.
//!
//! A busy key's task is replaced so often that a check may miss it, and its id does not show the wait. Its limit has
//! the field `refused` instead: `<first Unix ms> <last Unix ms> <unknown or unreadable> <task id>`. It is deleted with the limit.

use std::collections::BTreeMap;
use std::time::SystemTime;

use redis::cmd;

use super::CoalescingStore;
use crate::base::between;
use crate::base::{from_unix_ms, millis};
use crate::runner::error::Error;
use crate::runner::model::{LONGEST_OFFER_MS, QueueDetails, REPORT_DELAY, Wait, WaitReason};
use crate::runner::store::{Script, script};

const NOTE_REFUSAL: Script = script!("coalesce/note_refusal");

/// What follows a task's name in the name of its coalescing limit.
pub(in crate::runner::store) const LIMIT_SUFFIX: &str = "\t1";

impl CoalescingStore<'_> {
    /// Records that this instance has refused a task, if the task coalesces. `is_known` says whether the instance has a
    /// handler for it, in which case the payload was unreadable.
    pub(crate) fn note_refusal(&mut self, task: &str, id: &str, is_known: bool) -> Result<(), Error> {
        let keys = self.session.keys;
        let key = keys.limits();
        let why = if is_known { "unreadable" } else { "unknown" };
        let limit = format!("{task}{LIMIT_SUFFIX}");
        let mut eval =
            NOTE_REFUSAL.eval_with(&[&key, &keys.limit_tasks(), &keys.history()], &[limit.as_str(), why, id]);
        let reply = self.session.send(&key, eval.arg(longest_pause_ms()));
        reply.map(drop).map_err(|error| Error::call(format!("note a refused task in {key:?}"), error))
    }

    /// Adds a wait to `details` for each task name that is still being refused. `details` must already have the last runs.
    pub(in crate::runner::store) fn add_refusals(&mut self, details: &mut QueueDetails) -> Result<(), Error> {
        let key = self.session.keys.limits();
        let limits: BTreeMap<String, String> = self
            .session
            .query(&key, cmd("HGETALL").arg(&key))
            .map_err(|error| Error::call(format!("read {key:?}"), error))?;

        for (name, limit) in &limits {
            if let Some(wait) = name.strip_suffix(LIMIT_SUFFIX).and_then(|task| wait_of(task, limit, details))
            {
                details.add_wait(wait);
            }
        }
        Ok(())
    }
}

/// The longest time between two refusals of a task that still waits. After a longer one, the refusals have ended.
fn longest_pause_ms() -> u64 {
    LONGEST_OFFER_MS + millis(REPORT_DELAY)
}

/// Since when and why tasks of this name are being refused, from the JSON record of their `limit`. `None` if it has no
/// refusal, the last one is old, or a task of the name has run since.
fn wait_of(task: &str, limit: &str, details: &QueueDetails) -> Option<Wait> {
    let limit: serde_json::Value = serde_json::from_str(limit).ok()?;
    let [first, last, why, id] = Vec::from_iter(limit["refused"].as_str()?.splitn(4, ' ')).try_into().ok()?;
    let time = |text: &str| -> Option<SystemTime> { from_unix_ms(text.parse().ok()?) };
    let (first_refusal, last_refusal) = (time(first)?, time(last)?);

    // It is `None` if no run is known, which compares as earlier than any time, here and in `max` below.
    let last_run = details.last_run(task);
    if last_run >= Some(last_refusal) || millis(between(last_refusal, details.now?)) > longest_pause_ms() {
        return None;
    }
    let reason = if why == "unknown" { WaitReason::NoHandler } else { WaitReason::UnreadablePayload };
    Some(Wait {
        task: task.to_owned(),
        id: id.to_owned(),
        since: last_run.max(Some(first_refusal)),
        reason,
        error: String::new(),
    })
}
