//! `taskrunner queue schedules`.

mod set;

use std::time::{Duration, SystemTime};

use super::console::Console;
use super::target::{Target, read_error, unfinished_error, write_error};
use super::text::short;
use crate::base::text::{counted, shell_option};
use crate::base::{between, escape_controls, unix_us};
use crate::cli::args::queue::{ScheduleAction, ScheduleOptions};
use crate::cli::output::{CliError, Format, JsonObject};
use crate::runner::{Client, Error, ScheduleInfo};

/// How many schedules are read and printed first.
const FIRST_PAGE: usize = 2000;
/// A leader that dies has a successor within this time, unless the group has a long ttl.
const LATE: Duration = Duration::from_secs(15);

pub(super) fn run(options: &ScheduleOptions, console: &Console) -> Result<(), CliError> {
    options.check()?;
    let target = Target::open(&options.target)?;
    let format = options.target.format;
    if options.all {
        return remove_all(&target, format, console);
    }
    let (Some(action), Some(name)) = (options.action, &options.name) else {
        return list(&target, options, console);
    };

    let owner = || owner(&target, name, options);
    let done = match action {
        ScheduleAction::Run => run_now(&owner()?, name, format).map_err(write_error)?,
        ScheduleAction::Pause => set_paused(&owner()?, name, true, format).map_err(write_error)?,
        ScheduleAction::Resume => set_paused(&owner()?, name, false, format).map_err(write_error)?,
        ScheduleAction::Set => set::run(&target, name, options, console)?,
        ScheduleAction::Remove => remove(&owner()?, name, format)?,
    };
    console.print([done])
}

/// The client of this schedule's queue. A stored schedule can be in any queue of the group, unless the options name one.
fn owner(target: &Target<'_>, name: &str, options: &ScheduleOptions) -> Result<Client, CliError> {
    let client = target.client.for_schedule(name).map_err(read_error)?;
    let queue = client.queue_name();
    if !options.target.names_queue() || queue == target.queue() {
        return Ok(client);
    }

    let advice = match options.action {
        // A move would lose its pause and its progress.
        Some(ScheduleAction::Set) => "to move it, remove it first",
        _ => "name that queue, or none",
    };
    Err(CliError::Runtime(format!("schedule {name:?} is in queue {queue:?}; {advice}")))
}

fn list(target: &Target<'_>, options: &ScheduleOptions, console: &Console) -> Result<(), CliError> {
    let format = options.target.format;
    let limit = options.limit.unwrap_or(usize::MAX);
    let mut after = options.after.clone().unwrap_or_default();
    let mut table = Table::default();
    let mut listed = 0;

    let has_more = loop {
        // The pages grow, since each one scans all declared schedules.
        let wanted = (4 * listed).clamp(FIRST_PAGE, 10 * FIRST_PAGE).min(limit - listed);
        // One more shows whether the list goes on.
        let mut page = target.client.schedules_after(&after, wanted + 1).map_err(read_error)?;
        let has_more = page.len() > wanted;
        page.truncate(wanted);
        let Some(last) = page.last() else { break has_more };

        after.clone_from(&last.name);
        listed += page.len();
        console.print(match format {
            Format::Json => page.iter().map(|schedule| json(schedule, target.queue())).collect(),
            Format::Text => table.lines(&page, SystemTime::now()),
        })?;
        if !has_more || listed == limit {
            break has_more;
        }
    };

    if table.has_late {
        console.print([
            "Nobody runs these tasks: start an instance, or see `taskrunner queue stats`.".to_owned()
        ])?;
    }
    if has_more {
        console.note(&format!("there are more schedules; continue with {}", shell_option("after", &after)));
    } else if listed == 0 && after.is_empty() {
        if format == Format::Text {
            console.print([format!("no periodic tasks in {}", target.describe())])?;
        }
        target.note_if_missing(console);
    }
    note_other_queues(target, console);
    Ok(())
}

fn note_other_queues(target: &Target<'_>, console: &Console) {
    target.note_other_queues(console, "have schedules", |stats| {
        let first = target.client.for_queue(&stats.queue).and_then(|queue| queue.schedules_after("", 1));
        first.is_ok_and(|found| !found.is_empty())
    });
}

