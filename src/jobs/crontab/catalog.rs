//! Which jobs a crontab has and had, since when, and which names belong to one job.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::time::SystemTime;

use crate::records::crontab::{CatalogEntry as Entry, Listed};

/// How many names that have left the file are remembered.
const MAX_REMOVED: usize = 1000;

/// What the catalog says about a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Listing {
    pub(crate) is_in_crontab: bool,
    /// Whether the newest file lacks this name.
    pub(crate) is_removed: bool,
    /// When it was last added. `None` if that was before the catalog began.
    pub(crate) since: Option<SystemTime>,
    /// Its names in other versions of the file.
    pub(crate) aliases: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct Catalog(pub(crate) Vec<Entry>);

impl Catalog {
    /// The catalog of a crontab that has none. Its jobs may have run, since format 4 has no catalog.
    pub(crate) fn first(file: &[Listed]) -> Self {
        Self(
            (0..)
                .zip(file)
                .map(|(job, line)| Entry {
                    line: line.clone(),
                    job,
                    since: None,
                    removed_at: None,
                    is_missing: false,
                })
                .collect(),
        )
    }

    /// Whether the newest file has exactly these lines.
    pub(crate) fn has_file(&self, file: &[Listed]) -> bool {
        self.listed().map(|entry| &entry.line).eq(file)
    }

    /// Adds the unknown names of a file that is not the newest, as removed. `None` if there are none.
    pub(crate) fn with_older_file(&self, file: &[Listed], now: SystemTime) -> Option<Self> {
        let names: HashSet<_> = self.0.iter().map(|entry| &entry.line.name).collect();
        let unknown = self.with_file(file, now).0.into_iter().filter(|it| !names.contains(&it.line.name));
        let added = Vec::from_iter(unknown.map(|it| Entry { removed_at: Some(now), ..it }));
        (!added.is_empty()).then(|| Self([self.0.clone(), added].concat()))
    }

    /// The catalog after a machine has loaded this file.
    pub(crate) fn with_file(&self, file: &[Listed], now: SystemTime) -> Self {
        let unused = self.0.iter().map(|entry| entry.job + 1).max().unwrap_or(0);
        let listed =
            file.iter().zip(self.predecessors(file)).zip(unused..).map(|((line, old), unused)| Entry {
                line: line.clone(),
                job: old.map_or(unused, |old| old.job),
                since: old.filter(|old| old.removed_at.is_none()).map_or(Some(now), |old| old.since),
                removed_at: None,
                is_missing: false,
            });
        let listed = Vec::from_iter(listed);
        let jobs: HashSet<_> = listed.iter().map(|entry| entry.job).collect();
        let names: HashSet<_> = file.iter().map(|line| &line.name).collect();
        let removed = self.0.iter().filter(|entry| !names.contains(&entry.line.name));
        let mut removed = Vec::from_iter(removed.map(|it| Entry {
            removed_at: it.removed_at.or(Some(now)),
            is_missing: it.is_missing && !jobs.contains(&it.job),
            ..it.clone()
        }));
        removed.sort_by_key(|entry| Reverse(entry.removed_at));
        Self(listed.into_iter().chain(removed.into_iter().take(MAX_REMOVED)).collect())
    }

    /// Marks the jobs that `earlier` has in its file, and this catalog under no name.
    pub(crate) fn mark_missing(&mut self, earlier: &Self) {
        let names: HashSet<_> = earlier.listed().map(|entry| &entry.line.name).collect();
        let jobs: HashSet<_> = self.listed().map(|entry| entry.job).collect();
        for entry in &mut self.0 {
            entry.is_missing |= names.contains(&entry.line.name) && !jobs.contains(&entry.job);
        }
    }

    /// The entries of the newest file.
    fn listed(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter().filter(|entry| entry.removed_at.is_none())
    }

