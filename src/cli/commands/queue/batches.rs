//! `taskrunner queue batches`.

use super::console::Console;
use super::target::{Target, read_error};
use super::workflow;
use crate::cli::args::queue::ListOptions;
use crate::cli::output::{CliError, Format};

pub(super) fn run(options: &ListOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    let (selection, mut found) = (target.select(console)?, Vec::new());
    console.begin("listing batches");
    for queue in &selection.queues {
        let left = options.limit - found.len() as u32;
        found.extend(
            target.client.for_queue(queue).and_then(|it| it.unfinished_batches(left)).map_err(read_error)?,
        );
    }
    match options.target.format {
        Format::Json => console.print(found.iter().map(|batch| workflow::batch(batch).0.end()))?,
        Format::Text if found.is_empty() && options.limit > 0 => {
            console.print(["no unfinished batches".to_owned()])?;
        }
        Format::Text => console.print(found.iter().map(workflow::batch_line))?,
    }
    if found.len() == options.limit as usize {
        console.note("stopped at the limit; there may be more");
    }
    selection.outcome
}
