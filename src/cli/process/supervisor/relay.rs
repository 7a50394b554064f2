//! The supervisor's loop while the keeper runs. It relays renewals, signals and aborts, and enforces the run's time limits.

use std::time::Duration;

use crossbeam_channel::{never, select};
use humantime::format_duration;
use rustix::process::Pid;
use signal_hook::consts::SIGTERM;

use super::observed::Observed;
use super::{KEEPER_ALLOWANCE, OnDemotion, Supervisor};
use crate::base::Instant;
use crate::cli::output::announce;
use crate::cli::process::background::{BackgroundLimit, SHORT_LINGER};
use crate::cli::process::capture::LogWaits;
use crate::cli::process::descendants::has_working_daemon;
use crate::cli::process::detached::SHORTEST_TRAP_TIME;
use crate::cli::process::link::KeeperLink;
use crate::cli::process::protocol::Order;
use crate::cli::process::signals::{CHECK_INTERVAL, STOP_SIGNALS};
use crate::cli::process::term::Term;
use crate::jobs::planner::RunEnding;

/// The shortest pause between two checks of the lease.
const LEASE_CHECK: Duration = Duration::from_millis(2);
/// Two readings of one deadline differ by less than this, and a renewal moves it much further.
const DEADLINE_NOISE: Duration = Duration::from_millis(1);
/// How often to check whether a slow reader has taken the rest of the output.
const READER_CHECK: Duration = Duration::from_millis(50);

pub(super) struct Relay<'a> {
    supervisor: &'a Supervisor<'a>,
    term: &'a Term<'a>,
    keeper: Pid,
    link: &'a KeeperLink,
    /// The lease's deadline, as the keeper knows it.
    keeper_deadline: Instant,
    started_at: Instant,
    log_waits: LogWaits,
    /// When `--finish` runs out, or `Instant::NEVER` before a SIGTERM.
    finish_by: Instant,
    /// When to give up on the keeper. Set once the command has been asked to stop.
    kill_at: Option<Instant>,
    /// See [`deadline`](Self::deadline).
    trap_deadline: Option<Instant>,
    pub(super) observed: Observed,
}

impl<'a> Relay<'a> {
    pub(super) fn new(
        supervisor: &'a Supervisor<'a>,
        term: &'a Term<'a>,
        keeper: Pid,
        link: &'a KeeperLink,
        keeper_deadline: Instant,
        log_waits: LogWaits,
    ) -> Self {
        Self {
            supervisor,
            term,
            keeper,
            link,
            keeper_deadline,
            started_at: Instant::now(),
            log_waits,
            finish_by: Instant::NEVER,
            kill_at: None,
            trap_deadline: None,
            observed: Observed::default(),
        }
    }

    /// Returns when the keeper reports, dies or runs out of time, or when the lease is gone. The caller kills what is left.
    pub(super) fn run(&mut self) {
        let invocation = self.supervisor.invocation;
        let signals = self.supervisor.signals;
        let messages = &self.link.messages;
        let mut lost = self.term.leadership.lost().clone();
        let mut aborts = self.supervisor.aborts.clone();

        loop {
            self.enforce_background_limit();
            let pause = self.time_to_lease_check().min(self.next_limit().time_left());
            select! {
                recv(messages) -> message => {
                    let Ok(message) = message else { return };
                    self.observed.note(message, invocation);
                    if self.observed.report.is_some() {
                        return;
                    }
                }
                recv(signals.incoming) -> signal => self.handle_signal(signals.note(signal)),
                recv(lost) -> _ => {
                    // A disconnected channel is always ready, so it must not be selected again.
                    lost = never();
                    self.handle_demotion();
                }
                recv(aborts) -> abort => {
                    aborts = never();
                    // An error only means that the sender is gone.
                    if abort.is_ok() {
                        self.handle_abort();
                    }
                }
                default(pause) => {}
            }
            self.enforce_time_limits();

            let deadline = self.deadline();
            let is_lease_gone = Instant::now() >= deadline;
            if is_lease_gone || self.kill_at.is_some_and(|at| Instant::now() >= at) {
                self.observed.is_demoted |= is_lease_gone;
                // The keeper's report may have arrived meanwhile.
                for message in messages.try_iter() {
                    self.observed.note(message, invocation);
                }
                return;
            }
            self.relay_renewal(deadline);
        }
    }

