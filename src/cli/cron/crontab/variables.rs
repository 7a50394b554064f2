//! The variables of a crontab. They are stored once for all jobs, since a copy for each job would grow quadratically.

use std::collections::BTreeMap;
use std::env;

use super::DIRECTORY;

/// Every assignment in a file, by name and then by line.
#[derive(Default)]
pub(super) struct Variables(BTreeMap<String, Vec<Assignment>>);

struct Assignment {
    line: usize,
    value: String,
}

impl Variables {
    /// Call it in the order of the lines.
    pub(super) fn assign(&mut self, line: usize, name: &str, value: &str) {
        self.0.entry(name.to_owned()).or_default().push(Assignment { line, value: value.to_owned() });
    }

    /// The value that a variable has on this line.
    pub(super) fn get(&self, name: &str, line: usize) -> Option<&str> {
        last_before(self.0.get(name)?, line)
    }

    /// The variable that names the directory of a job on this line, and its value.
    ///
    /// `.` is the line that moves no job, so it leaves `HOME` its effect.
    pub(super) fn directory(&self, line: usize) -> Option<(&'static str, &str)> {
        let named = |name| Some((name, self.get(name, line).filter(|value| !value.is_empty())?));
        let own = named(DIRECTORY);
        own.filter(|(_, value)| *value != ".").or_else(|| named("HOME")).or(own)
    }

    /// The `PATH` on this line, as the job's shell searches it. Only bash expands a `~` there.
    pub(super) fn search_path(&self, line: usize) -> Option<String> {
        let variable = |name| self.get(name, line).map(str::to_owned).or_else(|| env::var(name).ok());
        let path = variable("PATH")?;
        let is_bash = self.get("SHELL", line).is_some_and(|shell| shell.rsplit('/').next() == Some("bash"));
        let Some(home) = variable("HOME").filter(|_| is_bash) else { return Some(path) };

        let expand = |directory: &str| match directory.strip_prefix("~/") {
            Some(rest) => format!("{home}/{rest}"),
            None => directory.to_owned(),
        };
        Some(Vec::from_iter(path.split(':').map(expand)).join(":"))
    }

    /// The variables that are set on this line, sorted by name.
    pub(super) fn all(&self, line: usize) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter_map(move |(name, assignments)| Some((&**name, last_before(assignments, line)?)))
    }
}

fn last_before(assignments: &[Assignment], line: usize) -> Option<&str> {
    let earlier = assignments.partition_point(|assignment| assignment.line < line);
    Some(&assignments[earlier.checked_sub(1)?].value)
}
