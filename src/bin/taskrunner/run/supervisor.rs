//! One run of the command, as the first process sees it: starts the keeper, directs it, and cleans up after it.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};
use std::time::{Duration, SystemTime};
use std::{io, thread};

use crossbeam_channel::{never, select};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use signal_hook::consts::{SIGKILL, SIGTERM};
use taskrunner::election::Reason;

use super::exit::Ending;
use super::link::KeeperLink;
use super::processes::{self, Children, KILL_INTERVAL};
use super::protocol::{Cause, Order, Report, now, own_program};
use super::signals::{STOP_SIGNALS, Signals};
use super::term::Term;
use crate::args::RunOptions;
use crate::lines::rfc3339;

/// How much longer than the grace period the keeper may take to stop the command.
pub(super) const KEEPER_ALLOWANCE: Duration = Duration::from_millis(500);
/// The shortest pause between two checks of the lease.
const LEASE_CHECK: Duration = Duration::from_millis(2);
/// How long to try to kill what is left. Only a process that waits for a device, or of another user, takes longer.
const KILL_LIMIT: Duration = Duration::from_secs(10);
/// A service manager that signals all processes may reach the command this much earlier than this process.
const SIGNAL_SKEW: Duration = Duration::from_millis(100);

pub(super) struct Supervisor<'a> {
    options: &'a RunOptions,
    signals: &'a Signals,
    /// Children inherited from a shell that has `exec`ed this program.
    earlier_children: Vec<Pid>,
}

/// What happened while the keeper ran.
#[derive(Default)]
struct Observed {
    /// `None` if the keeper was killed, or must be.
    report: Option<Report>,
    /// The timeout, if that was the first reason to stop the command.
    timed_out: Option<Duration>,
    is_demoted: bool,
}

impl<'a> Supervisor<'a> {
    pub(super) fn new(options: &'a RunOptions, signals: &'a Signals) -> io::Result<Self> {
        processes::adopt_orphans()?;
        Ok(Self { options, signals, earlier_children: processes::below_this_one(&[]) })
    }

    /// Returns when the command and everything that it has started have ended.
    pub(super) fn run(&mut self, term: &Term<'_>, due: Option<SystemTime>) -> io::Result<Ending> {
        // Either may have happened while the start was being recorded.
        if let Some(signal) = self.signals.stop_within(Duration::ZERO) {
            return Ok(Ending::Stopped(ExitStatus::from_raw(signal)));
        }
        if !term.leadership.is_valid() {
            return Ok(Ending::Demoted(term.demotion_reason()));
        }
        let until = deadline(term);
        let (ours, theirs) = UnixStream::pair()?;
        let keeper = self.start_keeper(theirs, term.leadership.token(), until, due)?;
        let observed = KeeperLink::open(ours).map(|link| self.watch(keeper, &link, term, until));
        self.kill_all(keeper, term)?;
        self.ending(&observed?, term)
    }

    /// The keeper waits for its standard input before it starts the command.
    fn start_keeper(
        &self,
        link: UnixStream,
        token: u64,
        until: Duration,
        due: Option<SystemTime>,
    ) -> io::Result<Pid> {
        let RunOptions { target, lease, grace, linger, command, .. } = self.options;
        let duration = |duration: Duration| format!("{}ns", duration.as_nanos());
        let child = Command::new(own_program()?)
            .arg0("taskrunner")
            .args(["keeper", "--grace", &duration(*grace), "--linger", &duration(*linger)])
            .args(["--warning", &duration((lease.ttl / 10).min(*grace))])
            .args(["--until", &until.as_nanos().to_string(), "--"])
            .args(command)
            .env("TASKRUNNER_GROUP", &target.group)
            .env("TASKRUNNER_TOKEN", token.to_string())
            .envs(due.map(|due| ("TASKRUNNER_DUE", rfc3339(due))))
            .stdin(OwnedFd::from(link))
            // Not a session: if this process dies while the keeper is suspended, the kernel resumes the keeper.
            .process_group(0)
            .spawn()?;
        Ok(Pid::from_child(&child))
    }

