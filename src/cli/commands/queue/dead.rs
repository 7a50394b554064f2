//! `taskrunner queue dead`: lists, requeues and deletes dead letters.

use std::cmp::Reverse;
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
use crate::runner::model::Sought;
use crate::runner::{Client, DeadLetterFilter, Error, Requeued, Stats};

const WHY_SKIPPED: &str = "because a newer task with the same coalescing key has succeeded";

/// The letters that a command selects in one queue.
type QueueFilter = (Client, DeadLetterFilter);

pub(super) fn list(options: &DeadListOptions, console: &Console) -> Result<(), CliError> {
    let DeadListOptions { which, list } = options;
    let (target, format) = (Target::open(&list.target)?, list.target.format);
    let filter = which.filter().unwrap_or_else(DeadLetterFilter::all);
    // One more, which shows whether there are others.
    let limit = list.limit.saturating_add(u32::from(list.limit > 0));
    console.begin("listing dead letters");
    let (mut found, mut outcome) = (Vec::new(), Ok(()));
    if which.has_ids() {
        for (client, filter) in split(&target, &filter, Sought::LetterOrItsTask)? {
            let letters = client.dead_letters(&filter, limit).map_err(read_error)?;
            found.extend(letters.into_iter().map(|letter| (client.queue_name().to_owned(), letter)));
        }
    } else {
        (found, outcome) =
            target.read_each(console, has_letters, |client| client.dead_letters(&filter, limit))?;
    }
    if found.iter().any(|(queue, _)| *queue != found[0].0) {
        found.sort_by_key(|(_, letter)| Reverse(letter.failed_at));
    }
    let shown = found.iter().take(list.limit as usize);
    let mut lines: Vec<_> =
        shown.flat_map(|(queue, letter)| dead_letter::lines(letter, queue, format, console)).collect();
    if found.len() > list.limit as usize && format == Format::Text {
        lines.push("There are more; --limit shows them.".to_owned());
    }
    console.print(or_empty_notice(lines, list, || "no dead letters".to_owned()))?;
    if format == Format::Text && list.limit > 0 {
        console.print(legacy::notice(&target.client.legacy_queue()))?;
    }
    if found.is_empty() {
        target.note_if_missing(console);
    }
    outcome
}

