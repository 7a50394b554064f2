//! Scheduled runs: their log, an operator's requests, and `once_per`.
//!
//! This folder writes what `records` reads. It may use an election, and nothing of `runner`.

mod cli;
mod control;
mod periodic;
mod run_log;

pub use control::{JobControl, control_job};
pub use periodic::{PastRun, PeriodicRun, once_per};
pub use run_log::{EndedRun, JobChange, RunLog};
