//! What the supervisor has seen of a run, and which ending follows from that.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use signal_hook::consts::{SIGKILL, SIGTERM};

use crate::base::Instant;
use crate::cli::output::report_repeated;
use crate::cli::process::background::ShellExit;
use crate::cli::process::exit_trap;
use crate::cli::process::invocation::Invocation;
use crate::cli::process::protocol::{Cause, Message, Report};
use crate::cli::process::signals::Signals;
use crate::cli::process::term::Term;
use crate::election::Reason;
use crate::jobs::planner::RunEnding;

/// A service manager that signals all processes may reach the command this much earlier than this process.
const SIGNAL_SKEW: Duration = Duration::from_millis(100);
/// The exit code of a shell whose child has died of SIGTERM.
const CHILD_TERMINATED: i32 = 128 + SIGTERM;

#[derive(Default)]
pub(super) struct Observed {
    /// `None` if the keeper was killed, or must be.
    pub(super) report: Option<Report>,
    /// How the run ends if its timeout or an operator was the first to stop it.
    pub(super) stopped_as: Option<RunEnding>,
    /// The names of the processes that outlived the command and were stopped.
    pub(super) leftovers: Option<String>,
    /// The result of the command before a crontab line's final `&`, if that has failed by itself.
    detached_failure: Option<ExitStatus>,
    /// Whether that failure followed a signal that may be part of a service manager's stop.
    is_failure_signalled: bool,
    /// When that is ruled out, unless this process has got a stop signal too.
    judge_at: Option<Instant>,
    /// Why a status of that command does not count as a failure.
    detached_warning: Option<String>,
    /// Whether the waiting shell has an `EXIT` trap that has not ended.
    is_trap_pending: bool,
    /// Why the system did not start the command.
    refusal: Option<String>,
    pub(super) is_demoted: bool,
    /// Whether SIGTERM has let the run finish, and no later signal or limit has taken that back.
    pub(super) is_finishing: bool,
}

#[derive(Clone, Copy)]
struct CommandExit {
    status: ExitStatus,
    /// `None` if the keeper was killed.
    cause: Option<Cause>,
}

impl Observed {
    /// Takes note of a message from the keeper, and shares a shell's exits with the thread that watches the record.
    pub(super) fn note(&mut self, message: Message, invocation: &Invocation) {
        match message {
            Message::Exited(status) => {
                if let Some(background) = &invocation.background {
                    background.exit.get_or_init(|| ShellExit { status, at: Instant::now() });
                }
            }
            Message::Leftovers(names) => self.leftovers = Some(names),
            Message::DetachedFailed(status) => {
                self.detached_failure = Some(status);
                self.is_failure_signalled = status.code() == Some(CHILD_TERMINATED);
            }
            Message::DetachedFailedAfterSignal(status) => {
                self.detached_failure = Some(status);
                self.is_failure_signalled = true;
                self.judge_at = Some(Instant::now() + SIGNAL_SKEW);
            }
            Message::DetachedHidden(status) => {
                self.detached_warning = Some(format!(
                    "a signal has hidden the status of the command before the final & ({}), so the run does not count \
                     as failed; if the script calls \"kill 0\", write: trap 'trap \"\" TERM; kill 0' EXIT",
                    RunEnding::Exited(status)
                ));
            }
            Message::DetachedExcused(status) => {
                self.detached_failure = None;
                self.detached_warning = Some(format!(
                    "the command before the final & ended with {}, but the run does not count as failed, since the \
                     line's trap exited with 0 or may have stopped the command; to fail the run, end the trap with \
                     another status",
                    RunEnding::Exited(status)
                ));
            }
            Message::TrapSet => self.is_trap_pending = true,
            Message::TrapEnded(status) => {
                self.is_trap_pending = false;
                if let Some(warning) = exit_trap::warning(status) {
                    let message = format!("{}{warning}", invocation.message_prefix());
                    report_repeated(&message, &message);
                }
            }
            Message::Refused(reason) => {
                let prefix = invocation.message_prefix();
                report_repeated(&reason, &format!("{prefix}cannot run the command: {reason}"));
                self.refusal = Some(reason);
            }
            Message::Report(report) => self.report = Some(report),
        }

        // A notification cannot be taken back, so it waits while a stop or the trap may still excuse the failure.
        if let Some(background) = &invocation.background
            && let Some(status) = self.detached_failure
            && !self.is_failure_signalled
            && !self.is_trap_pending
        {
            background.detached_failure.get_or_init(|| ShellExit { status, at: Instant::now() });
        }
    }

    /// Makes a failure after a signal final if no stop has come with it, so that other processes do not delay its alert and
    /// a later stop does not erase it. Returns when to call this again.
    pub(super) fn judge_signalled_failure(&mut self, invocation: &Invocation, signals: &Signals) -> Instant {
        if self.judge_at.take_if(|at| Instant::now() >= *at).is_some()
            && !signals.may_be_stopping()
            && let Some(status) = self.detached_failure
        {
            self.note(Message::DetachedFailed(status), invocation);
        }
        self.judge_at.unwrap_or(Instant::NEVER)
    }

    /// Takes note that the supervisor has killed what was left. That includes the keeper, which can no longer report the trap.
    pub(super) fn note_final_kill(&mut self, invocation: &Invocation) {
        if self.is_trap_pending {
            self.note(Message::TrapEnded(ExitStatus::from_raw(SIGKILL)), invocation);
        }
    }

