//! `taskrunner queue cancel`.

use std::collections::{BTreeMap, BTreeSet};

use super::console::Console;
use super::target::{Target, write_error};
use crate::base::escape_controls;
use crate::cli::args::queue::CancelOptions;
use crate::cli::output::{CliError, Format, JsonObject};
use crate::runner::model::Locations;
use crate::runner::{Cancellation, Error};

const BATCH_CANCELLED: &str = "cancelled; running members are asked to stop, and the group's leader ends the others; \
    the final task then runs if the batch is sealed";

/// How many tasks share their calls. Each can take a binary search, which blocks Redis.
const IDS_PER_STEP: usize = 50;

const NOT_FOUND: &str = "not_found";

/// What has become of one id.
struct CancelOutcome {
    queue: String,
    /// As in JSON.
    name: &'static str,
    text: String,
}

pub(super) fn run(options: &CancelOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    let mut removed = BTreeMap::new();
    let result = cancel_all(options, &target, console, &mut removed);

    // After an error, these are gone too, and another run would not find them.
    let printed = removed.iter().try_for_each(|(id, queue)| {
        console.print([line(options, queue, id, "removed", &removed_from(queue))])
    });
    result.and(printed)
}

/// Cancels the tasks and prints their outcomes. `removed` has the ids that are removed and not printed yet, with their queues.
fn cancel_all(
    options: &CancelOptions,
    target: &Target<'_>,
    console: &Console,
    removed: &mut BTreeMap<String, String>,
) -> Result<(), CliError> {
    console.begin("cancelling tasks");
    let ids = Vec::from_iter(options.ids.iter().map(String::as_str));
    let tasks = Vec::from_iter(ids.iter().copied().zip(target.locate(&ids)?));

    let (mut done, mut missing) = (0, Vec::new());
    for step in tasks.chunks(IDS_PER_STEP) {
        if step.len() > 1 {
            remove_waiting(target, step, removed).map_err(write_error)?;
        }
        for (id, locations) in step {
            let CancelOutcome { queue, name, text } =
                cancel(target, id, locations, removed).map_err(write_error)?;
            if name == NOT_FOUND {
                missing.push(*id);
            }
            done += 1;
            console.advance(done);
            console.print([line(options, &queue, id, name, &text)])?;
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    target.note_if_missing(console);
    target.note_unreadable_queues(console);
    let (place, missing) = (target.describe_scope(), missing.join(", "));
    Err(CliError::Runtime(format!(
        "these tasks have ended, are dead letters, or were never in {place}: {missing}"
    )))
}

/// Removes the tasks that need no call of their own, and adds them to `removed`, even if it then fails.
fn remove_waiting(
    target: &Target<'_>,
    tasks: &[(&str, Locations)],
    removed: &mut BTreeMap<String, String>,
) -> Result<(), Error> {
    let mut by_queue = BTreeMap::<&str, Vec<String>>::new();
    for (id, locations) in tasks {
        let queue = locations.found.first().map_or(target.queue(), |location| &location.queue);
        by_queue.entry(queue).or_default().push((*id).to_owned());
    }
    for (queue, ids) in by_queue {
        let mut of_queue = BTreeSet::new();
        let result = target.client.for_queue(queue)?.remove_waiting(&ids, &mut of_queue);
        removed.extend(of_queue.into_iter().map(|id| (id, queue.to_owned())));
        result?;
    }
    Ok(())
}

/// Cancels one task or batch, unless it is among the `removed` ones.
fn cancel(
    target: &Target<'_>,
    id: &str,
    locations: &Locations,
    removed: &mut BTreeMap<String, String>,
) -> Result<CancelOutcome, Error> {
    let unplaced =
        |name, text: &str| CancelOutcome { queue: target.queue().to_owned(), name, text: text.to_owned() };
    if target.client.cancel_batch(id)? {
        return Ok(unplaced("requested", BATCH_CANCELLED));
    }
    let cancelled = match removed.remove(id) {
        Some(queue) => Some((queue, Cancellation::Removed)),
        None => {
            target.client.cancel_at(id, locations)?.map(|(client, how)| (client.queue_name().to_owned(), how))
        }
    };
    Ok(match cancelled {
        Some((queue, Cancellation::Removed)) => {
            CancelOutcome { text: removed_from(&queue), name: "removed", queue }
        }
        Some((queue, _)) => {
            let text = format!("running in queue {queue:?}; asked to stop, and will not be retried");
            CancelOutcome { queue, name: "requested", text }
        }
        None if matches!(target.client.batch_info(id), Ok(Some(_))) => {
            unplaced(NOT_FOUND, "this batch has already finished")
        }
        None => unplaced(NOT_FOUND, &format!("not found in {}", target.describe_scope())),
    })
}

fn removed_from(queue: &str) -> String {
    format!("removed from queue {queue:?}")
}

fn line(options: &CancelOptions, queue: &str, id: &str, outcome: &str, text: &str) -> String {
    match options.target.format {
        Format::Text => escape_controls(&format!("{id}  {text}")),
        Format::Json => JsonObject::new("id", id).field("outcome", outcome).field("queue", queue).end(),
    }
}