    /// Lets the run last while its output `is_pending`, after the keeper has ended. Whatever would have stopped the command
    /// ends the wait, and its ending is returned. `None` means that the output is no longer pending.
    pub(super) fn wait_while(&mut self, is_pending: impl Fn() -> bool) -> Option<RunEnding> {
        let signals = self.supervisor.signals;
        // A stop signal may have been taken from the channel since the keeper's end.
        if is_pending()
            && !self.observed.is_finishing
            && let Some(signal) = signals.stop_within(Duration::ZERO)
        {
            self.handle_signal(signal);
        }

        while is_pending() {
            if self.kill_at.is_some() {
                let demoted = || RunEnding::Demoted(self.term.demotion_reason());
                return Some(self.observed.stopped_as.or(signals.ending()).unwrap_or_else(demoted));
            }
            if let Ok(signal) = signals.incoming.recv_timeout(READER_CHECK) {
                self.handle_signal(signals.note(Ok(signal)));
            }
            if self.supervisor.aborts.try_recv().is_ok() {
                self.handle_abort();
            }
            if !self.term.leadership.is_valid() {
                self.handle_demotion();
            }
            self.enforce_time_limits();
        }
        None
    }

    /// When everything must have ended: with the lease.
    ///
    /// If Redis has lost the lease early, a waiting shell still gets a moment for its trap, within the time that the lease was
    /// to last. Otherwise a lock that the trap removes would keep the job from ever running on this machine again.
    fn deadline(&mut self) -> Instant {
        let deadline = self.term.lease_deadline();
        if Instant::now() < deadline || !self.has_waiting_shell() {
            return deadline;
        }

        *self.trap_deadline.get_or_insert_with(|| {
            self.link.send(Order::StopWithin(Duration::ZERO));
            self.keeper_deadline.min(Instant::now() + SHORTEST_TRAP_TIME)
        })
    }

    /// Whether the line has ended, and its shell may still be waiting for the command before the final `&`.
    fn has_waiting_shell(&self) -> bool {
        let invocation = self.supervisor.invocation;
        invocation.detaches_last_command
            && invocation.background.as_ref().is_some_and(|it| it.exit.get().is_some())
    }

    /// The pause before the next check of the lease: a small part of its remaining time, so that the keeper hears of a
    /// renewal in time. Once the term has ended, no event announces a lost lease, so the checks are more frequent.
    fn time_to_lease_check(&self) -> Duration {
        let left = self.keeper_deadline.time_left();
        let pause = if self.observed.is_demoted {
            Duration::ZERO
        } else if self.term.leadership.is_valid() {
            left / 20
        } else {
            // The term has ended, but the command goes on, as with `OnDemotion::Continue`.
            left / 200
        };
        pause.max(LEASE_CHECK)
    }

    /// When `--timeout` runs out, or `Instant::NEVER`. A log must not fail a job, so waiting for its reader does not count.
    fn timeout_at(&self) -> Instant {
        self.started_at + self.log_waits.total() + self.supervisor.invocation.timeout.unwrap_or(Duration::MAX)
    }

    /// When the next of the run's time limits needs a check.
    fn next_limit(&self) -> Instant {
        if let Some(kill_at) = self.kill_at {
            return kill_at;
        }

        let next = self.timeout_at().min(self.finish_by);
        match self.background_limit() {
            // A reload or a requested run can move that limit, so it is read again regularly.
            Some(limit) => next.min(limit.stop_at).min(Instant::now() + CHECK_INTERVAL),
            None => next,
        }
    }

    /// With `--finish`, the first SIGTERM lets the run go on, unless it is being stopped already. Any other stop signal
    /// stops it, and the remaining signals are forwarded.
    fn handle_signal(&mut self, signal: i32) {
        let may_finish = !self.supervisor.invocation.finish.is_zero()
            && self.kill_at.is_none()
            && !self.observed.is_finishing;

        if signal == SIGTERM && may_finish {
            self.let_finish();
        } else if STOP_SIGNALS.contains(&signal) {
            self.stop(Order::StopWith(signal));
            // The run now counts as interrupted, unless a timeout or an abort has stopped it during `--finish`.
            if self.observed.stopped_as.is_none() {
                self.observed.is_finishing = false;
            }
        } else {
            self.link.send(Order::Forward(signal));
        }
    }

