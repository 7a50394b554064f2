//! The suspects that run on this instance. `model/suspicion.rs` has the rules.
//!
//! A *suspect* is a task that was present at several crashes. Suspects start with a *gap* of time between them, so that a
//! crash *points to* (is blamed on) one that runs alone, or that started last and less than its gap ago. The others are
//! *excused*, which `crashes.rs` tells the server in advance.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use crate::base::{Instant, locked};
use crate::runner::model::{CrashRecord, SUSPECT_ROUND};
use crate::runner::shared::fetched::{EntryBatch, FetchedEntry};

#[derive(Debug, Default)]
pub(crate) struct RunningSuspects(Mutex<SuspectList>);

#[derive(Clone, Debug)]
pub(super) struct Suspect {
    /// The index of its queue.
    pub(super) queue: usize,
    /// Saved when another suspect runs beside it.
    pub(super) record: CrashRecord,
    batch: Weak<EntryBatch>,
    index: usize,
    began: Instant,
    /// From when a crash no longer points to it. `None` once the server knows that.
    excused_at: Option<Instant>,
}

/// Whether a suspect has started.
pub(super) enum SuspectStart {
    Alone,
    /// It has started beside other suspects.
    InCompany,
    /// It has not started. It has to wait this long, unless the given running suspect ends sooner.
    Behind(Suspect, Duration),
}

#[derive(Debug, Default)]
struct SuspectList {
    /// In the order of their starts. Each stays until it is settled, since a crash would count against it.
    running: Vec<Suspect>,
    starts: u64,
    /// When a worker last had a suspect, whether or not that started.
    met_at: Option<Instant>,
}

impl Suspect {
    /// A suspect that starts now. While it runs alone, every crash points to it.
    pub(super) fn new(queue: usize, fetched: &FetchedEntry, record: CrashRecord) -> Self {
        let batch = Arc::downgrade(&fetched.batch);
        let index = fetched.index;
        Self { queue, record, batch, index, began: Instant::now(), excused_at: Some(Instant::NEVER) }
    }

    /// Its entry, or `None` once that is settled.
    pub(super) fn fetched(&self) -> Option<FetchedEntry> {
        Some(FetchedEntry { batch: self.batch.upgrade()?, index: self.index }).filter(|it| !it.is_settled())
    }
}

impl RunningSuspects {
    /// Adds a suspect to the running ones. If the last of those started less than `gap` ago, it returns that one and the
    /// remaining wait instead.
    pub(super) fn try_start(&self, mut suspect: Suspect, gap: Duration) -> SuspectStart {
        let now = suspect.began;
        let mut list = self.list();
        let mut start = SuspectStart::Alone;

        if let Some(last) = list.running.last_mut() {
            let wait = (last.began + gap).saturating_duration_since(now);
            if !wait.is_zero() {
                return SuspectStart::Behind(last.clone(), wait);
            }

            // From now until the end of the gap, a crash points only to the new suspect. So `last` is due to be excused now,
            // unless it already has been (`None`).
            if let Some(excused_at) = &mut last.excused_at {
                *excused_at = now;
            }
            suspect.excused_at = Some(now + gap);
            start = SuspectStart::InCompany;
        }

        list.running.push(suspect);
        list.starts += 1;
        start
    }

    /// The number of suspects that have ever started here, or `None` while the last running one started less than `gap` ago.
    ///
    /// The reclaimer allows itself one claim of a suspect each time that number changes.
    pub(crate) fn starts_if_open(&self, gap: Duration) -> Option<u64> {
        let list = self.list();
        list.running.last().is_none_or(|last| last.began.elapsed() >= gap).then_some(list.starts)
    }

    /// Notes that a worker has just had a suspect, whether or not that started.
    pub(super) fn note_seen(&self) {
        self.list().met_at = Some(Instant::now());
    }

    /// Whether a suspect has been here so recently that the next one may come from the same crash.
    pub(super) fn has_met_one_lately(&self) -> bool {
        self.list().met_at.is_some_and(|at| at.elapsed() < SUSPECT_ROUND)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list().running.is_empty()
    }

    /// A queue's running suspects that the server would still blame for a crash, each with the time from which it should not.
    pub(super) fn unexcused(&self, queue: usize) -> Vec<(Instant, Suspect)> {
        let list = self.list();
        let own = list.running.iter().filter(|suspect| suspect.queue == queue);
        own.filter_map(|suspect| Some((suspect.excused_at?, suspect.clone()))).collect()
    }

    /// Notes that the server knows that the next crash does not point to this suspect.
    pub(super) fn set_excused(&self, suspect: &Suspect) {
        for running in &mut self.list().running {
            if running.batch.ptr_eq(&suspect.batch) && running.index == suspect.index {
                running.excused_at = None;
            }
        }
    }

    /// Locks the list, and drops the suspects that were settled meanwhile.
    fn list(&self) -> MutexGuard<'_, SuspectList> {
        let mut list = locked(&self.0);
        list.running.retain(|suspect| suspect.fetched().is_some());
        list
    }
}
