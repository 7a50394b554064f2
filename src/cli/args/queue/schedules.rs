//! The options of `taskrunner queue schedules`.

use clap::ValueEnum;

use super::QueueOptions;

pub(super) const NOTES: &str = "\
Examples:
  taskrunner queue schedules --group shop
  taskrunner queue schedules run nightly --group shop

A manual run does not change the next scheduled time. A resumed schedule does
not catch up on the runs it missed while paused.

Exit status:
  0  success
  1  the schedule does not exist, another task holds its unique lock, Redis
     timed out or returned an error, or standard output was closed
  2  invalid option or URL";

#[derive(clap::Args)]
pub(crate) struct ScheduleOptions {
    /// Action to apply to one schedule; omit it to list all schedules
    #[arg(value_enum, value_name = "ACTION", requires = "name")]
    pub(crate) action: Option<ScheduleAction>,

    /// The schedule's name
    #[arg(value_name = "NAME")]
    pub(crate) name: Option<String>,

    #[command(flatten)]
    pub(crate) target: QueueOptions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ScheduleAction {
    /// Dispatch its task now
    Run,
    /// Stop dispatching its task
    Pause,
    /// Resume a paused schedule
    Resume,
}
