//! What a scheduled job does next on one machine, for `run` and for `cron`. No I/O, clock or thread.
//!
//! Each event is a method of [`Planner`] that takes the job's record, a `GroupStatus` with the time, and returns a [`Decision`].
//! Every due time ends in the history as a run or as skipped. It is marked as done in the write that records that, so the
//! next leader repeats a run that has no result.
//!
//! [leading] decides between runs, with [progress] choosing the due time. [running] decides from a run's start to its result,
//! and [standby] while another machine has the job. [late] records a result that has missed its term.
//!
//! The caller is `cli/cron/scheduled_job.rs`, which runs the command and writes the decisions to the [`RunLog`](super::RunLog).

mod ending;
mod late;
mod leading;
mod progress;
mod running;
mod standby;
mod state;
#[cfg(test)]
mod tests;
mod writes;

pub(crate) use self::ending::{CHILD_TERMINATED, RunEnding};
pub(crate) use self::leading::{HandOver, NextStep, Work};
pub(crate) use self::running::{Start, run_name};
pub(crate) use self::state::{Decision, Definition, DueRun, POLL_INTERVAL, Planner, Timetable};
pub(crate) use self::writes::{FinishedRun, LateResult, RunResult, Write};