    /// Relays signals and renewals until the keeper reports, dies or runs out of time.
    fn watch(&self, keeper: Pid, link: &KeeperLink, term: &Term<'_>, mut until: Duration) -> Observed {
        let mut observed = Observed::default();
        let mut lost = term.leadership.lost().clone();
        let timeout_at = now().saturating_add(self.options.timeout.unwrap_or(Duration::MAX));
        // Set once the command has been asked to stop.
        let mut kill_at = None;
        let after_grace = || now() + self.options.grace + KEEPER_ALLOWANCE;
        loop {
            // Often enough that the keeper hears of a renewal in time. After a demotion, no event announces a lost lease.
            let pause = if observed.is_demoted { Duration::ZERO } else { until.saturating_sub(now()) / 20 };
            let pause = pause.max(LEASE_CHECK).min(kill_at.unwrap_or(timeout_at).saturating_sub(now()));
            select! {
                recv(link.report) -> report => return Observed { report: report.ok(), ..observed },
                recv(self.signals.incoming) -> signal => match self.signals.note(signal) {
                    signal if STOP_SIGNALS.contains(&signal) => {
                        link.send(Order::StopWith(signal));
                        kill_at.get_or_insert_with(after_grace);
                    }
                    signal => link.send(Order::Forward(signal)),
                },
                recv(lost) -> _ => {
                    (lost, observed.is_demoted) = (never(), true);
                    link.send(Order::Stop);
                    kill_at.get_or_insert_with(after_grace);
                }
                default(pause) => {}
            }
            if kill_at.is_none() && now() >= timeout_at {
                link.send(Order::Stop);
                (kill_at, observed.timed_out) = (Some(after_grace()), self.options.timeout);
            }
            let deadline = deadline(term);
            let is_lease_gone = now() >= deadline;
            if is_lease_gone || kill_at.is_some_and(|at| now() >= at) {
                observed.is_demoted |= is_lease_gone;
                return Observed { report: link.report.try_recv().ok(), ..observed };
            }
            // A renewal moves the deadline much further than this.
            if deadline > until + Duration::from_millis(1) {
                until = deadline;
                link.send(Order::Until(until));
                if kill_at.is_none() {
                    // A suspended keeper would never report the command's exit.
                    kill_process(keeper, Signal::CONT).ok();
                }
            }
        }
    }

    fn ending(&self, observed: &Observed, term: &Term<'_>) -> io::Result<Ending> {
        let (status, cause) = match observed.report {
            Some(Report::Failed) => return Err(io::Error::other("the system did not start it")),
            Some(Report::Ended { status, cause }) => (status, Some(cause)),
            Some(Report::TooLate) => (ExitStatus::from_raw(SIGTERM), Some(Cause::Deadline)),
            None => (ExitStatus::from_raw(SIGKILL), None),
        };
        let is_terminated =
            matches!(cause, Some(Cause::Exit | Cause::Linger)) && status.signal() == Some(SIGTERM);
        if self.signals.stop_within(if is_terminated { SIGNAL_SKEW } else { Duration::ZERO }).is_some() {
            return Ok(Ending::Stopped(status));
        }
        Ok(match (cause, observed.timed_out) {
            (Some(Cause::Exit), _) => Ending::Exited(status),
            (Some(Cause::Linger), _) => Ending::Lingered(status),
            (Some(Cause::Terminal), _) => Ending::NeedsTerminal,
            (Some(Cause::Order) | None, Some(timeout)) => Ending::TimedOut(timeout),
            _ if observed.is_demoted => Ending::Demoted(term.demotion_reason()),
            (Some(_), _) => Ending::Demoted(Reason::Expired),
            (None, _) => Ending::KeeperKilled,
        })
    }

    /// Kills everything that the command has started, and returns when nothing is left.
    fn kill_all(&mut self, keeper: Pid, term: &Term<'_>) -> io::Result<()> {
        let from = now();
        let earlier = &mut self.earlier_children;
        let mut has_keeper_ended = false;
        // The keeper was not waited for, so this is still its number.
        kill_process_group(keeper, Signal::KILL).ok();
        loop {
            match processes::reap()? {
                Children::None => return Ok(()),
                Children::Ended(pid, _) => {
                    has_keeper_ended |= pid == keeper;
                    // Another process can get the number now.
                    earlier.retain(|earlier| *earlier != pid);
                    continue;
                }
                Children::Suspended(..) | Children::Alive => {}
            }
            let left = processes::below_this_one(earlier);
            // Without `/proc` nobody knows what is left. macOS has none, and there only the process group is ended.
            let is_known = !earlier.is_empty() || !cfg!(target_os = "linux");
            if has_keeper_ended && left.is_empty() && is_known {
                return Ok(());
            }
            processes::signal_all(&left, Signal::KILL);
            if now() > from + KILL_LIMIT {
                return Err(io::Error::other(format!("{} of its processes cannot be ended", left.len())));
            }
            if now() > from + KEEPER_ALLOWANCE {
                // The other machines must not wait for ever.
                term.leadership.step_down();
            }
            thread::sleep(KILL_INTERVAL);
        }
    }
}

/// The clock is read first, so that the deadline is never too late.
fn deadline(term: &Term<'_>) -> Duration {
    now() + term.lease_remaining()
}
