//! `taskrunner queue admit`.

use super::console::Console;
use super::target::{Target, unfinished_error};
use crate::base::text::counted;
use crate::cli::args::queue::AdmitOptions;
use crate::cli::output::{CliError, Format, JsonObject};

pub(super) fn run(options: &AdmitOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    target.refuse_if_others_match(console, |stats| stats.limited > 0, |_| Ok(true))?;
    target.require()?;
    console.begin("admitting tasks");
    let admitted = target.inspector.admit_all(target.queue(), |count| console.advance(count));
    let count = admitted.map_err(unfinished_error)?;
    console.print([match options.target.format {
        Format::Json => JsonObject::new("admitted", count).field("queue", target.queue()).end(),
        Format::Text => format!("admitted {} to {}", counted(count, "task"), target.describe()),
    }])?;
    if let Ok(left @ 1..) = target.client.stats().map(|stats| stats.limited) {
        let tasks = counted(left, "task");
        console.note(&format!(
            "still held back: {tasks}; remove the limits from the producers, and run this again"
        ));
    }
    Ok(())
}
