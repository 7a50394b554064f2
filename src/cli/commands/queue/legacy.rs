//! The parts of `taskrunner queue` that deal with the old default stream, `default:queue`.

use std::time::Duration;

use serde_json::{Value, json};

use super::console::Console;
use super::dead_letter;
use super::target::{Target, builder, read_error, write_error};
use super::text::or_empty_notice;
use crate::base::escape_controls;
use crate::cli::args::queue::{ListOptions, MigrateOptions};
use crate::cli::output::{CliError, Format, JsonObject, usage};
use crate::runner::{Client, DeadLetterFilter, Error, LegacyQueue, Queue};

/// What is left in the old stream. An error is shown, but does not fail a command about the group's own queue.
pub(super) type LegacyLookup = Result<Option<LegacyQueue>, Error>;

/// Long enough for an entry that is too large for the leader's call limit.
const MIGRATE_CALL_LIMIT: Duration = Duration::from_secs(30);

pub(super) fn migrate(options: &MigrateOptions, console: &Console) -> Result<(), CliError> {
    let queue = Queue::default().delete_on_ack(!options.keep_acknowledged);
    let client =
        builder(&options.target)?.queue(queue).call_limit(MIGRATE_CALL_LIMIT).connect().map_err(usage)?;
    console.begin("migrating");
    let done = client.migrate().map_err(write_error)?;
    console.print([match options.format {
        Format::Text => format!("migrated {done}"),
        Format::Json => JsonObject::new("tasks", done.tasks).field("dead", done.dead_letters).end(),
    }])
}

/// `queue failed`. Its prefix used to default to `default`, so without `--prefix` it also lists the letters there.
pub(super) fn failed(list: &ListOptions, console: &Console) -> Result<(), CliError> {
    let options = &list.target;
    let read = |client: &Client| -> Result<Vec<_>, CliError> {
        let letters = client.dead_letters(&DeadLetterFilter::all(), list.limit).map_err(read_error)?;
        Ok(letters.into_iter().map(|letter| (letter, client.queue_name().to_owned())).collect())
    };
    let read_old = || {
        read(
            &builder(&options.target)?
                .queue(Queue::new("default", options.queue()))
                .connect()
                .map_err(usage)?,
        )
    };
    let own = Target::open(options)?.client;
    let mut found =
        if options.prefix.is_none() && !options.is_default_queue() { read_old()? } else { read(&own)? };
    if options.is_default_queue()
        && let Some(left) = own.legacy_queue().map_err(read_error)?.filter(|left| left.dead_letters > 0)
    {
        found.extend(read_old()?.into_iter().take(left.dead_letters.try_into().unwrap_or(usize::MAX)));
        found.sort_by_key(|(letter, _)| std::cmp::Reverse(letter.failed_at));
        found.truncate(list.limit as usize);
    }
    let lines = found
        .iter()
        .flat_map(|(letter, queue)| dead_letter::lines(letter, queue, options.format, console))
        .collect();
    console.print(or_empty_notice(lines, list, || "no dead letters".to_owned()))
}

/// The lines that follow a command's text output: what is left, and then the next step.
pub(super) fn notice(left: &LegacyLookup) -> Vec<String> {
    let text = match left {
        Ok(None) => return Vec::new(),
        Ok(Some(left)) => left.to_string(),
        Err(error) => error.to_string(),
    };
    format!("\n{}", escape_controls(&text).replacen("; ", ";\n", 1)).lines().map(str::to_owned).collect()
}

pub(super) fn json(left: &LegacyLookup) -> Value {
    match left {
        Ok(None) => Value::Null,
        Ok(Some(LegacyQueue { tasks, dead_letters, used_by, command, .. })) => {
            json!({ "tasks": tasks, "dead": dead_letters, "used_by": used_by, "command": command })
        }
        Err(error) => json!({ "error": error.to_string() }),
    }
}