fn run_now(client: &Client, name: &str, format: Format) -> Result<String, Error> {
    let id = client.run_schedule(name)?;
    let queue = client.queue_name();
    Ok(match format {
        Format::Text => format!("added task {id} to queue {queue:?}"),
        Format::Json => JsonObject::new("name", name).field("id", id).field("queue", queue).end(),
    })
}

fn set_paused(client: &Client, name: &str, paused: bool, format: Format) -> Result<String, Error> {
    if paused {
        client.pause_schedule(name)?;
    } else {
        client.resume_schedule(name)?;
    }
    Ok(match format {
        Format::Text => {
            escape_controls(&format!("{name} {}", if paused { "is paused" } else { "is resumed" }))
        }
        Format::Json => {
            JsonObject::new("name", name).field("paused", paused).field("queue", client.queue_name()).end()
        }
    })
}

fn remove(client: &Client, name: &str, format: Format) -> Result<String, CliError> {
    if !client.remove_schedule(name).map_err(write_error)? {
        return Err(CliError::Runtime(format!(
            "there is no stored schedule {name:?} in this group; `taskrunner queue schedules` lists them"
        )));
    }
    let queue = client.queue_name();
    Ok(match format {
        Format::Text => format!("removed stored schedule {name:?} from queue {queue:?}"),
        Format::Json => JsonObject::new("removed", 1).field("queue", queue).end(),
    })
}

fn remove_all(target: &Target<'_>, format: Format, console: &Console) -> Result<(), CliError> {
    console.begin("removing schedules");
    let removed =
        target.client.remove_stored_schedules(|count| console.advance(count)).map_err(unfinished_error)?;
    console.print([match format {
        Format::Text => format!("removed {} from {}", counted(removed, "stored schedule"), target.describe()),
        Format::Json => JsonObject::new("removed", removed).field("queue", target.queue()).end(),
    }])?;
    if removed == 0 {
        target.note_if_missing(console);
    }
    note_other_queues(target, console);
    Ok(())
}

fn json(schedule: &ScheduleInfo, queue: &str) -> String {
    let ScheduleInfo { name, task, payload, timing, missed, paused, last, next, stored, .. } = schedule;
    JsonObject::new("name", name.as_str())
        .field("timing", timing.as_str())
        .field("next_us", next.map(unix_us))
        .field("last_us", last.map(unix_us))
        .field("paused", *paused)
        .field("missed", missed.as_str())
        .field("task", task.as_str())
        .json("payload", Some(payload).filter(|payload| !payload.is_empty()).map(String::as_str))
        .field("queue", queue)
        .field("stored", *stored)
        .end()
}

/// A table for people, which is printed page by page.
#[derive(Default)]
struct Table {
    /// The first page decides it.
    name_width: Option<usize>,
    has_late: bool,
}

impl Table {
    fn lines(&mut self, page: &[ScheduleInfo], now: SystemTime) -> Vec<String> {
        let is_first = self.name_width.is_none();
        let longest = page.iter().map(|schedule| schedule.name.chars().count()).max().unwrap_or(0);
        let width = *self.name_width.get_or_insert(longest.clamp(8, 28));
        let line = |name: &str, next: &str, last: &str, timing: &str| {
            escape_controls(&format!("{name:<width$}  {next:<8}  {last:<8}  {timing}"))
        };

        let mut lines = Vec::from_iter(is_first.then(|| line("SCHEDULE", "NEXT", "LAST", "WHEN")));
        for ScheduleInfo { name, timing, paused, last, next, stored, unique, .. } in page {
            let next = match next.map(|next| next.duration_since(now)) {
                _ if *paused => "paused".to_owned(),
                None => "never".to_owned(),
                Some(Ok(left)) if left.as_secs() > 0 => format!("in {}", short(left)),
                Some(Ok(_)) => "now".to_owned(),
                Some(Err(late)) if late.duration() < LATE => "now".to_owned(),
                Some(Err(late)) => {
                    // A unique task may only be waiting for its lock.
                    self.has_late |= !unique;
                    format!("{} late", short(late.duration()))
                }
            };
            let last =
                last.map_or_else(|| "never".to_owned(), |last| format!("{} ago", short(between(last, now))));
            lines.push(line(name, &next, &last, timing) + if *stored { " (stored)" } else { "" });
        }
        lines
    }
}
