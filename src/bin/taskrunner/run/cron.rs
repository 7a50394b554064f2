//! `taskrunner cron`: the jobs of a crontab, each on one machine of the group.
//!
//! Each job is a shard, and has a [scheduled job](super::scheduled_job). The main thread plans for all of them ([job_table]), and a job
//! gets a thread only while a command of its own runs. That thread holds the job's lease until it is done.

mod catalog_sync;
mod check;
mod crontab;
mod file;
mod job_table;
mod lint;
mod local_zone;
mod open_files;
mod shell;
mod syntax;

use std::process::ExitCode;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded, select, unbounded};
use signal_hook::consts::{SIGHUP, SIGTERM};
use taskrunner::election::{ErrorKind, RunLog, Shards};

use self::file::CrontabFile;
use self::job_table::{JobEvent, JobTable};
use super::capture::flush_output;
use super::clock::now;
use super::executor::describe_dropped;
use super::exit::EarlyExit;
use super::planner::Load;
use super::reaper::Reaper;
use super::signals::{STOP_SIGNALS, Signals};
use crate::args::CronOptions;
use crate::http::BoundAddress;
use crate::output::{CliError, io_error, report};
use crate::text::counted;

/// How long the start waits to learn whether Redis accepts this machine's login.
const LOGIN_WAIT: Duration = Duration::from_secs(2);
/// How long the last leases may take to be released.
const RELEASE_LIMIT: Duration = Duration::from_secs(10);

pub(crate) fn run(options: &CronOptions) -> Result<ExitCode, CliError> {
    let reaper =
        Arc::new(Reaper::new().map_err(|error| io_error("cannot become the parent of orphans", &error))?);
    match options.group.as_deref().filter(|_| !options.check) {
        Some(group) => serve(options, group, reaper).map(|signal| EarlyExit::Signal(signal).exit()),
        None => check::print(&CrontabFile::new(options, reaper).load()?).map(|()| ExitCode::SUCCESS),
    }
}

/// Returns the signal that has stopped it.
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
    let (log, promotions) = (RunLog::open(&store, group)?, sender.clone());
    // The callback only notifies: a run holds its lease with a guard.
    let builder = options.shards(store.clone(), group).wait_for_callbacks(false);
    let builder = builder.on_promote(move |name, leadership| {
        _ = promotions.send(JobEvent::Promoted(name.to_owned(), leadership));
    });
    let shards = Arc::new(builder.start()?);
    let _http = match address {
        Some(address) => Some(address.serve_crontab(Arc::clone(&shards), RunLog::open(&store, group)?)?),
        None => None,
    };
    let (mut jobs, count) = (JobTable::new(options, &shards, log, reaper, sender), crontab.jobs.len());
    jobs.load(crontab, Load::Start);
    if let Err(error) = shards.wait_until_ready(LOGIN_WAIT)
        && error.kind() == ErrorKind::Permanent
    {
        return Err(error.into());
    }
    report(&format!("scheduling {} in group {group:?}", counted(count, "job")));

    let inbox = Inbox { events, signals };
    let signal = loop {
        let pause = jobs.advance();
        match inbox.wait(&mut jobs, pause) {
            Some(signal) if STOP_SIGNALS.contains(&signal) => break signal,
            Some(SIGHUP) => reload(&mut file, &mut jobs),
            _ => {}
        }
    };
    drop(file);
    stop(&shards, &mut jobs, &inbox, signal, options.finish)?;
    if let lines @ 1.. = flush_output() {
        report(&describe_dropped(lines));
    }
    Ok(signal)
}

struct Inbox {
    events: Receiver<JobEvent>,
    signals: Signals,
}

impl Inbox {
    /// Waits for events, which go to the jobs, or for a signal.
    fn wait(&self, jobs: &mut JobTable<'_>, limit: Duration) -> Option<i32> {
        select! {
            recv(self.events) -> event => event.into_iter().chain(self.events.try_iter()).for_each(|it| jobs.handle(it)),
            recv(self.signals.incoming) -> signal => return Some(self.signals.note(signal)),
            default(limit) => {}
        }
        None
    }
}

fn stop(
    shards: &Arc<Shards>,
    jobs: &mut JobTable<'_>,
    inbox: &Inbox,
    signal: i32,
    finish: Duration,
) -> Result<(), CliError> {
    let (finish_by, is_stop) = (now().saturating_add(finish), |signal: &i32| STOP_SIGNALS.contains(signal));
    let mut interrupt: Option<i32> = Some(signal).filter(|it| *it != SIGTERM);
    if interrupt.is_none() {
        // All machines may be stopping. So while this one has to stay anyway, it runs the jobs that no other takes.
        jobs.finish();
        jobs.offer_all(finish_by);
        while interrupt.is_none() && now() < finish_by && jobs.running().any(|is_finishing| is_finishing) {
            let pause = jobs.advance().min(finish_by.saturating_sub(now()));
            interrupt = inbox.wait(jobs, pause).filter(is_stop);
        }
        // The runs that began meanwhile get the rest of the time, and none begins after this.
        jobs.finish();
    }

    // Idle jobs are released at once, and the others when their threads let go of them.
    let (stopping, (done, stopped)) = (Arc::clone(shards), bounded(1));
    let stop =
        thread::Builder::new().name("tr-stop".to_owned()).spawn(move || _ = done.send(stopping.stop()));
    stop.map_err(|error| io_error("cannot start a thread", &error))?;
    while jobs.running().next().is_some() {
        interrupt.into_iter().for_each(|signal| jobs.signal(signal));
        interrupt = inbox.wait(jobs, Duration::MAX).filter(is_stop);
    }
    jobs.leave();
    match stopped.recv_timeout(RELEASE_LIMIT) {
        Ok(result) => result.unwrap_or_else(|error| report(&error.to_string())),
        Err(_) => report("some leases could not be released, and will expire"),
    }
    Ok(())
}

fn reload(file: &mut CrontabFile<'_>, jobs: &mut JobTable<'_>) {
    match file.load() {
        Ok(crontab) => {
            let count = crontab.jobs.len();
            jobs.load(crontab, Load::Reload);
            report(&format!("reloaded; scheduling {}", counted(count, "job")));
        }
        Err(CliError::Usage(error) | CliError::Runtime(error)) => {
            report(&format!("not reloaded, so the old jobs go on: {error}"));
        }
        Err(CliError::Status(_)) => {}
    }
}
