//! The jobs that a saved file has dropped, possibly because its writer has only stalled. Nothing marks the end of a crontab.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use super::catalog::Catalog;
use crate::base::Instant;

/// A job that returns within this time has never been removed.
const LONGEST_ABSENCE: Duration = Duration::from_secs(10 * 60);

/// What one machine knows about that.
#[derive(Default)]
pub(crate) struct Absences {
    /// By name, when each job counts as removed.
    removed_at: HashMap<String, Instant>,
    /// Those that have returned in time, until the catalog has them again.
    returned: HashSet<String>,
}

/// Whether a file is known to be whole.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Completeness {
    /// An operator has started this machine, or sent it a signal.
    Certain,
    /// The file has only stopped changing.
    Assumed,
}

impl Absences {
    /// This machine has replaced a file with the `old` names by one with the `new` ones.
    pub(crate) fn note_load(
        &mut self,
        old: &HashSet<&str>,
        new: &HashSet<&str>,
        file: Completeness,
        now: Instant,
    ) {
        self.removed_at.retain(|_, at| now < *at);
        self.returned
            .extend(self.removed_at.extract_if(|name, _| new.contains(&**name)).map(|(name, _)| name));

        match file {
            Completeness::Certain => self.removed_at.clear(),
            Completeness::Assumed => {
                self.removed_at
                    .extend(old.difference(new).map(|name| ((*name).to_owned(), now + LONGEST_ABSENCE)));
            }
        }
    }

    /// Whether this job has to keep its progress.
    pub(crate) fn may_return(&self, name: &str, now: Instant) -> bool {
        self.removed_at.get(name).is_some_and(|at| now < *at)
    }

    /// Makes the jobs that have returned as old as they were in the `earlier` catalog, so that they skip no due time.
    pub(crate) fn undo_removals(&self, catalog: &mut Catalog, earlier: &Catalog) {
        let returned = earlier.0.iter().filter(|entry| self.returned.contains(&entry.line.name));
        let since: HashMap<_, _> = returned.map(|entry| (&entry.line.name, entry.since)).collect();
        for entry in &mut catalog.0 {
            if let Some(since) = since.get(&entry.line.name) {
                entry.since = *since;
            }
        }
    }

    pub(crate) fn note_recorded(&mut self) {
        self.returned.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_counts_as_removed_after_a_long_absence_or_an_operators_reload() {
        let (with_job, without) = (HashSet::from(["job"]), HashSet::new());
        let dropped = || {
            let mut absences = Absences::default();
            absences.note_load(&with_job, &without, Completeness::Assumed, Instant::ORIGIN);
            absences
        };
        assert!(dropped().may_return("job", Instant::ORIGIN));

        let mut late = dropped();
        late.note_load(&without, &with_job, Completeness::Assumed, Instant::ORIGIN + LONGEST_ABSENCE);
        assert!(late.returned.is_empty());

        let mut confirmed = dropped();
        confirmed.note_load(&without, &without, Completeness::Certain, Instant::ORIGIN);
        assert!(!confirmed.may_return("job", Instant::ORIGIN));
    }
}
