//! Whether a group is out of use, so that `taskrunner forget` may delete its records.

use std::time::Duration;

use crate::base::between;
use crate::base::text::{counted, number, relative, with_prefix_flag};
use crate::monitor::snapshot::{GroupSnapshot, Snapshot};
use crate::runner::diagnosis::action::GroupAction;
use crate::runner::diagnosis::outcomes::Check;
use crate::runner::{Problem, ProblemKind};

/// An instance is in no list while it pauses after a failed term. This is twice the longest pause with the default `wait`.
const FAILURE_PAUSE: Duration = Duration::from_secs(120);

impl Snapshot {
    /// What keeps the groups with this name from being forgotten. Each continues "it has".
    pub(in crate::monitor) fn uses_of(&self, name: &str) -> Vec<String> {
        self.groups.iter().filter(|group| group.name() == name).flat_map(uses).collect()
    }

    /// Offers to forget a group in the advice of one of its own problems, if that would clear it.
    ///
    /// That is never the problem's command: a group that is gone for good looks like one that has crashed or whose deploy has failed.
    pub(super) fn suggest_forgetting(
        &self,
        group: &GroupSnapshot,
        mut problem: Problem,
        check: Check,
    ) -> Problem {
        // A job that is checked on its own says nothing about the rest of its crontab.
        let name: &str =
            group.crontab_name().filter(|_| self.is_job_of_listed_crontab(group)).unwrap_or(group.name());
        // Instances that pause after a failed term are not listed, and the other two have their own remedies.
        let is_leftover = !matches!(
            problem.kind,
            ProblemKind::Failing | ProblemKind::Paused | ProblemKind::LeftoverProcesses
        );
        let is_known = group.status.exists && !group.is_skipped;
        let may_be_live = group.status.awaits_leader(check.handover()) || group.has_machine(check);
        if may_be_live
            || !(is_leftover && is_known && uses(group).is_empty() && self.uses_of(name).is_empty())
        {
            return problem;
        }
        let forget = with_prefix_flag(&GroupAction::Forget.command(name), group.status.lease_prefix());
        // Beside another program, "it" would seem to mean that one.
        let subject = if group.status.has_foreign_holder() {
            "the group's instances are"
        } else if name != group.name() {
            "its whole crontab is"
        } else {
            "it is"
        };
        let checkpoint = if group.status.checkpoint.is_some() { "checkpoint, " } else { "" };
        let offer = format!(
            "If {subject} gone for good, run {forget} to delete its {checkpoint}history, schedules and pauses."
        );
        if problem.command.is_some() {
            // The last sentence introduces that command.
            let at = problem.advice.rfind(". ").map_or(0, |end| end + 2);
            problem.advice.insert_str(at, &format!("{offer} "));
        } else {
            problem.advice += &format!(" {offer}");
        }
        problem
    }
}

fn uses(group: &GroupSnapshot) -> Vec<String> {
    let some = |count: u64, noun| (count > 0).then(|| counted(number(count), noun));
    let members = group.shards.as_ref().map_or(0, |found| found.members.len() as u64);
    let runners = group.queues.values().flatten().map(|queue| queue.stats.instances.into());
    let (now, last_token) = (group.status.now, group.last_term.as_ref().map(|term| term.token));
    let failure = group
        .status
        .last_failure
        .as_ref()
        .filter(|it| Some(it.token) == last_token && between(it.at, now) < FAILURE_PAUSE);
    let mut uses = vec![
        failure.map(|it| {
            format!(
                "a term that failed {} (its instance counts as live for two minutes)",
                relative(it.at, now)
            )
        }),
        group.error.as_ref().map(|error| format!("records that cannot be read ({error})")),
        group
            .status
            .leader_name()
            .filter(|_| !group.status.has_foreign_holder())
            .map(|leader| format!("a leader ({leader})")),
        some(group.status.standbys.len() as u64, "standby"),
        some(runners.fold(members, u64::max), "live instance"),
    ];
    for (name, queue) in &group.queues {
        let found = match queue.as_ref().and_then(|queue| queue.error.as_ref().map_or(Ok(queue), Err)) {
            Ok(queue) => [
                some(queue.unfinished(), "unfinished task"),
                some(queue.stats.dead_letters, "dead letter"),
                some(queue.details.stored_schedules.total, "stored schedule"),
            ],
            Err(error) => [Some(format!("keys that cannot be read ({error})")), None, None],
        };
        uses.extend(found.map(|what| Some(format!("{} in queue {name:?}", what?))));
    }
    uses.into_iter().flatten().collect()
}
