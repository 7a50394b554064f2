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

/// How many tasks share their calls.
const IDS_PER_STEP: usize = 100;

pub(super) fn run(options: &CancelOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    let (queue, mut missing) = (target.queue(), Vec::new());
    console.begin("cancelling tasks");
    let mut removed = BTreeSet::new();
    for (done, (index, id)) in (1..).zip(options.ids.iter().enumerate()) {
        let ahead = &options.ids[index..options.ids.len().min(index + IDS_PER_STEP)];
        if index % IDS_PER_STEP == 0 && ahead.len() > 1 {
            removed = target.client.remove_waiting(ahead).map_err(write_error)?;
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
            Cancellation::Removed => ("removed", format!("removed from queue {queue:?}")),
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
        console.print([match options.target.format {
            Format::Text => escape_controls(&format!("{id}  {text}")),
            Format::Json => {
                JsonObject::new("id", id.as_str()).field("outcome", outcome).field("queue", queue).end()
            }
        }])?;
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
