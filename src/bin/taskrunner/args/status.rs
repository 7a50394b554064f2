//! The options of `taskrunner status`.

use super::GroupOptions;
use crate::lines::Format;

#[derive(clap::Args)]
pub(crate) struct StatusOptions {
    #[command(flatten)]
    pub(crate) target: GroupOptions,

    /// Exit with status 3 if there is no leader
    #[arg(long)]
    pub(crate) check: bool,

    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = Format::Text)]
    pub(crate) format: Format,
}

pub(super) const NOTES: &str = "\
The holder of the lease is the leader. A Go TaskRunner leader has no token.

Exit status:
  0  success, even if there is no leader
  1  Redis error or timeout (2 s), or the output could not be written
  2  invalid option or URL
  3  there is no leader (with --check)";
