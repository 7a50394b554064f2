//! One run of the command, as the first process sees it: starts the keeper, directs it, and cleans up after it.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{io, thread};

use crossbeam_channel::{Receiver, never, select};
use humantime::format_duration;
use rustix::process::Pid;
use signal_hook::consts::{SIGKILL, SIGTERM};
use taskrunner::election::Reason;

use super::background::ShellExit;
use super::capture::{Capture, Captured};
use super::clock::now;
use super::exit::Ending;
use super::invocation::Invocation;
use super::link::KeeperLink;
use super::processes::KILL_INTERVAL;
use super::protocol::{Cause, Message, Order, Report, own_program};
use super::reaper::Reaper;
use super::signals::{CHECK_INTERVAL, STOP_SIGNALS, Signals};
use super::term::Term;
use crate::output::{report, report_repeated};

/// How much longer than the grace period the keeper may take to stop the command.
pub(super) const KEEPER_ALLOWANCE: Duration = Duration::from_millis(500);
/// The shortest pause between two checks of the lease.
const LEASE_CHECK: Duration = Duration::from_millis(2);
/// How long to try to kill what is left. Only a process that waits for a device, or of another user, takes longer.
const KILL_LIMIT: Duration = Duration::from_secs(10);
/// A service manager that signals all processes may reach the command this much earlier than this process.
const SIGNAL_SKEW: Duration = Duration::from_millis(100);

pub(super) struct Supervisor<'a> {
    pub(super) reaper: &'a Reaper,
    pub(super) signals: &'a Signals,
    pub(super) invocation: &'a Invocation,
    /// Has a message when an operator aborts the run.
    pub(super) aborts: Receiver<()>,
    /// Whether the end of the term stops the command. Otherwise it runs for as long as the lease is kept.
    pub(super) ends_with_term: bool,
}

pub(super) struct SupervisedRun {
    pub(super) ending: Ending,
    /// The end of the output, if that is captured.
    pub(super) output: Captured,
    /// The names of the processes that outlived the command and were stopped.
    pub(super) leftovers: Option<String>,
}

/// What happened while the keeper ran.
#[derive(Default)]
struct Observed {
    /// `None` if the keeper was killed, or must be.
    report: Option<Report>,
    /// How the run ends if its timeout or an operator was the first to stop it.
    stopped_as: Option<Ending>,
    leftovers: Option<String>,
    /// The result of the command before a crontab line's final `&`, if that has failed by itself.
    detached_failure: Option<ExitStatus>,
    is_demoted: bool,
    /// After SIGTERM, it was allowed to finish.
    is_finishing: bool,
}

