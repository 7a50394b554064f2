//! The problems of a crontab's machines and files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::text::{counted, excerpt};
use crate::election::{ShardsInspection, instance_name};
use crate::jobs::crontab::{CrontabRecord, JobMismatch};
use crate::monitor::snapshot::GroupSnapshot;
use crate::records::RunOutcome;
use crate::records::crontab::{CatalogEntry, CrontabMachine, MachineState, Refusal};
use crate::runner::diagnosis::outcomes::Check;
use crate::runner::{Problem, ProblemKind};

/// A crontab may be emptied or rolled back on purpose, so those warnings end by themselves.
const WARNING_LASTS: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) fn problems(
    group: &GroupSnapshot,
    found: &ShardsInspection,
    all: &[GroupSnapshot],
    check: Check,
) -> Vec<Problem> {
    let Some(crontab) = &group.crontab else { return Vec::new() };
    // The entry of a dead machine stays for a while.
    let live = crontab.machines.iter().filter(|machine| found.members.iter().any(|it| it.id == machine.id));
    let holders = BTreeMap::from_iter(found.shards.iter().map(|it| (&*it.name, it.leader.as_ref())));
    let names = BTreeSet::from_iter(holders.keys().copied());
    let mismatch = JobMismatch::between(crontab.catalog.as_deref().unwrap_or_default(), &names);
    let mut problems = Vec::new();
    for machine in live.clone() {
        if machine.state == MachineState::Failing {
            problems.push(failing_machine(group, crontab, &machine.id));
        }
        let refusal = crontab.refusals.iter().find(|it| it.machine == machine.id);
        if let Some(refusal) = refusal.filter(|_| machine.state != MachineState::Stopping) {
            problems.push(refused_file(group, refusal));
        }
        // Any other machine is only finishing a run, or has jobs of its own.
        if machine.state != MachineState::Stopping && crontab.is_stale(&machine.file) {
            let is_held =
                |job: &&CatalogEntry| holders[&*job.line.name].is_some_and(|it| it.id == machine.id);
            let held = Vec::from_iter(mismatch.removed.iter().copied().filter(is_held));
            problems.extend(stale_machine(group, machine, &held, all, check));
        }
    }
    // A file that nobody has replaced is about to become the newest.
    let is_rollback = crontab.is_newest_withdrawn() && live.clone().any(|it| !crontab.is_stale(&it.file));
    // A release that keeps no catalog has no entry either.
    let outdated = live.filter(|machine| !crontab.is_newest(&machine.file)).count();
    if outdated > 0 && outdated == found.members.len() && !is_rollback {
        problems.extend(missing_jobs(group, crontab, &mismatch.missing, check));
    }
    let emptied = if names.is_empty() { emptied(group, crontab, check) } else { None };
    problems.extend(emptied.or_else(|| rolled_back(group, crontab, &mismatch.removed, check)));
    problems.extend(different_files(group));
    problems
}

fn stale_machine(
    group: &GroupSnapshot,
    machine: &CrontabMachine,
    removed: &[&CatalogEntry],
    all: &[GroupSnapshot],
    check: Check,
) -> Option<Problem> {
    let removed_at = removed.iter().filter_map(|job| job.removed_at).min()?;
    // The deploy may not have reached it yet.
    let awaits_reload = machine.loaded_at < removed_at;
    if awaits_reload && check.age(removed_at) < check.stuck_after {
        return None;
    }
    let has_run = removed.iter().any(|job| has_run_since_removal(group, job, all));
    let name = instance_name(&machine.id);
    let summary =
        format!("Group {} still runs {} on {name}", group.name(), counted(removed.len(), "removed job"));
    Some(
        Problem::warning(ProblemKind::Disagreement, summary)
            .critical_if(has_run || !awaits_reload)
            .since(removed_at.max(machine.loaded_at))
            .cause(format!("The crontab on {name} is stale: the newest one no longer has {}.", names(removed)))
            .advice(format!("Copy the newest file to {name}, and reload. To roll back, reload the old file on every machine.")),
    )
}

fn has_run_since_removal(group: &GroupSnapshot, job: &CatalogEntry, all: &[GroupSnapshot]) -> bool {
    let name = format!("{}/{}", group.name(), job.line.name);
    let mut runs = all.iter().filter(|other| other.name() == name).flat_map(|other| &other.status.last_run);
    runs.any(|run| run.outcome != RunOutcome::Skipped && Some(run.started_at) > job.removed_at)
}

