//! `taskrunner queue`: inspects and manages a group's queues.

mod admit;
mod batches;
mod cancel;
mod console;
mod dead;
mod dead_letter;
mod delayed;
mod dispatch;
mod failing;
mod hand_over;
mod json_lines;
mod legacy;
mod limits;
mod list;
mod pause;
mod purge;
mod schedules;
mod show;
mod stats;
mod summary;
mod target;
mod text;
mod warnings;
mod workers;
mod workflow;

use self::console::Console;
use crate::cli::args::queue::{DeadCommand, QueueCommand};
use crate::cli::output::CliError;

pub(crate) fn run(command: &QueueCommand) -> Result<(), CliError> {
    warnings::review(command);
    Console::with(|console| match command {
        QueueCommand::Stats(options) => stats::run(options, console),
        QueueCommand::List(options) => list::run(options, console),
        QueueCommand::Show(options) => show::run(options, console),
        QueueCommand::Batches(options) => batches::run(options, console),
        QueueCommand::Workers(options) => workers::run(options, console),
        QueueCommand::Dispatch(options) => dispatch::run(options, console),
        QueueCommand::Pause(options) => pause::pause(options, console),
        QueueCommand::Resume(options) => pause::resume(options, console),
        QueueCommand::Purge(options) => purge::run(options, console),
        QueueCommand::Admit(options) => admit::run(options, console),
        QueueCommand::HandOver(options) => hand_over::run(options, console),
        QueueCommand::Failing(options) => failing::list(options, console),
        QueueCommand::Retry(options) => failing::retry(options, console),
        QueueCommand::Delayed(options) => delayed::run(options, console),
        QueueCommand::Cancel(options) => cancel::run(options, console),
        QueueCommand::Schedules(options) => schedules::run(options, console),
        QueueCommand::Migrate(options) => legacy::migrate(options, console),
        QueueCommand::Dead { command: DeadCommand::List(options) } => dead::list(options, console),
        QueueCommand::Dead { command: DeadCommand::Requeue(options) } => dead::requeue(options, console),
        QueueCommand::Dead { command: DeadCommand::Delete(options) } => dead::delete(options, console),
    })
}
