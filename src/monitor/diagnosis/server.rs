//! The problems of the server itself.

use crate::base::text::capitalized;
use crate::election::Finding;
use crate::runner::{Problem, ProblemKind};

pub(super) fn problem(finding: &Finding) -> Option<Problem> {
    // A missing permission to read the settings is no fault of the server.
    let advice = finding.advice.as_ref().filter(|_| finding.subject != "info")?;
    let problem = match finding.subject {
        "memory" => Problem::critical(ProblemKind::Server, "Redis is at or near its memory limit"),
        "writes" => Problem::critical(ProblemKind::Server, "Redis cannot write to disk"),
        "quorum" => Problem::critical(ProblemKind::Server, "A strict group has too few or too many replicas"),
        subject => Problem::warning(ProblemKind::Server, format!("Redis has an unsafe {subject} setting")),
    };
    let advice = capitalized(advice.replace("(--strict", "(taskrunner run --strict"));
    Some(problem.cause(capitalized(&finding.text) + ".").advice(advice + "."))
}
