//! The problems of the server itself.

use crate::base::text::capitalized;
use crate::checks::Finding;
use crate::election::Reason;
use crate::monitor::snapshot::GroupSnapshot;
use crate::records::{RunOutcome, TermEnd};
use crate::runner::{Problem, ProblemKind};

pub(super) fn problem(finding: &Finding) -> Option<Problem> {
    // A missing permission to read the settings is no fault of the server.
    let advice = finding.advice.as_ref().filter(|_| finding.subject != "info")?;
    let problem = match finding.subject {
        "memory" => Problem::critical(ProblemKind::Server, "Redis is at or near its memory limit"),
        "writes" => Problem::critical(ProblemKind::Server, "Redis cannot write to disk"),
        "min_replicas" => {
            Problem::critical(ProblemKind::Server, "Redis has too few replicas to accept writes")
        }
        "quorum" => Problem::critical(ProblemKind::Server, "A strict group has too few or too many replicas"),
        subject => Problem::warning(ProblemKind::Server, format!("Redis has an unsafe {subject} setting")),
    };
    let advice = capitalized(advice);
    Some(problem.cause(capitalized(&finding.text) + ".").advice(advice + "."))
}

/// Whether the server may be refusing the writes by which instances show that they are alive.
pub(super) fn may_refuse_writes(finding: &Finding) -> bool {
    matches!(finding.subject, "memory" | "writes" | "min_replicas") && finding.advice.is_some()
}

/// Whether a problem's only evidence is that the group's instances have fallen silent without a stop.
pub(super) fn is_silence(group: &GroupSnapshot, problem: &Problem) -> bool {
    let status = &group.status;
    let has_instances =
        status.lease.leader.is_some() || group.shards.as_ref().is_some_and(|found| !found.members.is_empty());
    let was_stopped = group.roster.as_ref().is_some_and(|roster| roster.is_stopped)
        || group.last_term.as_ref().is_some_and(|term| term.end == Some(TermEnd::Released(Reason::Stopped)));
    let is_about_absence = match problem.kind {
        ProblemKind::NoLeader | ProblemKind::UnheldShards | ProblemKind::NoWorkers | ProblemKind::Overdue => {
            true
        }
        ProblemKind::JobFailed => {
            status.last_run.as_ref().is_some_and(|run| run.outcome == RunOutcome::Abandoned)
        }
        _ => false,
    };
    is_about_absence && status.exists && !has_instances && !was_stopped
}

/// Names the server as the cause of such a silence. If it may still accept writes, the other cause stays.
pub(super) fn explain_silence(finding: &Finding, problem: Problem) -> Problem {
    let server =
        format!("{}. So its instances may be alive, and unable to work.", capitalized(&finding.text));
    if finding.subject != "min_replicas" {
        let cause = format!("{} {server}", problem.cause);
        return problem.cause(cause);
    }
    let advice = "Fix the server first. Instances that are alive then go on by themselves.";
    Problem { command: None, ..problem.cause(server).advice(advice) }
}
