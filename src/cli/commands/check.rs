//! `taskrunner check`: what endangers a group's lease on its server.

use crate::base::escape_controls;
use crate::base::text::counted;
use crate::cli::args::ReportOptions;
use crate::cli::output::{CliError, Format, JsonObject, print};
use crate::election::Finding;

/// The exit status if there is a problem.
const PROBLEM: u8 = 3;

pub(crate) fn run(options: &ReportOptions) -> Result<(), CliError> {
    let group = options.target.group.as_str();
    let found = options.target.store()?.check(group)?;
    let (problems, others): (Vec<_>, Vec<_>) = found.into_iter().partition(|it| it.advice.is_some());
    let lines = match options.format {
        Format::Json => problems.iter().chain(&others).map(|finding| json(group, finding)).collect(),
        Format::Text => text(group, &problems, &others),
    };
    lines.into_iter().try_for_each(print)?;
    if problems.is_empty() { Ok(()) } else { Err(CliError::Status(PROBLEM)) }
}

fn json(group: &str, finding: &Finding) -> String {
    JsonObject::new("group", group)
        .field("subject", finding.subject)
        .field("text", finding.text.as_str())
        .field("advice", finding.advice.as_deref())
        .end()
}

fn text(group: &str, problems: &[Finding], others: &[Finding]) -> Vec<String> {
    let count =
        if problems.is_empty() { "no problem".to_owned() } else { counted(problems.len(), "problem") };
    let mut lines = vec![format!("found {count} for the lease of group {group}")];
    for finding in problems {
        lines.push(format!("  {:<11}  {}", finding.subject, finding.text));
        lines.extend(finding.advice.iter().map(|advice| format!("  {:<11}  -> {advice}", "")));
    }
    if !problems.is_empty() && !others.is_empty() {
        lines.push("also looked at".to_owned());
    }
    lines.extend(others.iter().map(|finding| format!("  {:<11}  {}", finding.subject, finding.text)));
    lines.iter().map(|line| escape_controls(line)).collect()
}
