//! `taskrunner queue cancel`.

use std::collections::BTreeSet;

use super::console::Console;
use super::target::{Target, write_error};
use crate::base::escape_controls;
use crate::cli::args::queue::CancelOptions;
use crate::cli::output::{CliError, Format, JsonObject};
use crate::runner::Cancellation;

const BATCH_CANCELLED: &str = "cancelled; running members are asked to stop, and the group's leader ends the others; \
    the final task then runs if the batch is sealed";

/// How many tasks share their calls. Each can take a binary search, which blocks Redis.
const IDS_PER_STEP: usize = 50;

pub(super) fn run(options: &CancelOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    let mut removed = BTreeSet::new();
    let result = cancel_all(options, &target, console, &mut removed);

    // After an error, these are gone too, and another run would not find them.
    let queue = target.queue();
    let printed = removed
        .iter()
        .try_for_each(|id| console.print([line(options, queue, id, "removed", &removed_from(queue))]));
    result.and(printed)
}

/// Cancels the tasks and prints their outcomes. `removed` holds the ids that are removed and not printed yet.
fn cancel_all(
    options: &CancelOptions,
    target: &Target<'_>,
    console: &Console,
    removed: &mut BTreeSet<String>,
) -> Result<(), CliError> {
    let (queue, mut missing) = (target.queue(), Vec::new());
    console.begin("cancelling tasks");
    for (done, (index, id)) in (1..).zip(options.ids.iter().enumerate()) {
        let ahead = &options.ids[index..options.ids.len().min(index + IDS_PER_STEP)];
        if index % IDS_PER_STEP == 0 && ahead.len() > 1 {
            target.client.remove_waiting(ahead, removed).map_err(write_error)?;
        }

        let is_batch = target.client.cancel_batch(id).map_err(write_error)?;
        let cancellation = if is_batch {
            Ok(Cancellation::Requested)
        } else if removed.remove(id) {
            Ok(Cancellation::Removed)
        } else {
            target.client.cancel(id)
        };
        let (outcome, text) = match cancellation.map_err(write_error)? {
            _ if is_batch => ("requested", BATCH_CANCELLED.to_owned()),
            Cancellation::Removed => ("removed", removed_from(queue)),
            Cancellation::Requested => {
                ("requested", format!("running in queue {queue:?}; asked to stop, and will not be retried"))
            }
            Cancellation::NotFound => {
                missing.push(id.as_str());
                match target.client.batch_info(id) {
                    Ok(Some(_)) => ("not_found", "this batch has already finished".to_owned()),
                    _ => ("not_found", format!("not found in queue {queue:?}")),
                }
            }
        };
        console.advance(done);
        console.print([line(options, queue, id, outcome, &text)])?;
    }
    if missing.is_empty() {
        return Ok(());
    }
    target.note_if_missing(console);
    target.note_other_queues(console, "have tasks", |stats| {
        stats.length + stats.limited + stats.failing + stats.delayed > 0
    });
    Err(CliError::Runtime(format!(
        "these tasks have ended, are dead letters, or were never in this queue: {}",
        missing.join(", ")
    )))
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
