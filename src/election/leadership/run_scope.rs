//! What one run of `every` has spawned, and whether any part of it has given up.

use std::sync::{Arc, Condvar, Mutex, PoisonError};

use super::Leadership;
use crate::base::locked;

/// Shared by the run's `Leadership` and its clones.
#[derive(Default)]
pub(crate) struct RunScope {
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
    /// The same term for one run, and the scope of that run.
    pub(crate) fn for_run(&self) -> (Self, Arc<RunScope>) {
        let scope = Arc::<RunScope>::default();
        (Self { run: Some(Arc::clone(&scope)), ..self.clone() }, scope)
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
