//! Text and JSON about a group, which several commands and the dashboard share.

use std::borrow::Borrow;
use std::time::SystemTime;

use super::json::JsonObject;
use super::time::utc_time;
use crate::base::text::{counted, span};
use crate::base::{millis, unix_us};
use crate::election::GroupKind;
use crate::jobs::JobControl;
use crate::records::{GroupStatus, RunOutcome, RunRecord, SavedCheckpoint, Standby, TermFailure};

pub(crate) fn status_json(status: &GroupStatus) -> String {
    let leader = status.lease.leader.as_ref();
    let holder =
        if status.is_taken_for_good() { status.leader_name() } else { leader.map(|it| it.id.as_str()) };
    JsonObject::new("group", status.name.as_deref())
        .field("key", status.lease.key.as_str())
        .field("holder", holder)
        .field("token", leader.and_then(|leader| leader.token))
        .field("remaining_ms", status.lease.remaining.and_then(|it| u64::try_from(it.as_millis()).ok()))
        .field("exists", status.exists)
        .field("kind", status.kind.map(GroupKind::as_str))
        .field("now_us", unix_us(status.now))
        .field("since_us", status.leader_since.map(unix_us))
        .field("last_run", status.last_run.as_ref().map(run_json))
        .field("last_success_us", status.last_success.map(unix_us))
        .field("last_due_us", status.last_due.map(unix_us))
        .field("next_due_us", status.next_due.map(unix_us))
        .field("schedule", status.schedule.as_deref())
        .field("paused_since_us", status.paused_since.map(unix_us))
        .field("disagreement", status.disagreement.as_ref().map(|(_, text)| text.as_str()))
        .field("metadata", leader.and_then(|leader| leader.metadata.as_deref()))
        .field("standbys", Vec::from_iter(status.standbys.iter().map(standby_json)))
        .field("last_failure", status.last_failure.as_ref().map(failure_json))
        .field("checkpoint_bytes", status.checkpoint.map(|it| it.bytes))
        .field("checkpoint_saved_us", status.checkpoint.map(|it| unix_us(it.at)))
        .field("parked_ms", status.parking.map(|it| millis(it.remaining)))
        .field("parked_reason", status.parking.map(|it| it.reason.as_str()))
        .end()
}

fn failure_json(failure: &TermFailure) -> JsonObject {
    JsonObject::new("instance", failure.instance.as_str())
        .field("token", failure.token)
        .field("at_us", unix_us(failure.at))
        .field("error", failure.error.as_str())
}

fn standby_json(standby: &Standby) -> JsonObject {
    JsonObject::new("id", standby.id.as_str())
        .field("name", standby.name())
        .field("metadata", standby.metadata.as_deref())
        .field("last_seen_us", unix_us(standby.last_seen))
        .field("priority", standby.priority)
        .field("failed", standby.has_failed)
}

/// For example `12 bytes, saved 3s ago`. For several, it gives their total size and the oldest. `None` if there is none.
pub(crate) fn describe_checkpoints(checkpoints: &[SavedCheckpoint], now: SystemTime) -> Option<String> {
    let age = span(checkpoints.iter().map(|it| it.at).min()?, now);
    let size = counted(checkpoints.iter().map(|it| it.bytes).sum::<u64>(), "byte");
    Some(match checkpoints.len() {
        1 => format!("{size}, saved {age} ago"),
        count => format!("{size} in {}, the oldest saved {age} ago", counted(count, "shard")),
    })
}

/// The number of standbys. A full list may leave some out.
pub(crate) fn standby_count(status: &GroupStatus) -> String {
    match status.standbys.len() {
        count @ Standby::MAX_LISTED => format!("{count} or more"),
        count => count.to_string(),
    }
}

pub(crate) fn run_json(run: &RunRecord) -> JsonObject {
    JsonObject::new("type", "run")
        .field("instance", run.instance.as_str())
        .field("token", run.token)
        .field("started_us", unix_us(run.started_at))
        .field("ended_us", run.ended_at.map(unix_us))
        .field("due_us", run.due.map(unix_us))
        .field("outcome", run.outcome.as_str())
        .field("detail", run.detail.as_str())
        .field("output", run.output.as_str())
}

/// For example `failed (exit status 3: disk full)`, with the last line of the output.
pub(crate) fn outcome(run: &RunRecord) -> String {
    match (run.outcome, &*run.detail) {
        (RunOutcome::Abandoned, "") => "abandoned (its term ended without a result)".to_owned(),
        (outcome, "") => outcome.to_string(),
        (outcome, _) => format!("{outcome} ({})", run.detail_with_last_line()),
    }
}

/// RFC 3339, in whole seconds. Templates pass references, hence `Borrow`.
pub(crate) fn timestamp(time: impl Borrow<SystemTime>) -> String {
    format!("{:.19}Z", utc_time(unix_us(*time.borrow())))
}

/// A due time stays the next one until its run has finished.
pub(crate) fn until_due(due: SystemTime, status: &GroupStatus) -> String {
    match &status.last_run {
        Some(run) if run.outcome == RunOutcome::Running && run.due == Some(due) => "running now".to_owned(),
        _ if due < status.now => format!("overdue by {}", span(due, status.now)),
        _ => format!("in {}", span(status.now, due)),
    }
}

/// A service runs until it is stopped, so it needs no success.
pub(crate) fn may_be_service(status: &GroupStatus) -> bool {
    let has_schedule = status.schedule.is_some() || status.next_due.is_some();
    let is_open_ended = status
        .last_run
        .as_ref()
        .is_some_and(|run| run.due.is_none() && !run.has_failed() && run.outcome != RunOutcome::Abandoned);
    !has_schedule && is_open_ended && status.last_success.is_none()
}

/// What became of an operator's request to a job.
pub(crate) fn control_outcome(control: JobControl, has_changed: bool) -> &'static str {
    match (control, has_changed) {
        (JobControl::RunNow, true) => "asked for a run",
        (JobControl::RunNow, false) => "a run has been asked for already",
        (JobControl::Pause, true) => "paused the job; a run in progress goes on",
        (JobControl::Pause, false) => "the job is paused already",
        (JobControl::Resume, true) => "resumed the job",
        (JobControl::Resume, false) => "the job is not paused",
        (JobControl::Abort, true) => "asked the run to stop",
        (JobControl::Abort, false) => "the job is not running",
    }
}
