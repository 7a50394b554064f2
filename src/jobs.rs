//! Scheduled jobs: what runs next, and the record of what has run.
//!
//! | Module | Job |
//! |---|---|
//! | `planner` | decides the runs of `taskrunner cron` and `run --cron`, which `cli/cron` carries out |
//! | `crontab` | what the machines of a crontab share: its catalog of jobs, and whose file is the newest |
//! | `run_log` | records runs and due times; `run_log/change.rs` does so for the planner |
//! | `undone` | when a job's work counts as not being done |
//! | `control` | an operator's requests, such as a pause |
//! | `once_per`, `every` | jobs in a program |
//!
//! It reaches Redis through `records`, and `monitor/diagnosis` judges what it has written there. It may use an
//! election and a schedule, and nothing of `runner`. It starts no process.

pub(crate) mod control;
#[cfg(feature = "runner")]
pub(crate) mod crontab;
mod every;
mod once_per;
#[cfg(feature = "cli")]
pub(crate) mod planner;
pub(crate) mod run_log;
#[cfg(feature = "runner")]
pub(crate) mod undone;

#[cfg(feature = "cli")]
pub(crate) use control::abort_run;
pub use control::{JobControl, control_job};
pub use once_per::{PastRun, PeriodicRun, once_per};
pub use run_log::RunLog;
