//! The options of `taskrunner status`, `history` and `groups`.

use std::time::Duration;

use super::values::{duration, standby_count};
use super::{GroupOptions, RedisOptions};
use crate::cli::output::Format;

#[derive(clap::Args)]
pub(crate) struct StatusOptions {
    #[command(flatten)]
    pub(crate) target: GroupOptions,

    /// Exit with status 3 if there is no leader, or a shard or a crontab's job has no holder
    #[arg(long)]
    pub(crate) check: bool,

    /// With --check: require a successful run within this time instead of a leader
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "check")]
    pub(crate) max_age: Option<Duration>,

    /// With --check: also require this many live standbys (at most 32)
    #[arg(long, value_name = "COUNT", value_parser = standby_count, requires = "check")]
    pub(crate) min_standbys: Option<usize>,

    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = Format::Text)]
    pub(crate) format: Format,
}

#[derive(clap::Args)]
pub(crate) struct ReportOptions {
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
A standby is a live candidate that does not lead. One that has stopped or
crashed disappears within two ttls. Go instances cannot be counted as standbys.
With shards or a crontab, --min-standbys is how many instances the group must be
able to lose.
Times are in UTC, by the Redis server's clock.

Exit status:
  0  success, even if there is no leader or no such group
  1  Redis error or timeout (2 s), or the output could not be written
  2  invalid option or URL
  3  --check failed: no leader, no success within --max-age, too few standbys,
     or machines that have disagreed about a scheduled command for a minute";
