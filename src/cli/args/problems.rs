//! The options of `taskrunner problems`.

use std::time::Duration;

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser};

use super::{RedisOptions, duration};
use crate::cli::output::Format;
use crate::runner::ProblemKind;

#[derive(clap::Args)]
pub(crate) struct ProblemsOptions {
    /// Check only this group, which must exist [default: all groups on the server]
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) group: Option<String>,

    /// Leave out warnings
    #[arg(long)]
    pub(crate) critical: bool,

    /// Leave out the warnings of this kind, but not its critical problems; can be repeated
    #[arg(long, value_name = "KIND", value_parser = warning_names())]
    pub(crate) ignore_warning: Vec<String>,

    /// How long a task may stand still before that is a problem
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "1m")]
    pub(crate) stuck_after: Duration,

    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = Format::Text)]
    pub(crate) format: Format,

    #[command(flatten)]
    pub(crate) server: RedisOptions,
}

pub(super) const NOTES: &str = "\
Covers elections, shards, scheduled commands, task queues and the server's
settings, and changes nothing. If a shard has no holder, it waits up to 10 s to
see whether that is only a handover.

--ignore-warning server:persistence accepts a server without an append-only
file, and keeps the warnings about its other settings.

Exit status:
  0  no problems found
  1  Redis error or timeout, or the output could not be written
  2  invalid option or URL
  3  problems found";

fn warning_names() -> PossibleValuesParser {
    let kinds = ProblemKind::ALL.map(ProblemKind::as_str);
    let settings = ["server:eviction", "server:persistence", "server:replicas"];
    PossibleValuesParser::new(kinds.into_iter().chain(settings))
}