fn missing_jobs(
    group: &GroupSnapshot,
    crontab: &CrontabRecord,
    missing: &[&CatalogEntry],
    check: Check,
) -> Option<Problem> {
    let seen_at = crontab.machines.iter().filter(|it| crontab.is_newest(&it.file)).map(|it| it.seen_at).max();
    let may_return =
        seen_at.max(group.status.outage.ended_at).is_some_and(|at| check.age(at) < check.handover());
    if missing.is_empty() || may_return {
        return None;
    }
    let summary = format!("Group {} has no machine for {}", group.name(), counted(missing.len(), "job"));
    Some(
        Problem::critical(ProblemKind::UnheldShards, summary)
            .cause(format!(
                "The machines with the newest crontab are gone, and the others lack {}.",
                names(missing)
            ))
            .advice("Copy that file to the others, and reload. To remove those jobs instead, reload without copying."),
    )
}

fn emptied(group: &GroupSnapshot, crontab: &CrontabRecord, check: Check) -> Option<Problem> {
    let catalog = crontab.catalog.as_ref().filter(|all| all.iter().all(|job| job.removed_at.is_some()))?;
    let since =
        catalog.iter().filter_map(|job| job.removed_at).max().filter(|at| check.age(*at) < WARNING_LASTS)?;
    let last = Vec::from_iter(catalog.iter().filter(|job| job.removed_at == Some(since)));
    let summary = format!("The crontab of group {} was emptied", group.name());
    Some(
        Problem::warning(ProblemKind::UnheldShards, summary)
            .since(since)
            .cause(format!("These jobs no longer run, and their problems are not reported: {}.", names(&last)))
            .advice("If that was an accident, restore the file and reload. Otherwise this warning ends after a day."),
    )
}

/// `loaded` are the removed jobs that a machine still has.
fn rolled_back(
    group: &GroupSnapshot,
    crontab: &CrontabRecord,
    loaded: &[&CatalogEntry],
    check: Check,
) -> Option<Problem> {
    let is_recent = |job: &&CatalogEntry| job.removed_at.is_some_and(|at| check.age(at) < WARNING_LASTS);
    let mut missing =
        Vec::from_iter(crontab.catalog.iter().flatten().filter(|job| job.is_missing).filter(is_recent));
    missing.retain(|job| loaded.iter().all(|other| other.job != job.job));
    let since = missing.iter().filter_map(|job| job.removed_at).min()?;

    let summary = format!(
        "Group {} has no machine for {} since a rollback",
        group.name(),
        counted(missing.len(), "job")
    );
    Some(
        Problem::warning(ProblemKind::UnheldShards, summary)
            .since(since)
            .cause(format!(
                "The machines with a newer crontab died, and one started with an older file, which lacks {}.",
                names(&missing)
            ))
            .advice("If those jobs should run, copy the newer file to every machine, and reload. Otherwise this warning ends after a day."),
    )
}

fn names(jobs: &[&CatalogEntry]) -> String {
    excerpt(&Vec::from_iter(jobs.iter().map(|job| format!("{:?}", job.line.name))).join(", "), 100)
}

fn failing_machine(group: &GroupSnapshot, crontab: &CrontabRecord, id: &str) -> Problem {
    let summary = format!("Jobs keep failing on {} in group {}", instance_name(id), group.name());
    let mut problem = Problem::warning(ProblemKind::FailingInstance, summary)
        .cause("The same jobs succeed on other machines, which have taken them over.")
        .advice("Read its log, fix the cause, and restart taskrunner there.");
    // Older formats have no details.
    let Some(failure) = crontab.failures.iter().find(|it| it.machine == id) else { return problem };
    problem.cause += &format!(" The first was {}/{}.", group.name(), failure.job);
    problem.since(failure.since).error(&failure.error)
}

fn refused_file(group: &GroupSnapshot, refusal: &Refusal) -> Problem {
    let name = instance_name(&refusal.machine);
    let summary = format!("The edited crontab of group {} was not loaded on {name}", group.name());
    Problem::warning(ProblemKind::Disagreement, summary)
        .since(refusal.since)
        .cause("The jobs of the previous file go on.")
        .error(&refusal.error)
        .advice(format!("Correct the file on {name}, and save it."))
}

fn different_files(group: &GroupSnapshot) -> Option<Problem> {
    let (since, text) = group.status.disagreement.as_ref()?;
    let summary = format!("The machines of group {} have different crontabs", group.name());
    let advice = "Copy the newest file to every machine, and reload. If their commands differ on purpose, add `--commands-differ`.";
    let problem = Problem::warning(ProblemKind::Disagreement, summary).since(*since);
    Some(problem.cause(format!("For over a minute, {text}.")).advice(advice))
}
