//! What a release waits for: callbacks, a service that is still starting, and the grace period of the work.

use super::super::chance::Chance;
use super::super::instance::{JobCondition, PendingCallbacks};
use super::super::plan::{Conditions, MS, Nanos, nanos};
use super::{Event, World};
use crate::base::Instant;
use crate::election::model::{Answer, Reason};
use crate::election::rules::machine::Input;

/// Callbacks without a guard.
impl<C: Chance> World<'_, C> {
    /// Calls `on_demote`, which usually returns within the safety margin.
    pub(super) fn call_on_demote(&mut self, who: usize) {
        let it = &mut self.instances[who];
        let ended_at = it.local(self.now);
        let Some(callbacks) = &mut it.callbacks else { return };
        let timing = &it.settings.timing;
        callbacks.awaited_until = ended_at + timing.safety_margin.min(timing.grace_period);

        let returned = Event::CallbacksReturned { who, life: it.life, token: callbacks.token };
        let takes = self.chance.reaction(who, it.turns + 1, nanos(timing.safety_margin));
        self.push(takes, returned);
    }

    pub(super) fn callbacks_returned(&mut self, who: usize, life: u64, token: u64) {
        let it = &mut self.instances[who];
        if it.life == life && it.callbacks.is_some_and(|callbacks| callbacks.token == token) {
            it.callbacks = None;
            self.tell(who, Input::Tick);
        }
    }

    /// A release waits one safety margin for the callbacks of its term, and then goes ahead.
    pub(super) fn check_release(&mut self, who: usize, released: u64) {
        let it = &self.instances[who];
        if let Some(PendingCallbacks { token, awaited_until }) = it.callbacks
            && token == released
        {
            self.checker.holds(self.now, it.local(self.now) >= awaited_until, || {
                format!("instance {who} releases before its callbacks have had the safety margin")
            });
        }

        // A win that arrives during a stop is released too, but it has begun no term.
        if self.plan.conditions == Conditions::Calm
            && let Some(demotion) = it.last_demotion
            && demotion.token == released
        {
            // The clock can be slow by a hundredth. Threads and a request in flight add less than 20 ms.
            let margin = nanos(it.settings.timing.safety_margin) / 100 * 102;
            let latest = it.free_at.max(demotion.at + margin) + 20 * MS;
            self.checker.holds(self.now, self.now <= latest, || {
                format!("instance {who} waits for its callbacks beyond the safety margin")
            });
        }
    }
}

/// The grace period.
impl<C: Chance> World<'_, C> {
    /// Makes the instance's leader work a service whose start `takes` this much longer. The start is awaited for one ttl.
    pub(super) fn delay_start(&mut self, who: usize, takes: Nanos) {
        let it = &mut self.instances[who];
        let limit = it.local(self.now) + it.ttl();
        let Some(work) = &mut it.work else { return };
        if it.settings.is_guarded || work.is_leaving {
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
        // After the last fault no work hangs.
        if self.now + takes > self.plan.quiet_at {
            takes = takes.min(grace / 2).min(MS);
        }
        self.push(takes, Event::Returned { who, life: it.life, token });
    }

    /// A postponed grace period begins when the start returns, the instance stops, or it knows that the lease is gone.
    pub(super) fn begin_postponed_grace(&mut self, who: usize, input: &Input) {
        let it = &mut self.instances[who];
        let now = it.local(self.now);
        let has_expired = !it.awaits_answer && it.asked.is_some_and(|(_, at)| now >= at + it.ttl());
        let is_lost = matches!(input, Input::Answer { result: Ok(Answer::Held(_) | Answer::Vacant), .. });
        let Some(work) = it.work.as_mut().filter(|work| work.is_leaving) else { return };
        if work.starting_until.is_none() || matches!(input, Input::Stop) || has_expired || is_lost {
            work.grace_from = work.grace_from.min(now);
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
