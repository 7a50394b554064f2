//! Programs that use what release e903b6a8 added to the public interface of 9215a0f. Frozen: see ../main.rs.
//!
//! They leave out the items that exist only for the command line and are hidden from the documentation.

mod cli_common;
mod cli_cron;
mod cli_queue;
mod cli_run;
mod dashboard;
mod election;
mod election_signatures;
mod inference;
mod metrics;
mod problems;
mod runner;
mod runner_signatures;
mod shop;
mod test_client;
mod transactions;

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::{Duration, SystemTime};

/// Longer than any test: a lease, a delay or a backoff of this length never ends.
const HOUR: Duration = Duration::from_secs(3600);
const MOMENT: Duration = Duration::from_millis(20);

/// The lease key of the group `example`.
const KEY: &str = "taskrunner:leader:YNEZYJZJOMFH7AD67ODHNKJNZNXYUP4P";

/// This many hours after 2020-01-01T00:00:00Z.
fn in_2020(hours: u32) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_577_836_800) + hours * HOUR
}

trait AutoTraits: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe {}

impl<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe> AutoTraits for T {}

/// Programs can cast a variant to its number, so new variants must come last.
const fn counts_from_zero(numbers: &[u8]) -> bool {
    match numbers {
        [] => true,
        [before @ .., last] => *last as usize == before.len() && counts_from_zero(before),
    }
}
