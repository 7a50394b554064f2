//! `taskrunner queue dispatch`.

use std::io::{self, IsTerminal};
use std::time::SystemTime;

use super::console::Console;
use super::json_lines::{JsonLines, parse_argument};
use super::target::{Target, builder, write_error};
use crate::base::text::counted;
use crate::base::unix_us;
use crate::cli::args::queue::DispatchOptions;
use crate::cli::output::{CliError, Format, JsonObject, io_error, usage};
use crate::cli::text::decoded;
use crate::runner::{AnyTask, Dispatch, Dispatched, Error, ErrorKind};

pub(super) fn run(options: &DispatchOptions, console: &Console) -> Result<(), CliError> {
    let mut target =
        Target::with_builder(&options.target, builder(&options.target.target)?.task(options.task.as_str()))?;
    if !options.target.names_queue() {
        use_declared_queue(&mut target, options)?;
    }
    target.refuse_dead_letter_stream()?;
    let (dispatch, format) = (prepare(&target, options)?, options.target.format);
    if options.payload == "-" {
        warn_if_unserved(&target, console);
        return from_stdin(&dispatch, format, console);
    }
    let payload = parse_argument(&options.payload)?;
    warn_if_unserved(&target, console);
    let task = dispatch.send(&payload).map_err(write_error)?;
    console.print([receipt(&task, None, format)])
}

/// Each queue counts a task's limits separately, so in any but the declared one they would apply twice.
fn use_declared_queue(target: &mut Target<'_>, options: &DispatchOptions) -> Result<(), CliError> {
    let queue = target.inspector.queue_of(&options.task);
    let queue =
        queue.map_err(|error| write_error(error.and("; pass --queue to dispatch without this lookup")))?;
    let Some(queue) = queue.filter(|queue| queue != target.queue()) else { return Ok(()) };
    let declared = target.client.for_queue(&queue).map_err(usage)?;
    // The declaration of a queue that has been retired stays in Redis.
    if declared.stats().is_ok_and(|stats| stats.instances > 0 && stats.queue_workers == 0) {
        return Ok(());
    }
    // A deploy can change the declaration between two attempts.
    if options.idempotency_key.is_some() {
        return Err(usage(format!(
            "an idempotency key applies to one queue, so name it with --queue: that of an earlier attempt, or else {queue:?}, \
             which the task's workers have declared"
        )));
    }
    target.client = declared;
    Ok(())
}

fn prepare<'a>(
    target: &'a Target<'_>,
    options: &'a DispatchOptions,
) -> Result<Dispatch<'a, AnyTask>, CliError> {
    let mut dispatch = target.client.prepare(&options.task);
    for header in &options.headers {
        let parts = header.split_once('=').filter(|(name, _)| !name.is_empty());
        let (name, value) = parts.ok_or_else(|| usage("--header must have the form NAME=VALUE"))?;
        dispatch = dispatch.header(name, value);
    }
    if let Some(time) = options.expires_in {
        let deadline =
            SystemTime::now().checked_add(time).ok_or_else(|| usage("--expires-in is too long"))?;
        dispatch = dispatch.expires_at(deadline);
    }
    if let Some(key) = &options.idempotency_key {
        dispatch = dispatch.idempotency_key(key, options.idempotency_window);
        // This checks the key before any input is read.
        dispatch.to_text(&()).map_err(|error| usage(error.to_string()))?;
    }
    Ok(match (options.delay, options.at) {
        (Some(delay), _) => dispatch.delay(delay),
        (_, Some(time)) => dispatch.at(time),
        _ => dispatch,
    })
}

/// Dispatching before the first instance starts is allowed, but a mistyped name looks the same.
fn warn_if_unserved(target: &Target<'_>, console: &Console) {
    // A producer may lack permission to read this, and the dispatch reports an outage itself.
    let Ok(stats) = target.client.stats() else { return };
    if let Some(reason) = target.why_missing(&stats) {
        console.note(&format!("dispatching, although {reason}"));
    } else if !stats.is_served() {
        let reason = if stats.is_paused { "is paused" } else { "has no workers" };
        console.note(&format!("dispatching, although {} {reason}", target.describe()));
    }
}

