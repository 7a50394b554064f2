//! The options of `shards`.

use super::GroupOptions;
use crate::cli::output::Format;

#[derive(clap::Args)]
pub(crate) struct ShardsOptions {
    #[command(flatten)]
    pub(crate) target: GroupOptions,

    /// Exit with status 3 if a shard has no holder, no candidate is running, or an instance keeps failing
    #[arg(long)]
    pub(crate) check: bool,

    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = Format::Text)]
    pub(crate) format: Format,
}
