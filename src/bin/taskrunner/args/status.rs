//! The options of `taskrunner status`, `history` and `groups`.

use std::time::Duration;

use super::values::duration;
use super::{GroupOptions, RedisOptions};
use crate::lines::Format;

#[derive(clap::Args)]
pub(crate) struct StatusOptions {
    #[command(flatten)]
    pub(crate) target: GroupOptions,

    /// Exit with status 3 if there is no leader
    #[arg(long)]
    pub(crate) check: bool,

    /// With --check: require a successful run within this time instead of a leader
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "check")]
    pub(crate) max_age: Option<Duration>,

    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = Format::Text)]
    pub(crate) format: Format,
}

#[derive(clap::Args)]
pub(crate) struct HistoryOptions {
    #[command(flatten)]
    pub(crate) target: GroupOptions,

    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = Format::Text)]
    pub(crate) format: Format,
}

#[derive(clap::Args)]
pub(crate) struct GroupsOptions {
    #[command(flatten)]
    pub(crate) server: RedisOptions,

    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = Format::Text)]
    pub(crate) format: Format,
}

pub(super) const NOTES: &str = "\
The holder of the lease is the leader. A Go TaskRunner leader has no token.
Times are in UTC, by the Redis server's clock.

Exit status:
  0  success, even if there is no leader or no such group
  1  Redis error or timeout (2 s), or the output could not be written
  2  invalid option or URL
  3  --check failed: there is no leader, or no success within --max-age";