#[derive(Default)]
struct Tally {
    dispatched: u64,
    skipped: u64,
    /// The last line that was handled.
    last_line: u64,
}

fn from_stdin(dispatch: &Dispatch<'_, AnyTask>, format: Format, console: &Console) -> Result<(), CliError> {
    if io::stdin().is_terminal() {
        console.note("type one JSON payload per line, and press Ctrl-D to finish");
    } else {
        console.begin("dispatching tasks");
    }
    let mut tally = Tally::default();
    let result = send_lines(dispatch, format, &mut tally, console);
    let done = format!("dispatched {}", counted(tally.dispatched, "task"));
    match result {
        Err(CliError::Runtime(cause)) if tally.last_line == 0 => {
            Err(CliError::Runtime(format!("{cause}; {done}")))
        }
        Err(CliError::Runtime(cause)) => Err(CliError::Runtime(format!(
            "{cause}; {done}, and sent nothing after line {}",
            tally.last_line
        ))),
        Ok(()) if tally.skipped > 0 => {
            Err(CliError::Runtime(format!("{done} and skipped {}", counted(tally.skipped, "invalid line"))))
        }
        Ok(()) if tally.dispatched == 0 => {
            console.note("standard input was empty, so nothing was dispatched; for a task without a payload, pass null");
            Ok(())
        }
        result => result,
    }
}

fn send_lines(
    dispatch: &Dispatch<'_, AnyTask>,
    format: Format,
    tally: &mut Tally,
    console: &Console,
) -> Result<(), CliError> {
    let mut input = JsonLines::new(decoded(io::stdin().lock()));
    loop {
        let batch = input.next_batch().map_err(|error| io_error("cannot read standard input", &error))?;
        if batch.is_empty() {
            return Ok(());
        }
        let mut results = dispatch.send_many(batch.iter().flat_map(|(_, payload)| payload)).into_iter();
        let (mut receipts, mut failures) = (Vec::new(), Vec::new());
        for (line, payload) in batch {
            tally.last_line = line;
            let mut skip = |reason: &str| {
                tally.skipped += 1;
                console.note(&format!("line {line}: {reason}"));
            };
            match payload.map(|_| results.next().expect("each payload has a result")) {
                Ok(Ok(task)) => receipts.push(receipt(&task, Some(line), format)),
                Ok(Err(error)) if error.kind() == ErrorKind::Payload => skip(&error.to_string()),
                Ok(Err(error)) => failures.push((line, error)),
                Err(reason) => skip(&reason),
            }
        }
        tally.dispatched += receipts.len() as u64;
        console.advance(tally.dispatched);
        note_failures(&failures, console);
        console.print(receipts)?;
        if let Some((_, error)) = failures.into_iter().next() {
            return Err(write_error(error));
        }
    }
}

/// Reports consecutive lines with the same outcome as one range.
fn note_failures(failures: &[(u64, Error)], console: &Console) {
    let outcome = |error: &Error| match error.kind() {
        ErrorKind::Unknown => "may or may not have been dispatched",
        _ => "not dispatched",
    };
    for range in failures.chunk_by(|one, next| one.0 + 1 == next.0 && outcome(&one.1) == outcome(&next.1)) {
        let ((first, error), (last, _)) = (&range[0], &range[range.len() - 1]);
        let lines = if first == last { format!("line {first}") } else { format!("lines {first} to {last}") };
        console.note(&format!("{lines}: {}", outcome(error)));
    }
}

fn receipt(task: &Dispatched, line: Option<u64>, format: Format) -> String {
    match format {
        Format::Text => task.id().to_owned(),
        Format::Json => JsonObject::new("queue", task.queue())
            .field("id", task.id())
            .field("due_us", task.delayed().map(|delayed| unix_us(delayed.due())))
            .field("line", line)
            .end(),
    }
}
