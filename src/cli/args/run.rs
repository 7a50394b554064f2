//! The options of `taskrunner run` and of its helper processes.

mod headings;

use std::ffi::OsString;
use std::time::Duration;

use clap::ValueEnum;
use headings::Headings;

use super::schedule::ScheduleOptions;
use super::values::{duration, grace_period, timeout};
use super::{GroupOptions, LeaseOptions};
use crate::election::{Builder, RedisStore};

/// The default of `--finish` for a job, as under `taskrunner cron`.
const JOB_FINISH: Duration = Duration::from_secs(5 * 60);

/// A service's lease lasts longer than that of a program with callbacks: a short outage must not restart the service.
#[derive(clap::Args)]
#[command(
    mut_arg("ttl", |arg| arg.default_value("15s")),
    mut_arg("safety_margin", |arg| arg.help("Kill the command this long before an unrenewed lease expires [default: ttl/10]")),
    mut_arg("name", |arg| arg.help("Instance name, used as a prefix of its random id [default: the host name]")),
    mut_arg("on_renew_error", |arg| arg.default_value("retry")),
    with_headings(),
)]
pub(crate) struct RunOptions {
    #[command(flatten)]
    pub(crate) target: GroupOptions,

    #[command(flatten)]
    pub(crate) lease: LeaseOptions,

    /// The standby with the highest priority leads next; a leader is never deposed
    #[arg(long, value_name = "NUMBER", default_value_t = 0, allow_negative_numbers = true)]
    pub(crate) priority: i64,

    /// Maximum time between asking the command to stop and killing it
    #[arg(long, value_name = "DURATION", default_value = "8s", value_parser = grace_period)]
    pub(crate) grace: Duration,

    /// Stop the command after this long; the exit status is then 124
    #[arg(long, value_name = "DURATION", value_parser = timeout)]
    pub(crate) timeout: Option<Duration>,

    /// Time for processes that the command leaves behind to finish before they are stopped [default: 3s]
    ///
    /// Without this option, daemons get 30s. The run then fails if any process has to be stopped, except for agents such as
    /// gpg-agent, or a lone sleep.
    #[arg(long, value_name = "DURATION", value_parser = grace_period)]
    pub(crate) linger: Option<Duration>,

    /// After SIGTERM, keep the lease and let the command finish for up to this long
    ///
    /// The default is 5m with --cron, --every or --once-per, and otherwise 0.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    finish: Option<Duration>,

    /// A shell command to run after a failed, timed-out, hung or skipped run
    #[arg(long, value_name = "COMMAND", long_help = NOTIFY)]
    pub(crate) notify: Option<String>,

    /// Keep the last 4 kB of a failed run's output for the history and --notify
    ///
    /// The command's standard output and error become pipes, and taskrunner prints what it reads from them. If it cannot
    /// pass standard output on, the run fails.
    #[arg(long)]
    pub(crate) capture: bool,

    /// Exit with status 75 instead of waiting if another instance leads
    #[arg(long = "try", conflicts_with = "try_for")]
    try_once: bool,

    /// Wait this long to become the leader, then exit with status 75; 0 means --try
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) try_for: Option<Duration>,

    /// Restart the command when it exits, and whenever this instance regains leadership
    ///
    /// After three failures in a row, each within 10 s of the start, this instance lets another machine try.
    #[arg(long)]
    pub(crate) restart: bool,

    /// Run the command once per period across all machines (for cron jobs)
    ///
    /// The machines may start up to half a period apart. The first runs the command; the others wait, and exit with
    /// status 0 if it succeeds.
    #[arg(long, value_name = "DURATION", value_parser = duration, conflicts_with = "restart")]
    pub(crate) once_per: Option<Duration>,

    /// With --once-per, what to do when the command fails, crashes or times out
    #[arg(long, value_enum, value_name = "POLICY", default_value_t = OnFailure::Retry, requires = "once_per")]
    pub(crate) on_failure: OnFailure,

    #[command(flatten)]
    pub(crate) schedule: ScheduleOptions,

    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

impl RunOptions {
    /// An elector's builder with the defaults of `run`.
    pub(crate) fn builder(&self, store: RedisStore) -> Builder {
        let builder = self
            .lease
            .builder(store, &self.target.group)
            .safety_margin(self.safety_margin())
            .priority(self.priority);
        if self.lease.name.is_some() { builder } else { builder.name(host_name()) }
    }

