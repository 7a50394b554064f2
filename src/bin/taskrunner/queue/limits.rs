//! Rate and concurrency limits, as the `queue` commands print them.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use taskrunner::runner::{LimitInfo, Stats, TaskInfo};

use crate::status::whole_ms;

/// Far more than the second between two declarations, to allow for a deploy and for clock skew.
const STRANDED_AFTER: Duration = Duration::from_secs(60);

/// A limit whose held-back tasks no worker admits although the queue has workers, as after a rollback.
pub(crate) fn stranded(stats: &Stats, now: SystemTime) -> Option<&LimitInfo> {
    let is_old =
        |limit: &LimitInfo| now.duration_since(limit.declared_at).is_ok_and(|age| age >= STRANDED_AFTER);
    stats.limits.iter().find(|limit| stats.queue_workers > 0 && limit.limited > 0 && is_old(limit))
}

pub(super) fn json(limit: &LimitInfo) -> Value {
    json!({
        "task": limit.task,
        "kind": limit.kind(),
        "count": limit.count,
        "period_ms": limit.period.map(whole_ms),
        "burst": limit.burst,
        "limited": limit.limited,
        "admitted": limit.admitted,
    })
}

pub(super) fn text(limit: &LimitInfo) -> String {
    format!("{}: {limit}, {} held back", limit.task, limit.limited)
}

/// The limit that holds a task back, with its key and the task whose turn it is.
pub(super) fn reason(task: &TaskInfo) -> Option<String> {
    let key = task.limit_key.as_ref().map(|key| format!(" ({key:?})"));
    let ahead = task.waits_for.as_ref().map(|id| format!(", behind task {id}"));
    Some(format!("{}{}{}", task.limit.as_ref()?, key.unwrap_or_default(), ahead.unwrap_or_default()))
}
