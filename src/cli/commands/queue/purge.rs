//! `taskrunner queue purge`.

use std::io::{self, IsTerminal};

use serde_json::{Map, Value};

use super::console::Console;
use super::list::PAGE;
use super::target::{Target, read_error, unfinished_error};
use crate::base::text::counted;
use crate::cli::args::queue::PurgeOptions;
use crate::cli::output::{CliError, Format, JsonObject, usage};
use crate::runner::{Error, Stats, TaskQuery, TaskState};

pub(super) fn run(options: &PurgeOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    let asks = !(options.yes || options.dry_run);
    let can_ask = io::stdin().is_terminal() && io::stderr().is_terminal();
    if asks && !can_ask {
        return Err(usage(
            "purge deletes tasks permanently; preview it with --dry-run, and confirm with --yes",
        ));
    }
    // It comes before the counts, so that no uncounted task is deleted.
    let cutoff = asks.then(|| target.inspector.purge_cutoff(target.queue()));
    let waiting: u64 = target.readable_queues().iter().map(|queue| queue.outbox).sum();
    // A queue may exist only as the target of messages in an outbox.
    let stats = if waiting == 0 {
        target.require()?
    } else {
        target.refuse_dead_letter_stream().and_then(|()| target.client.stats().map_err(read_error))?
    };
    let (format, cutoff) = (options.target.format, cutoff.transpose().map_err(read_error)?);
    if options.dry_run || !options.yes {
        console.begin("counting tasks");
        let preview = Preview::read(&target, &stats, &options.states).map_err(read_error)?;
        if options.dry_run {
            if waiting > 0 {
                console.note(&format!("{waiting} messages are in the group's outboxes; follow-ups for this queue among them are deleted too"));
            }
            return console.print([match format {
                Format::Json => preview.json(&target),
                Format::Text => format!("would delete {}", preview.text(&target)),
            }]);
        }
        console.note(&format!("this permanently deletes {}", preview.text(&target)));
        if console.ask("Type the queue's name to confirm: ")? != target.queue() {
            return Err(CliError::Runtime("that is not the queue's name; nothing was deleted".to_owned()));
        }
        preview.check_growth(&target)?;
    }
    console.begin("deleting tasks");
    let purged = target
        .inspector
        .purge_and_report(target.queue(), &options.states, cutoff, |count| console.advance(count));
    let purged = purged.map_err(unfinished_error)?;
    let left = target.client.stats().ok();
    let running = left.as_ref().map(|stats| stats.running);
    if let Some(Stats { running: held @ 1.., instances: 0, leader: None, .. }) = left
        && options.states.contains(&TaskState::Waiting)
    {
        console.note(&format!(
            "kept {} of dead or cut-off instances for the next instance; to retire the group instead, run taskrunner forget",
            counted(held, "task")
        ));
    }
    let gap = purged.gap();
    if let Some(gap) = &gap {
        console.note(&format!("the purge is incomplete: {gap}"));
    }
    console.print([match format {
        Format::Json => JsonObject::new("deleted", purged.deleted)
            .field("queue", target.queue())
            .field("running", running)
            .field("complete", gap.is_none())
            .end(),
        Format::Text => format!("deleted {} from {}", counted(purged.deleted, "task"), target.describe()),
    }])?;
    gap.map_or(Ok(()), |_| Err(CliError::Status(1)))
}

/// How many tasks a purge would delete in each state.
struct Preview(Vec<(TaskState, u64)>);

impl Preview {
    fn read(target: &Target<'_>, stats: &Stats, states: &[TaskState]) -> Result<Self, Error> {
        // Unlike the client, the inspector knows whether the instances keep acknowledged entries.
        let queues = target.readable_queues();
        let stats = queues.iter().find(|queue| queue.queue == stats.queue).unwrap_or(stats);
        let mut counts = Vec::new();
        for &state in TaskState::ALL.iter().filter(|state| states.contains(state)) {
            let count = match state {
                TaskState::Waiting => stats.waiting,
                TaskState::Limited => stats.limited,
                TaskState::Unhandled => stats.unhandled,
                TaskState::Delayed => stats.delayed,
                TaskState::Failing => stats.failing,
                // The stats count other groups' dead letters, which a purge leaves alone.
                _ => count_by_listing(target, state)?,
            };
            counts.push((state, count));
        }
        Ok(Self(counts))
    }

    /// Fails if a state has got more tasks, and a purge could not spare those.
    fn check_growth(&self, target: &Target<'_>) -> Result<(), CliError> {
        let confirmed = Vec::from_iter(self.0.iter().filter(|(state, _)| !state.has_arrival_times()));
        let states = Vec::from_iter(confirmed.iter().map(|(state, _)| *state));
        let now = target
            .client
            .stats()
            .and_then(|stats| Self::read(target, &stats, &states))
            .map_err(read_error)?;
        match confirmed.into_iter().zip(now.0).find(|((_, before), (_, count))| count > before) {
            Some((_, (state, count))) => Err(CliError::Runtime(format!(
                "there are now {count} {state} tasks, so nothing was deleted; confirm again, or pass --yes to delete whatever is there"
            ))),
            None => Ok(()),
        }
    }

    fn total(&self) -> u64 {
        self.0.iter().map(|(_, count)| count).sum()
    }

    fn text(&self, target: &Target<'_>) -> String {
        let states: Vec<_> = self.0.iter().map(|(state, count)| format!("{count} {state}")).collect();
        format!("{} from {}: {}", counted(self.total(), "task"), target.describe(), states.join(", "))
    }

    fn json(&self, target: &Target<'_>) -> String {
        let states: Map<_, _> =
            self.0.iter().map(|(state, count)| (state.to_string(), Value::from(*count))).collect();
        JsonObject::new("dry_run", "purge")
            .field("count", self.total())
            .field("states", states)
            .field("queue", target.queue())
            .end()
    }
}

fn count_by_listing(target: &Target<'_>, state: TaskState) -> Result<u64, Error> {
    let (mut query, mut count) = (TaskQuery::new(state).limit(PAGE), 0);
    loop {
        let page = target.inspector.list(target.queue(), &query)?;
        count += page.tasks.len() as u64;
        let Some(next) = page.next else { return Ok(count) };
        query = query.after(next);
    }
}
