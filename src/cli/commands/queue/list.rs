//! `taskrunner queue list`: pages through the selected states and queues as if they were one list.

use std::collections::VecDeque;
use std::time::SystemTime;

use base32::Alphabet::Crockford;

use super::console::Console;
use super::target::{Target, read_error};
use super::text::{NO_PAYLOAD, UNREADABLE, short, without_task};
use super::{limits, show};
use crate::base::escape_controls;
use crate::cli::args::queue::TaskListOptions;
use crate::cli::output::{CliError, Format, usage};
use crate::cli::search::SearchText;
use crate::runner::{Inspector, TaskInfo, TaskQuery, TaskState};

/// The most tasks that the library returns at once.
pub(super) const PAGE: u32 = 1000;

pub(super) fn run(options: &TaskListOptions, console: &Console) -> Result<(), CliError> {
    let (target, format) = (Target::open(&options.list.target)?, options.list.target.format);
    let selection = target.select(console)?;
    let mut pages = Pages::new(&target, &selection.queues, options)?;
    let limit = if options.all { u64::MAX } else { options.list.limit.into() };
    let (mut listed, mut widths) = (0, [0; 4]);
    console.begin("listing tasks");
    while listed < limit && !pages.sections.is_empty() {
        let tasks = pages.read((limit - listed).min(PAGE.into()) as usize)?;
        let is_first = listed == 0;
        listed += tasks.len() as u64;
        console.advance(pages.examined);
        let cursor = if listed >= limit { pages.cursor_if_more()? } else { None };
        if format == Format::Json {
            console.print((1..).zip(&tasks).map(|(number, task)| {
                show::json(task).field("cursor", cursor.as_deref().filter(|_| number == tasks.len())).end()
            }))?;
        } else if !tasks.is_empty() {
            console.print(text(&tasks, is_first, &mut widths, console))?;
        }
        if let Some(cursor) = cursor {
            console.note(&format!("stopped at the limit; use --all, or continue with --cursor {cursor}"));
        }
    }
    console.print(
        (listed == 0 && limit > 0 && format == Format::Text).then(|| "no matching tasks".to_owned()),
    )?;
    selection.outcome
}

struct Pages<'a> {
    inspector: &'a Inspector,
    task: Option<&'a str>,
    batch: Option<&'a str>,
    search: Option<SearchText>,
    examined: u64,
    /// The states and queues that are left to read, in order.
    sections: VecDeque<(TaskState, String)>,
    /// The library's cursor within the first section.
    after: Option<String>,
}

impl<'a> Pages<'a> {
    fn new(
        target: &'a Target<'_>,
        queues: &[String],
        options: &'a TaskListOptions,
    ) -> Result<Self, CliError> {
        let states =
            TaskState::ALL.iter().filter(|state| options.states.is_empty() || options.states.contains(state));
        let sections = states.flat_map(|state| queues.iter().map(|queue| (*state, queue.clone()))).collect();
        let mut pages = Self {
            inspector: &target.inspector,
            task: options.task.as_deref(),
            batch: options.batch.as_deref(),
            search: options.search.as_deref().map(SearchText::new),
            examined: 0,
            sections,
            after: None,
        };
        if options.cursor.as_ref().is_some_and(|cursor| pages.seek(cursor).is_none()) {
            return Err(usage(
                "--cursor does not belong to this listing; pass it with the same options as before",
            ));
        }
        Ok(pages)
    }

