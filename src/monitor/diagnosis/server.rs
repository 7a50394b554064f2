//! The problems of the server itself.

use crate::base::text::capitalized;
use crate::election::{Finding, RunOutcome};
use crate::monitor::snapshot::GroupSnapshot;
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
    let advice = capitalized(advice.replace("(--strict", "(taskrunner run --strict"));
    Some(problem.cause(capitalized(&finding.text) + ".").advice(advice + "."))
}

/// Whether the server may be refusing the writes by which instances show that they are alive.
pub(super) fn refuses_writes(finding: &Finding) -> bool {
    matches!(finding.subject, "memory" | "writes" | "min_replicas") && finding.advice.is_some()
}

/// Names such a server as the cause of a problem whose only evidence is the silence of a group's instances.
pub(super) fn explain_silence(refusal: &Finding, group: &GroupSnapshot, problem: Problem) -> Problem {
    let status = &group.status;
    let is_silence = match problem.kind {
        ProblemKind::NoLeader | ProblemKind::UnheldShards | ProblemKind::NoWorkers | ProblemKind::Overdue => {
            true
        }
        ProblemKind::JobFailed => {
            status.last_run.as_ref().is_some_and(|run| run.outcome == RunOutcome::Abandoned)
        }
        _ => false,
    };
    if !is_silence || status.lease.leader.is_some() {
        return problem;
    }

    let cause = format!("{}. So its instances may be alive, and unable to work.", capitalized(&refusal.text));
    let advice = "Fix the server first. Instances that are alive then go on by themselves.";
    Problem { command: None, ..problem.cause(cause).advice(advice) }
}
