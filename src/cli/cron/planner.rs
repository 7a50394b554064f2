//! What a scheduled job does next on one machine, for `run` and for `cron`. No I/O, clock or thread.
//!
//! Each event is a method of [`Planner`] that takes the job's [`Record`], which has the time, and returns a [`Decision`].
//! Every due time ends in the history as a run or as skipped. It is marked as done in the write that records that, so the
//! next leader repeats a run that has no result.
//!
//! [leading] decides between runs, with [progress] choosing the due time. [running] decides from a run's start to its result,
//! and [standby] while another machine has the job. [catalog], [edition] and [evidence] concern a whole crontab.

mod catalog;
mod edition;
mod evidence;
mod leading;
mod progress;
mod record;
mod running;
mod standby;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use self::catalog::{Catalog, Listing};
pub(crate) use self::edition::{Load, LoadedFile};
pub(crate) use self::evidence::{Evidence, FailuresElsewhere, failing_since};
pub(crate) use self::leading::{HandOver, NextStep, Work};
pub(crate) use self::record::{Change, Record, Run, Write};
pub(crate) use self::running::Start;
pub(crate) use self::state::{Decision, Definition, DueRun, FinishedRun, POLL_INTERVAL, Planner, RunResult};
