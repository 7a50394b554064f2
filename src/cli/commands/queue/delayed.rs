//! `taskrunner queue delayed`.

use std::collections::HashSet;

use super::console::Console;
use super::target::Target;
use super::text::{or_empty_notice, time_text};
use crate::base::unix_us;
use crate::cli::args::queue::ListOptions;
use crate::cli::output::{CliError, Format, JsonObject};
use crate::runner::DelayedTaskInfo;

pub(super) fn run(options: &ListOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    console.begin("listing tasks");
    let (mut found, outcome) =
        target.read_each(console, |stats| stats.delayed > 0, |client| client.delayed(options.limit))?;
    // Go's tasks name no queue, so several can claim one.
    let mut seen = HashSet::new();
    found.retain(|(_, task)| seen.insert(task.entry.clone()));
    found.sort_by_key(|(_, task)| (task.due.is_none(), task.due));
    found.truncate(options.limit as usize);
    let lines = found.iter().map(|(queue, task)| line(task, queue, options.target.format, console)).collect();
    console.print(or_empty_notice(lines, options, || {
        format!("no delayed tasks in {}", target.describe_scope())
    }))?;
    if found.is_empty() {
        target.note_if_missing(console);
    }
    outcome
}

fn line(entry: &DelayedTaskInfo, queue: &str, format: Format, console: &Console) -> String {
    let DelayedTaskInfo { task, id, due, payload, entry, .. } = entry;
    if format == Format::Json {
        return JsonObject::new("due_us", due.map(unix_us))
            .field("task", task.as_deref())
            .field("id", id.as_deref())
            .json("payload", payload.as_deref())
            .field("entry", entry.as_str())
            .field("queue", queue)
            .end();
    }
    let due = time_text(*due, true);
    match (task, id, payload) {
        (Some(task), Some(id), Some(payload)) => {
            console.with_payload(&format!("{due}  {task}  {id}  {queue}  "), payload)
        }
        _ => console.with_payload(&format!("{due}  unreadable: "), entry),
    }
}
