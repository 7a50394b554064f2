//! One run of `every`: its due time, what it has spawned, and whether any part of it has given up.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::SystemTime;

use super::Leadership;
use super::heartbeat::Heartbeat;
use crate::base::locked;
use crate::election::model::Reason;

impl Leadership {
    /// In a run of [`every`](crate::election::Builder::every), the start of the period that the run is for.
    ///
    /// Take a run's date from this, and not from `SystemTime::now()`. A run starts within milliseconds of the store's
    /// midnight, when this machine's clock may still show the day before.
    ///
    /// It is the same in a repeat within that period, in clones, and in the jobs that the run [spawns](Self::spawn). It is
    /// `None` outside a run, as in `on_promote`, in `lead`, or for [`Elector::leadership`](crate::election::Elector::leadership).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::{Duration, UNIX_EPOCH};
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// const DAY: Duration = Duration::from_secs(24 * 60 * 60);
    ///
    /// let builder = Elector::builder(MemoryStore::new(), "billing").every(DAY, |leadership| {
    ///     let midnight = leadership.due().ok_or("not a run of every()")?;
    ///     println!("billing day {}", midnight.duration_since(UNIX_EPOCH)?.as_secs() / DAY.as_secs());
    ///     Ok(())
    /// });
    /// ```
    #[must_use]
    pub fn due(&self) -> Option<SystemTime> {
        self.run.as_ref().map(|run| run.due)
    }
}

/// Shared by the run's `Leadership` and its clones.
pub(crate) struct RunScope {
    due: SystemTime,
    state: Mutex<ScopeState>,
    changed: Condvar,
}

#[derive(Default)]
struct ScopeState {
    jobs: usize,
    setback: Option<Setback>,
}

/// Why a part of a run did not finish.
#[derive(Clone)]
pub(crate) enum Setback {
    /// The term has ended.
    Interrupted,
    /// With the error's text.
    Failed(String),
}

/// Counts a spawned job until it is dropped.
pub(super) struct ScopedJob(Arc<RunScope>);

impl RunScope {
    /// Waits until no spawned job is left. They are the user's code, like the run itself, so this has no time limit.
    pub(crate) fn wait(&self) {
        let waited = self.changed.wait_while(locked(&self.state), |state| state.jobs > 0);
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }

    pub(crate) fn setback(&self) -> Option<Setback> {
        locked(&self.state).setback.clone()
    }
}

impl Leadership {
    /// Returns the same term for the run, and the run's scope. The heartbeat watches the run from now on.
    pub(crate) fn begin_run(&self, due: SystemTime) -> (Self, Arc<RunScope>) {
        self.shared.lock().is_in_run = true;
        self.alive();
        let scope = Arc::new(RunScope { due, state: Mutex::default(), changed: Condvar::new() });
        (Self { run: Some(Arc::clone(&scope)), ..self.clone() }, scope)
    }

    pub(crate) fn end_run(&self) {
        self.shared.lock().is_in_run = false;
        self.with_heartbeat(Heartbeat::await_start);
    }

    pub(crate) fn has_run_missed_heartbeat(&self) -> bool {
        self.shared.lock().run_interrupted_by == Some(Reason::Silent)
    }

    pub(super) fn count_job_in_run(&self) -> Option<ScopedJob> {
        let scope = self.run.as_ref()?;
        locked(&scope.state).jobs += 1;
        Some(ScopedJob(Arc::clone(scope)))
    }

    /// Keeps the first failure, or else any interruption.
    pub(super) fn note_setback(&self, setback: Setback) {
        let Some(scope) = &self.run else { return };
        let mut state = locked(&scope.state);
        if !matches!(state.setback, Some(Setback::Failed(_))) {
            state.setback = Some(setback);
        }
    }
}

impl Drop for ScopedJob {
    fn drop(&mut self) {
        locked(&self.0.state).jobs -= 1;
        self.0.changed.notify_all();
    }
}
