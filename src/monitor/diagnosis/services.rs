//! A command without a schedule that never stays up, whatever ends it.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::between;
use crate::election::{Reason, UNSTABLE_TERMS, instance_name};
use crate::monitor::snapshot::GroupSnapshot;
use crate::records::{RunOutcome, RunRecord, are_agents};
use crate::runner::diagnosis::action::GroupAction;
use crate::runner::diagnosis::outcomes::{Check, LONG_STREAK};
use crate::runner::{Problem, ProblemKind};

/// A run that lasts this long has stayed up.
const SHORT_RUN: Duration = Duration::from_secs(60);

/// A command's terms say nothing, since one that cron starts has a short one for each run. So its runs are counted instead.
pub(super) fn restarting(group: &GroupSnapshot, check: Check) -> Option<Problem> {
    let early = early_ends(&group.runs, check);
    let (latest, first) = (early.first()?, early.last()?);
    // A deploy stops each machine once: the standbys, the leader, and one that is restarting.
    let machines = BTreeSet::from_iter(early.iter().map(|run| instance_name(&run.instance)));
    let deploy = machines.len().min(group.status.standbys.len() + 2);
    if early.len() < UNSTABLE_TERMS || early.len() <= deploy || check.age(latest.started_at) > LONG_STREAK {
        return None;
    }

    let summary = format!("The command of group {} does not stay up", group.name());
    let cause = format!("At least {} runs in a row ended within a minute.", early.len());
    let remedy = if latest.outcome == RunOutcome::Succeeded {
        "If it starts a daemon, keep that in the foreground."
    } else {
        "Look for what stops it, such as a watchdog or the command itself."
    };
    let problem = Problem::warning(ProblemKind::Failing, summary).since(first.started_at).cause(cause);
    let advice = format!("{remedy} A run that lasts clears this. See its last runs:");
    Some(problem.error(&latest.detail).advice(advice).command(GroupAction::ShowHistory.command(group.name())))
}

/// The latest runs that have each ended early, the newest first. The one in progress does not count, unless it has lasted.
fn early_ends(runs: &[RunRecord], check: Check) -> Vec<&RunRecord> {
    let (mut early, mut next_start) = (Vec::new(), check.now);
    for run in runs {
        let lasted = between(run.started_at, run.ended_at.unwrap_or(next_start));
        if run.due.is_some() || lasted >= SHORT_RUN || has_ended_well(run, runs) {
            break;
        }
        early.extend((run.outcome != RunOutcome::Running).then_some(run));
        next_start = run.started_at;
    }
    early
}

/// Whether a run has succeeded, or an operator or the command has ended it on purpose.
fn has_ended_well(run: &RunRecord, all: &[RunRecord]) -> bool {
    // Only `--restart` has several runs in a term. There, what a run leaves behind was probably the service.
    let is_restarted = || all.iter().any(|other| other.token == run.token && other.number != run.number);
    let leftovers =
        run.detail.split_once(RunRecord::LEFTOVERS).map(|(_, names)| names.trim_start_matches(": "));
    let is_daemon = leftovers.is_some_and(|names| !are_agents(names)) && is_restarted();
    let is_asked_for = |reason: Reason| run.detail.contains(&format!("({reason})"));
    run.outcome == RunOutcome::Succeeded && !is_daemon
        || run.detail.starts_with(RunRecord::ABORTED)
        || is_asked_for(Reason::Resigned)
        || is_asked_for(Reason::SteppedDown)
}