    /// Reads up to `count` tasks, with at most one page from each section so that a long scan holds nothing back.
    fn read(&mut self, count: usize) -> Result<Vec<TaskInfo>, CliError> {
        let mut tasks = Vec::new();
        while tasks.len() < count
            && let Some((state, queue)) = self.sections.front()
        {
            let mut query = TaskQuery::new(*state);
            if let Some(task) = self.task {
                query = query.task(task);
            }
            if let Some(after) = &self.after {
                query = query.after(after);
            }
            let read = |limit: usize| {
                self.inspector.list(queue, &query.clone().limit(limit as u32)).map_err(read_error)
            };
            let (room, is_filtered) = (count - tasks.len(), self.batch.is_some() || self.search.is_some());
            let mut page = read(if is_filtered { PAGE as usize } else { room })?;
            // With too many matches, the page is read again up to the first surplus one, to get the cursor there.
            while let Some(surplus) =
                (0..page.tasks.len()).filter(|at| self.selects(&page.tasks[*at])).nth(room)
            {
                page = read(surplus)?;
            }
            self.examined += page.tasks.len() as u64;
            tasks.extend(page.tasks.into_iter().filter(|task| self.selects(task)));
            self.after = page.next;
            if self.after.is_some() {
                break;
            }
            self.sections.pop_front();
        }
        Ok(tasks)
    }

    fn selects(&self, task: &TaskInfo) -> bool {
        (self.batch.is_none() || task.batch.as_deref() == self.batch)
            && self.search.as_ref().is_none_or(|search| search.is_in(task))
    }

    /// Encodes the current position as one shell word. `None` if reading ahead reaches the end without a task.
    fn cursor_if_more(&mut self) -> Result<Option<String>, CliError> {
        let Some((state, queue)) = self.sections.front() else { return Ok(None) };
        let position = format!("{state}\n{queue}\n{}", self.after.as_deref().unwrap_or_default());
        let may_have_more = !self.read(1)?.is_empty() || !self.sections.is_empty();
        Ok(may_have_more.then(|| base32::encode(Crockford, position.as_bytes())))
    }

    fn seek(&mut self, cursor: &str) -> Option<()> {
        let position = String::from_utf8(base32::decode(Crockford, cursor.trim())?).ok()?;
        let mut parts = position.splitn(3, '\n');
        let section = (parts.next()?.parse().ok()?, parts.next()?.to_owned());
        self.after = Some(parts.next()?.to_owned()).filter(|after| !after.is_empty());
        self.sections.drain(..self.sections.iter().position(|other| *other == section)?);
        Some(())
    }
}

/// A row for each task, with its limit or error below it. `widths` carries the columns over from page to page.
fn text(tasks: &[TaskInfo], has_header: bool, widths: &mut [usize; 4], console: &Console) -> Vec<String> {
    /// A longer cell shifts only its own row.
    const WIDEST: usize = 40;
    let header = ["ID", "QUEUE", "STATE", "WHEN"].map(str::to_owned);
    let rows: Vec<_> = tasks
        .iter()
        .map(|task| [task.id.clone(), task.queue.clone(), task.state.to_string(), when(task)])
        .collect();
    for row in rows.iter().chain([&header]) {
        *widths = std::array::from_fn(|column| row[column].chars().count().clamp(widths[column], WIDEST));
    }
    let align = |row: &[String; 4]| -> String {
        row.iter().zip(*widths).map(|(cell, width)| format!("{cell:<width$}  ")).collect()
    };
    let mut lines = Vec::from_iter(has_header.then(|| align(&header) + "TASK"));
    for (info @ TaskInfo { task, payload, error, .. }, row) in tasks.iter().zip(&rows) {
        let columns = format!("{}{} ", align(row), task.as_deref().unwrap_or(UNREADABLE));
        lines.push(console.with_payload(&columns, payload.as_deref().unwrap_or(NO_PAYLOAD)));
        lines.extend(limits::reason(info).map(|reason| escape_controls(&format!("    limit: {reason}"))));
        lines.extend(
            error
                .iter()
                .map(|error| escape_controls(&format!("    {}", without_task(error, task.as_deref())))),
        );
    }
    lines
}

/// When the task is due, or else when it was started, was enqueued or became a dead letter.
fn when(task: &TaskInfo) -> String {
    match task.due.or(task.started).or(task.since).map(|time| SystemTime::now().duration_since(time)) {
        Some(Ok(age)) => format!("{} ago", short(age)),
        Some(Err(ahead)) if ahead.duration().as_secs() == 0 => "now".to_owned(),
        Some(Err(ahead)) => format!("in {}", short(ahead.duration())),
        None => "-".to_owned(),
    }
}
