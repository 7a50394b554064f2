//! The problems of a sharded group.

use super::problem::{Problem, ProblemKind};
use super::snapshot::{GroupSnapshot, HANDOVER};
use crate::election::ShardsInspection;
use crate::runner::text::{counted, excerpt, instance_name};

pub(super) fn problems(group: &GroupSnapshot, found: &ShardsInspection) -> Vec<Problem> {
    let failing = found.members.iter().filter(|member| member.is_failing).map(|member| {
        let summary =
            format!("Work keeps failing on {} in group {}", instance_name(&member.id), group.name());
        Problem::warning(ProblemKind::FailingInstance, summary)
            .cause("The same shards run on other instances, so this one is offered them ever more rarely.")
            .advice("Read its log, and fix or stop it.")
    });
    unheld(group, found).into_iter().chain(failing).collect()
}

fn unheld(group: &GroupSnapshot, found: &ShardsInspection) -> Option<Problem> {
    let (name, since) = (group.name(), group.unheld_since?);
    let free =
        Vec::from_iter(found.shards.iter().filter(|it| it.leader.is_none()).map(|it| it.name.as_str()));
    let (summary, cause) = match found.members.len() {
        0 => (format!("Group {name} has no instances"), "Nobody is working on its shards.".to_owned()),
        _ if group.status.now.duration_since(since).ok()? < HANDOVER => return None,
        _ if free.is_empty() => (
            format!("Group {name} has no candidates"),
            "All of its instances are drained or only route requests.".to_owned(),
        ),
        members => (
            format!(
                "Group {name} has no holder for {} of {}",
                free.len(),
                counted(found.shards.len(), "shard")
            ),
            format!(
                "It has {}, and nobody is working on {}.",
                counted(members, "instance"),
                excerpt(&free.join(", "), 100)
            ),
        ),
    };
    let advice = "Start another instance that knows these shards, or raise max_per_instance.";
    Some(Problem::critical(ProblemKind::UnheldShards, summary).since(since).cause(cause).advice(advice))
}
