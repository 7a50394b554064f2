//! Rate and concurrency limits, as the `queue` commands print them.

use crate::base::millis;
use crate::cli::output::JsonObject;
use crate::runner::{LimitInfo, TaskInfo};

pub(super) fn json(limit: &LimitInfo) -> JsonObject {
    JsonObject::new("task", &limit.task)
        .field("kind", limit.kind())
        .field("count", limit.count)
        .field("period_ms", limit.period.map(millis))
        .field("burst", limit.burst)
        .field("debounce_ms", limit.debounce.map(|(quiet, _)| millis(quiet)))
        .field("debounce_max_ms", limit.debounce.map(|(_, at_most)| millis(at_most)))
        .field("limited", limit.limited)
        .field("admitted", limit.admitted)
}

pub(super) fn text(limit: &LimitInfo) -> String {
    format!("{}: {limit}, {} held back", limit.task, limit.limited)
}

/// The limit that holds a task back, with its key and the task whose turn it is.
pub(super) fn reason(task: &TaskInfo) -> Option<String> {
    let key = task.limit_key.as_ref().map(|key| format!(" ({key:?})"));
    let ahead = task.waits_for.as_ref().map(|id| format!(", behind task {id}"));
    let ahead = ahead.or(task.due.map(|_| ", until its key's postponement ends".to_owned()));
    Some(format!("{}{}{}", task.limit.as_ref()?, key.unwrap_or_default(), ahead.unwrap_or_default()))
}
