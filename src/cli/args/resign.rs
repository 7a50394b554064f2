//! The options of `taskrunner resign`.

use std::time::Duration;

use super::GroupOptions;
use super::values::timeout;

#[derive(clap::Args)]
pub(crate) struct ResignOptions {
    #[command(flatten)]
    pub(crate) target: GroupOptions,

    /// The name or id of the standby that should lead next
    #[arg(long, value_name = "NAME")]
    pub(crate) to: Option<String>,

    /// How long to wait for the leader to step down [default: the rest of its lease plus 90s]
    #[arg(long, value_name = "DURATION", value_parser = timeout)]
    pub(crate) timeout: Option<Duration>,

    /// Let instances win a parked lease at once; gives two leaders if an earlier one is still working
    #[arg(long, conflicts_with_all = ["to", "timeout"])]
    pub(crate) end_parking: bool,
}

pub(super) const NOTES: &str = "\
The leader sees the request at its next renewal, within about half its ttl. It
stops its work, releases the lease and stays out of the election for its --wait
interval. A Go TaskRunner leader cannot be asked to resign.

After Redis may have lost a lease, that lease is parked: nobody wins it until an
earlier leader must have stopped. --end-parking ends that wait for a group, all
its shards, or a crontab's job. It asks no leader to step down, and keeps the
checkpoint and the fencing token.

Exit status:
  0  the leader stepped down, or there was no leader; with --to, that
     instance leads; with --end-parking, nothing is parked any more
  1  the leader cannot be asked or did not step down in time; with --to,
     another instance leads or none; Redis error
  2  invalid option or URL; --to names no standby, or several";
