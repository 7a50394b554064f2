//! The options of `taskrunner queue migrate`.

use crate::cli::args::GroupOptions;
use crate::cli::output::Format;

pub(super) const NOTES: &str = "\
The leader migrates automatically if default:queue has this consumer group and
no other. Use this command if it has no group, or several. Other groups keep
their tasks and dead letters. `taskrunner queue stats` shows what is left.

If this command is interrupted, run it again: each task is migrated once.

Exit status:
  0  success, even if there was nothing to migrate
  1  an instance may still use the stream, it belongs to other groups, Redis
     timed out or returned an error, or standard output was closed
  2  invalid option or URL";

#[derive(clap::Args)]
// The queue refuses a lease prefix, and says why.
#[command(mut_arg("lease_prefix", |arg| arg.hide(true)))]
pub(crate) struct MigrateOptions {
    #[command(flatten)]
    pub(crate) target: GroupOptions,

    /// Acknowledge migrated tasks in the old stream without deleting them
    #[arg(long)]
    pub(crate) keep_acknowledged: bool,

    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = Format::Text)]
    pub(crate) format: Format,
}