    pub(crate) fn safety_margin(&self) -> Duration {
        self.lease.safety_margin.unwrap_or(self.lease.ttl / 10)
    }

    /// A job that is cut off starts again from its beginning, so it may finish. A service never would.
    pub(crate) fn finish(&self) -> Duration {
        let is_job = self.schedule.is_set() || self.once_per.is_some();
        self.finish.unwrap_or(if is_job { JOB_FINISH } else { Duration::ZERO })
    }

    /// Whether to give up after the first attempt. A time limit of zero still allows that one.
    pub(crate) fn tries_once(&self) -> bool {
        self.try_once || self.try_for == Some(Duration::ZERO)
    }
}

pub(super) fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().replace(char::is_control, "");
    if name.is_empty() { "unnamed".to_owned() } else { name }
}

/// For the second process of `run`, which is the parent of the command.
#[derive(clap::Args)]
pub(crate) struct KeeperOptions {
    #[arg(long, value_parser = duration)]
    pub(crate) grace: Duration,

    #[arg(long, value_parser = duration)]
    pub(crate) linger: Duration,

    #[arg(long, value_parser = duration)]
    pub(crate) daemon_linger: Duration,

    #[arg(long, value_parser = duration)]
    pub(crate) warning: Duration,

    #[arg(long)]
    pub(crate) waits_for_background: bool,

    #[arg(long)]
    pub(crate) detaches_last_command: bool,

    #[arg(long)]
    pub(crate) until: u64,

    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

/// For the third process of `run`, which becomes the command.
#[derive(clap::Args)]
pub(crate) struct ExecOptions {
    #[arg(long)]
    pub(crate) parent: u32,

    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnFailure {
    /// Run the command again on the next waiting machine
    Retry,
    /// Count the run as done
    Skip,
}

pub(super) const NOTIFY: &str = "\
A shell command to run after a failed, timed-out, hung or skipped run

It has 30 s. It gets the job in TASKRUNNER_GROUP, the outcome in
TASKRUNNER_STATUS, the cause in TASKRUNNER_DETAIL, the due time in
TASKRUNNER_DUE, and the end of the captured output on standard input.";

pub(super) const ABOUT: &str = "\
Run a command on exactly one machine

For a service, start the same line on every machine:
  taskrunner run --group worker -- ./worker

For a nightly job, keep this running on every machine:
  taskrunner run --group backup --cron '0 3 * * *' --zone UTC -- ./backup.sh

To leave the timing to cron, use this in every machine's crontab:
  taskrunner run --group backup --once-per 15m -- ./backup.sh

The group's leader runs the command while the other machines wait. When the
command exits, taskrunner releases the lease and exits with the same status,
unless it has --restart or a schedule. A leader that cannot renew its lease
stops the command before the lease expires.";

pub(super) const NOTES: &str = "\
Durations need a unit: 250ms, 5s, 15m, 1.5h, 7d.

To stop the command, taskrunner sends SIGTERM, then SIGKILL after the grace
period or at the lease's deadline, whichever comes first. SIGTERM, SIGINT and
SIGQUIT are forwarded and start the grace period, but the first SIGTERM lets a
scheduled run finish (see --finish). SIGHUP, SIGUSR1, SIGWINCH and most others
are only forwarded, and ignored while no command is running. The command must
not daemonize or prompt on the terminal.

The command gets its group in TASKRUNNER_GROUP, its fencing token in
TASKRUNNER_TOKEN and, with a schedule, the due time in TASKRUNNER_DUE.
Set RUST_LOG=info to log each change of leadership and each scheduled run.

Exit status: the command's own, or
  0         this period's run is already done (with --once-per)
  64        invalid option or URL
  69        Redis error, or a process could not be started
  70        the command exited with 0, but left processes that had to be stopped
  74        the command tried to use the terminal, or --capture lost output
  75        did not become the leader (with --try or --try-for)
  76        leadership was lost, and the command was stopped
  124       the command exceeded --timeout, and was stopped
  126, 127  the command is not executable, or was not found
  128 + N   signal N terminated the command, or the wait to run it";
