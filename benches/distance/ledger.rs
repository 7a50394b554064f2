//! Records when each task of one name ran. A task's payload is its number.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

/// The limit for anything that must happen. Work that takes longer counts as lost.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

pub(crate) struct Ledger {
    starts: Vec<OnceLock<Instant>>,
    runs: AtomicUsize,
    wrong: AtomicUsize,
}

impl Ledger {
    /// Has room for the numbers below `tasks`.
    pub(crate) fn new(tasks: usize) -> Arc<Self> {
        Arc::new(Self { starts: vec![OnceLock::new(); tasks], runs: 0.into(), wrong: 0.into() })
    }

    pub(crate) fn record(&self, number: usize) {
        let is_first = self.starts.get(number).is_some_and(|start| start.set(Instant::now()).is_ok());
        let counter = if is_first { &self.runs } else { &self.wrong };
        counter.fetch_add(1, Ordering::SeqCst);
    }

    /// How many different tasks have run.
    pub(crate) fn runs(&self) -> usize {
        self.runs.load(Ordering::SeqCst)
    }

    pub(crate) fn start_of(&self, number: usize) -> Instant {
        *self.starts[number].get().expect("the task has run")
    }

    /// Returns whether this many tasks have run within the limit.
    pub(crate) fn reaches(&self, runs: usize, limit: Duration) -> bool {
        let from = Instant::now();
        while self.runs() < runs && from.elapsed() < limit {
            thread::sleep(Duration::from_millis(2));
        }
        self.runs() >= runs
    }

    #[track_caller]
    pub(crate) fn wait_for(&self, runs: usize) {
        assert!(self.reaches(runs, LIMIT), "only {} of {runs} tasks have run", self.runs());
    }

    /// Call it after the runner's stop, when no task can run again.
    #[track_caller]
    pub(crate) fn assert_no_repeats(&self) {
        assert_eq!(self.wrong.load(Ordering::SeqCst), 0, "tasks ran again, or had a wrong payload");
    }
}