pub(super) fn requeue(options: &DeadChangeOptions, console: &Console) -> Result<(), CliError> {
    let (filter, target) = (options.filter()?, Target::open(&options.target)?);
    let parts = parts_to_change(&target, options, &filter, Sought::LetterOrItsTask, console)?;
    if options.dry_run {
        return dry_run("requeue", &parts, Client::preview_requeue, &target, options, console);
    }
    console.begin("requeueing dead letters");
    let missing = missing_task_ids(&parts)?;
    let mut done = Requeued::default();
    for (client, filter) in &parts {
        let Requeued { tasks, duplicates, superseded } = client.requeue(filter).map_err(write_error)?;
        let json = JsonObject::new("requeued", tasks).field("duplicates", duplicates.as_slice());
        let json = if superseded.is_empty() { json } else { json.field("superseded", &superseded) };
        print_json(json, client, options, console)?;
        done.tasks += tasks;
        done.duplicates.extend(duplicates);
        done.superseded.extend(superseded);
    }
    print_total("requeued", done.tasks, &target, options, console)?;
    if let (Some(first), Format::Text) = (done.superseded.first(), options.target.format) {
        console.print([format!(
            "skipped {}, {WHY_SKIPPED}; the first is {first}, and \
             --format json lists all; pass their ids to `taskrunner queue dead delete`",
            counted(done.superseded.len(), "dead letter")
        )])?;
    }
    match done.duplicates.as_slice() {
        [] => check_all_found(&parts, done.tasks, &missing),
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
    let (filter, target) = (options.filter()?.for_deletion(), Target::open(&options.target)?);
    let parts = parts_to_change(&target, options, &filter, Sought::Letter, console)?;
    if options.dry_run {
        let preview =
            |client: &Client, filter: &DeadLetterFilter| Ok((client.count_dead_letters(filter)?, 0));
        return dry_run("delete", &parts, preview, &target, options, console);
    }
    console.begin("deleting dead letters");
    let missing = missing_task_ids(&parts)?;
    let mut total = 0;
    for (client, filter) in &parts {
        let count = client.delete_dead_letters(filter).map_err(write_error)?;
        print_json(JsonObject::new("deleted", count), client, options, console)?;
        total += count;
    }
    print_total("deleted", total, &target, options, console)?;
    check_all_found(&parts, total, &missing)
}

fn has_letters(stats: &Stats) -> bool {
    stats.dead_letters > 0
}

fn split(
    target: &Target<'_>,
    filter: &DeadLetterFilter,
    sought: Sought,
) -> Result<Vec<QueueFilter>, CliError> {
    target.client.split_filter(filter, sought).map_err(read_error)
}

/// Ids select letters in any queue. Other options do so in one, and must not pass over others.
fn parts_to_change(
    target: &Target<'_>,
    options: &DeadChangeOptions,
    filter: &DeadLetterFilter,
    sought: Sought,
    console: &Console,
) -> Result<Vec<QueueFilter>, CliError> {
    if !options.which.has_ids() {
        target.refuse_if_others_match(console, has_letters, |client| {
            Ok(!client.dead_letters(filter, 1)?.is_empty())
        })?;
    }
    split(target, filter, sought)
}

/// Prints what `action` would do. `preview` counts the letters that it would take by their task, and those that it would skip.
fn dry_run(
    action: &str,
    parts: &[QueueFilter],
    preview: impl Fn(&Client, &DeadLetterFilter) -> Result<(BTreeMap<String, u64>, u64), Error>,
    target: &Target<'_>,
    options: &DeadChangeOptions,
    console: &Console,
) -> Result<(), CliError> {
    console.begin("counting dead letters");
    let (mut tasks, mut superseded) = (BTreeMap::<String, u64>::new(), 0);
    for (client, filter) in parts {
        let (counts, skipped) = preview(client, filter).map_err(read_error)?;
        superseded += skipped;
        for (task, count) in &counts {
            *tasks.entry(task.clone()).or_default() += count;
        }
        let json = JsonObject::new("dry_run", action).field("count", counts.values().sum::<u64>());
        print_json(json.field("tasks", counts), client, options, console)?;
    }

    let count = tasks.values().sum::<u64>();
    if options.target.format == Format::Text {
        let rows = tasks.iter().map(|(task, count)| {
            escape_controls(&format!("{count:>9}  {}", if task.is_empty() { UNREADABLE } else { task }))
        });
        console.print(iter::once(format!("would {action} {}", counted(count, "dead letter"))).chain(rows))?;
        if superseded > 0 {
            console.print([format!("would skip {}, {WHY_SKIPPED}", counted(superseded, "dead letter"))])?;
        }
    }
    if count == 0 {
        target.note_if_missing(console);
        if options.which.has_ids() {
            target.note_unreadable_queues(console);
        }
    }
    Ok(())
}

/// JSON has a line for each queue.
fn print_json(
    json: JsonObject,
    client: &Client,
    options: &DeadChangeOptions,
    console: &Console,
) -> Result<(), CliError> {
    console.print(
        (options.target.format == Format::Json).then(|| json.field("queue", client.queue_name()).end()),
    )
}

fn print_total(
    done: &str,
    count: u64,
    target: &Target<'_>,
    options: &DeadChangeOptions,
    console: &Console,
) -> Result<(), CliError> {
    if options.target.format == Format::Text {
        console.print([format!("{done} {}", counted(count, "dead letter"))])?;
        console.print(legacy::notice(&target.client.legacy_queue()))?;
    }
    if count == 0 {
        target.note_if_missing(console);
        if options.which.has_ids() {
            target.note_unreadable_queues(console);
        }
    }
    Ok(())
}

/// The task ids that select nothing. A count cannot tell, because a task has a dead letter for each group that gave it up.
fn missing_task_ids(parts: &[QueueFilter]) -> Result<Vec<String>, CliError> {
    let mut missing = BTreeSet::new();
    for (client, filter) in parts.iter().filter(|(_, filter)| !filter.task_ids.is_empty()) {
        let found = client.dead_letters(filter, u32::MAX).map_err(read_error)?;
        let is_missing = |id: &&String| !found.iter().any(|letter| letter.task_id.as_ref() == Some(*id));
        missing.extend(filter.task_ids.iter().filter(is_missing).cloned());
    }
    Ok(Vec::from_iter(missing))
}

fn check_all_found(parts: &[QueueFilter], count: u64, missing_task_ids: &[String]) -> Result<(), CliError> {
    const WHY: &str = "there is no such dead letter, or the other options exclude it";
    const HINT: &str = "for the id of a task that another program has added, use --task-id";
    let ids = Vec::from_iter(parts.iter().flat_map(|(_, filter)| filter.ids.iter().flatten()));
    Err(CliError::Runtime(match ((ids.len() as u64).saturating_sub(count), &ids[..]) {
        (0, _) if missing_task_ids.is_empty() => return Ok(()),
        (0, _) => format!("nothing found for --task-id {}: {WHY}", missing_task_ids.join(", ")),
        (_, [id]) => format!("{id} was not found: {WHY}; {HINT}"),
        (missing, _) => format!("{missing} of the {} ids were not found: {WHY}; {HINT}", ids.len()),
    }))
}
