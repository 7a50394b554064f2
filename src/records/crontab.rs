//! The entries of a crontab's record: its machines, and the catalog of its jobs' names.

// Without `cli`, nothing writes these entries, and some of their fields are unused.
#![cfg_attr(not(feature = "cli"), allow(unreachable_pub, dead_code))]

use std::time::SystemTime;

use super::value::{Encode, Parse, words};
use crate::base::{from_unix_ms, unix_ms};

const MAX_LOADS: usize = 1000;

/// The group's newest file, from which the catalog dates. Stored as `FILE RECORDED CHANGED`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Edition {
    /// A digest of its jobs.
    pub(crate) file: String,
    pub(crate) recorded_at: SystemTime,
    /// A machine that starts with an older file does not replace it. `None` in a record of an older format, or if its
    /// last machine has stopped, which may be a rollback.
    pub(crate) changed_at: Option<SystemTime>,
}

/// A job in a file, with digests of its command and its schedule.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub name: String,
    pub(crate) command: String,
    pub(crate) timing: String,
}

/// Stored as a line `NAME JOB COMMAND TIMING SINCE REMOVED [missing]`, with times in Unix ms.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct CatalogEntry {
    pub line: Listed,
    /// The same for all names of one job, of which at most one is in the file.
    pub(crate) job: u64,
    pub(crate) since: Option<SystemTime>,
    pub removed_at: Option<SystemTime>,
    /// Whether only a guessed rollback has removed the job, so that somebody may still want it.
    pub(crate) is_missing: bool,
}

/// Stored as a line `SEEN LOADED FILE STATE ID`.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct CrontabMachine {
    pub id: String,
    /// A digest of its jobs.
    pub file: String,
    pub loaded_at: SystemTime,
    pub seen_at: SystemTime,
    pub(crate) state: MachineState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MachineState {
    Running,
    /// Its runs fail, and the same jobs succeed on other machines.
    Failing,
    /// It gets no reload, so its file may be out of date.
    Stopping,
}

/// The first job that has failed only on this machine. Stored as a line `SINCE JOB MACHINE`, a tab and the error.
#[derive(Clone, Debug)]
pub(crate) struct MachineFailure {
    pub(crate) machine: String,
    pub(crate) since: SystemTime,
    pub(crate) job: String,
    pub(crate) error: String,
}

/// Why a machine has not loaded its edited file. Stored as a line `SINCE MACHINE`, a tab and the error.
#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    pub(crate) machine: String,
    pub(crate) since: SystemTime,
    pub(crate) error: String,
}

/// Which files the machines have had, oldest first. Stored as lines `FILE NAME`, since an id does not outlast a restart.
#[derive(Clone, Debug, Default)]
pub(crate) struct Loads(Vec<(String, String)>);

impl Loads {
    pub(crate) fn last_file(&self, name: &str) -> Option<&str> {
        self.0.iter().rfind(|(_, it)| it == name).map(|(file, _)| &**file)
    }

    /// Whether a machine has gone from this file to another. Otherwise the machines may differ on purpose.
    pub(crate) fn is_replaced(&self, file: &str) -> bool {
        self.0.iter().any(|(it, name)| it == file && self.last_file(name) != Some(file))
    }

    pub(crate) fn add(&mut self, name: &str, file: &str) {
        let load = (file.to_owned(), name.to_owned());
        self.0.retain(|it| *it != load);
        self.0.push(load);
        self.0.drain(..self.0.len().saturating_sub(MAX_LOADS));
    }
}

impl Parse for Loads {
    fn parse(text: &str) -> Option<Self> {
        Parse::parse(text).map(Self)
    }
}

impl Encode for Loads {
    fn encode(&self) -> String {
        self.0.encode()
    }
}

impl MachineState {
    fn parse(word: &str) -> Self {
        [Self::Failing, Self::Stopping].into_iter().find(|it| it.as_str() == word).unwrap_or(Self::Running)
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Failing => "failing",
            Self::Stopping => "stopping",
        }
    }
}

impl Parse for Edition {
    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let (file, recorded_at) = (words.next()?.to_owned(), SystemTime::parse(words.next()?)?);
        Some(Self { file, recorded_at, changed_at: words.next().and_then(SystemTime::parse) })
    }
}

impl Encode for Edition {
    fn encode(&self) -> String {
        // Without that time, it must encode as it was read.
        let changed_at = self.changed_at.map(|at| format!(" {}", at.encode())).unwrap_or_default();
        format!("{} {}{changed_at}", self.file, self.recorded_at.encode())
    }
}

impl Parse for CrontabMachine {
    fn parse(text: &str) -> Option<Self> {
        let [seen, loaded, file, state, id] = words(text)?;
        let (seen_at, loaded_at) = (SystemTime::parse(seen)?, SystemTime::parse(loaded)?);
        Some(Self { id: id.into(), file: file.into(), loaded_at, seen_at, state: MachineState::parse(state) })
    }
}

impl Encode for CrontabMachine {
    fn encode(&self) -> String {
        let Self { id, file, loaded_at, seen_at, state } = self;
        format!("{} {} {file} {} {id}", seen_at.encode(), loaded_at.encode(), state.as_str())
    }
}

impl Parse for MachineFailure {
    fn parse(text: &str) -> Option<Self> {
        let (head, error) = text.split_once('\t')?;
        let (since, (job, machine)) = Parse::parse(head)?;
        Some(Self { machine, since, job, error: error.to_owned() })
    }
}

impl Encode for MachineFailure {
    fn encode(&self) -> String {
        format!("{} {} {}\t{}", self.since.encode(), self.job, self.machine, self.error)
    }
}

impl Parse for Refusal {
    fn parse(text: &str) -> Option<Self> {
        let (head, error) = text.split_once('\t')?;
        let (since, machine) = Parse::parse(head)?;
        Some(Self { machine, since, error: error.to_owned() })
    }
}

impl Encode for Refusal {
    fn encode(&self) -> String {
        format!("{} {}\t{}", self.since.encode(), self.machine, self.error)
    }
}

impl Parse for CatalogEntry {
    fn parse(text: &str) -> Option<Self> {
        let time = |word: &str| from_unix_ms(word.parse().ok()?);
        let columns = Vec::from_iter(text.split(' '));
        let (&[name, job, command, timing, since, removed], rest) = columns.split_first_chunk()?;
        let is_missing = rest.first() == Some(&"missing");
        let line = Listed { name: name.to_owned(), command: command.to_owned(), timing: timing.to_owned() };
        Some(Self { line, job: job.parse().ok()?, since: time(since), removed_at: time(removed), is_missing })
    }
}

impl Encode for CatalogEntry {
    fn encode(&self) -> String {
        let [since, removed] = [self.since, self.removed_at].map(|time| time.map(unix_ms).encode());
        let Listed { name, command, timing } = &self.line;
        let missing = if self.is_missing { " missing" } else { "" };
        format!("{name} {} {command} {timing} {since} {removed}{missing}", self.job)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_catalog_is_written_as_it_was_read_without_damaged_lines_or_later_columns() {
        let catalog =
            Vec::<CatalogEntry>::parse("a 0 c t - -\ndamaged\nb 0 c t 1000 2000 later\n").expect("a list");
        assert_eq!(catalog[1].removed_at, Some(UNIX_EPOCH + Duration::from_secs(2)));
        assert_eq!(catalog.encode(), "a 0 c t - -\nb 0 c t 1000 2000\n");
    }
}
