//! How `queue show` prints batches, results and progress.

use crate::base::escape_controls;
use crate::cli::output::JsonObject;
use crate::runner::{BatchInfo, Completion, Progress};

/// Labels and their values. A row without a value is not printed.
pub(super) type Rows = Vec<(&'static str, Option<String>)>;

pub(super) fn progress(Progress { done, total, .. }: Progress) -> String {
    match (u128::from(done) * 100).checked_div(total.into()) {
        Some(percent) => format!("{done} of {total} ({percent}%)"),
        None => done.to_string(),
    }
}

/// A task of which only the result is left.
pub(super) fn result(queue: &str, id: &str, result: &Completion<String>) -> (JsonObject, Rows) {
    let (state, value, error) = match result {
        Completion::Succeeded(value) => ("succeeded", Some(&**value), None),
        Completion::Failed(error) => ("failed", None, Some(&**error)),
        Completion::Cancelled => ("cancelled", None, None),
    };
    let json = JsonObject::new("queue", queue).field("id", id).field("state", state);
    let rows = [
        ("queue", Some(queue)),
        ("id", Some(id)),
        ("state", Some(state)),
        ("result", value),
        ("error", error),
    ];
    (
        json.field("error", error).json("result", value),
        rows.map(|(name, value)| (name, value.map(str::to_owned))).into(),
    )
}

fn state(batch: &BatchInfo) -> &'static str {
    match batch.total {
        _ if batch.is_abandoned => "abandoned",
        _ if batch.is_finished => "finished",
        Some(_) => "sealed",
        None => "open",
    }
}

fn ended(batch: &BatchInfo) -> u64 {
    batch.succeeded + batch.dead + batch.cancelled
}

pub(super) fn batch_line(batch: &BatchInfo) -> String {
    let total = batch.total.map(|total| format!(" of {total}")).unwrap_or_default();
    escape_controls(&format!("{}  {:<9}  {}{total} tasks ended", batch.id, state(batch), ended(batch)))
}

pub(super) fn batch(batch: &BatchInfo) -> (JsonObject, Rows) {
    let state = state(batch);
    let waits_for =
        (!batch.is_finished).then(|| match batch.total.map(|total| total.saturating_sub(ended(batch))) {
            Some(left) => format!("{left} more; `queue list --batch {}` shows where they are", batch.id),
            None => "its dispatcher to seal it; otherwise it expires without its final task".to_owned(),
        });
    let json = JsonObject::new("queue", &*batch.queue)
        .field("id", &*batch.id)
        .field("state", state)
        .field("is_cancelled", batch.is_cancelled)
        .field("total", batch.total)
        .field("succeeded", batch.succeeded)
        .field("dead", batch.dead)
        .field("cancelled", batch.cancelled)
        .field("final_task_id", batch.final_task_id.as_deref());
    let rows = vec![
        ("queue", Some(batch.queue.clone())),
        ("batch", Some(batch.id.clone())),
        ("state", Some(format!("{state}{}", if batch.is_cancelled { ", cancelled" } else { "" }))),
        ("tasks", batch.total.map(|total| total.to_string())),
        ("succeeded", Some(batch.succeeded.to_string())),
        ("dead", Some(batch.dead.to_string())),
        ("cancelled", Some(batch.cancelled.to_string())),
        ("waits for", waits_for),
        ("final task", batch.final_task_id.clone()),
    ];
    (json, rows)
}
