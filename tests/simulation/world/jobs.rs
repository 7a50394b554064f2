//! Jobs that fail, hang or return while their process stays up.

use super::super::chance::Chance;
use super::super::instance::JobCondition;
use super::super::plan::Nanos;
use super::World;
use crate::election::model::Reason;
use crate::election::rules::machine::Input;

impl<C: Chance> World<'_, C> {
    /// Breaks the instance's running job, and each one that starts before `until`.
    pub(super) fn break_jobs(&mut self, who: usize, hangs: bool, until: Nanos) {
        let it = &mut self.instances[who];
        (it.jobs_hang, it.jobs_broken_until) = (hangs, it.jobs_broken_until.max(until));
        self.strike_job(who);
    }

    /// Makes the job fail or hang, if the instance's jobs are broken.
    pub(super) fn strike_job(&mut self, who: usize) {
        let it = &mut self.instances[who];
        let (is_broken, at) = (self.now < it.jobs_broken_until, it.local(self.now));
        let running =
            it.work.as_mut().filter(|work| work.condition == JobCondition::Healthy && !work.is_leaving);
        let Some(work) = running.filter(|_| is_broken) else { return };
        self.checker.figures.broken_jobs += 1;
        if it.jobs_hang {
            work.condition = JobCondition::HungSince(at);
        } else {
            work.condition = JobCondition::Failed;
            let token = work.token;
            self.tell(who, Input::JobFailed { token });
        }
    }

    /// Lets the job return, if the instance's jobs do. Only a heartbeat can notice that of a spawned job.
    pub(super) fn let_job_return(&mut self, who: usize) {
        let it = &mut self.instances[who];
        let (returns, at) = (self.now < it.jobs_return_until && self.now >= it.awake_at, it.local(self.now));
        let running =
            it.work.as_mut().filter(|work| work.condition == JobCondition::Healthy && !work.is_leaving);
        let Some(work) = running.filter(|_| returns) else { return };
        let token = work.token;
        if !it.settings.ends_in_callback {
            (it.work, it.free_at, it.jobless_term) = (None, self.now, Some(token));
            self.tell(who, Input::WorkReturned { token });
        } else if it.settings.timing.max_silence.is_some() {
            work.condition = JobCondition::IdleSince(at);
            it.jobless_term = Some(token);
        }
    }

    /// A job that has returned has not failed.
    pub(super) fn check_return_is_no_failure(&mut self, who: usize, token: u64, reason: Reason) {
        let has_returned = self.instances[who].jobless_term == Some(token);
        self.checker.holds(self.now, !has_returned || reason != Reason::Silent, || {
            format!("instance {who} takes the return of its job for a hang")
        });
    }

    /// Lets a hung job continue. A failed one stays dead.
    pub(super) fn repair_jobs(&mut self, who: usize) {
        let it = &mut self.instances[who];
        let hung = it.work.as_mut().filter(|work| work.hung_since().is_some());
        let Some(work) = hung.filter(|_| self.now >= it.jobs_broken_until) else { return };
        work.condition = JobCondition::Healthy;
        if work.is_leaving {
            let (life, token) = (it.life, work.token);
            self.returned(who, life, token);
        }
    }

    /// Promise 9: whoever leads in the end does the job.
    pub(super) fn check_job_runs(&mut self) {
        for (who, it) in self.instances.iter().enumerate().filter(|(_, it)| it.is_leader(self.now)) {
            let condition = it.work.map_or(JobCondition::Healthy, |work| work.condition);
            self.checker.holds(self.now, condition == JobCondition::Healthy, || {
                format!("nobody does the job: instance {who} leads, and its job is {condition:?}")
            });
            self.checker.holds(self.now, it.jobless_term != it.proof.map(|proof| proof.token), || {
                format!("nobody does the job: instance {who} leads, and its work has returned")
            });
        }
    }
}