    /// The entry that each line continues, if any. No job is continued twice.
    ///
    /// The entries of the newest file come before the removed ones, and among each, a closer match comes first.
    fn predecessors(&self, file: &[Listed]) -> Vec<Option<&Entry>> {
        let jobs: HashMap<_, _> = self.0.iter().map(|entry| (&*entry.line.name, entry.job)).collect();
        let (listed, removed): (Vec<_>, Vec<_>) = self.0.iter().partition(|entry| entry.removed_at.is_none());

        let mut found = vec![None; file.len()];
        let mut taken = HashSet::new();
        for entries in [listed, removed] {
            for level in MatchLevel::CLOSEST_FIRST {
                let mut candidates = HashMap::<_, VecDeque<&Entry>>::new();
                for entry in &entries {
                    candidates.entry(level.key(&entry.line, &jobs)).or_default().push_back(entry);
                }

                for (line, found) in file.iter().zip(&mut found).filter(|(_, found)| found.is_none()) {
                    let Some(matches) = candidates.get_mut(&level.key(line, &jobs)) else { continue };
                    // Each entry is looked at once, however many lines have its command.
                    *found = std::iter::from_fn(|| matches.pop_front()).find(|entry| taken.insert(entry.job));
                }
            }
        }
        found
    }

    /// A job that was removed before this machine loaded its file has missed nothing until then.
    pub(crate) fn listings(&self, loaded_at: SystemTime) -> impl Iterator<Item = (&str, Listing)> {
        let jobs = self.by_job();
        self.0.iter().map(move |entry| {
            let (all, name) = (jobs[&entry.job].iter(), &*entry.line.name);
            let is_restored = all.clone().all(|it| it.removed_at.is_some_and(|at| at < loaded_at));
            let aliases = all.clone().map(|it| it.line.name.clone()).filter(|it| it != name).collect();
            (
                name,
                Listing {
                    is_in_crontab: true,
                    is_removed: entry.removed_at.is_some(),
                    since: all.filter_map(|it| it.since).chain(is_restored.then_some(loaded_at)).max(),
                    aliases,
                },
            )
        })
    }

    /// The names of the jobs that have left the file, and when they did.
    pub(crate) fn removed(&self) -> impl Iterator<Item = (String, SystemTime)> {
        self.by_job().into_values().filter(|all| all.iter().all(|it| it.removed_at.is_some())).flat_map(
            |all| {
                let removed_at = all.iter().filter_map(|it| it.removed_at).max();
                all.into_iter().filter_map(move |it| Some((it.line.name.clone(), removed_at?)))
            },
        )
    }

    fn by_job(&self) -> BTreeMap<u64, Vec<&Entry>> {
        let mut jobs = BTreeMap::<_, Vec<_>>::new();
        self.0.iter().for_each(|entry| jobs.entry(entry.job).or_default().push(entry));
        jobs
    }
}

/// What a line has in common with the entry that it continues.
#[derive(Clone, Copy)]
enum MatchLevel {
    Name,
    /// The line has another name of the entry's job.
    Job,
    CommandAndTiming,
    Command,
}

impl MatchLevel {
    const CLOSEST_FIRST: [Self; 4] = [Self::Name, Self::Job, Self::CommandAndTiming, Self::Command];

    /// Lines match if their keys are equal. `jobs` has the job of each known name.
    fn key(self, line: &Listed, jobs: &HashMap<&str, u64>) -> String {
        match self {
            Self::Name => line.name.clone(),
            Self::Job => jobs.get(&*line.name).map(u64::to_string).unwrap_or_default(),
            Self::CommandAndTiming => format!("{} {}", line.command, line.timing),
            Self::Command => line.command.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_missing_from_a_rollback_until_it_is_back_under_any_name() {
        let line = |name: &str, command: &str| Listed {
            name: name.into(),
            command: command.into(),
            timing: "t".into(),
        };
        let missing = |catalog: &Catalog| {
            Vec::from_iter(catalog.0.iter().filter(|it| it.is_missing).map(|it| it.line.name.clone()))
        };
        let (now, old_file) = (SystemTime::UNIX_EPOCH, [line("old-name", "a")]);
        let newer = Catalog::first(&[line("removed", "c")])
            .with_file(&[line("new-name", "a"), line("added", "b")], now);

        let mut rolled_back = newer.with_file(&old_file, now);
        rolled_back.mark_missing(&newer);
        assert_eq!(missing(&rolled_back), ["added"]);
        assert_eq!(missing(&rolled_back.with_file(&[line("other", "d")], now)), ["added"]);

        for name in ["added", "renamed"] {
            let restored = rolled_back.with_file(&[line(name, "b")], now);
            assert!(missing(&restored).is_empty() && missing(&restored.with_file(&old_file, now)).is_empty());
        }
    }
}
