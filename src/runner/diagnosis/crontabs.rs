//! The problems of a crontab's machines and files.

use super::problem::{Problem, ProblemKind};
use super::snapshot::GroupSnapshot;
use crate::election::ShardsInspection;
use crate::jobs::crontab::CrontabRecord;
use crate::records::crontab::MachineState;
use crate::runner::text::instance_name;

pub(super) fn problems(group: &GroupSnapshot, found: &ShardsInspection) -> Vec<Problem> {
    let Some(crontab) = &group.crontab else { return Vec::new() };
    // The entry of a dead machine stays for a while.
    let live = crontab.machines.iter().filter(|machine| found.members.iter().any(|it| it.id == machine.id));
    let failing = live.filter(|machine| machine.state == MachineState::Failing);
    let failing = failing.map(|machine| failing_machine(group, crontab, &machine.id));
    failing.chain(different_files(group)).collect()
}

fn failing_machine(group: &GroupSnapshot, crontab: &CrontabRecord, id: &str) -> Problem {
    let summary = format!("Jobs keep failing on {} in group {}", instance_name(id), group.name());
    let mut problem = Problem::warning(ProblemKind::FailingInstance, summary)
        .cause("The same jobs succeed on other machines, which have taken them over.")
        .advice("Read its log, fix the cause, and restart taskrunner there.");
    // Older releases record no details.
    let Some(failure) = crontab.failures.iter().find(|it| it.machine == id) else { return problem };
    problem.cause += &format!(" The first was {}/{}.", group.name(), failure.job);
    problem.since(failure.since).error(&failure.error)
}

fn different_files(group: &GroupSnapshot) -> Option<Problem> {
    let (since, text) = group.status.disagreement.as_ref()?;
    let summary = format!("The machines of group {} have different crontabs", group.name());
    let advice = "Copy the file to every machine, and reload. If their commands differ on purpose, add --commands-differ.";
    let problem = Problem::warning(ProblemKind::Disagreement, summary).since(*since);
    Some(problem.cause(format!("For over a minute, {text}.")).advice(advice))
}