    /// Logs a status that does not count as a failure. A stop explains a death by its signal, but not every other status.
    pub(super) fn warn_of_detached_status(
        &self,
        ending: RunEnding,
        invocation: &Invocation,
        signals: &Signals,
    ) {
        let warning = match self.detached_failure {
            Some(status) if status.code() == Some(CHILD_TERMINATED) => None,
            Some(status) => (ending != RunEnding::DetachedFailed(status)).then(|| {
                format!(
                    "the command before the final & ended with {} after a signal, but the run does not count as \
                     failed, since taskrunner is stopping too",
                    RunEnding::Exited(status)
                )
            }),
            None => self.detached_warning.clone().filter(|_| signals.stop_within(SIGNAL_SKEW).is_none()),
        };
        if let Some(warning) = warning {
            let message = format!("{}{warning}", invocation.message_prefix());
            report_repeated(&message, &message);
        }
    }

    /// How the run has ended. Several causes can apply at once, and the first one here wins.
    pub(super) fn ending(
        &self,
        invocation: &Invocation,
        signals: &Signals,
        term: &Term<'_>,
    ) -> io::Result<RunEnding> {
        let exit = self.command_exit()?;
        if let Some(status) = self.own_detached_failure(signals) {
            return Ok(RunEnding::DetachedFailed(status));
        }

        let is_interrupted = is_stopping(exit, signals) && !self.has_finished(exit, invocation);
        // A shell's success counts even if a stop signal has ended its background processes. Its failure does not.
        if let Some(shell_status) = self.shell_before_leftovers(exit, invocation)
            && (shell_status.success() || !is_interrupted)
        {
            return Ok(self.lingered(shell_status));
        }
        if is_interrupted {
            return Ok(RunEnding::Stopped(exit.status));
        }

        Ok(match (exit.cause, self.stopped_as) {
            (Some(Cause::Exit), _) => RunEnding::Exited(exit.status),
            (Some(Cause::Linger), _) => self.lingered(exit.status),
            (Some(Cause::Terminal), _) => RunEnding::NeedsTerminal,
            (Some(Cause::Order) | None, Some(ending)) => ending,
            _ if self.is_demoted => RunEnding::Demoted(term.demotion_reason()),
            // The keeper has acted on the lease's deadline before this process saw a demotion.
            (Some(_), _) => RunEnding::Demoted(Reason::Expired),
            (None, _) => RunEnding::KeeperKilled,
        })
    }

    /// The ending after a stop that came when the command had exited. A keeper that has reported names any leftover
    /// processes, so without names it has found the waiting shell alone.
    fn lingered(&self, status: ExitStatus) -> RunEnding {
        if self.report.is_some() && self.leftovers.is_none() {
            RunEnding::Exited(status)
        } else {
            RunEnding::Lingered(status)
        }
    }

    /// A command that was never started, or has lost its keeper, counts as ended by a signal.
    fn command_exit(&self) -> io::Result<CommandExit> {
        match self.report {
            Some(Report::Ended { status, cause }) => Ok(CommandExit { status, cause: Some(cause) }),
            Some(Report::TooLate) => {
                Ok(CommandExit { status: ExitStatus::from_raw(SIGTERM), cause: Some(Cause::Deadline) })
            }
            Some(Report::Failed) => {
                let reason = self.refusal.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
                Err(io::Error::other(format!("the system did not start it{reason}")))
            }
            None => Ok(CommandExit { status: ExitStatus::from_raw(SIGKILL), cause: None }),
        }
    }

    /// The failure of the command before a crontab line's final `&`, unless a service manager has terminated that command
    /// together with this process.
    fn own_detached_failure(&self, signals: &Signals) -> Option<ExitStatus> {
        let status = self.detached_failure?;
        let is_part_of_stop = self.is_failure_signalled && signals.stop_within(SIGNAL_SKEW).is_some();
        (!is_part_of_stop).then_some(status)
    }

    /// Whether `--finish` keeps a stop signal from counting as an interruption of this run.
    ///
    /// It does if the command has succeeded by itself, or if it was allowed to finish. The exception is a command that has
    /// died of SIGTERM, which a service manager may send to all processes.
    fn has_finished(&self, exit: CommandExit, invocation: &Invocation) -> bool {
        let has_succeeded = !invocation.finish.is_zero() && exit.is_unprompted() && exit.status.success();
        let got_sigterm = exit.is_terminated_by_another() || exit.status.code() == Some(CHILD_TERMINATED);
        has_succeeded || (self.is_finishing && !got_sigterm)
    }

    /// The status of a crontab's shell, if it had exited by itself and only its background processes had to be stopped.
    fn shell_before_leftovers(&self, exit: CommandExit, invocation: &Invocation) -> Option<ExitStatus> {
        let shell = invocation.background.as_ref()?.exit.get()?;
        let is_aborted = self.stopped_as == Some(RunEnding::Aborted);
        (exit.cause != Some(Cause::Exit) && !is_aborted).then_some(shell.status)
    }
}

impl CommandExit {
    /// Whether the command has ended without a signal from the keeper.
    fn is_unprompted(self) -> bool {
        matches!(self.cause, Some(Cause::Exit | Cause::Linger))
    }

    /// Whether the command has died of a SIGTERM that the keeper did not send.
    fn is_terminated_by_another(self) -> bool {
        self.is_unprompted() && self.status.signal() == Some(SIGTERM)
    }
}

/// Whether this process has got a stop signal. If somebody else has terminated the command, this waits briefly,
/// since the same signal may be on its way here.
fn is_stopping(exit: CommandExit, signals: &Signals) -> bool {
    let wait = if exit.is_terminated_by_another() { SIGNAL_SKEW } else { Duration::ZERO };
    signals.stop_within(wait).is_some()
}
