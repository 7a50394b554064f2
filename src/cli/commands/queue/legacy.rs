//! The parts of `taskrunner queue` that deal with the old default stream, `default:queue`.

use std::time::Duration;

use serde_json::{Value, json};

use super::console::Console;
use super::target::{builder, write_error};
use crate::base::escape_controls;
use crate::cli::args::queue::MigrateOptions;
use crate::cli::output::{CliError, Format, JsonObject, usage};
use crate::runner::{Error, LegacyQueue, Queue};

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
