//! `taskrunner check`: what endangers a group's lease on its server, and whether the task queue works there.

mod scratch;
mod steps;
mod trial;

use std::mem;
use std::process::ExitCode;

use crate::base::text::counted;
use crate::base::{Instant, escape_controls};
use crate::checks::Finding;
use crate::cli::args::CheckOptions;
use crate::cli::output::{CliError, Format, JsonObject, Layout, print};
use crate::cli::process::EarlyExit;
use crate::monitor::scratch::new_scratch_name;

/// The exit status if there is a problem.
const PROBLEM: u8 = 3;

pub(crate) fn run(options: &CheckOptions) -> Result<ExitCode, CliError> {
    let store = options.server.store()?;
    let start = Instant::now();
    let scratch = new_scratch_name();
    let mut problems = 0;

    // Even without a group, this fails early if the server does not answer or refuses the login.
    let checked = options.group.as_ref().unwrap_or(&scratch);
    let mut found = match options.tasks {
        true => store.check_for_tasks(checked, trial::FIRST_LOOK_LIMIT)?,
        false => store.check(checked)?,
    };
    match &options.group {
        Some(group) => problems += print_lease(group, mem::take(&mut found), options.format)?,
        // Findings about rights name the refused command, which a script's error may not.
        None => found.retain(|finding| {
            finding.is_warning() || (finding.subject == "rights" && finding.advice.is_some())
        }),
    }
    if options.tasks {
        match trial::run(&store, &scratch, start) {
            Ok(tried) => problems += print_trial(&scratch, &[found, tried].concat(), options.format)?,
            Err(EarlyExit::Error(error)) => return Err(error),
            Err(signal) => return Ok(signal.exit()),
        }
    }
    Ok(if problems == 0 { ExitCode::SUCCESS } else { ExitCode::from(PROBLEM) })
}

/// Returns the number of problems.
fn print_lease(group: &str, found: Vec<Finding>, format: Format) -> Result<usize, CliError> {
    let (problems, others): (Vec<_>, Vec<_>) = found.into_iter().partition(|it| it.advice.is_some());
    let lines = match format {
        Format::Json => problems.iter().chain(&others).map(|finding| json(group, finding)).collect(),
        Format::Text => lease_text(group, &problems, &others, Layout::of_stdout()),
    };
    lines.into_iter().try_for_each(print)?;
    Ok(problems.len())
}

/// Returns the number of problems.
fn print_trial(group: &str, found: &[Finding], format: Format) -> Result<usize, CliError> {
    let lines = match format {
        Format::Json => found.iter().map(|finding| json(group, finding)).collect(),
        Format::Text => trial_text(group, found, Layout::of_stdout()),
    };
    lines.into_iter().try_for_each(print)?;
    Ok(found.iter().filter(|finding| finding.advice.is_some()).count())
}

fn json(group: &str, finding: &Finding) -> String {
    JsonObject::new("group", group)
        .field("subject", finding.subject)
        .field("text", finding.text.as_str())
        .field("advice", finding.advice.as_deref())
        .end()
}

/// Many failures have one cause, so the advice comes once, at the end.
fn trial_text(group: &str, found: &[Finding], layout: Layout) -> Vec<String> {
    let mut lines = vec![format!("tried the task queue in scratch group {group}")];
    for finding in found {
        let verdict = match finding.advice {
            None if finding.is_warning() => "note",
            None => "ok",
            Some(_) if finding.text == trial::NOT_TRIED => "-",
            Some(_) => "FAILED",
        };
        lines.extend(layout.paragraph(&format!("  {:<11}  {verdict:<6}  ", finding.subject), &finding.text));
    }

    let mut advice = Vec::from_iter(found.iter().flat_map(|finding| &finding.advice));
    advice.dedup();
    lines.extend(advice.into_iter().flat_map(|advice| layout.paragraph("-> ", advice)));
    lines
}

fn lease_text(group: &str, problems: &[Finding], others: &[Finding], layout: Layout) -> Vec<String> {
    let count =
        if problems.is_empty() { "no problem".to_owned() } else { counted(problems.len(), "problem") };
    let has_only_warnings = problems.is_empty() && others.iter().any(Finding::is_warning);
    let but = if has_only_warnings { ", but see the warning below" } else { "" };
    let mut lines = vec![format!("found {count} for the lease of group {group}{but}")];
    for finding in problems {
        lines.push(format!("  {:<11}  {}", finding.subject, finding.text));
        if let Some(advice) = &finding.advice {
            lines.extend(layout.paragraph(&format!("  {:<11}  -> ", ""), advice));
        }
    }
    if !problems.is_empty() && !others.is_empty() {
        lines.push("also looked at".to_owned());
    }
    lines.extend(others.iter().map(|finding| format!("  {:<11}  {}", finding.subject, finding.text)));
    lines.iter().map(|line| escape_controls(line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_failures_fit_the_terminal_and_share_their_advice() {
        let failure =
            |subject| Finding::problem(subject, "a long cause ".repeat(20), "long advice ".repeat(20));
        let lines = trial_text("scratch", &["plain", "retry"].map(failure), Layout { width: Some(80) });
        assert!(lines.iter().all(|line| line.len() <= 80), "{lines:#?}");
        assert_eq!(lines.iter().filter(|line| line.starts_with("-> ")).count(), 1, "{lines:#?}");
    }
}
