//! The options of `taskrunner campaign`.

use std::path::PathBuf;
use std::time::Duration;

use super::values::sample_period;
use super::{GroupOptions, LeaseOptions};
use crate::cli::output::Format;

#[derive(clap::Args)]
pub(crate) struct CampaignOptions {
    #[command(flatten)]
    pub(crate) target: GroupOptions,

    #[command(flatten)]
    pub(crate) lease: LeaseOptions,

    /// The standby with the highest priority leads next; a leader is never deposed
    #[arg(long, value_name = "NUMBER", default_value_t = 0, allow_negative_numbers = true)]
    pub(crate) priority: i64,

    /// Sample whether this instance leads at this interval
    ///
    /// Prints the first sample, every change, the first sample after a gap, and otherwise about one every 100 ms.
    #[arg(long, value_name = "DURATION", value_parser = sample_period)]
    pub(crate) sample: Option<Duration>,

    /// While leading, send the fencing token to this Unix datagram socket every few milliseconds
    ///
    /// Use this to test fencing. Each datagram is one decimal line, sent shortly after a leadership check. Failed writes
    /// are dropped; the first one in each term is logged.
    #[arg(long, value_name = "PATH")]
    pub(crate) write_token: Option<PathBuf>,

    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = Format::Text)]
    pub(crate) format: Format,
}

pub(super) const NOTES: &str = "\
Durations need a unit: 250ms, 5s, 15m, 1.5h, 7d.
Logs go to standard error. Set RUST_LOG=taskrunner=debug for more detail.

Exit status:
  0  stopped by SIGTERM or SIGINT
  1  runtime failure: for example, the lease could not be released (it will
     expire) or the output could not be written
  2  invalid option or URL; nothing was started";
