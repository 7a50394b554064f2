//! The options and help of `taskrunner check`.

use super::RedisOptions;
use crate::cli::output::Format;

#[derive(clap::Args)]
pub(crate) struct CheckOptions {
    /// Group name, shared by all instances that elect one leader
    #[arg(long, value_name = "NAME", required_unless_present = "tasks")]
    pub(crate) group: Option<String>,

    /// Try an election and each kind of task in a scratch group, and then delete it
    #[arg(long, conflicts_with = "lease_prefix")]
    pub(crate) tasks: bool,

    #[command(flatten)]
    pub(crate) server: RedisOptions,

    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = Format::Text)]
    pub(crate) format: Format,
}

pub(super) const NOTES: &str = "\
This command reports missing ACL permissions, and server settings that let Redis
lose the lease. Run it with the URL that your instances use. It does not affect
the election.

--tasks shows whether the task queue works on this server. It takes a few
seconds, and at most 30. The Redis user needs a task runner's permissions.
Pass --group, --tasks or both. Without --group, risky server settings do not
count as problems.

Exit status:
  0  no problems found
  1  Redis error or timeout (2 s, or 6 s with --tasks), or the output could not
     be written
  2  invalid option or URL
  3  problems found, or the Redis user is not allowed to read the settings";
