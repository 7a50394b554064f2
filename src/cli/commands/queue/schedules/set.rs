//! `taskrunner queue schedules set`. An existing schedule keeps whatever the options leave out.

use std::time::SystemTime;

use crate::base::escape_controls;
use crate::base::text::relative;
use crate::cli::args::queue::{ScheduleDefinition, ScheduleOptions};
use crate::cli::args::schedule::zone_warning;
use crate::cli::commands::queue::console::Console;
use crate::cli::commands::queue::json_lines::parse_argument;
use crate::cli::commands::queue::target::{Target, read_error, write_error};
use crate::cli::output::secrets::is_secret;
use crate::cli::output::{CliError, Format, usage};
use crate::runner::{Missed, Schedule, ScheduleInfo};

/// Returns the line that says what is stored now.
pub(super) fn run(
    target: &Target<'_>,
    name: &str,
    options: &ScheduleOptions,
    console: &Console,
) -> Result<String, CliError> {
    let definition = &options.definition;
    let payload = definition.payload.as_deref().map(parse_argument).transpose()?;
    target.refuse_dead_letter_stream()?;

    let client = super::owner(target, name, options)?;
    let queue = client.queue_name();
    let old = client.schedule(name).map_err(read_error)?.filter(|old| old.stored);
    if old.is_none() {
        // This comes before asking for missing options, which would not help.
        client.check_schedule_undeclared(name).map_err(write_error)?;
    }

    let missed = definition.missed.map(Missed::from).or(old.as_ref().map(|old| old.missed));
    let schedule = timing(definition, old.as_ref(), console)?.name(name).missed(missed.unwrap_or_default());
    if old.is_none() {
        warn_if_unserved(target, console);
        if name != name.trim() {
            console.note(&format!(
                "the name {name:?} begins or ends with a space, so it differs from {:?}",
                name.trim()
            ));
        }
    }

    let stored = match (old, definition.task.as_deref()) {
        (Some(_), task) => client.edit_schedule(name, task, payload.as_deref(), &schedule),
        (None, Some(task)) => client.set_schedule(task, &payload, schedule),
        (None, None) => return Err(incomplete()),
    };
    stored.map_err(write_error)?;

    let new = client.schedule(name).map_err(write_error)?;
    let new = new
        .ok_or_else(|| CliError::Runtime(format!("schedule {name:?} was set, but has been removed since")))?;
    Ok(match options.target.format {
        Format::Json => super::json(&new, queue),
        Format::Text => describe(&new, queue),
    })
}

/// Applies `--every`, `--cron` and `--zone` to the old timing.
fn timing(
    definition: &ScheduleDefinition,
    old: Option<&ScheduleInfo>,
    console: &Console,
) -> Result<Schedule, CliError> {
    let (old_expression, old_zone) = old.map(|old| expression_and_zone(&old.timing)).unzip();
    let zone = definition.zone.as_deref().or(old_zone).unwrap_or("UTC").trim();
    let schedule = match (definition.every, definition.cron.as_ref().or(old_expression.as_ref())) {
        (Some(interval), _) => Schedule::every(interval),
        // The parser's message may quote a part of the value, which masking would miss.
        (None, Some(expression)) if is_secret(expression) => {
            return Err(usage("--cron: not a cron expression"));
        }
        (None, Some(expression)) if definition.zone.is_some() && expression.contains("@every") => {
            return Err(usage("--zone: an interval has no time zone; give a cron expression with --cron"));
        }
        (None, Some(expression)) if definition.cron.is_none() => Schedule::stored_cron(expression, zone),
        (None, Some(expression)) => Schedule::cron(expression, zone),
        (None, None) => return Err(incomplete()),
    };

    schedule.validate(SystemTime::now()).map_err(usage)?;
    if let Some(warning) = zone_warning(&schedule, zone) {
        console.note(&warning);
    }
    Ok(schedule)
}

/// The arguments of [`Schedule::cron`] that give this [`ScheduleInfo::timing`].
fn expression_and_zone(timing: &str) -> (String, &str) {
    if timing.starts_with("every ") {
        return (format!("@{timing}"), "UTC");
    }
    let (expression, zone) = timing.rsplit_once(' ').unwrap_or((timing, "UTC"));
    (expression.to_owned(), zone)
}

/// Setting a schedule before the first instance starts is allowed, but a mistyped name looks the same.
fn warn_if_unserved(target: &Target<'_>, console: &Console) {
    if target.client.stats().is_ok_and(|stats| stats.queue_workers == 0) {
        console.note(&format!("{} has no workers at the moment", target.describe()));
    }
}

fn incomplete() -> CliError {
    usage("there is no stored schedule with this name; a new one needs --task, and --cron or --every")
}

fn describe(schedule: &ScheduleInfo, queue: &str) -> String {
    let ScheduleInfo { name, task, timing, .. } = schedule;
    let next = match schedule.next {
        Some(next) => format!("due {}", relative(next, SystemTime::now())),
        None if schedule.paused => "paused".to_owned(),
        None => "never due again".to_owned(),
    };
    escape_controls(&format!("{name} is set: task {task:?} in queue {queue:?}, {timing}, {next}"))
}
