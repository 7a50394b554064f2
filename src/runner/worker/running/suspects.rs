//! The suspects that run on this instance. `model/suspicion.rs` has the rules.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use crate::base::{Instant, locked};
use crate::runner::model::{CrashRecord, SUSPECT_ROUND};
use crate::runner::shared::fetched::{EntryBatch, FetchedEntry};

#[derive(Debug, Default)]
pub(crate) struct RunningSuspects(Mutex<SuspectList>);

#[derive(Clone, Debug)]
pub(crate) struct Suspect {
    /// The index of its queue.
    pub(crate) queue: usize,
    /// Saved when another suspect runs beside it.
    pub(crate) record: CrashRecord,
    batch: Weak<EntryBatch>,
    index: usize,
    began: Instant,
    /// From when a crash no longer points to it. `None` once the server knows that.
    excused_at: Option<Instant>,
}

/// Whether a suspect has started.
pub(crate) enum SuspectStart {
    Alone,
    InCompany,
    /// It has to wait this long, unless that one ends sooner.
    Behind(Suspect, Duration),
}

#[derive(Debug, Default)]
struct SuspectList {
    /// In the order of their starts. Each stays until it is settled, since a crash would be charged to it.
    running: Vec<Suspect>,
    starts: u64,
    /// When a worker last had a suspect, whether or not that started.
    met_at: Option<Instant>,
}

impl Suspect {
    pub(crate) fn new(queue: usize, fetched: &FetchedEntry, record: CrashRecord) -> Self {
        let (batch, index) = (Arc::downgrade(&fetched.batch), fetched.index);
        Self { queue, record, batch, index, began: Instant::now(), excused_at: Some(Instant::NEVER) }
    }

    /// `None` once it is settled.
    pub(crate) fn fetched(&self) -> Option<FetchedEntry> {
        Some(FetchedEntry { batch: self.batch.upgrade()?, index: self.index }).filter(|it| !it.is_settled())
    }
}

impl RunningSuspects {
    pub(crate) fn try_start(&self, mut suspect: Suspect, gap: Duration) -> SuspectStart {
        let (mut list, now) = (self.list(), suspect.began);
        let start = match list.running.last_mut() {
            None => SuspectStart::Alone,
            Some(last) if now < last.began + gap => {
                return SuspectStart::Behind(last.clone(), (last.began + gap).saturating_duration_since(now));
            }
            Some(last) => {
                (last.excused_at, suspect.excused_at) = (last.excused_at.and(Some(now)), Some(now + gap));
                SuspectStart::InCompany
            }
        };
        list.running.push(suspect);
        list.starts += 1;
        start
    }

    /// How many suspects have started here, if one with this gap could start now.
    pub(crate) fn starts_if_open(&self, gap: Duration) -> Option<u64> {
        let list = self.list();
        list.running.last().is_none_or(|last| last.began.elapsed() >= gap).then_some(list.starts)
    }

    pub(crate) fn note_met(&self) {
        self.list().met_at = Some(Instant::now());
    }

    /// Whether a suspect has been here so recently that the next one may come from the same crash.
    pub(crate) fn has_met_one_lately(&self) -> bool {
        self.list().met_at.is_some_and(|at| at.elapsed() < SUSPECT_ROUND)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list().running.is_empty()
    }

    /// Those of a queue that have yet to be excused, and when each is due.
    pub(crate) fn unexcused(&self, queue: usize) -> Vec<(Instant, Suspect)> {
        let list = self.list();
        let own = list.running.iter().filter(|suspect| suspect.queue == queue);
        own.filter_map(|suspect| Some((suspect.excused_at?, suspect.clone()))).collect()
    }

    pub(crate) fn set_excused(&self, suspect: &Suspect) {
        let is_it = |other: &&mut Suspect| other.batch.ptr_eq(&suspect.batch) && other.index == suspect.index;
        self.list().running.iter_mut().filter(is_it).for_each(|found| found.excused_at = None);
    }

    fn list(&self) -> MutexGuard<'_, SuspectList> {
        let mut list = locked(&self.0);
        list.running.retain(|suspect| suspect.fetched().is_some());
        list
    }
}