    /// Starts the time of `--finish`. The command gets no signal.
    fn let_finish(&mut self) {
        let invocation = self.supervisor.invocation;
        // A run that began while this machine was stopping gets only the rest of `--finish`.
        let left = invocation.finish_by.map_or(invocation.finish, |end| end.time_left());
        let whole_millis = Duration::new(left.as_secs(), left.subsec_millis() * 1_000_000);
        announce(&format!(
            "{}letting the run finish for up to {}; another signal stops it",
            invocation.message_prefix(),
            format_duration(whole_millis)
        ));

        self.finish_by = Instant::now() + left;
        self.observed.is_finishing = true;
    }

    fn handle_demotion(&mut self) {
        if self.supervisor.on_demotion == OnDemotion::Stop {
            self.observed.is_demoted = true;
            self.stop(Order::Stop);
        }
    }

    /// Stops the command for an operator. If it is being stopped already, the earlier cause remains.
    fn handle_abort(&mut self) {
        if self.kill_at.is_none() {
            self.stop(Order::Stop);
            self.observed.stopped_as = Some(RunEnding::Aborted);
        }
    }

    /// Stops the command once `--timeout` or `--finish` has run out.
    fn enforce_time_limits(&mut self) {
        if self.kill_at.is_some() || Instant::now() < self.timeout_at().min(self.finish_by) {
            return;
        }

        self.stop(Order::Stop);
        match self.supervisor.invocation.timeout {
            Some(timeout) if self.timeout_at() <= self.finish_by => {
                self.observed.stopped_as = Some(RunEnding::TimedOut(timeout));
            }
            // `--finish` has run out first, so the run counts as interrupted by the SIGTERM.
            _ => self.observed.is_finishing = false,
        }
    }

    /// Stops the processes that a crontab's shell has left: for the next run, for a handover, or soon after the shell has
    /// failed. Unlike [`stop`](Self::stop), it may shorten the grace period, so that the next run is not held up.
    fn enforce_background_limit(&mut self) {
        if self.kill_at.is_none()
            && let Some(limit) = self.background_limit()
            && Instant::now() >= limit.stop_at
        {
            self.link.send(Order::StopWithin(limit.grace));
            let shortest = if self.has_waiting_shell() { SHORTEST_TRAP_TIME } else { Duration::ZERO };
            self.kill_at = Some(Instant::now() + limit.grace.max(shortest));
        }
    }

    /// When to stop the processes that a crontab's shell has left. `None` while the shell runs, and for other commands.
    fn background_limit(&self) -> Option<BackgroundLimit> {
        let invocation = self.supervisor.invocation;
        let is_job_moving = !self.term.leadership.is_valid();
        let limit = |linger| invocation.background.as_ref()?.limit(linger, invocation.grace, is_job_moving);
        match limit(SHORT_LINGER)? {
            short if Instant::now() >= short.stop_at && has_working_daemon(self.keeper) => {
                limit(invocation.daemon_linger)
            }
            short => Some(short),
        }
    }

    /// Sends the keeper an order to stop. Only the first one starts the grace period.
    fn stop(&mut self, order: Order) {
        self.link.send(order);
        self.kill_at.get_or_insert(Instant::now() + self.supervisor.invocation.grace + KEEPER_ALLOWANCE);
    }

    /// Sends the keeper the lease's deadline, if a renewal has moved it.
    fn relay_renewal(&mut self, deadline: Instant) {
        if deadline <= self.keeper_deadline + DEADLINE_NOISE {
            return;
        }

        self.keeper_deadline = deadline;
        self.link.send(Order::Until(deadline));
        if self.kill_at.is_none() {
            // A suspended keeper would never report the command's exit.
            self.supervisor.reaper.resume(self.keeper);
        }
    }
}
