//! Warns about a command that will not do what it seems to. No warning quotes it, since it can hold passwords.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeSet, HashSet};
use std::io;
use std::path::Path;

use super::crontab::{CronJob, options_in};
use super::shell::{ShellProbe, is_known_shell};
use super::syntax::{split_comment, without_comment};
use crate::cli::output::report;
use crate::cli::process::{Reaper, command_digest, is_program};
use crate::cli::start_directory;

/// Other words are checked only at the start of a line, since its first command may change the `PATH`.
const BASH_WORDS: [&str; 7] = ["[[", "declare", "disown", "let", "pushd", "shopt", "source"];
pub(super) const USE_BASH: &str = "put SHELL=/bin/bash above the job";

/// Returns whether a warning says that runs or notifications will fail.
pub(super) fn report_warnings(path: &Path, jobs: &[CronJob], notify: Option<&str>, reaper: &Reaper) -> bool {
    let will_fail = Cell::new(false);
    let report_failure = |message: &str| {
        will_fail.set(true);
        report(message);
    };
    let checked = ShellProbe::start(reaper).and_then(|mut probe| {
        if let Some(command) = notify {
            check_notify(command, jobs, &mut probe, report_failure)?;
        }
        jobs.iter().try_for_each(|job| {
            let with_line = |warning: &str| format!("{}:{}: {warning}", path.display(), job.line);
            check_text(job, |warning| report(&with_line(warning)));
            check_with_shell(job, &mut probe, |warning| report_failure(&with_line(warning)))
        })
    });
    if let Err(error) = checked {
        report(&format!(
            "{}: some commands were not checked, because a shell did not answer: {error}",
            path.display()
        ));
    }
    will_fail.get()
}

/// The jobs that a machine has loaded. If one of them cannot run there, refusing a later file would not help it.
#[derive(Default)]
pub(super) struct LoadedJobs(HashSet<String>);

impl LoadedJobs {
    pub(super) fn new(jobs: &[CronJob]) -> Self {
        Self(jobs.iter().map(Self::key).collect())
    }

    /// The line of the first new or edited job whose runs will fail, and why. A shell that does not answer fails none.
    pub(super) fn first_new_failure(&self, jobs: &[CronJob], reaper: &Reaper) -> Option<(usize, String)> {
        let mut probe = ShellProbe::start(reaper).ok()?;
        for job in jobs.iter().filter(|job| !self.0.contains(&Self::key(job))) {
            let has_directory =
                job.directory().is_none_or(|(_, path)| start_directory::resolve(path).is_dir());
            if !has_directory || !is_program(job.shell().as_ref(), None) {
                return Some((
                    job.line,
                    "the job's directory or SHELL is missing, so its runs will fail".to_owned(),
                ));
            }

            let failure = OnceCell::new();
            let note = |warning: &str| {
                failure.get_or_init(|| warning.to_owned());
            };
            check_with_shell(job, &mut probe, note).ok()?;
            if let Some(failure) = failure.into_inner() {
                return Some((job.line, failure));
            }
        }
        None
    }

    /// Stands for all that the check looks at.
    fn key(job: &CronJob) -> String {
        let directory = job.directory().map_or("", |(_, path)| path);
        command_digest(&[&job.command, job.shell(), &job.search_path().unwrap_or_default(), directory])
    }
}

/// The command runs under `/bin/sh` in this process' directory, with the `PATH` of the job that it reports on.
fn check_notify(
    command: &str,
    jobs: &[CronJob],
    probe: &mut ShellProbe<'_>,
    warn: impl Fn(&str),
) -> io::Result<()> {
    let (code, _) = split_comment(command);
    let first_word = code.split_whitespace().next().filter(|word| word.contains('/') && is_plain(word));
    let Some(word) = first_word.or_else(|| program_after_setup(&code)) else { return Ok(()) };

    let paths = BTreeSet::from_iter(jobs.iter().map(CronJob::path));
    let is_missing = paths.into_iter().any(|path| !is_program(word.as_ref(), path.map(AsRef::as_ref)));
    if is_missing && (word.contains('/') || !probe.has_builtin("/bin/sh", word)?) {
        warn("--notify: its program is not an executable file on this machine, so notifications will fail");
    }
    Ok(())
}

