//! The subcommands. Each has a module with its options and help.
//!
//! Preformatted help fits in 80 columns, so that clap does not wrap it again.

use clap::{Parser, Subcommand};

pub(crate) use self::campaign::CampaignOptions;
pub(crate) use self::check::CheckOptions;
pub(crate) use self::completions::CompletionsOptions;
pub(crate) use self::cron::{CronOptions, JobCommand};
pub(crate) use self::dashboard::{DashboardOptions, PASSWORD_VARIABLE};
pub(crate) use self::demo::DemoOptions;
pub(crate) use self::group::{GroupOptions, RedisOptions};
pub(crate) use self::lease::LeaseOptions;
pub(crate) use self::problems::ProblemsOptions;
use self::queue::QueueCommand;
pub(crate) use self::resign::ResignOptions;
pub(crate) use self::run::{ExecOptions, KeeperOptions, OnFailure, RunOptions};
pub(crate) use self::shards::ShardsOptions;
pub(crate) use self::status::{GroupsOptions, ReportOptions, StatusOptions};
use self::values::duration;
use super::output::usage;

mod campaign;
mod check;
mod completions;
mod cron;
mod dashboard;
mod demo;
pub(crate) mod errors;
mod forget;
mod group;
mod lease;
pub(super) mod local_zone;
mod problems;
#[cfg(test)]
mod properties;
pub(crate) mod queue;
mod resign;
mod run;
pub(crate) mod schedule;
mod shards;
mod status;
#[cfg(test)]
mod tests;
pub(crate) mod values;
pub(crate) mod warnings;

/// Leader election and a task queue on Redis
#[derive(Parser)]
#[command(name = "taskrunner", version, arg_required_else_help = true)]
#[command(max_term_width = 100)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: CliCommand,
}

#[derive(Subcommand)]
pub(crate) enum CliCommand {
    /// Watch three candidates go through a crash and a clean stop
    ///
    /// Takes about ten seconds and needs no server: the candidates share an in-memory store.
    Demo(DemoOptions),

    /// Join an election and print its events
    ///
    /// Runs until SIGTERM or SIGINT (Ctrl-C). The first signal releases the lease, so another candidate can take over
    /// immediately. A second signal exits without waiting, and the lease may have to expire, as after a crash.
    #[command(after_long_help = campaign::NOTES)]
    Campaign(CampaignOptions),

    /// Run a command on exactly one machine
    #[command(long_about = run::ABOUT, after_long_help = run::NOTES)]
    Run(RunOptions),

    /// Run a crontab on many machines, each job on one of them
    #[command(long_about = cron::ABOUT, after_long_help = cron::NOTES)]
    Cron(CronOptions),

    /// Run, pause, resume or abort a scheduled command
    #[command(arg_required_else_help = true, disable_help_subcommand = true, after_long_help = cron::JOB_NOTES)]
    Job {
        #[command(subcommand)]
        command: JobCommand,
    },

    #[command(hide = true)]
    Keeper(KeeperOptions),

    #[command(hide = true)]
    Exec(ExecOptions),

    /// Report what is stuck or failing, since when, why, and what fixes it
    #[command(after_long_help = problems::NOTES)]
    Problems(ProblemsOptions),

    /// Show a group's leader, standbys, last run and next due time
    #[command(after_long_help = status::NOTES)]
    Status(StatusOptions),

    /// List a group's last 50 terms and last 50 runs, newest first
    History(ReportOptions),

    /// List the groups on a server
    ///
    /// Scans the database. The Redis user needs +scan, and in a cluster +cluster|slots.
    Groups(GroupsOptions),

    /// Show which instance holds each shard of a group
    Shards(ShardsOptions),

    /// Ask a group's leader to step down
    #[command(after_long_help = resign::NOTES)]
    Resign(ResignOptions),

    /// Delete the records of a group that is gone for good
    #[command(after_long_help = forget::NOTES)]
    Forget(GroupOptions),

    /// Check that a Redis server is safe for leader election, and can run tasks
    #[command(after_long_help = check::NOTES)]
    Check(CheckOptions),

    /// Inspect and manage a group's task queue
    #[command(arg_required_else_help = true, disable_help_subcommand = true)]
    Queue {
        #[command(subcommand)]
        command: QueueCommand,
    },

    /// Serve a web dashboard for all groups on a server
    #[command(after_long_help = dashboard::NOTES)]
    Dashboard(DashboardOptions),

    /// Print a shell completion script
    #[command(after_long_help = completions::NOTES)]
    Completions(CompletionsOptions),
}
