//! Pieces of text output that several commands share.

use std::time::{Duration, SystemTime};

use crate::base::{escape_controls, unix_us};
use crate::cli::args::queue::ListOptions;
use crate::cli::output::{Format, utc_time};

/// Stands in for the name of a task whose message is invalid.
pub(super) const UNREADABLE: &str = "(unreadable)";
/// Stands in for a payload that is unreadable or over 1 MiB.
pub(super) const NO_PAYLOAD: &str = "(not shown)";

/// Drops the task's name and id from the start of its error, for listings that already show them.
pub(super) fn without_task(error: &str, task: Option<&str>) -> String {
    let shortened = || {
        let rest = error.strip_prefix(&format!("task {:?} (", task?))?;
        let (details, cause) = rest.split_once(") ")?;
        let attempt = details.split(", ").find(|detail| detail.starts_with("attempt "))?;
        Some(format!("{attempt} {cause}"))
    };
    shortened().unwrap_or_else(|| error.to_owned())
}

/// As text, an empty list becomes a line that says so, unless the limit is 0.
pub(super) fn or_empty_notice(
    lines: Vec<String>,
    list: &ListOptions,
    notice: impl FnOnce() -> String,
) -> Vec<String> {
    if lines.is_empty() && list.target.format == Format::Text && list.limit > 0 {
        return vec![escape_controls(&notice())];
    }
    lines
}

/// An age in its largest unit, as --newer-than and --older-than take it.
pub(super) fn short(age: Duration) -> String {
    match age.as_secs() {
        seconds @ ..60 => format!("{seconds}s"),
        seconds @ ..3600 => format!("{}m", seconds / 60),
        seconds @ ..86400 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86400),
    }
}

/// When a task is due. A task without a time is never due.
pub(super) fn time_text(time: Option<SystemTime>, has_task: bool) -> String {
    match time {
        Some(time) => utc_time(unix_us(time)),
        None if has_task => "never".to_owned(),
        None => "none".to_owned(),
    }
}
