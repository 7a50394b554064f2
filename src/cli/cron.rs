//! `taskrunner cron`: the jobs of a crontab, each on one machine of the group.
//!
//! Each job is a shard, and has a [`ScheduledJob`](self::scheduled_job::ScheduledJob) on every machine. The main thread
//! plans for all of them in the [job_table]. A job gets a [thread](job_thread) only while a command of its own runs, and
//! that thread holds the job's lease until the result is recorded.

mod catalog_sync;
mod check;
mod crontab;
mod file;
mod job_table;
mod job_thread;
mod lint;
mod open_files;
mod refusals;
pub(super) mod scheduled_job;
mod shell;
mod syntax;
mod watch;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, select, unbounded};
use signal_hook::consts::{SIGHUP, SIGTERM};

use self::file::CrontabFile;
use self::job_table::JobTable;
use self::job_thread::JobEvent;
use self::watch::{Saved, Version};
use super::args::CronOptions;
use super::http::BoundAddress;
use super::output::{CliError, allow_full_log, announce, io_error, report, thread_refused};
use super::process::{EarlyExit, Reaper, STOP_SIGNALS, Signals, flush_output};
use super::start_directory;
use crate::base::text::counted;
use crate::base::{Instant, named_thread};
use crate::election::model::names::refuse_controls;
use crate::election::{Error, ErrorKind, Shards, ShardsBuilder};
use crate::jobs::RunLog;
use crate::jobs::crontab::edition::LoadCause;

/// How long the start waits to learn whether Redis accepts this machine's login.
const LOGIN_WAIT: Duration = Duration::from_secs(2);
/// How long the last leases may take to be released.
const RELEASE_LIMIT: Duration = Duration::from_secs(10);
/// The exit status of `--check` for a valid file with a job that cannot succeed on this machine.
const WILL_FAIL: u8 = 3;

/// Runs the crontab until a stop signal arrives. With `--check`, it only checks the file.
pub(crate) fn run(options: &CronOptions) -> Result<ExitCode, CliError> {
    let reaper = Reaper::new().map_err(|error| io_error("cannot become the parent of orphans", &error))?;
    let reaper = Arc::new(reaper);
    // `--check` never joins the group, and must refuse this too.
    refuse_controls("group's name", options.group.as_deref().unwrap_or_default())?;

    match &options.group {
        Some(group) if !options.check => {
            allow_full_log();
            start_directory::remember(Some(&options.file));
            let signal = serve(options, group, reaper)?;
            Ok(EarlyExit::Signal(signal).exit())
        }
        _ => {
            let crontab = CrontabFile::new(options, reaper).load()?;
            check::print(&crontab)?;
            Ok(if crontab.will_fail { ExitCode::from(WILL_FAIL) } else { ExitCode::SUCCESS })
        }
    }
}

/// Joins the group and runs the jobs. Returns the signal that has stopped it.
fn serve(options: &CronOptions, group: &str, reaper: Arc<Reaper>) -> Result<i32, CliError> {
    // A handler undoes `nohup`, under which no reload would arrive. It also keeps an early reload from ending this process.
    signal_hook::flag::register(SIGHUP, Arc::default())
        .map_err(|error| io_error("cannot listen for signals", &error))?;

    let mut file = CrontabFile::new(options, Arc::clone(&reaper));
    let crontab = file.load()?;
    let store = options.server.store()?;
    let address = options.lease.http.as_deref().map(BoundAddress::new).transpose()?;
    let signals = Signals::listen().map_err(|error| io_error("cannot listen for signals", &error))?;

    let (sender, events) = unbounded();
    let log = RunLog::open(&store, group)?;
    let shards = Arc::new(join_group(options.shards(store.clone(), group), sender.clone())?);
    // Serves until this function returns.
    let _http = match address {
        Some(address) => Some(address.serve_crontab(Arc::clone(&shards), RunLog::open(&store, group)?)?),
        None => None,
    };

    let job_count = crontab.jobs.len();
    let mut jobs = JobTable::new(options, &shards, log, reaper, sender);
    jobs.load(crontab, LoadCause::Start);
    check_login(&shards)?;
    announce(&format!("scheduling {} in group {group:?}", counted(job_count, "job")));

    let wakeups = Wakeups { events, signals };
    let signal = run_until_stopped(&mut jobs, &wakeups, file);
    stop(&shards, &mut jobs, &wakeups, signal, options.finish)?;

    flush_output(&wakeups.signals);
    Ok(signal)
}

/// Starts the elections. The callback only notifies the main thread: a run holds its lease with a guard.
fn join_group(builder: ShardsBuilder, events: Sender<JobEvent>) -> Result<Shards, Error> {
    builder
        .wait_for_callbacks(false)
        .on_promote(move |name, leadership| {
            // The main thread may have stopped listening.
            events.send(JobEvent::Promoted { name: name.to_owned(), leadership }).ok();
        })
        .start()
}

