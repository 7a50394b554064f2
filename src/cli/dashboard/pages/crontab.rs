//! A crontab: its jobs, and then its machines.

use askama::Template;

use super::{Frame, PageResult, render};
use crate::cli::dashboard::link::Link;
use crate::cli::dashboard::problems::{self, ProblemRow, Tone};
use crate::cli::dashboard::source::Source;
use crate::cli::dashboard::text;
use crate::cli::output::crontab::{CrontabView, JobView, machine_state};
use crate::election::ShardMember;
use crate::runner::Snapshot;

#[derive(Template)]
#[template(path = "crontab.html", config = "src/cli/dashboard/askama.toml")]
struct CrontabPage<'a> {
    frame: &'a Frame,
    name: &'a str,
    problems: Vec<ProblemRow>,
    wait: Option<String>,
    crontab: &'a CrontabView,
}

pub(super) fn show(source: &Source, frame: &Frame, snapshot: &Snapshot, crontab: &CrontabView) -> PageResult {
    let name = frame.here.require("group")?;
    let is_implied = snapshot.implied_by_crontab(&snapshot.problems());
    let mut problems = problems::rows(source, snapshot);
    problems.retain(|row| row.is_about_crontab(name, snapshot) && !is_implied(&row.problem));
    let wait = snapshot.groups.iter().find(|group| group.is_crontab()).and_then(problems::wait);
    Ok(render("200 OK", &CrontabPage { frame, name, problems, wait, crontab }))
}

fn job_link(job: &JobView) -> Link {
    Link::new("election").with_some("group", job.status.name.as_ref())
}

fn job_badge(job: &JobView) -> (Tone, String) {
    match &job.problem {
        Some(problem) => problems::badge(problem),
        None if job.is_held() => (Tone::Good, "OK".to_owned()),
        None if job.status.parking.is_some() => (Tone::Active, "Parked".to_owned()),
        None => (Tone::Neutral, "Unheld".to_owned()),
    }
}

fn machine_tone(machine: &ShardMember) -> Tone {
    match (machine.is_failing, machine.is_candidate) {
        (true, _) => Tone::Warning,
        (false, true) => Tone::Good,
        (false, false) => Tone::Neutral,
    }
}
