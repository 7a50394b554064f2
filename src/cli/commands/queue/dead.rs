//! `taskrunner queue dead`: lists, requeues and deletes dead letters.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;

use super::console::Console;
use super::target::{Target, read_error, write_error};
use super::text::{UNREADABLE, or_empty_notice};
use super::{dead_letter, legacy};
use crate::base::escape_controls;
use crate::base::text::counted;
use crate::cli::args::queue::{DeadChangeOptions, DeadListOptions};
use crate::cli::output::{CliError, Format, JsonObject};
use crate::runner::DeadLetterFilter;

const WHY_SKIPPED: &str = "because a newer task with the same coalescing key has succeeded";

pub(super) fn list(options: &DeadListOptions, console: &Console) -> Result<(), CliError> {
    let DeadListOptions { which, list } = options;
    let (target, format) = (Target::open(&list.target)?, list.target.format);
    let filter = which.filter().unwrap_or_else(DeadLetterFilter::all);
    // One more, which shows whether there are others.
    let limit = list.limit.saturating_add(u32::from(list.limit > 0));
    console.begin("listing dead letters");
    let found = target.client.dead_letters(&filter, limit).map_err(read_error)?;
    let shown = found.iter().take(list.limit as usize);
    let mut lines: Vec<_> =
        shown.flat_map(|letter| dead_letter::lines(letter, target.queue(), format, console)).collect();
    if found.len() > list.limit as usize && format == Format::Text {
        lines.push("There are more; --limit shows them.".to_owned());
    }
    console.print(or_empty_notice(lines, list, || "no dead letters".to_owned()))?;
    if format == Format::Text && list.limit > 0 {
        console.print(legacy::notice(&target.client.legacy_queue()))?;
    }
    add_notes(&target, found.is_empty(), console);
    Ok(())
}

pub(super) fn requeue(options: &DeadChangeOptions, console: &Console) -> Result<(), CliError> {
    let (filter, target) = (options.filter()?, Target::open(&options.target)?);
    if options.dry_run {
        console.begin("counting dead letters");
        let (tasks, superseded) = target.client.preview_requeue(&filter).map_err(read_error)?;
        return dry_run(Preview { action: "requeue", tasks, superseded }, &target, options, console);
    }
    console.begin("requeueing dead letters");
    let missing = missing_task_ids(&target, options, &filter)?;
    let done = target.client.requeue(&filter).map_err(write_error)?;
    let json = JsonObject::new("requeued", done.tasks).field("duplicates", done.duplicates.as_slice());
    let json = if done.superseded.is_empty() { json } else { json.field("superseded", &done.superseded) };
    print_outcome("requeued", done.tasks, json, &target, options, console)?;
    if let (Some(first), Format::Text) = (done.superseded.first(), options.target.format) {
        console.print([format!(
            "skipped {}, {WHY_SKIPPED}; the first is {first}, and \
             --format json lists all; pass their ids to `taskrunner queue dead delete`",
            counted(done.superseded.len(), "dead letter")
        )])?;
    }
    match done.duplicates.as_slice() {
        [] => check_all_found(options, done.tasks, &missing),
        [id] => Err(CliError::Runtime(format!(
            "{id} stays a dead letter, because another task with its unique key has not ended"
        ))),
        [id, ..] => Err(CliError::Runtime(format!(
            "{} dead letters stay, because other tasks with their unique keys have not ended; the first is {id}",
            done.duplicates.len(),
        ))),
    }
}

pub(super) fn delete(options: &DeadChangeOptions, console: &Console) -> Result<(), CliError> {
    let (filter, target) = (options.filter()?, Target::open(&options.target)?);
    if options.dry_run {
        console.begin("counting dead letters");
        let tasks = target.client.count_dead_letters(&filter.for_deletion()).map_err(read_error)?;
        return dry_run(Preview { action: "delete", tasks, superseded: 0 }, &target, options, console);
    }
    console.begin("deleting dead letters");
    let missing = missing_task_ids(&target, options, &filter.for_deletion())?;
    let count = target.client.delete_dead_letters(&filter).map_err(write_error)?;
    print_outcome("deleted", count, JsonObject::new("deleted", count), &target, options, console)?;
    check_all_found(options, count, &missing)
}

/// What a command would do.
struct Preview {
    action: &'static str,
    /// The number of letters, by task.
    tasks: BTreeMap<String, u64>,
    superseded: u64,
}

fn dry_run(
    Preview { action, tasks, superseded }: Preview,
    target: &Target<'_>,
    options: &DeadChangeOptions,
    console: &Console,
) -> Result<(), CliError> {
    let count = tasks.values().sum::<u64>();
    if options.target.format == Format::Json {
        let object = JsonObject::new("dry_run", action).field("count", count).field("tasks", tasks);
        console.print([object.field("queue", target.queue()).end()])?;
    } else {
        let rows = tasks.iter().map(|(task, count)| {
            escape_controls(&format!("{count:>9}  {}", if task.is_empty() { UNREADABLE } else { task }))
        });
        console.print(iter::once(format!("would {action} {}", counted(count, "dead letter"))).chain(rows))?;
        if superseded > 0 {
            console.print([format!("would skip {}, {WHY_SKIPPED}", counted(superseded, "dead letter"))])?;
        }
    }
    add_notes(target, count == 0, console);
    Ok(())
}

fn print_outcome(
    done: &str,
    count: u64,
    json: JsonObject,
    target: &Target<'_>,
    options: &DeadChangeOptions,
    console: &Console,
) -> Result<(), CliError> {
    if options.target.format == Format::Json {
        console.print([json.field("queue", target.queue()).end()])?;
    } else {
        console.print([format!("{done} {}", counted(count, "dead letter"))])?;
        console.print(legacy::notice(&target.client.legacy_queue()))?;
    }
    add_notes(target, count == 0, console);
    Ok(())
}

fn add_notes(target: &Target<'_>, is_empty: bool, console: &Console) {
    if is_empty {
        target.note_if_missing(console);
    }
    target.note_other_queues(console, "have dead letters", |stats| stats.dead_letters > 0);
}

/// The task ids that select nothing. A count cannot tell, because a task has a dead letter for each group that gave it up.
fn missing_task_ids(
    target: &Target<'_>,
    options: &DeadChangeOptions,
    filter: &DeadLetterFilter,
) -> Result<Vec<String>, CliError> {
    let mut ids = options.which.task_ids.clone();
    if !ids.is_empty() {
        let found = target.client.dead_letters(filter, u32::MAX).map_err(read_error)?;
        ids.retain(|id| !found.iter().any(|letter| letter.task_id.as_ref() == Some(id)));
    }
    Ok(ids)
}

fn check_all_found(
    options: &DeadChangeOptions,
    count: u64,
    missing_task_ids: &[String],
) -> Result<(), CliError> {
    const WHY: &str = "there is no such dead letter, or the other options exclude it";
    const HINT: &str = "for a task id, use --task-id";
    let ids: BTreeSet<_> = options.which.ids.iter().collect();
    Err(CliError::Runtime(match ((ids.len() as u64).saturating_sub(count), ids.first()) {
        (0, _) if missing_task_ids.is_empty() => return Ok(()),
        (0, _) => format!("nothing found for --task-id {}: {WHY}", missing_task_ids.join(", ")),
        (_, Some(id)) if ids.len() == 1 => format!("{id} was not found: {WHY}; {HINT}"),
        (missing, _) => format!("{missing} of the {} ids were not found: {WHY}; {HINT}", ids.len()),
    }))
}
