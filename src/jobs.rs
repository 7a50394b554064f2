//! Scheduled runs: their log, an operator's requests, `once_per` and `every`.
//!
//! This folder writes what `records` reads. It may use an election, and nothing of `runner`.

#[cfg(feature = "cli")]
#[doc(hidden)]
pub(crate) mod cli;
mod control;
#[cfg(feature = "runner")]
pub(crate) mod crontab;
mod every;
mod periodic;
mod run_log;

pub use control::{JobControl, control_job};
pub use periodic::{PastRun, PeriodicRun, once_per};
pub use run_log::RunLog;
