//! The second process of `run`: the command's parent. It stops the command in time, whatever happens to the supervisor.

pub(super) mod verdict;

use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{
    Pid, Signal, getpgid, getpgrp, getpid, kill_current_process_group, kill_process, kill_process_group,
};
use signal_hook::consts::{SIGCHLD, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG};
use signal_hook::low_level::{pipe, signal_name};

use self::verdict::{Observation, Verdict};
use super::descendants::{self, Children, KILL_INTERVAL};
use super::detached::{SHORTEST_TRAP_TIME, ShellLink};
use super::link::SupervisorLink;
use super::protocol::{Cause, Message, Order, Report};
use super::timer::Timer;
use super::{launch, signals, terminal};
use crate::base::Instant;
use crate::cli::args::KeeperOptions;
use crate::cli::output::exit_with;

/// How often to look for a descendant that is waiting for the terminal. Only its own parent is notified of that.
const TERMINAL_CHECK: Duration = Duration::from_millis(500);

/// The entry point of `taskrunner keeper`. The command's result goes to the supervisor, not into the exit status.
pub(crate) fn run(options: &KeeperOptions) -> ExitCode {
    let (mut supervisor, input) = match SupervisorLink::open() {
        Ok(opened) => opened,
        Err(error) => return exit_with(&format!("cannot run the command: {error}"), 1),
    };
    let report = keep(options, &mut supervisor, input).unwrap_or_else(|error| {
        supervisor.send(&Message::Refused(error.to_string()));
        Report::Failed
    });
    supervisor.send(&Message::Report(report));
    ExitCode::SUCCESS
}

/// Runs the command, and returns when it and everything below it have ended.
fn keep(options: &KeeperOptions, supervisor: &mut SupervisorLink, input: Stdio) -> io::Result<Report> {
    descendants::adopt_orphans()?;
    // Registered before the handlers below, so that its flags are set by the time a signal wakes this process.
    let shell = options.detaches_last_command.then(|| ShellLink::open(options.grace)).transpose()?;
    let mut command = options.command.clone();
    if let Some(shell) = &shell
        && let Some(line) = command.last_mut()
    {
        shell.append_to(line);
    }

    // This process shares the command's group, so it must survive the signals sent there. They only wake it.
    let (signals, wake) = UnixStream::pair()?;
    signals.set_nonblocking(true)?;
    // `forwarded` omits signals that were ignored from the start, but these four always need a handler.
    for signal in signals::forwarded().chain([SIGCHLD, SIGTERM, SIGTSTP, SIGURG]) {
        pipe::register(signal, wake.try_clone()?)?;
    }
    let timer = Timer::new()?;

    let deadline = Instant::from_nanos(options.until);
    // The command would get SIGTERM at once.
    if Instant::now() + options.warning >= deadline {
        return Ok(Report::TooLate);
    }

    let mut keeper = Keeper {
        options,
        supervisor,
        signals,
        timer,
        has_terminal: terminal::exists(),
        command: launch::start(&command, input)?,
        verdict: Verdict::default(),
        shell,
        deadline,
        stage: Stage::Running,
        worked_at: Instant::now(),
        awaits_only_daemon: false,
        signalled: Vec::new(),
        terminated: Vec::new(),
        was_shell_alone: false,
    };
    keeper.run()?;
    Ok(keeper.verdict.report())
}

struct Keeper<'a> {
    options: &'a KeeperOptions,
    supervisor: &'a mut SupervisorLink,
    /// Readable after a signal.
    signals: UnixStream,
    timer: Timer,
    has_terminal: bool,
    command: Pid,
    verdict: Verdict,
    shell: Option<ShellLink>,
    /// When all processes must have ended, unless a later deadline arrives.
    deadline: Instant,
    stage: Stage,
    /// When the command or its background work was last seen running. A daemon's time counts from then.
    worked_at: Instant,
    /// The run would have ended by now, but for a daemon.
    awaits_only_daemon: bool,
    /// The stop signals sent so far, each with its process group.
    signalled: Vec<(Pid, Signal)>,
    /// The processes that got SIGTERM individually.
    terminated: Vec<Pid>,
    /// Whether the latest stop found only the waiting shell. Whatever runs below it then belongs to its trap.
    was_shell_alone: bool,
}

