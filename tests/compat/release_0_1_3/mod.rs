//! Programs that use what release 0.1.3 added to the public interface of 0.1.2. Frozen: see ../main.rs.
//!
//! They leave out the items that exist only for the command line and are hidden from the documentation.

mod cli;
mod every;
mod log_targets;
mod signatures;
mod spawn;

use std::time::Duration;

use taskrunner::election::{Builder, Elector, IntoLeaseStore};

use crate::harness::LIMIT;

/// Longer than any test: a lease, a delay or a backoff of this length never ends.
const HOUR: Duration = Duration::from_secs(3600);
const MOMENT: Duration = Duration::from_millis(20);

fn candidate(store: impl IntoLeaseStore) -> Builder {
    Elector::builder(store, "example").ttl(HOUR).wait(MOMENT).grace_period(LIMIT)
}
