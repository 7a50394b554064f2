//! The front page: every problem, then every group.

use std::time::SystemTime;

use askama::Template;

use super::{Frame, PageResult, render};
use crate::dashboard::problems::Problem;
use crate::dashboard::source::Source;
use crate::dashboard::survey::{GroupRow, QueueRow, Survey};
use crate::dashboard::text;

/// Further problems are folded away, so that the groups stay within reach.
const UNFOLDED: usize = 12;

#[derive(Template)]
#[template(path = "overview.html", config = "src/bin/askama.toml")]
struct OverviewPage<'a> {
    frame: &'a Frame,
    now: SystemTime,
    problems: Vec<Problem>,
    queues: Vec<QueueRow>,
    groups: Vec<GroupRow>,
    /// Why the server's settings could not be checked.
    unchecked: Option<String>,
}

pub(crate) fn show(source: &Source, frame: &Frame) -> PageResult {
    let groups = source.monitor.groups()?;
    let now = groups.first().map_or_else(SystemTime::now, |group| group.now);
    let Survey { problems, queues, groups: rows } = Survey::read(source, &groups)?;
    let mut page = OverviewPage { frame, now, problems, queues, groups: rows, unchecked: None };
    page.check_server(source, groups.iter().find_map(|group| group.name.as_deref()).unwrap_or("dashboard"));
    page.problems.sort_by_key(|problem| problem.tone);
    Ok(render("200 OK", &page))
}

impl OverviewPage<'_> {
    fn check_server(&mut self, source: &Source, group: &str) {
        match source.findings(group) {
            Ok(findings) => {
                self.problems.extend(findings.iter().filter_map(Problem::of_server));
                if !findings.iter().any(|finding| finding.subject == "eviction") {
                    self.unchecked = findings.last().map(|finding| finding.text.clone());
                }
            }
            Err(error) => self.unchecked = Some(error.detail),
        }
    }

    fn headline(&self) -> String {
        match self.problems.len() {
            0 => "No problems".to_owned(),
            1 => "1 problem needs attention".to_owned(),
            count => format!("{count} problems need attention"),
        }
    }

    fn split_problems(&self) -> (&[Problem], &[Problem]) {
        self.problems.split_at(self.problems.len().min(UNFOLDED))
    }
}