#[derive(Clone, Copy)]
enum Stage {
    Running,
    /// The command has exited, and the processes that it left may finish.
    Lingering {
        until: Instant,
    },
    /// The grace period.
    Stopping {
        until: Instant,
    },
    Killing,
}

/// What the keeper's loop does after a step.
enum StageOutcome {
    SleepUntil(Instant),
    /// The stage has changed, so another step may be due.
    NewStage,
}

impl Keeper<'_> {
    /// Obeys the supervisor and advances through the stages until this process has no children left.
    ///
    /// On Linux it adopts orphans, so this also waits for the processes that the command left running.
    fn run(&mut self) -> io::Result<()> {
        // `reap` returns `true` while any child is left.
        while self.reap()? {
            // Orders come first: a renewal may have moved the deadline.
            for order in self.supervisor.receive() {
                self.obey(order);
            }
            if let StageOutcome::SleepUntil(wake_at) = self.advance() {
                let check_at = self.advance_shell();
                self.sleep(wake_at.min(check_at))?;
            }
        }

        // The shell was to report the status, but has reaped its command during a trap.
        if self.verdict.wants_detached_status()
            && self.shell.as_mut().is_some_and(|shell| shell.status.pid().is_some())
        {
            self.supervisor.send(&Message::DetachedUnknown);
        }
        Ok(())
    }

    /// Does what is due in the present stage.
    fn advance(&mut self) -> StageOutcome {
        let now = Instant::now();
        match self.stage {
            Stage::Running | Stage::Lingering { .. } if now >= self.warn_at() => {
                self.stop_once(Cause::Deadline);
                StageOutcome::NewStage
            }
            Stage::Running => self.advance_running(now),
            Stage::Lingering { until } => self.advance_lingering(now, until),
            Stage::Stopping { until } => self.advance_stopping(now, until),
            Stage::Killing => {
                kill_all(self.verdict.status().is_none().then_some(self.command));
                StageOutcome::SleepUntil(now + KILL_INTERVAL)
            }
        }
    }

    /// Holds or releases a waiting shell. Returns when to call this again.
    fn advance_shell(&mut self) -> Instant {
        let (Some(pid), Some(shell)) = (self.waiting_shell(), &mut self.shell) else { return Instant::NEVER };
        // If the lease runs out, the other processes and the trap share the little time that is left.
        let trap_time = SHORTEST_TRAP_TIME.max(self.options.warning / 2);
        shell.advance(pid, self.deadline.saturating_sub(trap_time), &self.verdict)
    }

    /// The command, while it only waits for its [detached](super::detached) command, the one before a crontab line's final
    /// `&`, or runs its `EXIT` trap. It does not count as a leftover process.
    fn waiting_shell(&self) -> Option<Pid> {
        self.verdict.is_shell_waiting().then_some(self.command)
    }

    /// Whether there is a waiting shell whose command has ended.
    fn is_shell_ending(&mut self) -> bool {
        self.verdict.is_shell_waiting() && self.shell.as_mut().is_some_and(ShellLink::has_command_ended)
    }

    /// When the command gets SIGTERM, unless a renewal arrives.
    fn warn_at(&self) -> Instant {
        self.deadline.saturating_sub(self.options.warning)
    }

    /// Stops the command if one of its processes waits for the terminal, since it would wait for ever.
    fn advance_running(&mut self, now: Instant) -> StageOutcome {
        if !self.has_terminal {
            return StageOutcome::SleepUntil(self.warn_at());
        }

        let descendants = descendants::below_this_one(&[]);
        if descendants.into_iter().filter_map(descendants::suspended_by).any(is_from_terminal) {
            self.stop_once(Cause::Terminal);
            return StageOutcome::NewStage;
        }
        StageOutcome::SleepUntil(self.warn_at().min(now + TERMINAL_CHECK))
    }

    /// Stops the leftover processes after `--linger`. Without that flag, a crontab's background work goes on until the
    /// supervisor stops it.
    fn advance_lingering(&mut self, now: Instant, until: Instant) -> StageOutcome {
        if now < until {
            return StageOutcome::SleepUntil(until.min(self.warn_at()));
        }

        let daemons_until = self.worked_at + self.options.daemon_linger;
        // A daemon is a process that has left our session. It is no background work, so it does not get until the next run.
        // A shell that is ending may be between two steps of its trap. That is asked last, since its command can end meanwhile.
        if self.options.waits_for_background
            && (descendants::has_background(self.waiting_shell()) || self.is_shell_ending())
        {
            self.worked_at = now;
            self.stage = Stage::Lingering { until: now + self.options.linger };
        } else if now < daemons_until && descendants::has_working_daemon(getpid()) {
            self.awaits_only_daemon = true;
            self.stage = Stage::Lingering { until: daemons_until.min(now + self.options.linger) };
        } else {
            self.stop_once(Cause::Linger);
        }
        StageOutcome::NewStage
    }

    /// Moves on to killing at the end of the grace period (`until`) or at the lease's deadline, whichever comes first.
    fn advance_stopping(&mut self, now: Instant, until: Instant) -> StageOutcome {
        let kill_at = until.min(self.deadline);
        if now >= kill_at {
            let when = if now >= until { "after the grace period" } else { "at the lease's deadline" };
            let names = descendants::describe_all(self.waiting_shell());
            self.supervisor.print(&format!("killing {names}, still running {when}"));
            self.stage = Stage::Killing;
            return StageOutcome::NewStage;
        }

        // A shell runs its trap only after its child has ended, and that child may be in another group. So the remaining
        // processes get SIGTERM when a quarter of the grace period, or of the warning before the deadline, is left.
        let last_quarter = Instant::min(
            until.saturating_sub(self.options.grace / 4),
            self.deadline.saturating_sub(self.options.warning / 4),
        );
        if now < last_quarter {
            return StageOutcome::SleepUntil(last_quarter);
        }
        if !(self.was_shell_alone && self.verdict.is_shell_waiting()) {
            self.terminate_the_rest();
        }
        StageOutcome::SleepUntil(kill_at)
    }

    /// Notes which processes have ended or were suspended. Returns whether any are left.
    ///
    /// It stops the run if a process was suspended for using the terminal.
    fn reap(&mut self) -> io::Result<bool> {
        let was_running = matches!(self.stage, Stage::Running);
        loop {
            let children = descendants::reap()?;

            // For a line that ends in `&`, the shell signals us and then waits for that background command. The signal
            // counts as an exit with 0. This check follows the reap, since a shell that has exited has signalled before.
            if self.verdict.status().is_none() && self.shell.as_ref().is_some_and(ShellLink::has_detached) {
                if self.shell.as_mut().is_some_and(|shell| shell.exit_trap.is_set()) {
                    self.supervisor.send(&Message::TrapSet);
                }
                self.command_ended(Observation::Detached);
            }
            self.note_detached_status();

            match children {
                Children::Ended(pid, status) => self.child_ended(pid, ExitStatus::from_raw(status.as_raw())),
                Children::Suspended(_, signal) if self.has_terminal && is_from_terminal(signal) => {
                    self.stop_once(Cause::Terminal);
                }
                Children::Suspended(pid, signal) => self.supervisor.print(&format!(
                    "{} was suspended by {}; this instance keeps the lease",
                    descendants::describe(pid),
                    signal_name(signal).unwrap_or("a signal"),
                )),
                Children::Alive => {
                    // Only here is it certain that the command has left processes behind, as `Exited` says.
                    let has_begun_lingering = was_running && matches!(self.stage, Stage::Lingering { .. });
                    if has_begun_lingering && let Some(status) = self.verdict.status() {
                        self.supervisor.send(&Message::Exited(status));
                    }
                    return Ok(true);
                }
                Children::None => return Ok(false),
            }
        }
    }

    fn child_ended(&mut self, pid: Pid, status: ExitStatus) {
        if pid == self.command && self.verdict.status().is_none() {
            self.command_ended(Observation::Exited(status));
        } else if Some(pid) == self.waiting_shell() {
            // The result comes first, since the supervisor notifies a failure once the trap has ended.
            self.note(Observation::Exited(status));
            if let Some(trap_status) = self.shell.as_mut().and_then(|shell| shell.exit_trap.status(status)) {
                self.supervisor.send(&Message::TrapEnded(trap_status));
            }
        } else if self.shell.as_mut().is_some_and(|shell| shell.status.pid() == Some(pid)) {
            self.note(Observation::DetachedEnded(status));
        }
    }

    /// Lets the processes that the command has left linger. During a stop, it terminates them instead.
    fn command_ended(&mut self, how: Observation) {
        self.note(how);
        self.worked_at = Instant::now();
        match self.stage {
            Stage::Running => self.stage = Stage::Lingering { until: Instant::now() + self.options.linger },
            _ => self.terminate_the_rest(),
        }
    }

    /// Passes on what the waiting shell has reported. The verdict ignores a repeat.
    fn note_detached_status(&mut self) {
        if self.verdict.is_shell_waiting()
            && let Some(observation) = self.shell.as_mut().and_then(|shell| shell.status.observation())
        {
            self.note(observation);
        }
    }

    fn note(&mut self, observation: Observation) {
        self.verdict.note(observation);
        if let Some(failure) = self.verdict.take_failure() {
            self.supervisor.send(&failure);
        }
    }

    fn obey(&mut self, order: Order) {
        match order {
            Order::Until(deadline) => self.deadline = self.deadline.max(deadline),
            // Only to the command: its children may not handle the signal. Once it has a status, its id may be reused.
            Order::Forward(signal) => {
                if let Some(signal) = signals::from_number(signal).filter(|_| self.verdict.status().is_none())
                {
                    kill_process(self.command, signal).ok();
                }
            }
            Order::StopWith(signal) => {
                self.stop(Cause::Order, signals::from_number(signal).unwrap_or(Signal::TERM));
            }
            Order::Stop => self.stop_once(Cause::Order),
            Order::StopWithin(grace) => {
                self.stop_once(Cause::Order);
                if let Some(shell) = &mut self.shell {
                    shell.limit_hold(grace);
                }
            }
        }
    }

    fn is_stopping(&self) -> bool {
        matches!(self.stage, Stage::Stopping { .. } | Stage::Killing)
    }

    /// Stops the command with SIGTERM, unless it is being stopped already.
    ///
    /// Many programs take a second SIGTERM to mean "exit immediately", so a second reason to stop sends none.
    fn stop_once(&mut self, cause: Cause) {
        if !self.is_stopping() {
            self.stop(cause, Signal::TERM);
        }
    }

    /// Signals this process group and the command's own, if it has created one. The first call starts the grace period,
    /// and sets the cause.
    ///
    /// If only a waiting shell is left, there is nothing to stop. It gets no signal, and the grace period bounds its trap.
    fn stop(&mut self, cause: Cause, signal: Signal) {
        // Whatever cuts a daemon's extra time short, such as a timeout, must not get the finished command repeated.
        let cause = if self.awaits_only_daemon { Cause::Linger } else { cause };
        let has_detached_ended = self.verdict.is_shell_waiting()
            && self.shell.as_mut().is_some_and(|shell| shell.is_status_settled(self.command));
        let has_others = !descendants::running_but(self.waiting_shell()).is_empty();
        let is_shell_alone = has_detached_ended && !has_others;
        // The last process may have ended a moment ago. Without `/proc`, only a waiting shell shows that one is left.
        let has_leftovers = has_others || self.verdict.is_shell_waiting() && !has_detached_ended;
        self.note_detached_status();
        self.note(Observation::Stop { cause, has_detached_ended });

        if matches!(self.stage, Stage::Lingering { .. }) && has_leftovers {
            let advice =
                if cause == Cause::Linger { "; make the command wait, or raise --linger" } else { "" };
            let names = descendants::describe_all(self.waiting_shell());
            self.supervisor.print(&format!("terminating {names}, which the command left running{advice}"));
            self.supervisor.send(&Message::Leftovers(names));
        }
        if !self.is_stopping() {
            let shortest = if self.verdict.is_shell_waiting() { SHORTEST_TRAP_TIME } else { Duration::ZERO };
            self.stage = Stage::Stopping { until: Instant::now() + self.options.grace.max(shortest) };
            if let Some(shell) = &mut self.shell {
                shell.begin_stop(self.command);
            }
        }

        self.was_shell_alone = is_shell_alone;
        if is_shell_alone {
            // It may be suspended.
            kill_process(self.command, Signal::CONT).ok();
            return;
        }
        self.signal_group(getpgrp(), signal);
        if self.verdict.status().is_some() {
            self.terminate_the_rest();
        } else if getpgid(Some(self.command)) == Ok(self.command) {
            self.signal_group(self.command, signal);
        }
    }

    fn signal_group(&mut self, group: Pid, signal: Signal) {
        kill_process_group(group, signal).ok();
        // A suspended process handles no signal.
        kill_process_group(group, Signal::CONT).ok();
        self.signalled.push((group, signal));
    }

    /// Sends SIGTERM to the processes that no stop signal has reached.
    fn terminate_the_rest(&mut self) {
        let mut rest = descendants::below_this_one(&[]);
        rest.retain(|pid| !self.has_reached(*pid));

        descendants::signal_all(&rest, Signal::TERM);
        descendants::signal_all(&rest, Signal::CONT);
        self.terminated.extend(rest);
    }

    /// Whether `pid` has got a stop signal that it does not ignore. A shell's background jobs ignore SIGINT and SIGQUIT.
    fn has_reached(&self, pid: Pid) -> bool {
        let group = getpgid(Some(pid));
        let is_ignored = descendants::ignored_signals(pid);
        self.terminated.contains(&pid)
            || self.signalled.iter().any(|(to, signal)| group == Ok(*to) && !is_ignored(signal.as_raw()))
    }

    /// Sleeps until then, or until a signal or an order arrives, or the detached command ends.
    fn sleep(&mut self, until: Instant) -> io::Result<()> {
        // On Linux the timer's file becomes readable. Elsewhere there is no such file, and `poll` needs a timeout.
        let timeout = self.timer.set(until)?;
        let detached = self.waiting_shell().and(self.shell.as_ref()).and_then(|shell| shell.watch.file());
        let files = [Some(self.signals.as_fd()), self.timer.file(), self.supervisor.file(), detached];
        let mut files: Vec<_> =
            files.into_iter().flatten().map(|file| PollFd::from_borrowed_fd(file, PollFlags::IN)).collect();
        match poll(&mut files, timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }

        // These bytes only serve to wake this process.
        while matches!((&self.signals).read(&mut [0; 64]), Ok(1..)) {}
        Ok(())
    }
}

/// Whether the kernel uses this signal to suspend a background process that accesses the terminal.
fn is_from_terminal(signal: i32) -> bool {
    [SIGTTIN, SIGTTOU].contains(&signal)
}

/// Kills everything below this process. If it finds nothing, as without `/proc`, it kills any process group that the
/// command has created, and then its own, including this process.
fn kill_all(running_command: Option<Pid>) {
    let pids = descendants::below_this_one(&[]);
    descendants::signal_all(&pids, Signal::KILL);
    if pids.is_empty() {
        if let Some(command) = running_command {
            kill_process_group(command, Signal::KILL).ok();
        }
        kill_current_process_group(Signal::KILL).ok();
    }
}
