//! What a release waits for: a reader of the channels, a service that is still starting, and the work.

use super::super::chance::Chance;
use super::super::instance::{JobCondition, Reader};
use super::super::plan::{Conditions, MS, Nanos, nanos};
use super::{Event, World};
use crate::base::Instant;
use crate::election::model::{Action, Answer, Hold, Reason};
use crate::election::rules::machine::Input;

/// A reader of the three channels.
impl<C: Chance> World<'_, C> {
    /// Sends the demotion, with which the reader is usually done in time.
    pub(super) fn tell_reader(&mut self, who: usize) {
        let it = &mut self.instances[who];
        let ended_at = it.local(self.now);
        let Some(reader) = &mut it.reader else { return };
        let timing = &it.settings.timing;
        let limit = if reader.takes_demotion { timing.grace_period } else { timing.safety_margin };
        reader.awaited_until = ended_at + limit.min(timing.grace_period);

        let is_done = Event::ReaderIsDone { who, life: it.life, token: reader.token };
        let takes = self.chance.reaction(who, it.turns + 1, nanos(limit));
        // After the last fault no reader is slow.
        self.push(if self.now + takes > self.plan.quiet_at { takes.min(MS) } else { takes }, is_done);
    }

    pub(super) fn reader_is_done(&mut self, who: usize, life: u64, token: u64) {
        let it = &mut self.instances[who];
        if it.life == life && it.reader.is_some_and(|reader| reader.token == token) {
            it.reader = None;
            it.free_at = it.free_at.max(self.now);
            self.tell(who, Input::Tick);
        }
    }

    /// A release gives the reader of its term its time, and then goes ahead.
    pub(super) fn check_release(&mut self, who: usize, released: u64) {
        let it = &self.instances[who];
        let Some(Reader { awaited_until, .. }) = it.reader.filter(|reader| reader.token == released) else {
            return;
        };
        self.checker.holds(self.now, it.local(self.now) >= awaited_until, || {
            format!("instance {who} releases before its reader has had its time")
        });
        // Threads and a request in flight add less than 20 ms.
        let latest = it.free_at.max(it.real(awaited_until)) + 20 * MS;
        self.checker.holds(self.now, self.plan.conditions != Conditions::Calm || self.now <= latest, || {
            format!("instance {who} waits too long for its reader")
        });
    }
}

