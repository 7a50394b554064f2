//! A fence that keeps rejecting the present leader. One rejection heals, since the next term gets a larger token.

use crate::base::between;
use crate::base::text::{counted, excerpt, number, relative};
use crate::election::UNSTABLE_TERMS;
use crate::monitor::snapshot::GroupSnapshot;
use crate::records::FailedTerms;
use crate::runner::diagnosis::action::GroupAction;
use crate::runner::diagnosis::outcomes::{Check, MANY_FAILURES};
use crate::runner::model::commonest_error;
use crate::runner::{Problem, ProblemKind, Severity};

const REMEDY: &str =
    "Give each group or shard its own row or key in the fence, and store only its tokens there.";

/// The problem of a group's leader work. If one is `known` already, the rejections are added to it.
pub(super) fn with_rejections(
    group: &GroupSnapshot,
    known: Option<Problem>,
    check: Check,
) -> Option<Problem> {
    let rejected = group.status.rejected_terms.as_ref();
    let Some(terms) = rejected.filter(|terms| keeps_rejecting(terms, check)) else { return known };
    let summary = format!("A fence keeps rejecting the leader of group {}", group.name());
    let mut problem = describe(ProblemKind::Failing, summary, terms, check);
    // A rejected run is repeated in the next term, where it may succeed.
    if group.status.last_success >= Some(terms.first) {
        problem.severity = Severity::Warning;
    }

    Some(match known {
        Some(known) => Problem {
            severity: known.severity.max(problem.severity),
            cause: format!("{} {}", known.cause, problem.cause),
            advice: format!("{REMEDY} {}", known.advice),
            ..known
        },
        None => problem
            .advice(format!("{REMEDY} A term that lasts clears this. See who has led:"))
            .command(GroupAction::ShowHistory.command(group.name())),
    })
}

/// One problem for all such shards, with the figures of the one that was rejected most often.
pub(super) fn rejected_shards(group: &GroupSnapshot, check: Check) -> Option<Problem> {
    let rejected = group.rejected_shards.iter().filter(|(_, terms)| keeps_rejecting(terms, check));
    let (_, worst) = rejected.clone().max_by_key(|(_, terms)| terms.count)?;
    let names = Vec::from_iter(rejected.map(|(name, _)| name.as_str()));
    let summary = format!(
        "A fence keeps rejecting {} of group {}: {}",
        counted(names.len(), "shard"),
        group.name(),
        excerpt(&names.join(", "), 100)
    );
    let problem = describe(ProblemKind::FailingShards, summary, worst, check);
    Some(problem.advice(format!("{REMEDY} A term that lasts clears this.")))
}

/// Whether there were more rejections than a failover explains, and they have not stopped.
fn keeps_rejecting(terms: &FailedTerms, check: Check) -> bool {
    if terms.count < UNSTABLE_TERMS as u64 {
        return false;
    }
    let usual_gap = between(terms.first, terms.last) / u32::try_from(terms.count - 1).unwrap_or(u32::MAX);
    check.age(terms.last) <= check.stuck_after.max(2 * usual_gap)
}

fn describe(kind: ProblemKind, summary: String, terms: &FailedTerms, check: Check) -> Problem {
    let problem = if terms.count >= MANY_FAILURES {
        Problem::critical(kind, summary)
    } else {
        Problem::warning(kind, summary)
    };
    let cause = format!(
        "A fence has rejected {} terms, most recently {}.",
        number(terms.count),
        relative(terms.last, check.now)
    );
    problem.since(terms.first).cause(cause).error(&commonest_error(&terms.errors))
}
