//! The options of `taskrunner queue schedules`.

use std::time::Duration;

use clap::{ArgGroup, ValueEnum};

use super::QueueOptions;
use crate::cli::args::duration;
use crate::cli::args::schedule::OnMissed;
use crate::cli::output::{CliError, usage};

pub(super) const NOTES: &str = "\
Examples:
  taskrunner queue schedules --group shop
  taskrunner queue schedules run nightly --group shop
  taskrunner queue schedules set report:acme --group shop --task report \\
      --payload '\"acme\"' --cron '0 8 * * *' --zone Asia/Tokyo
  taskrunner queue schedules remove report:acme --group shop

A manual run does not change the next scheduled time. A resumed schedule does
not catch up on the runs it missed while paused.

`set` stores a schedule in Redis until it is removed. A new one needs --task,
and --cron or --every. Its task is unique if the instances define it so. An
existing one keeps all that you leave out, including its queue, zone and
uniqueness. However, --every discards the zone. Schedules that instances declare
cannot be set or removed.

Exit status:
  0  success
  1  the schedule does not exist or cannot be changed in this way, another task
     holds its unique lock, Redis timed out or returned an error, or standard
     output was closed
  2  invalid option or URL";

#[derive(clap::Args)]
#[command(group(ArgGroup::new("which").args(["name", "all"])))]
pub(crate) struct ScheduleOptions {
    /// Action to apply to one schedule; omit it to list all schedules
    #[arg(value_enum, value_name = "ACTION", requires = "which")]
    pub(crate) action: Option<ScheduleAction>,

    /// The schedule's name
    #[arg(value_name = "NAME")]
    pub(crate) name: Option<String>,

    /// Maximum number of schedules to list [default: all]
    #[arg(long, value_name = "NUMBER", conflicts_with = "action")]
    pub(crate) limit: Option<usize>,

    /// List only the schedules whose names sort after this one
    #[arg(long, value_name = "NAME", conflicts_with = "action")]
    pub(crate) after: Option<String>,

    /// With remove: permanently remove all stored schedules of the queue
    #[arg(long)]
    pub(crate) all: bool,

    /// Confirm --all
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    pub(crate) definition: ScheduleDefinition,

    #[command(flatten)]
    pub(crate) target: QueueOptions,
}

#[derive(clap::Args, Default, PartialEq)]
pub(crate) struct ScheduleDefinition {
    /// With set: the task's name
    #[arg(long, value_name = "NAME")]
    pub(crate) task: Option<String>,

    // Without a value parser, because clap would repeat a rejected payload in its message.
    /// With set: the task's payload [default for a new schedule: null]
    #[arg(long, value_name = "JSON", allow_negative_numbers = true)]
    pub(crate) payload: Option<String>,

    /// With set: run at the times of this cron expression
    #[arg(long, value_name = "EXPRESSION")]
    pub(crate) cron: Option<String>,

    /// With set: the expression's time zone [default for a new schedule: UTC]
    #[arg(long, value_name = "ZONE")]
    pub(crate) zone: Option<String>,

    /// With set: run at every multiple of this interval
    #[arg(long, value_name = "DURATION", value_parser = duration, conflicts_with_all = ["cron", "zone"])]
    pub(crate) every: Option<Duration>,

    /// With set: what to do about missed runs [default for a new schedule: once]
    #[arg(long, value_enum, value_name = "POLICY")]
    pub(crate) missed: Option<OnMissed>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ScheduleAction {
    /// Dispatch its task now
    Run,
    /// Stop dispatching its task
    Pause,
    /// Resume a paused schedule
    Resume,
    /// Create or change a stored schedule
    Set,
    /// Remove a stored schedule
    Remove,
}

impl ScheduleOptions {
    /// Checks that the options suit the action.
    pub(crate) fn check(&self) -> Result<(), CliError> {
        if self.definition != ScheduleDefinition::default() && self.action != Some(ScheduleAction::Set) {
            return Err(usage("--task, --payload, --cron, --zone, --every and --missed are only for `set`"));
        }
        if (self.all || self.yes) && self.action != Some(ScheduleAction::Remove) {
            return Err(usage("--all and --yes are only for `remove`"));
        }
        if self.limit == Some(0) {
            return Err(usage("--limit must be at least 1"));
        }
        if self.all && !self.yes {
            return Err(usage(
                "--all removes the queue's stored schedules permanently, and only Redis holds them; confirm with --yes",
            ));
        }
        Ok(())
    }
}
