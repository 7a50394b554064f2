//! `taskrunner queue pause` and `resume`.

use super::console::Console;
use super::target::{Target, write_error};
use crate::cli::args::queue::{PauseOptions, QueueOptions};
use crate::cli::output::{CliError, Format, JsonObject};

pub(super) fn pause(options: &PauseOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    // A mistyped name must not look like a successful pause.
    if !options.force {
        target.require()?;
    }
    let changed = target.inspector.pause(target.queue()).map_err(write_error)?;
    console.print([outcome(&target, options.target.format, true, changed)])?;
    target.note_other_queues(console, "are not paused", |stats| !stats.is_paused);
    Ok(())
}

pub(super) fn resume(options: &QueueOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(options)?;
    let changed = target.inspector.resume(target.queue()).map_err(write_error)?;
    if !changed {
        target.require()?;
    }
    console.print([outcome(&target, options.format, false, changed)])?;
    target.note_other_queues(console, "are still paused", |stats| stats.is_paused);
    Ok(())
}

fn outcome(target: &Target<'_>, format: Format, paused: bool, changed: bool) -> String {
    if format == Format::Json {
        return JsonObject::new("queue", target.queue())
            .field("paused", paused)
            .field("changed", changed)
            .end();
    }
    let queue = target.describe();
    match (paused, changed) {
        (true, true) => format!("paused {queue}; running tasks will finish"),
        (true, false) => format!("{queue} was already paused"),
        (false, true) => format!("resumed {queue}"),
        (false, false) => format!("{queue} was not paused"),
    }
}
