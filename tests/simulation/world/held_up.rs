//! A callback that is stuck. If it only notifies, the instance yields only once that holds up the work of a later term.

use std::time::Duration;

use super::super::bugs::Bug;
use super::super::chance::Chance;
use super::{Event, World};
use crate::base::Instant;
use crate::election::model::{Answer, JobAnswer, JobScript};
use crate::election::rules::held_up::{Replacement, gives_up_at};
use crate::election::rules::machine::Input;

impl<C: Chance> World<'_, C> {
    pub(super) fn callback_sticks(&mut self, who: usize) {
        let it = &mut self.instances[who];
        let only_notifies = it.settings.works && !it.settings.is_guarded && !it.settings.has_callbacks;
        if only_notifies {
            it.has_stuck_notification = true;
            // It is the `on_demote` of this step-down.
            self.tell(who, Input::StepDown { pause: Duration::ZERO });
        } else {
            self.tell_in_order(who, Input::SetBlocked(true));
        }
    }

    /// Makes the work of a new term wait if a notification is stuck.
    pub(super) fn hold_up_work(&mut self, who: usize) {
        let it = &mut self.instances[who];
        let now = it.local(self.now);
        let Some(work) = it.work.as_mut().filter(|_| it.has_stuck_notification) else { return };
        work.held_up_since = Some(now);

        let check = Event::WorkHeldUp { who, life: it.life, token: work.token };
        let due_at = match self.plan.bug {
            Some(Bug::HeldUpWorkKeepsTerm) => return,
            Some(Bug::SlowNotificationCostsTerm) => self.now,
            _ => it.real(gives_up_at(now, Replacement::Listed, &it.settings.timing)),
        };
        self.push_at(due_at, check);
    }

    /// Gives the term up as the driver does, if its work still waits and there is a standby. Without one, the wait begins again.
    pub(super) fn yield_held_up_term(&mut self, who: usize, token: u64) {
        let it = &self.instances[who];
        let is_same_term = it.work.is_some_and(|work| work.token == token);
        let Some(limit) = self.promised_end_of_wait(who).filter(|_| is_same_term) else { return };
        self.checker.holds(self.now, it.local(self.now) >= limit, || {
            format!("instance {who} gives up a term for a notification that is only slow")
        });
        if !matches!(
            self.ask_store(who, JobScript::CountStandbys),
            Some(Answer::Job(JobAnswer::Standbys(1..)))
        ) {
            return self.hold_up_work(who);
        }
        self.turn(who, Input::SetBlocked(true));
        self.turn(who, Input::StepDownFailed { pause: Duration::ZERO });
    }

    /// Promise 9: by now the instance has given up a term whose work has waited too long, unless its driver could not run.
    pub(super) fn stuck_callback_returns(&mut self, who: usize) {
        let it = &self.instances[who];
        if let Some(limit) = self.promised_end_of_wait(who) {
            let due_at = it.real(limit).max(it.awake_at).max(it.driver_at);
            self.checker.holds(self.now, self.now <= due_at, || {
                format!("nobody does the job: instance {who} leads, and its work cannot start")
            });
        }

        let it = &mut self.instances[who];
        it.has_stuck_notification = false;
        if let Some(work) = &mut it.work {
            work.held_up_since = None;
        }
        self.tell_in_order(who, Input::SetBlocked(false));
    }

    /// If the present term's work is held up, until when the guide lets it wait: for the grace period, and at least 5 s.
    fn promised_end_of_wait(&self, who: usize) -> Option<Instant> {
        let it = &self.instances[who];
        let since = it.work.filter(|work| !work.is_leaving)?.held_up_since?;
        Some(since + it.settings.timing.grace_period.max(Duration::from_secs(5)))
    }
}
