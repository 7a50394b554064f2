//! Programs that use what release 0.1.2 added to the public interface of 0.1.1. Frozen: see ../main.rs.
//!
//! They leave out the items that exist only for the command line and are hidden from the documentation.

mod cli;
mod services;
mod signatures;
mod tls;

use std::time::Duration;

/// Longer than any test: a lease, a delay or a backoff of this length never ends.
const HOUR: Duration = Duration::from_secs(3600);
const MOMENT: Duration = Duration::from_millis(20);
