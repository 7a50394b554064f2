//! Refuses a valid crontab whose jobs would not run when and where they do under cron, or whose failures would be hidden.
//!
//! Each message gives the line to add, and the line that changes nothing. None quotes a command.

use std::{env, io};

use super::crontab::{CronJob, Crontab, DIRECTORY};
use super::lint::USE_BASH;
use super::shell::{ShellProbe, is_known_shell};
use super::syntax::{ends_in_background, leading_cd, split_comment};
use crate::cli::args::CronOptions;
use crate::cli::args::local_zone::LocalZone;
use crate::cli::output::{CliError, report, usage};
use crate::cli::process::{Reaper, is_program};
use crate::cli::start_directory::is_working_directory;

/// Prints every reason to refuse the file, except the last, which is the error.
///
/// `missing_directory` is the result of [`missing_directory`] at the start, since a deploy may move the home directory.
pub(super) fn check(
    crontab: &Crontab,
    options: &CronOptions,
    missing_directory: Option<&str>,
    reaper: &Reaper,
) -> Result<(), CliError> {
    let jobs = || crontab.jobs.iter();
    let mut refusals = Vec::new();

    if options.zone.is_none() {
        let local_zone = LocalZone::find();
        refusals.extend(jobs().filter(|job| job.variable("CRON_TZ").is_none()).find_map(|job| {
            let reason = local_zone.missing_zone(&job.timetable.schedule, "CRON_TZ=")?;
            Some((job.line, reason + "; that line goes above the jobs"))
        }));
    }
    if let Some(job) = jobs().find(|job| !job.names_directory() && !enters_own_directory(job)) {
        refusals.extend(missing_directory.map(|reason| (job.line, reason.to_owned())));
    }
    let mut probe = None;
    for job in jobs() {
        match hidden_status(job, &mut probe, reaper) {
            Ok(reason) => refusals.extend(reason.map(|reason| (job.line, reason))),
            // Each further question would hold up the jobs just as long.
            Err(error) => {
                refusals.push((
                    job.line,
                    format!("cannot ask the shell how it reads &>: {error}; write >FILE 2>&1"),
                ));
                break;
            }
        }
    }

    let describe = |(line, reason): &(usize, String)| format!("{}:{line}: {reason}", options.file.display());
    let Some((last, others)) = refusals.split_last() else { return Ok(()) };
    for refusal in others {
        report(&describe(refusal));
    }
    Err(usage(describe(last)))
}

/// Why a job needs a directory, unless this process is in the home directory, where cron starts its jobs.
pub(super) fn missing_directory() -> Option<String> {
    let home = match env::home_dir().filter(|home| home.is_dir()) {
        Some(home) if is_working_directory(&home) => return None,
        Some(home) => home.display().to_string(),
        None => "DIRECTORY".to_owned(),
    };
    Some(format!(
        "no directory is named, and taskrunner was not started in the home directory, where cron runs its jobs; add \
         HOME={home} above the jobs to run them there, or {DIRECTORY}=. to keep them where taskrunner starts"
    ))
}

/// Whether nothing in the job's line depends on the directory in which it starts.
fn enters_own_directory(job: &CronJob) -> bool {
    let Some(cd) = leading_cd(&job.command) else { return false };
    // The shell would run a substitution in our directory, or not expand what this function does.
    let is_quoted = cd.target.starts_with(['"', '\'']);
    let is_uncertain = cd.target.contains("$(")
        || cd.target.contains(['`', '\\'])
        || cd.target.contains('\'') && cd.target.contains('$')
        || is_quoted && cd.target.contains('~');
    if is_uncertain || !cd.guards_rest {
        return false;
    }

    let target = cd.target.replace(['"', '\'', '{', '}'], "");
    let start = target.split('/').next().unwrap_or_default();
    let variable = if start == "~" { Some("HOME") } else { start.strip_prefix('$') };
    match variable {
        // Of our own variables, cron would set only this one alike.
        Some("HOME") if job.variable("HOME").is_none() => {
            env::var("HOME").is_ok_and(|home| home.starts_with('/'))
        }
        Some(name) => job.variable(name).is_some_and(|value| value.starts_with('/')),
        None => target.starts_with('/'),
    }
}

/// Why this job's failures would count as successes. The probe is started only if a line needs it.
fn hidden_status<'a>(
    job: &CronJob,
    probe: &mut Option<ShellProbe<'a>>,
    reaper: &'a Reaper,
) -> io::Result<Option<String>> {
    let shell = job.shell();
    if !is_known_shell(shell) {
        return Ok(ends_in_background(&job.command).then(|| {
            format!("with this SHELL, the final & would make every run count as a success; remove it, or {USE_BASH}")
        }));
    }

    let (code, _) = split_comment(&job.command);
    if !code.replace("&&", " ").contains("&>") || !is_program(shell.as_ref(), None) {
        return Ok(None);
    }
    let probe = match probe {
        Some(probe) => probe,
        None => probe.insert(ShellProbe::start(reaper)?),
    };
    Ok((!probe.redirects_both_outputs(shell)?).then(|| {
        format!(
            "this shell reads &> as & and >, so a failure would count as a success; {USE_BASH}, or write >FILE 2>&1, or \
             to keep the command in the background, write & >FILE"
        )
    }))
}
