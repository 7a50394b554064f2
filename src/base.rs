//! What every other folder uses. It knows nothing of Redis, leases or tasks, and imports no other folder.

pub(crate) mod backoff;
pub(crate) mod causes;
pub(crate) mod clock;
pub(crate) mod deferred;
pub(crate) mod log;
pub(crate) mod metrics;
pub(crate) mod outage;
pub(crate) mod panics;
#[cfg(feature = "runner")]
pub(crate) mod text;
pub(crate) mod thread;
pub(crate) mod time;
