//! This instance in the election: waiting for a term, explaining the wait, and giving up.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, select};

use crate::base::Instant;
use crate::cli::args::RunOptions;
use crate::cli::output::{CliError, announce};
use crate::cli::process::{
    CHECK_INTERVAL, EarlyExit, Holder, KEEPER_ALLOWANCE, Signals, Term, report_unless_logged,
};
use crate::election::{
    Builder, Elector, Error, ErrorKind, Event, Inspection, Leader, Leadership, Operation, Status,
    is_record_inaccessible,
};

/// Shorter waits are not reported.
const QUIET_WAIT: Duration = Duration::from_secs(1);
/// How long `--try-for` allows for a win once the lease is no longer parked.
const TIME_TO_WIN: Duration = Duration::from_secs(2);

/// How long a standby that has never led waits out a refusal. Only a restart can give it a new password.
const REFUSAL_LIMIT: Duration = Duration::from_secs(60);

pub(crate) struct Candidate<'a> {
    /// The leader work sends each term here, and returns when the term has ended and the sender is dropped. Declared
    /// before the elector, whose drop waits for that work.
    terms: Receiver<(Leadership, Sender<()>)>,
    elector: Arc<Elector>,
    options: &'a RunOptions,
    signals: &'a Signals,
}

impl<'a> Candidate<'a> {
    pub(super) fn start(
        builder: Builder,
        options: &'a RunOptions,
        signals: &'a Signals,
    ) -> Result<Self, EarlyExit> {
        let (sender, terms) = bounded(0);
        let elector = builder
            // The keeper stops the command before the lease ends.
            .ignore_late_work()
            .grace_period(options.grace + 2 * KEEPER_ALLOWANCE)
            .lead(move |leadership| {
                let (work, done) = bounded(0);
                if sender.send((leadership.clone(), work)).is_ok() {
                    done.recv().ok();
                }
                // Returning earlier would step down, before the caller has said whether the term has failed.
                leadership.wait_until_ended();
                Ok(())
            })
            .start()?;
        Ok(Self { terms, elector: Arc::new(elector), options, signals })
    }

    pub(super) fn elector(&self) -> Arc<Elector> {
        Arc::clone(&self.elector)
    }

