//! Records when each task ran, and checks that it ran exactly once.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// How long the task with this number waits.
pub type Work = fn(usize) -> Duration;

/// Tokio rounds up to the next tick of its timer, and then wakes a little late. Together that adds about this much.
const TOKIO_EXTRA: Duration = Duration::from_millis(1);

pub struct Ledger {
    work: Option<Work>,
    ends: Vec<OnceLock<Instant>>,
    starts: Vec<OnceLock<Instant>>,
    padding: usize,
    invalid: AtomicUsize,
}

impl Ledger {
    pub fn new(tasks: usize, padding: usize) -> Self {
        let starts = vec![OnceLock::new(); tasks];
        Self { work: None, ends: starts.clone(), starts, padding, invalid: AtomicUsize::new(0) }
    }

    pub fn with_work(self, work: Option<Work>) -> Self {
        Self { work, ..self }
    }

    /// The whole body of a task on a thread.
    pub fn run(&self, id: usize, padding: &str) {
        self.record(id, padding);
        if let Some(work) = self.work {
            thread::sleep(work(id));
            self.ends[id].get_or_init(Instant::now);
        }
    }

    /// The same on Tokio.
    pub async fn run_async(&self, id: usize, padding: &str) {
        self.record(id, padding);
        if let Some(work) = self.work {
            tokio::time::sleep(work(id) - TOKIO_EXTRA).await;
            self.ends[id].get_or_init(Instant::now);
        }
    }

    /// How many tasks ran at once on average, from the first start to the last. After that, no queue has work to give out.
    pub fn busy_workers(&self) -> Option<f64> {
        let runs = self.runs();
        let (first, last) = (runs.clone().min()?.0, runs.clone().max()?.0);
        Some(runs.map(|(start, end)| end.min(last) - start).sum::<Duration>().div_duration_f64(last - first))
    }

    /// How long a task took on average.
    pub fn mean_length(&self) -> Option<Duration> {
        self.runs().map(|(start, end)| end - start).sum::<Duration>().checked_div(self.runs().count() as u32)
    }

    fn runs(&self) -> impl Iterator<Item = (Instant, Instant)> + Clone {
        self.starts.iter().zip(&self.ends).filter_map(|(start, end)| Some((*start.get()?, *end.get()?)))
    }

    /// The whole body of an empty task.
    pub fn record(&self, id: usize, padding: &str) {
        let is_first = self.starts.get(id).is_some_and(|start| start.set(Instant::now()).is_ok());
        if !is_first || padding.len() != self.padding {
            self.invalid.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn start_of(&self, id: usize) -> Option<Instant> {
        self.starts[id].get().copied()
    }

    pub fn verify(&self) -> Result<()> {
        self.verify_first(self.starts.len())
    }

    /// For a trial that has dispatched only this many of the tasks that there is room for.
    pub fn verify_first(&self, tasks: usize) -> Result<()> {
        let missing = self.starts[..tasks].iter().filter(|start| start.get().is_none()).count();
        let invalid = self.invalid.load(Ordering::Relaxed);
        ensure!(
            missing + invalid == 0,
            "{missing} tasks never ran; {invalid} ran again or had a wrong payload"
        );
        Ok(())
    }
}

#[test]
fn a_missing_repeated_unknown_or_truncated_task_fails_the_trial() {
    let passes = |runs: &[(usize, &str)]| {
        let ledger = Ledger::new(2, 1);
        runs.iter().for_each(|(id, padding)| ledger.record(*id, padding));
        ledger.verify().is_ok()
    };
    assert!(passes(&[(1, "x"), (0, "x")]));
    assert!(!passes(&[(0, "x")]));
    assert!(!passes(&[(0, "x"), (1, "x"), (1, "x")]));
    assert!(!passes(&[(0, "x"), (1, "x"), (2, "x")]));
    assert!(!passes(&[(0, "x"), (1, "")]));
}
