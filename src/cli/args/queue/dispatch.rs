//! The options of `taskrunner queue dispatch`.

use std::time::{Duration, SystemTime};

use super::QueueOptions;
use crate::cli::args::duration;

pub(super) const NOTES: &str = r#"Examples:
  taskrunner queue dispatch mail '{"to": "ada"}' --group shop --queue urgent
  taskrunner queue dispatch mail --group shop < mails.jsonl

Prints each task's id. An invalid line is reported with its number and skipped.
A Redis error stops the command, which then reports the lines that were not
dispatched.

Without --queue, a task goes to the queue that its workers have declared for it,
or else to the default one. This command takes no unique lock; the worker does.

Exit status:
  0  every task was dispatched
  1  a line was invalid, Redis timed out or returned an error, or standard
     output was closed
  2  invalid option, JSON argument or URL; nothing was dispatched"#;

#[derive(clap::Args)]
pub(crate) struct DispatchOptions {
    /// The task's name
    #[arg(value_name = "NAME")]
    pub(crate) task: String,

    // Without a value parser, because clap would repeat a rejected payload in its message.
    /// The payload, or - to read one payload per line from standard input
    #[arg(value_name = "JSON", default_value = "-", allow_negative_numbers = true)]
    pub(crate) payload: String,

    /// Run the task after this delay, such as 10m
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) delay: Option<Duration>,

    /// Run the task at this time, such as 2030-01-31T09:00:00Z
    #[arg(long, value_name = "TIME", value_parser = time, conflicts_with = "delay")]
    pub(crate) at: Option<SystemTime>,

    /// Drop the task if it has not started within this time from now
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) expires_in: Option<Duration>,

    // Without a value parser for the same reason: a header can hold a token.
    /// Attach a header; can be repeated
    #[arg(long = "header", value_name = "NAME=VALUE")]
    pub(crate) headers: Vec<String>,

    /// Make the command safe to repeat: with the same key, it adds nothing and prints the same ids
    ///
    /// From standard input, each different payload is added once. It shares no keys with a payload argument.
    #[arg(long, value_name = "KEY")]
    pub(crate) idempotency_key: Option<String>,

    /// How long the idempotency key is remembered
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "1d")]
    #[arg(requires = "idempotency_key")]
    pub(crate) idempotency_window: Duration,

    #[command(flatten)]
    pub(crate) target: QueueOptions,
}

pub(super) fn time(text: &str) -> Result<SystemTime, &'static str> {
    let time = text
        .trim()
        .parse::<jiff::Timestamp>()
        .ok()
        .and_then(|time| Duration::try_from(time.as_duration()).ok());
    time.map(|time| SystemTime::UNIX_EPOCH + time).ok_or(
        "expected a date, time and UTC offset, such as 2030-01-31T09:00:00Z or 2030-01-31T10:00:00+01:00",
    )
}
