//! The options of `taskrunner check`.

use super::GroupOptions;
use crate::lines::Format;

#[derive(clap::Args)]
pub(crate) struct CheckOptions {
    #[command(flatten)]
    pub(crate) target: GroupOptions,

    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = Format::Text)]
    pub(crate) format: Format,
}

pub(super) const NOTES: &str = "\
If Redis loses the lease, two instances can lead for up to one ttl. This command
reports server settings that allow that, and missing ACL permissions. Run it
with the URL that your instances use. It does not affect the election.

Exit status:
  0  no problems found
  1  Redis error or timeout (2 s), or the output could not be written
  2  invalid option or URL
  3  problems found, or the Redis user is not allowed to read the settings";