impl Supervisor<'_> {
    /// Returns when the command and everything that it has started have ended.
    pub(super) fn run(&self, term: &Term<'_>) -> io::Result<SupervisedRun> {
        // A start needs several more open files than a run, so jobs that are due together take turns.
        static STARTING: Mutex<()> = Mutex::new(());
        let turn = STARTING.lock().unwrap_or_else(PoisonError::into_inner);
        let not_started = |ending| SupervisedRun { ending, output: Captured::default(), leftovers: None };
        // Either may have happened while the start was being recorded.
        if let Some(signal) = self.signals.stop_within(Duration::ZERO) {
            return Ok(not_started(Ending::Stopped(ExitStatus::from_raw(signal))));
        }
        if self.ends_with_term && !term.leadership.is_valid() || term.lease_remaining().is_zero() {
            return Ok(not_started(Ending::Demoted(term.demotion_reason())));
        }
        let (until, input) = (deadline(term), self.invocation.open_input()?);
        let (ours, theirs) = UnixStream::pair()?;
        let (keeper, capture) = self.start_keeper(theirs, term.leadership.token(), until)?;
        let prefix = self.invocation.output_prefix.clone().unwrap_or_default();
        let link = KeeperLink::open(ours, input.as_ref().map(AsFd::as_fd), prefix);
        drop((input, turn));
        let observed = link.map(|link| self.watch(keeper, &link, term, until));
        let has_ended = matches!(observed, Ok(Observed { report: Some(Report::Ended { .. }), .. }));
        self.kill_all(keeper, term, has_ended)?;
        let observed = observed?;
        Ok(SupervisedRun {
            ending: self.ending(&observed, term)?,
            output: capture.map(Capture::finish).unwrap_or_default(),
            leftovers: observed.leftovers,
        })
    }

    /// The keeper waits for its standard input before it starts the command.
    fn start_keeper(
        &self,
        link: UnixStream,
        token: u64,
        until: Duration,
    ) -> io::Result<(Pid, Option<Capture>)> {
        let Invocation { command, env, output_prefix, grace, linger, ttl, .. } = self.invocation;
        let duration = |duration: Duration| format!("{}ns", duration.as_nanos());
        let mut keeper = Command::new(own_program()?);
        for (name, value) in env {
            match value {
                Some(value) => keeper.env(name, value),
                None => keeper.env_remove(name),
            };
        }
        keeper
            .arg0("taskrunner")
            .args(["keeper", "--grace", &duration(*grace), "--linger", &duration(*linger)])
            .args(["--warning", &duration((*ttl / 10).min(*grace))])
            .args(self.invocation.background.is_some().then_some("--waits-for-background"))
            .args(self.invocation.detaches_last_command.then_some("--detaches-last-command"))
            .args(["--until", &until.as_nanos().to_string(), "--"])
            .args(command)
            .env("TASKRUNNER_TOKEN", token.to_string())
            .stdin(OwnedFd::from(link))
            // Not a session: if this process dies while the keeper is suspended, the kernel resumes the keeper.
            .process_group(0);
        let capture =
            output_prefix.as_deref().map(|prefix| Capture::start(&mut keeper, prefix)).transpose()?;
        Ok((self.reaper.spawn(&mut keeper)?, capture))
    }

    /// Relays signals and renewals until the keeper reports, dies or runs out of time.
    fn watch(&self, keeper: Pid, link: &KeeperLink, term: &Term<'_>, mut until: Duration) -> Observed {
        let Invocation { timeout, finish, grace, output_prefix, background, .. } = self.invocation;
        let mut observed = Observed::default();
        let (mut lost, mut aborts) = (term.leadership.lost().clone(), self.aborts.clone());
        let timeout_at = now().saturating_add(timeout.unwrap_or(Duration::MAX));
        let mut finish_by = Duration::MAX;
        // Set once the command has been asked to stop.
        let mut kill_at = None;
        let after_grace = || now() + *grace + KEEPER_ALLOWANCE;
        loop {
            // Often enough that the keeper hears of a renewal in time. After a demotion, no event announces a lost lease.
            let pause = match (observed.is_demoted, term.leadership.is_valid()) {
                (true, _) => Duration::ZERO,
                (_, true) => until.saturating_sub(now()) / 20,
                (_, false) => until.saturating_sub(now()) / 200,
            };
            let mut next = timeout_at.min(finish_by);
            if kill_at.is_none()
                && let Some(background) = background
                && let Some((stop_at, grace)) = background.deadline(*grace, !term.leadership.is_valid())
            {
                // A reload can move that time.
                next = next.min(stop_at).min(now() + CHECK_INTERVAL);
                if now() >= stop_at {
                    link.send(Order::Stop);
                    kill_at = Some(now() + grace);
                }
            }
            let next = kill_at.unwrap_or(next);
            select! {
                recv(link.messages) -> message => {
                    let Ok(message) = message else { return observed };
                    self.note(message, &mut observed);
                    if observed.report.is_some() {
                        return observed;
                    }
                }
                recv(self.signals.incoming) -> signal => match self.signals.note(signal) {
                    SIGTERM if !finish.is_zero() && kill_at.is_none() && !observed.is_finishing => {
                        let left = self.invocation.finish_by.map_or(*finish, |end| end.saturating_sub(now()));
                        let job = output_prefix.as_deref().unwrap_or_default();
                        let limit = format_duration(Duration::new(left.as_secs(), left.subsec_millis() * 1_000_000));
                        report(&format!("{job}letting the run finish for up to {limit}; another signal stops it"));
                        (finish_by, observed.is_finishing) = (now().saturating_add(left), true);
                    }
                    signal if STOP_SIGNALS.contains(&signal) => {
                        link.send(Order::StopWith(signal));
                        observed.is_finishing &= observed.stopped_as.is_some();
                        kill_at.get_or_insert_with(after_grace);
                    }
                    signal => link.send(Order::Forward(signal)),
                },
                recv(lost) -> _ => {
                    (lost, observed.is_demoted) = (never(), self.ends_with_term);
                    if self.ends_with_term {
                        link.send(Order::Stop);
                        kill_at.get_or_insert_with(after_grace);
                    }
                }
                recv(aborts) -> abort => {
                    aborts = never();
                    if abort.is_ok() && kill_at.is_none() {
                        link.send(Order::Stop);
                        (kill_at, observed.stopped_as) = (Some(after_grace()), Some(Ending::Aborted));
                    }
                }
                default(pause.max(LEASE_CHECK).min(next.saturating_sub(now()))) => {}
            }
            if kill_at.is_none() && now() >= timeout_at.min(finish_by) {
                link.send(Order::Stop);
                kill_at = Some(after_grace());
                match timeout.filter(|_| timeout_at <= finish_by) {
                    Some(timeout) => observed.stopped_as = Some(Ending::TimedOut(timeout)),
                    None => observed.is_finishing = false,
                }
            }
            let deadline = deadline(term);
            let is_lease_gone = now() >= deadline;
            if is_lease_gone || kill_at.is_some_and(|at| now() >= at) {
                observed.is_demoted |= is_lease_gone;
                link.messages.try_iter().for_each(|message| self.note(message, &mut observed));
                return observed;
            }
            // A renewal moves the deadline much further than this.
            if deadline > until + Duration::from_millis(1) {
                until = deadline;
                link.send(Order::Until(until));
                if kill_at.is_none() {
                    // A suspended keeper would never report the command's exit.
                    self.reaper.resume(keeper);
                }
            }
        }
    }

    fn note(&self, message: Message, observed: &mut Observed) {
        match message {
            Message::Exited(status) => {
                if let Some(background) = &self.invocation.background {
                    background.exit.get_or_init(|| ShellExit { status, at: now() });
                }
            }
            Message::Leftovers(names) => observed.leftovers = Some(names),
            Message::DetachedFailed(status) => {
                observed.detached_failure = Some(status);
                // Whether SIGTERM was part of a stop is decided when the run ends.
                if let Some(background) = &self.invocation.background
                    && status.code() != Some(128 + SIGTERM)
                {
                    background.detached_failure.get_or_init(|| ShellExit { status, at: now() });
                }
            }
            Message::Refused(reason) => {
                let prefix = self.invocation.output_prefix.as_deref().unwrap_or_default();
                report_repeated(&reason, &format!("{prefix}cannot run the command: {reason}"));
            }
            Message::Report(report) => observed.report = Some(report),
        }
    }

    fn ending(&self, observed: &Observed, term: &Term<'_>) -> io::Result<Ending> {
        let (status, cause) = match observed.report {
            Some(Report::Failed) => return Err(io::Error::other("the system did not start it")),
            Some(Report::Ended { status, cause }) => (status, Some(cause)),
            Some(Report::TooLate) => (ExitStatus::from_raw(SIGTERM), Some(Cause::Deadline)),
            None => (ExitStatus::from_raw(SIGKILL), None),
        };
        // A service manager may have signalled the detached command as well.
        let is_stopped_with_us = |status: ExitStatus| {
            status.code() == Some(128 + SIGTERM) && self.signals.stop_within(SIGNAL_SKEW).is_some()
        };
        if let Some(status) = observed.detached_failure.filter(|status| !is_stopped_with_us(*status)) {
            return Ok(Ending::DetachedFailed(status));
        }
        let is_terminated =
            matches!(cause, Some(Cause::Exit | Cause::Linger)) && status.signal() == Some(SIGTERM);
        let is_stopped =
            self.signals.stop_within(if is_terminated { SIGNAL_SKEW } else { Duration::ZERO }).is_some();
        // A service manager may have signalled the command as well.
        let has_finished = !self.invocation.finish.is_zero()
            && matches!(cause, Some(Cause::Exit | Cause::Linger))
            && status.success()
            || observed.is_finishing && !is_terminated && status.code() != Some(128 + SIGTERM);
        if let Some(exit) = self.invocation.background.as_ref().and_then(|it| it.exit.get())
            && cause != Some(Cause::Exit)
            && observed.stopped_as != Some(Ending::Aborted)
            && (exit.status.success() || !is_stopped || has_finished)
        {
            return Ok(Ending::Lingered(exit.status));
        }
        if is_stopped && !has_finished {
            return Ok(Ending::Stopped(status));
        }
        Ok(match (cause, observed.stopped_as) {
            (Some(Cause::Exit), _) => Ending::Exited(status),
            (Some(Cause::Linger), _) => Ending::Lingered(status),
            (Some(Cause::Terminal), _) => Ending::NeedsTerminal,
            (Some(Cause::Order) | None, Some(ending)) => ending,
            _ if observed.is_demoted => Ending::Demoted(term.demotion_reason()),
            (Some(_), _) => Ending::Demoted(Reason::Expired),
            (None, _) => Ending::KeeperKilled,
        })
    }

    /// Kills everything that the command has started, and returns when nothing is left. If the keeper has reported that
    /// the command `has_ended`, what cannot be killed belongs to another run.
    fn kill_all(&self, keeper: Pid, term: &Term<'_>, has_ended: bool) -> io::Result<()> {
        let from = now();
        while let Some(left) = self.reaper.kill_leftovers(keeper)? {
            if now() > from + KILL_LIMIT {
                return Err(io::Error::other(format!("{left} of its processes cannot be ended")));
            }
            if now() > from + KEEPER_ALLOWANCE {
                if has_ended {
                    break;
                }
                // The other machines must not wait for ever.
                term.leadership.step_down();
            }
            thread::sleep(KILL_INTERVAL);
        }
        Ok(())
    }
}

/// The clock is read first, so that the deadline is never too late.
fn deadline(term: &Term<'_>) -> Duration {
    now() + term.lease_remaining()
}
