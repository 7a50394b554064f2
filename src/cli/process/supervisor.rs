//! One run of the command, as the first process sees it: starts the keeper, directs it, and cleans up after it.

mod observed;
mod relay;

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;
use std::{io, thread};

use crossbeam_channel::Receiver;
use rustix::process::Pid;

use self::relay::Relay;
use super::background::SHORT_LINGER;
use super::capture::{Capture, Captured, READER_LIMIT};
use super::descendants::KILL_INTERVAL;
use super::invocation::Invocation;
use super::link::KeeperLink;
use super::protocol::{Report, own_program};
use super::reaper::Reaper;
use super::secret_arguments;
use super::signals::Signals;
use super::term::Term;
use crate::base::{Instant, locked};
use crate::cli::output::{report, report_repeated};
use crate::cli::start_directory;
use crate::jobs::planner::RunEnding;
use crate::records::RunOutcome;

/// How much longer than the grace period the keeper may take to stop the command.
pub(crate) const KEEPER_ALLOWANCE: Duration = Duration::from_millis(500);
/// How long to try to kill what is left. Only a process that waits for a device, or of another user, takes longer.
const KILL_LIMIT: Duration = Duration::from_secs(10);

/// A start needs several more open files than a run, so jobs that are due together take turns.
static STARTING: Mutex<()> = Mutex::new(());

pub(crate) struct Supervisor<'a> {
    pub(crate) reaper: &'a Reaper,
    pub(crate) signals: &'a Signals,
    pub(crate) invocation: &'a Invocation,
    /// Has a message when an operator aborts the run.
    pub(crate) aborts: Receiver<()>,
    pub(crate) on_demotion: OnDemotion,
}

/// What the end of the term means for the command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnDemotion {
    Stop,
    /// It runs for as long as the lease is renewed.
    Continue,
}

pub(crate) struct SupervisedRun {
    pub(crate) ending: RunEnding,
    /// The end of the output, if that is captured.
    pub(crate) output: Captured,
    /// The names of the processes that outlived the command and were stopped.
    pub(crate) leftovers: Option<String>,
}

