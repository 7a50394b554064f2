//! What all commands share: printing a line, logging, and how a command ends.

pub(super) mod crontab;
pub(super) mod group_status;
pub(super) mod indent;
mod json;
mod layout;
pub(super) mod secrets;
mod time;

use std::env;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex, OnceLock};
use std::time::{Duration, SystemTime};

use clap::ValueEnum;
use crossbeam_channel::{Sender, bounded, unbounded};
use env_logger::fmt::{Formatter, Target};
use log::{Level, Record};

use self::secrets::{is_secret, redact};
use crate::base::log::WarningLimit;
use crate::base::text::counted;
use crate::base::{Instant, escape_controls, locked, named_thread, unix_us};
use crate::election::{Error, ErrorKind};

pub(crate) use json::JsonObject;
pub(crate) use layout::Layout;
pub(crate) use time::{time_of_day, utc_time};

/// The log target of scheduled runs, which the guide names. All other messages have their module's path.
pub(crate) const RUNS_TARGET: &str = "taskrunner::runs";

static IS_FULL_LOG: AtomicBool = AtomicBool::new(false);

/// How the lines are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// Why a command failed, in one line. It decides the exit status.
pub(crate) enum CliError {
    /// An option, the URL or the timing is wrong, so nothing was started. Exit status 2.
    Usage(String),
    /// The command failed while it ran. Exit status 1.
    Runtime(String),
    /// Everything is said; only the exit status is left.
    Status(u8),
}

/// An error of a setting is about no operation, and is the user's mistake. Errors of an operation come from Redis.
impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        match (error.kind(), error.operation()) {
            (ErrorKind::Permanent, None) => Self::Usage(error.to_string()),
            _ => Self::Runtime(error.to_string()),
        }
    }
}

/// Prints one line, and flushes it so that a reader gets it at once.
pub(crate) fn print(mut line: String) -> Result<(), CliError> {
    line.push('\n');
    write_stdout(redact(line).as_bytes())
}

/// Writes and flushes bytes that cannot contain a secret.
pub(crate) fn write_stdout(bytes: &[u8]) -> Result<(), CliError> {
    let mut out = io::stdout().lock();
    let written = out.write_all(bytes).and_then(|()| out.flush());
    written.map_err(|error| io_error("cannot write to standard output", &error))
}

/// Prints lines in one write, so that `head` cannot close the pipe between them.
pub(crate) fn print_all(lines: &[String]) -> Result<(), CliError> {
    print(lines.join("\n"))
}

pub(crate) fn usage(message: impl ToString) -> CliError {
    CliError::Usage(message.to_string())
}

pub(crate) fn io_error(action: &str, error: &io::Error) -> CliError {
    CliError::Runtime(format!("{action}: {error}"))
}

pub(crate) fn thread_refused(error: io::Error) -> CliError {
    io_error("cannot start a thread", &error)
}

/// Sends the log to standard error, in the same layout as the lines of `campaign`.
///
/// `RUST_LOG` is applied on top of `level`, so a value that is empty or meant for the user's command hides no warnings.
pub(crate) fn start_log(level: &str) {
    let format = |out: &mut Formatter, record: &Record<'_>| {
        out.write_all(log_line(record.level(), &record.args().to_string()).as_bytes())
    };
    // env_logger prints a filter that it cannot parse.
    let filters = env::var("RUST_LOG").ok().filter(|filters| !is_secret(filters)).unwrap_or_default();
    // This fails only if there is a logger already.
    env_logger::Builder::new()
        .parse_filters(level)
        .parse_filters(filters.trim().trim_matches(['"', '\'']))
        .format(format)
        .target(Target::Pipe(Box::new(StandardError)))
        .try_init()
        .ok();
}

/// For a process that stays up. At the level info, it keeps a *full log*: each scheduled run has its lines, and all
/// messages have the log's format. Otherwise they begin with `taskrunner: `.
pub(crate) fn allow_full_log() {
    IS_FULL_LOG.store(log::log_enabled!(target: RUNS_TARGET, Level::Info), Ordering::Relaxed);
}

