//! `taskrunner queue hand-over`.

use super::console::Console;
use super::target::{Target, read_error, unfinished_error};
use crate::base::text::counted;
use crate::cli::args::queue::QueueOptions;
use crate::cli::output::{CliError, Format, JsonObject};
use crate::runner::ProblemKind;

pub(super) fn run(options: &QueueOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(options)?;
    let selection = target.select(console)?;
    console.begin("handing tasks over");
    // A follow-up can reach a queue that has had its turn, and be held back there.
    let mut counts = vec![0; selection.queues.len()];
    for _ in 0..selection.queues.len().min(2) {
        for (queue, count) in selection.queues.iter().zip(&mut counts) {
            *count += target.inspector.hand_over(queue).map_err(unfinished_error)?;
        }
    }
    console.print(selection.queues.iter().zip(counts).map(|(queue, count)| match options.format {
        Format::Json => JsonObject::new("moved", count).field("queue", queue).end(),
        Format::Text => format!("handed over {} in queue {queue:?}", counted(count, "task")),
    }))?;
    let instances = target.inspector.instances().map_err(read_error)?;
    let is_led_by_go = target.client.stats().map_err(read_error)?.leader.is_some_and(|it| it.token.is_none());
    if !instances.is_empty() {
        console.note("only due tasks were moved, because a Rust instance is alive, which can see the others");
    } else if !is_led_by_go {
        console.note(
            "only due tasks were moved, because no instance is running that could take the others; Go \
             instances count once one of them leads, so if you have any, repeat this in 6 s",
        );
    }
    for problem in target.inspector.snapshot().map_err(read_error)?.problems() {
        if let Some(queue) = problem.queue.filter(|_| problem.kind == ProblemKind::Stranded) {
            console
                .note(&format!("some tasks of queue {queue:?} are left; run this again when they are due"));
        }
    }
    selection.outcome
}