fn check_text(job: &CronJob, warn: impl Fn(&str)) {
    let (_, comment) = split_comment(&job.command);
    // As in `date +backup-%F`, an escaped URL, or `echo 5% > file`.
    let word = job.command.rsplit([' ', '\t']).next().unwrap_or_default().trim_start_matches(['"', '\'']);
    let is_cut = word.starts_with('+')
        || word.contains(['=', ':'])
        || word.ends_with(|it: char| it.is_ascii_digit() || "-_./".contains(it));
    if is_cut && !job.input.is_empty() && comment.is_empty() {
        warn("as in cron, % ends the command; write \\% for a percent sign");
    }
    if without_comment(&job.command).contains(r"\\") {
        warn(
            "the shell gets two backslashes here, as under cronie, but Debian's cron removes one; if the line comes from \
             Debian or Ubuntu, write one",
        );
    }
    if options_in(comment.as_bytes()).is_some() {
        warn("options after a command are ignored; put them on the line above it");
    }
    if job.detaches_last_command() {
        warn(
            "the last command runs in the background, so it is not retried, and is stopped when the job is due again; \
             remove the final &",
        );
    }
}

/// Each of these warnings means that the job's runs will fail.
fn check_with_shell(job: &CronJob, probe: &mut ShellProbe<'_>, warn: impl Fn(&str)) -> io::Result<()> {
    let (shell, (code, _)) = (job.shell(), split_comment(&job.command));
    let can_answer = is_known_shell(shell) && is_program(shell.as_ref(), None);
    if let Some((word, warning)) = job.command.split_whitespace().next().zip(job.not_found.as_deref())
        && (!can_answer || word.contains('/') || !probe.has_builtin(shell, word)?)
    {
        warn(warning);
    }
    if !can_answer {
        return Ok(());
    }
    if !probe.can_parse(shell, &job.command)? {
        let advice = match job.input.is_empty() {
            true => &format!("check its quotes and brackets, and for the syntax of bash, {USE_BASH}"),
            false => "it ends at the first %, so write \\% for a percent sign",
        };
        warn(&format!("the shell finds a syntax error in the command, so its runs will fail; {advice}"));
    }
    if job.not_found.is_none()
        && let Some(word) = program_after_setup(&code)
        && !is_program(word.as_ref(), job.search_path().as_ref().map(AsRef::as_ref))
        && (word.contains('/') || !probe.has_builtin(shell, word)?)
    {
        warn("the command's program is not an executable file on this machine, so its runs will fail");
    }
    let is_keyword =
        |word: &&str| ["!", "{", "do", "elif", "else", "if", "then", "until", "while"].contains(word);
    for command in code.split([';', '&', '|', '(']) {
        if let Some(word) = command.split_whitespace().find(|word| !is_keyword(word))
            && BASH_WORDS.contains(&word)
            && !probe.has_builtin(shell, word)?
        {
            warn(&format!("this shell has no `{word}`; {USE_BASH}"));
        }
    }
    Ok(())
}

/// The first word after `cd` and assignments, unless its meaning depends on those or on an expansion.
fn program_after_setup(code: &str) -> Option<&str> {
    let commands =
        code.split("&&").flat_map(|it| it.split(';')).filter(|it| !it.trim_start().starts_with("cd "));
    let word =
        commands.flat_map(str::split_whitespace).find(|it| !it.contains('=') || it.contains(['(', '{']))?;
    let is_fixed = word.starts_with('/') || !word.contains('/') && !code.contains("PATH=");
    (is_plain(word) && is_fixed && !BASH_WORDS.contains(&word)).then_some(word)
}

/// Whether the shell takes the word as it is.
fn is_plain(word: &str) -> bool {
    word.chars().all(|it| it.is_ascii_alphanumeric() || "/._-+".contains(it))
}
