//! `taskrunner queue schedules`.

use std::time::{Duration, SystemTime};

use super::console::Console;
use super::target::{Target, read_error, write_error};
use super::text::short;
use crate::base::{between, escape_controls, unix_us};
use crate::cli::args::queue::{ScheduleAction, ScheduleOptions};
use crate::cli::output::{CliError, Format, JsonObject};
use crate::runner::{Client, Error, ScheduleInfo};

pub(super) fn run(options: &ScheduleOptions, console: &Console) -> Result<(), CliError> {
    let target = Target::open(&options.target)?;
    if let (Some(action), Some(name)) = (options.action, &options.name) {
        return console
            .print([change(&target.client, options.target.format, action, name).map_err(write_error)?]);
    }
    let found = target.client.schedules().map_err(read_error)?;
    console.print(match options.target.format {
        Format::Json => found.iter().map(|schedule| json(schedule, target.queue())).collect(),
        Format::Text if found.is_empty() => vec![format!("no periodic tasks in {}", target.describe())],
        Format::Text => text(&found, SystemTime::now()),
    })?;
    if found.is_empty() {
        target.note_if_missing(console);
    }
    target.note_other_queues(console, "have schedules", |stats| {
        let schedules = target.client.for_queue(&stats.queue).and_then(|queue| queue.schedules());
        schedules.is_ok_and(|found| !found.is_empty())
    });
    Ok(())
}

/// Returns the line that says what was done.
fn change(client: &Client, format: Format, action: ScheduleAction, name: &str) -> Result<String, Error> {
    let (queue, is_text) = (client.queue_name(), format == Format::Text);
    if action == ScheduleAction::Run {
        let id = client.run_schedule(name)?;
        return Ok(match is_text {
            true => format!("added task {id} to queue {queue:?}"),
            false => JsonObject::new("name", name).field("id", id).field("queue", queue).end(),
        });
    }
    let paused = action == ScheduleAction::Pause;
    let done = if paused { client.pause_schedule(name) } else { client.resume_schedule(name) };
    done?;
    Ok(match is_text {
        true => escape_controls(&format!("{name} {}", if paused { "is paused" } else { "is resumed" })),
        false => JsonObject::new("name", name).field("paused", paused).field("queue", queue).end(),
    })
}

fn json(schedule: &ScheduleInfo, queue: &str) -> String {
    let ScheduleInfo { name, task, payload, timing, missed, paused, last, next, .. } = schedule;
    JsonObject::new("name", name.as_str())
        .field("timing", timing.as_str())
        .field("next_us", next.map(unix_us))
        .field("last_us", last.map(unix_us))
        .field("paused", *paused)
        .field("missed", missed.as_str())
        .field("task", task.as_str())
        .json("payload", Some(payload).filter(|payload| !payload.is_empty()).map(String::as_str))
        .field("queue", queue)
        .end()
}

/// A table for people, and a hint if nobody runs the schedules.
fn text(schedules: &[ScheduleInfo], now: SystemTime) -> Vec<String> {
    /// A leader that dies has a successor within this time, unless the group has a long ttl.
    const LATE: Duration = Duration::from_secs(15);
    let width =
        schedules.iter().map(|schedule| schedule.name.chars().count()).max().unwrap_or(0).clamp(8, 28);
    let line = |name: &str, next: &str, last: &str, timing: &str| {
        escape_controls(&format!("{name:<width$}  {next:<8}  {last:<8}  {timing}"))
    };
    let mut is_late = false;
    let mut lines = vec![line("SCHEDULE", "NEXT", "LAST", "WHEN")];
    for ScheduleInfo { name, timing, paused, last, next, .. } in schedules {
        let next = match next.map(|next| next.duration_since(now)) {
            _ if *paused => "paused".to_owned(),
            None => "never".to_owned(),
            Some(Ok(left)) if left.as_secs() > 0 => format!("in {}", short(left)),
            Some(Ok(_)) => "now".to_owned(),
            Some(Err(late)) if late.duration() < LATE => "now".to_owned(),
            Some(Err(late)) => {
                is_late = true;
                format!("{} late", short(late.duration()))
            }
        };
        let last =
            last.map_or_else(|| "never".to_owned(), |last| format!("{} ago", short(between(last, now))));
        lines.push(line(name, &next, &last, timing));
    }
    if is_late {
        lines.push("Nobody runs these tasks: start an instance, or see `taskrunner queue stats`.".to_owned());
    }
    lines
}
