//! Formats a dead letter for `queue dead list` and `queue failed`.

use super::console::Console;
use super::text::{UNREADABLE, short, without_task};
use crate::base::escape_controls;
use crate::cli::output::{Format, JsonObject};
use crate::runner::DeadLetter;

pub(super) fn lines(letter: &DeadLetter, queue: &str, format: Format, console: &Console) -> Vec<String> {
    let DeadLetter { id, task_id, task, attempts, error, payload, message, .. } = letter;
    if format == Format::Json {
        let object = JsonObject::new("id", id.as_str())
            .field("task_id", task_id.as_deref())
            .field("task", task.as_deref())
            .field("attempts", *attempts)
            .field("error", error.as_deref())
            .json("payload", payload.as_deref())
            .field("message", message.as_deref());
        return vec![object.field("queue", queue).end()];
    }
    let age = letter.failed_at.and_then(|at| at.elapsed().ok()).unwrap_or_default();
    let columns = format!("{id:<15}  {:>4}  {} ", short(age), task.as_deref().unwrap_or(UNREADABLE));
    let task_id = task_id.as_ref().map(|id| format!(", task id {id}")).unwrap_or_default();
    let error = without_task(error.as_deref().unwrap_or("no error was recorded"), task.as_deref());
    vec![
        console.with_payload(&columns, payload.as_deref().or(message.as_deref()).unwrap_or_default()),
        escape_controls(&format!("    queue {queue:?}{task_id}: {error}")),
    ]
}
