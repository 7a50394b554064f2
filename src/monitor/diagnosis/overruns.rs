//! A job that has outlasted its term and its grace period, and still holds the lease.

use std::collections::BTreeMap;
use std::time::SystemTime;

use crate::base::text::excerpt;
use crate::election::{ShardsInspection, instance_name};
use crate::monitor::snapshot::GroupSnapshot;
use crate::runner::diagnosis::outcomes::Check;
use crate::runner::{Problem, ProblemKind};

pub(super) fn of_election(group: &GroupSnapshot, check: Check) -> Option<Problem> {
    let since = group.status.overrun_since?;
    let holder = group.status.lease.leader.as_ref()?;
    Some(problem(&format!("group {}", group.name()), &holder.id, since, check))
}

/// One problem for each instance.
pub(super) fn of_shards(group: &GroupSnapshot, found: &ShardsInspection, check: Check) -> Vec<Problem> {
    let mut by_holder: BTreeMap<&str, (Vec<&str>, SystemTime)> = BTreeMap::new();
    for (name, since) in &group.overrun_shards {
        let shard = found.shards.iter().find(|shard| shard.name == *name);
        let Some(holder) = shard.and_then(|shard| shard.leader.as_ref()) else { continue };
        let (names, earliest) = by_holder.entry(&holder.id).or_insert((Vec::new(), *since));
        names.push(name);
        *earliest = (*earliest).min(*since);
    }

    let describe = |(holder, (names, since)): (&str, (Vec<&str>, SystemTime))| {
        let work = format!("{} in group {}", excerpt(&names.join(", "), 100), group.name());
        problem(&work, holder, since, check)
    };
    by_holder.into_iter().map(describe).collect()
}

/// It may be one long step, so it is only a warning at first.
fn problem(work: &str, holder: &str, since: SystemTime, check: Check) -> Problem {
    let instance = instance_name(holder);
    let summary = format!("The job of {work} has not stopped on {instance}");
    let problem = if check.age(since) > check.stuck_after {
        Problem::critical(ProblemKind::Hung, summary)
    } else {
        Problem::warning(ProblemKind::Hung, summary)
    };
    problem
        .since(since)
        .cause("Its term and its grace period are over. It keeps the lease until it returns, so nobody can take over.")
        .advice(format!("If it hangs, restart {instance}. Its log says what is still running."))
}
