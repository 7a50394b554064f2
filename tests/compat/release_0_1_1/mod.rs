//! Programs that use what release 0.1.1 added to the public interface of aed8c8dc. Frozen: see ../main.rs.
//!
//! They leave out the items that exist only for the command line and are hidden from the documentation.

mod cli;
mod election;
mod runner;
mod signatures;

use std::time::Duration;

/// Longer than any test: a lease, a delay or a backoff of this length never ends.
const HOUR: Duration = Duration::from_secs(3600);
const MOMENT: Duration = Duration::from_millis(20);