impl Supervisor<'_> {
    /// Returns when the command and everything that it has started have ended.
    pub(crate) fn run(&self, term: &Term<'_>) -> io::Result<SupervisedRun> {
        let start_lock = locked(&STARTING);
        if let Some(ending) = self.reason_not_to_start(term) {
            return Ok(SupervisedRun { ending, output: Captured::default(), leftovers: None });
        }

        let deadline = term.lease_deadline();
        let input = self.invocation.open_input()?;
        let (our_socket, keeper_socket) = UnixStream::pair()?;
        let (keeper, capture) = self.start_keeper(keeper_socket, term.leadership.token(), deadline)?;

        // A keeper exists now, so an error has to wait until after the clean-up.
        let prefix = self.invocation.message_prefix().to_owned();
        let link = KeeperLink::open(our_socket, input.as_ref().map(AsFd::as_fd), prefix);
        // The keeper has received its own copy of this file, and the next job may start.
        drop(input);
        drop(start_lock);
        let link = match link {
            Ok(link) => link,
            Err(error) => return self.kill_leftovers(keeper, term, None).and(Err(error)),
        };
        let log_waits = capture.as_ref().map(Capture::log_waits).unwrap_or_default();
        let mut relay = Relay::new(self, term, keeper, &link, deadline, log_waits);
        relay.run();
        self.kill_leftovers(keeper, term, relay.observed.report)?;

        relay.observed.note_final_kill(self.invocation);
        let ending = relay.observed.ending(self.invocation, self.signals, term)?;
        let (ending, output) = match capture {
            Some(capture) => self.finish_output(capture, &mut relay, ending),
            None => (ending, Captured::default()),
        };
        Ok(SupervisedRun { ending, output, leftovers: relay.observed.leftovers })
    }

    /// Passes on the rest of the output. Returns the run's ending, which is no success if data was lost.
    fn finish_output(
        &self,
        capture: Capture,
        relay: &mut Relay<'_>,
        ending: RunEnding,
    ) -> (RunEnding, Captured) {
        let give_up_at = Instant::now() + READER_LIMIT;
        capture.drain();
        // Otherwise the job's next run would add to the backlog. A log leaves the result as it is, however the wait ends.
        relay.wait_while(|| capture.is_waiting_for_room());
        capture.stop_waiting_for_room();

        let is_data = self.invocation.is_stdout_data;
        let mut interruption = None;
        if is_data && (!self.invocation.keeps_unread_output || self.signals.ending().is_some()) {
            // Any other result is settled, and its notification and the next leader must not wait.
            if capture.is_behind() && ending.outcome() == RunOutcome::Succeeded {
                report("the command has ended; waiting up to a minute for the reader of its standard output");
                interruption = relay.wait_while(|| capture.is_behind() && Instant::now() < give_up_at);
            }
            capture.drop_unread();
        } else if is_data && capture.is_behind() {
            let warning = "the command's standard output is still waiting for its reader; the rest is lost if taskrunner \
                           exits first";
            report_repeated(warning, warning);
        }

        let output = capture.finish();
        let ending = match ending {
            _ if !is_data || output.stdout_loss.is_none() => ending,
            // `run` would exit with the command's 0.
            RunEnding::Stopped(status) if status.success() => self.signals.ending().unwrap_or(ending),
            _ if ending.outcome() == RunOutcome::Succeeded => interruption.unwrap_or(RunEnding::OutputLost),
            _ => ending,
        };
        (ending, output)
    }

    /// A stop signal or the end of the term may have come while the start was being recorded.
    fn reason_not_to_start(&self, term: &Term<'_>) -> Option<RunEnding> {
        if let Some(ending) = self.signals.ending() {
            return Some(ending);
        }

        let is_demoted = self.on_demotion == OnDemotion::Stop && !term.leadership.is_valid();
        if is_demoted || term.lease_remaining().is_zero() {
            return Some(RunEnding::Demoted(term.demotion_reason()));
        }
        None
    }

    /// Starts `taskrunner keeper`. That waits on its socket for the command's standard input, and then starts the command.
    ///
    /// Returns the keeper's process id, and the capture of the output if that is enabled.
    fn start_keeper(
        &self,
        socket: UnixStream,
        token: u64,
        deadline: Instant,
    ) -> io::Result<(Pid, Option<Capture>)> {
        let invocation = self.invocation;
        let mut keeper = Command::new(own_program()?);
        secret_arguments::withhold_from(&mut keeper);
        if let Some(directory) = start_directory::moved() {
            keeper.env("PWD", &directory).current_dir(directory);
        }

        for (name, value) in &invocation.env {
            match value {
                Some(value) => keeper.env(name, value),
                None => keeper.env_remove(name),
            };
        }
        keeper.env("TASKRUNNER_TOKEN", token.to_string());

        let duration = |duration: Duration| format!("{}ns", duration.as_nanos());
        // How long before the lease's deadline the command gets SIGTERM.
        let warning = (invocation.ttl / 10).min(invocation.grace);
        keeper
            .arg0("taskrunner")
            .args([
                "keeper",
                "--grace",
                &duration(invocation.grace),
                "--linger",
                &duration(invocation.linger.unwrap_or(SHORT_LINGER)),
            ])
            .args(["--daemon-linger", &duration(invocation.linger.unwrap_or(invocation.daemon_linger))])
            .args(["--warning", &duration(warning)])
            .args(invocation.background.is_some().then_some("--waits-for-background"))
            .args(invocation.detaches_last_command.then_some("--detaches-last-command"))
            .args(["--until", &deadline.as_nanos().to_string(), "--"])
            .args(&invocation.command)
            .stdin(OwnedFd::from(socket))
            // A new process group, but the same session: if this process dies while the keeper is suspended, the kernel
            // then resumes the keeper.
            .process_group(0);

        let capture = match &invocation.output_prefix {
            Some(prefix) => Some(Capture::start(&mut keeper, prefix, invocation)?),
            None => None,
        };
        Ok((self.reaper.spawn(&mut keeper)?, capture))
    }

    /// Kills everything that the command has started, and returns when nothing is left. Fails after [`KILL_LIMIT`].
    fn kill_leftovers(&self, keeper: Pid, term: &Term<'_>, report: Option<Report>) -> io::Result<()> {
        let started_at = Instant::now();
        while let Some(left) = self.reaper.kill_leftovers(keeper)? {
            if Instant::now() > started_at + KILL_LIMIT {
                return Err(io::Error::other(format!("{left} of its processes cannot be ended")));
            }

            if Instant::now() > started_at + KEEPER_ALLOWANCE {
                // The keeper has seen all of this run's processes end, so the rest belongs to another run.
                if matches!(report, Some(Report::Ended { .. })) {
                    break;
                }
                // The processes may never end, and the other machines must not wait for the lease for ever.
                term.leadership.step_down();
            }
            thread::sleep(KILL_INTERVAL);
        }
        Ok(())
    }
}