/// The grace period.
impl<C: Chance> World<'_, C> {
    /// Makes the instance's leader work a service whose start `takes` this much longer. The start is awaited for one ttl.
    pub(super) fn delay_start(&mut self, who: usize, takes: Nanos) {
        let it = &mut self.instances[who];
        let limit = it.local(self.now) + it.ttl();
        let Some(work) = &mut it.work else { return };
        if it.settings.ends_in_callback || work.is_leaving {
            return;
        }
        work.starting_until = Some(limit);
        let started = Event::ServiceStarted { who, life: it.life, token: work.token };
        self.push(takes, started);
    }

    pub(super) fn service_started(&mut self, who: usize, life: u64, token: u64) {
        let it = &mut self.instances[who];
        let Some(work) = it.work.as_mut().filter(|work| it.life == life && work.token == token) else {
            return;
        };
        work.starting_until = None;
        if work.is_leaving {
            self.plan_return(who, token);
        }
        self.tell(who, Input::Tick);
    }

    /// Tells the work that its term has ended. After a step-down, its grace period waits for a slow start.
    pub(super) fn end_work(&mut self, who: usize, token: u64, reason: Reason) {
        let it = &mut self.instances[who];
        let now = it.local(self.now);
        let Some(work) = it.work.as_mut().filter(|work| work.token == token) else { return };
        work.is_leaving = true;
        work.may_lose_lease |= reason.is_failure()
            || matches!(reason, Reason::Resigned | Reason::Lost)
            || work.hung_since().is_some();
        work.grace_from = match work.starting_until {
            Some(limit) if reason == Reason::SteppedDown => limit.max(now),
            _ => now,
        };
        if work.starting_until.is_none() {
            self.plan_return(who, token);
        }
    }

    fn plan_return(&mut self, who: usize, token: u64) {
        let it = &self.instances[who];
        let grace = nanos(it.settings.timing.grace_period);
        let mut takes = self.chance.reaction(who, it.turns, grace);
        // Some jobs outlast an outage, and the parking after it.
        if self.plan.conditions == Conditions::Outages && it.stopping.is_none() && takes > grace / 2 {
            takes = (4 * takes).min(5 * grace);
        }
        // After the last fault no work hangs.
        if self.now + takes > self.plan.quiet_at {
            takes = takes.min(grace / 2).min(MS);
        }
        self.push(takes, Event::Returned { who, life: it.life, token });
    }

    /// Notes whatever lets the lease go although the work runs. A postponed grace period begins when the start returns,
    /// the instance stops, or it knows that the lease is gone.
    pub(super) fn note_limits(&mut self, who: usize, input: &Input) {
        let it = &mut self.instances[who];
        let now = it.local(self.now);
        let was_restore =
            it.asked.is_some_and(|(request, _)| matches!(request.action, Action::Restore { .. }));
        let is_lost = match input {
            Input::Answer { result: Ok(answer @ (Answer::Held(_) | Answer::Vacant)), .. } => {
                was_restore || !answer.lacks_term_of(&it.id, it.work.map_or(0, |work| work.token))
            }
            _ => false,
        };
        let must_hand_over = matches!(
            input,
            Input::JobFailed { .. } | Input::Answer { result: Ok(Answer::Renewed { resign: true, .. }), .. }
        );
        let Some(work) = it.work.as_mut() else { return };
        // This also counts if the term expires with this input.
        work.may_lose_lease |= must_hand_over;
        if !work.is_leaving {
            return;
        }
        work.may_lose_lease |= is_lost || work.hung_since().is_some();
        if work.starting_until.is_none() || matches!(input, Input::Stop) || is_lost {
            work.grace_from = work.grace_from.min(now);
        }
    }

    /// A job that is known to run holds the lease, unless one of its limits has passed.
    pub(super) fn check_job_keeps_lease(&mut self, who: usize) {
        let it = &self.instances[who];
        let (Some(work), Some(machine)) = (it.work.filter(|work| work.is_leaving), &it.machine) else {
            return;
        };
        let is_limited = it.settings.timing.is_grace_period_set || it.hold() != Some(Hold::LeaderWork);
        let keeps_lease = machine.relies_on_lease();
        if work.overran && is_limited {
            self.checker
                .holds(self.now, !keeps_lease, || format!("instance {who} keeps the lease beyond its limit"));
        } else if !work.may_lose_lease && work.hung_since().is_none() {
            self.checker.holds(self.now, keeps_lease, || {
                format!("instance {who} lets the lease go while its job runs")
            });
        }
    }

    /// Notes an overrun. A clean-up that has panicked is given up now, and the returned input says so.
    pub(super) fn work_overran(&mut self, who: usize, token: u64) -> Option<Input> {
        let it = &mut self.instances[who];
        let now = it.local(self.now);
        // The work may have returned at the same moment.
        let work = it.work.as_mut().filter(|work| work.token == token)?;
        work.overran = true;
        self.checker.holds(self.now, now >= work.grace_from + it.settings.timing.grace_period, || {
            format!("instance {who} cuts the grace period short")
        });
        if work.condition != JobCondition::CleanUpPanicked {
            return None;
        }
        it.work = None;
        Some(Input::CleanUpFailed)
    }

    /// Work that outlives its grace period is reported.
    pub(super) fn check_overrun_is_reported(&mut self, who: usize) {
        let it = &self.instances[who];
        let due_at = match it.work {
            Some(work) if !work.overran && it.machine.is_some() => {
                work.grace_from + it.settings.timing.grace_period
            }
            _ => Instant::NEVER,
        };
        self.checker.holds(self.now, it.local(self.now) < due_at, || {
            format!("instance {who} waits for its work beyond the grace period")
        });
    }
}
