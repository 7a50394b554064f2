//! `taskrunner run`: a command that runs on the leader only.
//!
//! Each mode ([once], [restart] or [scheduled]) is a loop on the main thread that waits for a term and calls the [executor](crate::cli::process::executor).
//! [`taskrunner cron`](crate::cli::cron) does the same for many jobs at once.

mod candidate;
mod once;
mod restart;
mod scheduled;

use std::process::ExitCode;

use self::candidate::Candidate;
use self::once::Period;
pub(super) use self::restart::describe_backoff;
use crate::cli::args::RunOptions;
use crate::cli::cron::scheduled_job::ScheduledJob;
use crate::cli::http::BoundAddress;
use crate::cli::output::{allow_full_log, io_error, is_full_log, report};
use crate::cli::process::{
    EarlyExit, Executor, Invocation, Reaper, Signals, command_digest, daemon_linger, exit_after,
    flush_output, is_program,
};
use crate::cli::start_directory;
use crate::jobs::RunLog;
use crate::jobs::crontab::catalog::Listing;
use crate::jobs::planner::{Definition, RunEnding, Timetable};
use crate::schedule::Schedule;

pub(crate) fn run(options: &RunOptions) -> ExitCode {
    contend(options).map_or_else(EarlyExit::exit, exit_after)
}

/// Returns how the last run ended.
fn contend(options: &RunOptions) -> Result<RunEnding, EarlyExit> {
    start_directory::remember(None);

    // Every option is checked before Redis is contacted.
    let store = options.target.store()?;
    let group = options.target.group.as_str();
    let builder = options.builder(store.clone());
    builder.validate()?;
    let timetable = options.schedule.parse()?;
    let address = options.lease.http.as_deref().map(BoundAddress::new).transpose()?;

    let signals = Signals::listen().map_err(|error| io_error("cannot listen for signals", &error))?;
    let reaper = Reaper::new().map_err(|error| io_error("cannot become the parent of orphans", &error))?;
    let invocation = invocation(options, timetable.as_ref().map(|timetable| &timetable.schedule));
    let log = RunLog::open(&store, group)?;
    let executor = Executor::new(&invocation, options.notify.as_deref(), &reaper, &signals, log);
    let log_for_metrics = RunLog::open(&store, group)?;
    let may_give_up = options.tries_once() || options.try_for.is_some();
    let is_single_run = options.once_per.is_some() || may_give_up && !options.restart;
    if !is_single_run {
        allow_full_log();
    }

    let period =
        options.once_per.map(|period| Period::request(&store, group, period, &signals)).transpose()?;
    let candidate = Candidate::start(builder, options, &signals)?;
    let _http = address.map(|it| it.serve(candidate.elector(), Some(log_for_metrics))).transpose()?;

    let result = match timetable {
        Some(timetable) => {
            let job = scheduled_job(options, timetable, executor.log.clone());
            scheduled::run(&candidate, &executor, job, options.lease.wait)
        }
        None if options.restart => restart::run(&candidate, &executor, options),
        None => once::run(&candidate, &executor, options, period.as_ref()),
    };
    candidate.stop();
    flush_output(&signals);
    result
}

fn scheduled_job(options: &RunOptions, timetable: Timetable, log: RunLog) -> ScheduledJob {
    // The first run can be a day away.
    if !is_program(&options.command[0], None) {
        report("the command is not an executable file on this machine, so its runs will fail");
    }

    let digest =
        if options.schedule.commands_differ { String::new() } else { command_digest(&options.command) };
    let definition = Definition { timetable, digest, listing: Listing::default(), is_stopping: false };
    let prefix = if is_full_log() { format!("{}: ", options.target.group) } else { String::new() };
    ScheduledJob::new(definition, prefix, options.lease.ttl, log)
}

fn invocation(options: &RunOptions, schedule: Option<&Schedule>) -> Invocation {
    let invocation = Invocation {
        command: options.command.clone(),
        background: None,
        detaches_last_command: false,
        env: Vec::new(),
        input: None,
        output_prefix: options.capture.then(String::new),
        is_stdout_data: options.capture,
        keeps_unread_output: options.capture && (options.restart || schedule.is_some()),
        timeout: options.timeout,
        finish: options.finish(),
        finish_by: None,
        grace: options.grace,
        linger: options.linger,
        daemon_linger: daemon_linger(schedule),
        ttl: options.lease.ttl,
    };
    invocation.with_env("TASKRUNNER_GROUP", &options.target.group)
}
