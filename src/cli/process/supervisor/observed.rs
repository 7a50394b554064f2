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
use crate::jobs::planner::{CHILD_TERMINATED, RunEnding};
use crate::records::are_idle;

/// A service manager that signals all processes may reach the command this much earlier than this process.
const SIGNAL_SKEW: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Observed {
    /// `None` if the keeper was killed, or must be.
    pub(super) report: Option<Report>,
    /// How the run ends if its timeout or an operator was the first to stop it.
    pub(super) stopped_as: Option<RunEnding>,
    /// The names of the processes that outlived the command and were stopped.
    pub(super) leftovers: Option<String>,
    /// How the run ends because of the command before a crontab line's final `&`, if that has not succeeded.
    detached_failure: Option<RunEnding>,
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
                self.detached_failure = Some(RunEnding::DetachedFailed(status));
            }
            Message::DetachedUnknown => self.detached_failure = Some(RunEnding::DetachedUnknown),
            Message::DetachedExcused(status) => {
                self.detached_failure = None;
                let message = format!(
                    "{}the command before the final & ended with {}, but the run does not count as failed, since the \
                     line's trap exited with 0; to fail the run, end the trap with another status",
                    invocation.message_prefix(),
                    RunEnding::Exited(status)
                );
                report_repeated(&message, &message);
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

        // A notification cannot be taken back, so it waits while the trap may still excuse the failure.
        if let Some(background) = &invocation.background
            && let Some(RunEnding::DetachedFailed(status)) = self.detached_failure
            && !self.is_trap_pending
        {
            background.detached_failure.get_or_init(|| ShellExit { status, at: Instant::now() });
        }
    }

    /// Takes note that the supervisor has killed what was left. That includes the keeper, which can no longer report the trap.
    pub(super) fn note_final_kill(&mut self, invocation: &Invocation) {
        if self.is_trap_pending {
            self.note(Message::TrapEnded(ExitStatus::from_raw(SIGKILL)), invocation);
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
        if let Some(failure) = self.detached_failure {
            return Ok(failure);
        }

        let has_ended_before = exit.cause == Some(Cause::Linger) && !exit.is_terminated_by_another();
        let is_interrupted =
            is_stopping(exit, signals) && !self.has_finished(exit, invocation) && !has_ended_before;
        let shell = self.shell_before_leftovers(exit, invocation);
        let is_shell_terminated =
            exit.is_terminated_by_another() || shell.is_some_and(|status| status.signal() == Some(SIGTERM));
        Ok(match shell {
            // Once a crontab's shell has succeeded, nothing may get the run repeated.
            Some(status) if status.success() => self.ending_after_leftovers(status, invocation),
            _ if is_interrupted => RunEnding::Stopped(exit.status),
            // A quick script's `kill 0` can reach the shell before that has set its trap.
            _ if invocation.detaches_last_command && is_shell_terminated => {
                RunEnding::DetachedFailed(exit.status)
            }
            Some(status) => self.ending_after_leftovers(status, invocation),
            None => self.ending_by_cause(exit, invocation, term),
        })
    }

    /// The ending of a run that no stop signal has interrupted.
    fn ending_by_cause(&self, exit: CommandExit, invocation: &Invocation, term: &Term<'_>) -> RunEnding {
        match (exit.cause, self.stopped_as) {
            (Some(Cause::Exit), _) => RunEnding::Exited(exit.status),
            (Some(Cause::Linger), Some(RunEnding::Aborted)) => RunEnding::Aborted,
            (Some(Cause::Linger), _) => self.ending_after_leftovers(exit.status, invocation),
            (Some(Cause::Terminal), _) => RunEnding::NeedsTerminal,
            (Some(Cause::Order) | None, Some(ending)) => ending,
            _ if self.is_demoted => RunEnding::Demoted(term.demotion_reason()),
            // The keeper has acted on the lease's deadline before this process saw a demotion.
            (Some(_), _) => RunEnding::Demoted(Reason::Expired),
            (None, _) => RunEnding::KeeperKilled,
        }
    }

    /// The ending after a stop that came when the command had exited with this status.
    fn ending_after_leftovers(&self, status: ExitStatus, invocation: &Invocation) -> RunEnding {
        // A keeper that has reported names any leftover processes, so without names it has had none to stop.
        if self.report.is_some() && self.leftovers.is_none() {
            return RunEnding::Exited(status);
        }

        let are_expendable = invocation.linger.is_some() || self.leftovers.as_deref().is_some_and(are_idle);
        if status.success() && !are_expendable { RunEnding::WorkKilled } else { RunEnding::Lingered(status) }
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
