//! What an outage may cost, in the worlds where nothing else goes wrong: a short one ends no term, a long one starts no
//! second run, and the job is soon done again. `checkpoints` judges what it may lose.

use super::super::chance::Chance;
use super::super::plan::{Conditions, Fault, FaultKind, MS, Nanos, millis, nanos};
use super::World;
use crate::election::model::Reason;

/// A standby that hangs in its first attempt cannot tell a stall that outlasts the lease by less from a crash of its holder.
const SHORTEST_NOTICED_STALL: Nanos = 250 * MS;

impl<C: Chance> World<'_, C> {
    /// The last outage that has begun. `None` in other conditions.
    fn last_outage(&self) -> Option<&Fault> {
        let faults = self.plan.faults.iter().filter(|_| self.plan.conditions == Conditions::Outages);
        faults.rev().find(|fault| fault.at <= self.now && !matches!(fault.kind, FaultKind::Stop(_)))
    }

    /// An outage that is well within a call limit ends no term.
    pub(super) fn check_term_outlasts_outage(&mut self, who: usize, reason: Reason) {
        let Some(outage) = self.last_outage() else { return };
        let is_short = outage.lasts < nanos(self.instances[who].settings.timing.call_limit) / 4 * 3;
        self.checker.holds(self.now, reason == Reason::Stopped || !is_short, || {
            format!("instance {who} loses its term in a short outage: {reason}")
        });
    }

    /// A term begins only after the job that an outage has cut off.
    pub(super) fn check_no_second_run(&mut self) {
        let Some(outage) = self.last_outage() else { return };
        let shortly_after_expiry = self.checker.expired_at..self.checker.expired_at + SHORTEST_NOTICED_STALL;
        let is_unnoticed =
            outage.kind == FaultKind::Freeze && shortly_after_expiry.contains(&(outage.at + outage.lasts));
        // The job of an earlier term has lost its lease already.
        let Some(token) = self.running_jobs().find(|token| *token == self.checker.last_term) else { return };
        self.checker.holds(self.now, is_unnoticed, || {
            format!("a second run begins beside that of token {token}, which could have kept its lease")
        });
    }

    /// The tokens of the jobs that run. A process that has stopped or is stopping has given up on its job.
    fn running_jobs(&self) -> impl Iterator<Item = u64> {
        let live = self.instances.iter().filter(|it| it.machine.is_some() && it.stopping.is_none());
        live.filter_map(|it| Some(it.work.as_ref()?.token))
    }

    /// A term begins at once after a leader that has outlived the last outage, and otherwise after the parking.
    pub(super) fn check_time_without_job(&mut self, who: usize) {
        let Some(outage) = self.last_outage().filter(|_| self.running_jobs().count() == 0) else { return };
        let back_at = outage.at + outage.lasts;
        let last_job_end = self.instances.iter().map(|it| it.free_at).max().unwrap_or(0);
        let gap = self.now.saturating_sub(back_at.max(last_job_end));

        let timing = &self.instances[who].settings.timing;
        let demotions = self.instances.iter().filter_map(|it| it.last_demotion);
        // By then a renewal has come, whatever the outage was.
        let has_renewed_at = back_at + nanos(timing.ttl) / 5 * 3;
        let is_handover = demotions.max_by_key(|demotion| demotion.at).is_some_and(|demotion| {
            let has_released = self.instances.iter().all(|it| !it.leaves_lease);
            demotion.reason == Reason::Stopped && demotion.at > has_renewed_at && has_released
        });
        let bound = if is_handover { 0 } else { nanos(timing.ttl + timing.wait) / 100 * 101 };
        self.checker.holds(self.now, gap <= bound + 50 * MS, || {
            format!("nobody has done the job for {:.3} ms although Redis works", millis(gap))
        });
    }
}