pub(crate) fn is_full_log() -> bool {
    IS_FULL_LOG.load(Ordering::Relaxed)
}

/// Standard error, which a thread of its own writes: nothing may hang because nobody reads it. What finds no room is only counted.
struct StandardError;

struct QueuedText {
    text: Vec<u8>,
    /// Dropped when the text is written, or lost.
    written: Option<Sender<()>>,
}

impl StandardError {
    /// How many texts wait for a slow reader. All jobs of a crontab may have a line at once.
    const MAX_WAITING: usize = 10_000;
    /// How long the end of the program waits for the last ones.
    const LIMIT: Duration = Duration::from_secs(1);

    fn send(text: Vec<u8>, written: Option<Sender<()>>) {
        static QUEUE: OnceLock<Sender<QueuedText>> = OnceLock::new();
        static DROPPED: AtomicUsize = AtomicUsize::new(0);
        let queue = QUEUE.get_or_init(|| {
            let (queue, texts) = unbounded();
            let write = move || {
                for QueuedText { text, written } in &texts {
                    // Without standard error, the exit status alone has to do.
                    io::stderr().write_all(&text).ok();
                    if texts.is_empty()
                        && let count @ 1.. = DROPPED.swap(0, Ordering::Relaxed)
                    {
                        let loss = format!("dropped {} that nobody read in time", counted(count, "message"));
                        io::stderr().write_all(message_line(Level::Warn, &loss).as_bytes()).ok();
                    }
                    drop(written);
                }
            };
            named_thread("tr-stderr").spawn(write).ok();
            queue
        });
        if queue.len() < Self::MAX_WAITING {
            queue.send(QueuedText { text, written }).ok();
        } else {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Write for StandardError {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        Self::send(text.to_owned(), None);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits until all messages are written, for a second at most.
pub(crate) fn flush_messages() {
    let (sender, written) = bounded(0);
    StandardError::send(Vec::new(), Some(sender));
    written.recv_timeout(StandardError::LIMIT).ok();
}

/// Prints a warning on standard error, whatever the log's level.
pub(crate) fn report(message: &str) {
    report_at(Level::Warn, message);
}

/// The same for a normal event.
pub(crate) fn announce(message: &str) {
    report_at(Level::Info, message);
}

fn report_at(level: Level, message: &str) {
    StandardError::send(message_line(level, message).into_bytes(), None);
}

fn message_line(level: Level, message: &str) -> String {
    if is_full_log() {
        return log_line(level, message);
    }
    format!("taskrunner: {}\n", escape_controls(&redact(message.to_owned())))
}

fn log_line(level: Level, message: &str) -> String {
    let time = time_of_day(unix_us(SystemTime::now()));
    let level = if level == Level::Warn { "warning" } else { level.as_str() };
    format!("{time} {:<9} {}\n", level.to_lowercase(), escape_controls(&redact(message.to_owned())))
}

/// Prints an error that many jobs can have, or one job many times: the first of its kind, and then one a minute with a count.
///
/// Returns whether it has printed this one.
pub(crate) fn report_repeated(kind: &str, message: &str) -> bool {
    static ERRORS: LazyLock<Mutex<WarningLimit<String>>> =
        LazyLock::new(|| Mutex::new(WarningLimit::new(Duration::from_secs(60))));
    let unprinted = locked(&ERRORS).count(kind.to_owned(), Instant::now());
    match unprinted {
        None => log::debug!("{message}"),
        Some(0) => report(message),
        Some(count) => report(&format!("{message}; {count} more errors since the last warning")),
    }
    unprinted.is_some()
}

/// Prints a message on standard error, and returns the exit status.
pub(crate) fn exit_with(message: &str, status: u8) -> ExitCode {
    report_at(Level::Error, message);
    flush_messages();
    ExitCode::from(status)
}
