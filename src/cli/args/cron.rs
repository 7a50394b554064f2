//! The options of `taskrunner cron` and `taskrunner job`.

use std::path::PathBuf;
use std::time::Duration;

use super::run::{NOTIFY, host_name};
use super::values::{duration, grace_period};
use super::{GroupOptions, LeaseOptions, RedisOptions};
use crate::election::{RedisStore, Shards, ShardsBuilder};

#[derive(clap::Args)]
#[command(
    mut_arg("ttl", |arg| arg.default_value("15s")),
    mut_arg("safety_margin", |arg| arg.help("Kill a job this long before its unrenewed lease expires [default: ttl/10]")),
    mut_arg("name", |arg| arg.help("Instance name, used as a prefix of its random id [default: the host name]")),
    mut_arg("on_renew_error", |arg| arg.default_value("retry")),
    mut_arg("http", |arg| arg.long_help(HTTP)),
)]
pub(crate) struct CronOptions {
    /// The crontab
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,

    /// Group name, shared by all machines that run this crontab
    #[arg(long, value_name = "NAME", required_unless_present = "check")]
    pub(crate) group: Option<String>,

    /// Print each job's name and next times, and exit; needs no Redis
    #[arg(long)]
    pub(crate) check: bool,

    /// Time zone of the jobs above any CRON_TZ, such as Europe/Berlin; required if this machine's zone gives other times than UTC
    #[arg(long, value_name = "ZONE")]
    pub(crate) zone: Option<String>,

    /// A shell command to run after a failed, timed-out, hung or skipped run
    #[arg(long, value_name = "COMMAND", long_help = NOTIFY)]
    pub(crate) notify: Option<String>,

    /// After SIGTERM, let running jobs finish for up to this long
    ///
    /// Meanwhile, jobs that no other machine takes keep running here, if their earlier runs were short enough.
    /// Only a last --notify or a slow reader of the output can keep taskrunner running beyond this time and --grace.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    pub(crate) finish: Duration,

    /// Maximum time between asking a job to stop and killing it
    #[arg(long, value_name = "DURATION", default_value = "8s", value_parser = grace_period)]
    pub(crate) grace: Duration,

    /// Time for processes that a job leaves behind to finish before they are stopped
    ///
    /// By default, background processes may run until the job is due again, and daemons for 30s. The run then fails if
    /// any has to be stopped, except for agents such as gpg-agent, or a lone sleep.
    #[arg(long, value_name = "DURATION", value_parser = grace_period)]
    pub(crate) linger: Option<Duration>,

    /// Do not report that the machines' files have different commands or variables
    #[arg(long)]
    pub(crate) commands_differ: bool,

    #[command(flatten)]
    pub(crate) server: RedisOptions,

    #[command(flatten)]
    pub(crate) lease: LeaseOptions,
}

impl CronOptions {
    /// It has no shards until the jobs are loaded.
    pub(crate) fn shards(&self, store: RedisStore, group: &str) -> ShardsBuilder {
        let lease = &self.lease;
        let builder = Shards::builder(store, group, Vec::<String>::new())
            // The keepers stop the commands before the lease ends.
            .ignore_late_work()
            .ttl(lease.ttl)
            .wait(lease.wait)
            .jitter(lease.jitter)
            .renew_error(lease.on_renew_error.into())
            .safety_margin(lease.safety_margin.unwrap_or(lease.ttl / 10))
            .name(lease.name.clone().unwrap_or_else(host_name))
            // A job that should move to another machine first finishes its run, however long that takes.
            .grace_period(Duration::MAX);
        lease.strict_mode().into_iter().fold(builder, ShardsBuilder::strict)
    }
}

#[derive(clap::Subcommand)]
pub(crate) enum JobCommand {
    /// Run a job now, or as soon as its present run has ended
    Run(GroupOptions),
    /// Skip a job's due times until it is resumed
    Pause(GroupOptions),
    /// Go on with a paused job's next due time
    Resume(GroupOptions),
    /// Fail a job's present run without a retry, or withdraw a requested run
    Abort(GroupOptions),
}

const HTTP: &str = "\
Serve status and metrics over HTTP, for example on 127.0.0.1:9300

/livez is a liveness probe, /metrics is for Prometheus, and / returns the state
as JSON.";

pub(super) const ABOUT: &str = "\
Run a crontab on many machines, each job on one of them

Check the file, and then keep the same line running on every machine:
  taskrunner cron --check /etc/shop.crontab
  taskrunner cron --group shop /etc/shop.crontab

The file is a user's crontab, as in crontab(5). A comment above a job can
name it and set its options:
  # taskrunner: name=backup timeout=1h retries=2 retry-delay=5m
  # taskrunner: missed=skip max-late=2h
  0 3 * * * ./backup.sh

For `status`, `history` and `job`, that job's group is shop/backup.";

pub(super) const NOTES: &str = "\
A saved file is read again within seconds, and at once after SIGHUP. If it has
an error, the old jobs go on. Without SIGHUP, they also do for as long as a new
or edited job would fail --check.
SIGTERM hands the idle jobs over, and lets the running ones finish. SIGINT or a
second signal stops them, and another machine repeats those runs.

Set RUST_LOG=info to log the start and the end of each run.

Exit status:
  0        --check found no error
  1        Redis refused the login, or the system refused a resource
  2        invalid option, URL or file
  3        --check found that a job or --notify will fail on this machine
  128 + N  signal N stopped it";

pub(super) const JOB_NOTES: &str = "\
These apply to `taskrunner run` with --cron or --every, and to the jobs of
`taskrunner cron`, whose group is GROUP/JOB. The machine that has the job acts
within about a second.";