    /// Waits until this instance leads. About once a second, it calls `meanwhile` unless Redis is failing.
    pub(super) fn next_term(
        &self,
        mut meanwhile: impl FnMut() -> Result<(), EarlyExit>,
    ) -> Result<Term<'_>, EarlyExit> {
        let (events, since) = (self.elector.events(), Instant::now());
        let limit = self.options.try_for.filter(|_| !self.options.tries_once());
        let mut give_up_at = since + limit.unwrap_or(Duration::MAX);
        // In strict mode a parked lease is routine, and can last far longer than a ttl.
        let mut may_wait_longer = self.options.lease.strict.is_none();
        let (mut explained, mut error) = (None, None);
        let mut is_standby = false;
        let mut refusal = RefusalTimer::default();
        loop {
            self.signals.check()?;
            let status = self.elector.status();
            is_standby |= self.options.schedule.is_set() && status.leader.is_some();
            // An instance that has led never gives up. Nor does a schedule's standby, whose settings have worked too.
            if status.counters.promotions == 0 && !is_standby {
                // The status covers an error from before the subscription began.
                let last_error = error.as_ref().or(status.last_error.as_ref().map(|(it, _)| it));
                let may_wait = status.has_answered && last_error.is_some_and(|it| self.waits_out(it));
                if last_error.is_some_and(|it| it.kind() != ErrorKind::Permanent) {
                    refusal = RefusalTimer::default();
                }
                // Only a refused attempt shows that the refusal lasts, and `--wait` can be over a minute.
                let refused_at = status.last_error.as_ref().map_or(since, |(_, at)| *at);
                if !may_wait || refusal.note(status.failing_since, refused_at) >= REFUSAL_LIMIT {
                    self.check_attempt(&status, last_error)?;
                }
                error = None;
                if Instant::now() >= give_up_at {
                    give_up_at = Instant::now() + self.give_up(mem::take(&mut may_wait_longer))?;
                }
            }
            if Instant::now() >= since + QUIET_WAIT
                && let Some(explanation) = self.explain(&status)
                && explained.as_ref() != Some(&explanation)
            {
                announce(explained.insert(explanation));
            }
            let pause = give_up_at
                .checked_duration_since(Instant::now())
                .map_or(CHECK_INTERVAL, |left| left.min(CHECK_INTERVAL));
            select! {
                recv(self.terms) -> term => {
                    let (leadership, work) = term.map_err(|_| crashed())?;
                    return Ok(Term { leadership, holder: Holder::Elector(&self.elector, work) });
                }
                recv(events) -> event => if let Event::Error(new) = event.map_err(|_| crashed())? {
                    error = Some(new);
                },
                recv(self.signals.incoming) -> signal => { self.signals.note(signal); }
                default(pause) => if status.failing_since.is_none() {
                    meanwhile()?;
                },
            }
        }
    }

    pub(super) fn stop(self) {
        drop(self.terms);
        if let Err(error) = self.elector.stop() {
            report_unless_logged(&error);
        }
    }

    /// Whether an instance that has logged in before keeps trying for a while after this error. Redis forgets unsaved
    /// users and permissions when it restarts, and an instance that is meant to stay up may have no supervisor.
    fn waits_out(&self, error: &Error) -> bool {
        let stays_up = self.options.restart || self.options.schedule.is_set();
        stays_up && !self.options.tries_once() && is_refusal(error)
    }

    /// Fails after a permanent error, and with `--try` after any unsuccessful attempt.
    fn check_attempt(&self, status: &Status, error: Option<&Error>) -> Result<(), EarlyExit> {
        // Without notifications everything works, only later.
        if let Some(error) = error.filter(|error| error.operation() != Some(Operation::Subscribe))
            && (self.options.tries_once() || error.kind() == ErrorKind::Permanent)
        {
            return Err(error.clone().into());
        }
        match &status.leader {
            Some(leader) if self.options.tries_once() => {
                Err(EarlyExit::NotLeader(format!("{} leads", self.name_of(leader))))
            }
            _ => Ok(()),
        }
    }

    /// Ends a wait with `--try-for`, or returns for how long it goes on. It does so if this instance has just
    /// won, or if it `may_wait_longer` for a parked lease: nobody else would do the job.
    fn give_up(&self, may_wait_longer: bool) -> Result<Duration, EarlyExit> {
        // The last known leader may be long gone, and Redis with it.
        let Inspection { leader, remaining, .. } = self.elector.current_leader()?;
        let status = self.elector.status();
        match (leader, status.failing_since.and(status.last_error)) {
            _ if status.counters.promotions > 0 => Ok(Duration::ZERO),
            (None, None) if may_wait_longer && remaining.is_some() => {
                Ok(remaining.unwrap_or_default() + TIME_TO_WIN)
            }
            (Some(leader), _) if leader.id != self.elector.id() => {
                Err(EarlyExit::NotLeader(format!("{} leads", self.name_of(&leader))))
            }
            (_, Some((error, _))) => Err(error.into()),
            _ => Err(EarlyExit::NotLeader("this instance did not become the leader in time".to_owned())),
        }
    }

    fn name_of<'l>(&self, leader: &'l Leader) -> &'l str {
        let is_foreign = leader.token.is_none() && self.options.target.server.lease_prefix.is_some();
        if is_foreign { "another program" } else { &leader.id }
    }

    /// What this instance is waiting for. Redis errors are left to the elector's log.
    fn explain(&self, status: &Status) -> Option<String> {
        let group = &self.options.target.group;
        match &status.leader {
            _ if status.failing_since.is_some() => None,
            Some(leader) if leader.id != self.elector.id() => {
                Some(format!("waiting for {}, which leads group {group:?}", self.name_of(leader)))
            }
            None if self.options.lease.strict.is_some() && status.has_answered => Some(format!(
                "waiting for the lease of group {group:?}; if Redis may have lost data, strict mode withholds it for the longest ttl"
            )),
            _ => None,
        }
    }
}

/// Measures a refusal. An outage before it does not count, since Redis may lose its users in a long restart.
#[derive(Default)]
struct RefusalTimer {
    began_at: Option<Instant>,
}

impl RefusalTimer {
    /// Notes that the last error is a refusal, and announces a new one. Returns how long it has lasted, or zero if it is over.
    fn note(&mut self, failing_since: Option<Instant>, refused_at: Instant) -> Duration {
        let Some(failing_since) = failing_since else { return Duration::ZERO };
        if let Some(began_at) = self.began_at.filter(|at| *at >= failing_since) {
            return refused_at.saturating_duration_since(began_at);
        }

        self.began_at = Some(refused_at.max(failing_since));
        announce(
            "Redis refuses this standby; if that lasts a minute, it exits with status 69, so that a supervisor can restart it with a new password",
        );
        Duration::ZERO
    }
}

/// Whether an attempt has failed because of the login or its permissions.
fn is_refusal(error: &Error) -> bool {
    error.kind() == ErrorKind::Permanent
        && error.operation() != Some(Operation::Subscribe)
        && is_record_inaccessible(error)
}

fn crashed() -> CliError {
    CliError::Runtime("a thread of the election has panicked".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_refusal_gets_a_minute_whatever_has_failed_before() {
        let at = |seconds: u64| Instant::from_millis(seconds * 1000);
        let mut timer = RefusalTimer::default();
        let mut gives_up = |failing_since, now| timer.note(failing_since, at(now)) >= REFUSAL_LIMIT;
        assert_eq!([100, 159, 160].map(|now| gives_up(Some(at(0)), now)), [false, false, true]);
        assert!(!gives_up(None, 200));
        assert_eq!([300, 359, 360].map(|now| gives_up(Some(at(300)), now)), [false, false, true]);
    }
}