/// Fails if Redis refuses this machine. An unreachable Redis may return, so that is no error.
fn check_login(shards: &Shards) -> Result<(), Error> {
    match shards.wait_until_ready(LOGIN_WAIT) {
        Err(error) if error.kind() == ErrorKind::Permanent => Err(error),
        _ => Ok(()),
    }
}

/// The main loop. Returns the stop signal.
fn run_until_stopped(jobs: &mut JobTable<'_>, wakeups: &Wakeups, mut file: CrontabFile<'_>) -> i32 {
    loop {
        let pause = jobs.advance();
        match wakeups.wait(jobs, pause) {
            Some(signal) if STOP_SIGNALS.contains(&signal) => return signal,
            Some(SIGHUP) => reload(&mut file, None, jobs),
            _ => {}
        }
        // The pause ends with the next poll at the latest.
        match file.take_saved() {
            Some(Saved::Ready(version)) => reload(&mut file, Some(version), jobs),
            Some(Saved::Waiting(failure)) => {
                refuse(&format!("{failure}; the file is loaded once that is fixed, or after SIGHUP"), jobs);
            }
            None => {}
        }
    }
}

fn reload(file: &mut CrontabFile<'_>, saved: Option<Version>, jobs: &mut JobTable<'_>) {
    match file.reload(saved) {
        Ok(crontab) => {
            let job_count = crontab.jobs.len();
            jobs.load(crontab, LoadCause::Reload);
            announce(&format!("reloaded; scheduling {}", counted(job_count, "job")));
        }
        Err(CliError::Usage(error) | CliError::Runtime(error)) => refuse(&error, jobs),
        // This error has no message left to report.
        Err(CliError::Status(_)) => {}
    }
}

fn refuse(error: &str, jobs: &mut JobTable<'_>) {
    report(&format!("not reloaded, so the old jobs go on: {error}"));
    jobs.record_refusal(error);
}

/// Ends the runs and releases the leases. SIGTERM lets the runs finish, and any other or further signal interrupts them.
fn stop(
    shards: &Arc<Shards>,
    jobs: &mut JobTable<'_>,
    wakeups: &Wakeups,
    signal: i32,
    finish: Duration,
) -> Result<(), CliError> {
    let mut interrupt = if signal == SIGTERM { let_runs_finish(jobs, wakeups, finish) } else { Some(signal) };

    let released = start_releasing(Arc::clone(shards))?;
    while jobs.running_count() > 0 {
        if let Some(signal) = interrupt {
            jobs.signal_runs(signal);
        }
        interrupt = wakeups.wait_for_stop(jobs, Duration::MAX);
    }
    jobs.record_stop();

    match released.recv_timeout(RELEASE_LIMIT) {
        Ok(Ok(())) => {}
        Ok(Err(error)) => report(&error.to_string()),
        Err(_) => report("some leases could not be released, and will expire"),
    }
    Ok(())
}

/// Waits for the runs in progress, for at most `finish`. Returns a stop signal that has ended the wait.
///
/// All machines may be stopping. So while this one has to stay anyway, it runs the jobs that no other takes.
fn let_runs_finish(jobs: &mut JobTable<'_>, wakeups: &Wakeups, finish: Duration) -> Option<i32> {
    let finish_by = Instant::now() + finish;
    jobs.ask_runs_to_finish();
    jobs.offer_all(finish_by);

    let mut interrupt = None;
    while interrupt.is_none() && Instant::now() < finish_by && jobs.has_finishing_run() {
        let pause = jobs.advance().min(finish_by.time_left());
        interrupt = wakeups.wait_for_stop(jobs, pause);
    }

    // The runs that began meanwhile get the rest of the time, and none begins after this.
    jobs.ask_runs_to_finish();
    interrupt
}

/// Stops the elections on another thread. Idle jobs are released at once, and the others when their threads end.
fn start_releasing(shards: Arc<Shards>) -> Result<Receiver<Result<(), Error>>, CliError> {
    let (sender, released) = bounded(1);
    let release = move || {
        // The main thread may have timed out.
        sender.send(shards.stop()).ok();
    };
    named_thread("tr-stop").spawn(release).map_err(thread_refused)?;
    Ok(released)
}

/// Everything that wakes the main thread.
struct Wakeups {
    events: Receiver<JobEvent>,
    signals: Signals,
}

impl Wakeups {
    /// Waits for events, which it passes to the jobs, or for a signal, which it returns.
    fn wait(&self, jobs: &mut JobTable<'_>, limit: Duration) -> Option<i32> {
        select! {
            recv(self.events) -> first => {
                for event in first.into_iter().chain(self.events.try_iter()) {
                    jobs.handle(event);
                }
                None
            }
            recv(self.signals.incoming) -> signal => Some(self.signals.note(signal)),
            default(limit) => None,
        }
    }

    /// Like [`wait`](Self::wait), but returns only stop signals.
    fn wait_for_stop(&self, jobs: &mut JobTable<'_>, limit: Duration) -> Option<i32> {
        self.wait(jobs, limit).filter(|signal| STOP_SIGNALS.contains(signal))
    }
}
