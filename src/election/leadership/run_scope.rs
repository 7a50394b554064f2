//! One run of `every`: its due time, what it has spawned, and whether any part of it has given up.
//!
//! `every` runs the user's function once in each period. A run succeeds only if that function and all the jobs that it
//! has spawned do. Otherwise it has a *setback*. A run that has been told that its term has ended is unfinished, too.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use super::Leadership;
use super::heartbeat::Heartbeat;
use super::state::RunInProgress;
use crate::base::{MayKnowEnd, locked};
use crate::election::model::{Error, Reason};

/// Shared by the run's `Leadership` and its clones.
pub(crate) struct RunScope {
    due_since_epoch: Duration,
    may_know_end: Arc<MayKnowEnd>,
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

    /// Whether the run has been told that its term has ended, or has the channel that would tell it.
    pub(crate) fn may_know_end(&self) -> bool {
        self.may_know_end.get()
    }
}

impl Leadership {
    /// Begins a run of `every`, which the heartbeat watches from now on. Returns the handle for the user's function, and
    /// the scope in which that handle and its clones record their spawned jobs and setbacks.
    pub(crate) fn begin_run(&self, due_since_epoch: Duration) -> (Self, Arc<RunScope>) {
        let may_know_end = Arc::<MayKnowEnd>::default();
        let run = RunInProgress { thread: thread::current().id(), may_know_end: Arc::clone(&may_know_end) };
        self.shared.lock().run = Some(run);
        self.alive();

        let scope = Arc::new(RunScope {
            due_since_epoch,
            may_know_end,
            state: Mutex::default(),
            changed: Condvar::new(),
        });
        let mut of_run = self.clone();
        of_run.run = Some(Arc::clone(&scope));
        (of_run, scope)
    }

    /// When the run was due, as Unix time. `None` if this handle was not given to a run of `every`.
    pub(crate) fn due_since_epoch(&self) -> Option<Duration> {
        self.run.as_ref().map(|run| run.due_since_epoch)
    }

    /// Notes that a run of `every` is over. The heartbeat pauses until the next one.
    pub(crate) fn end_run(&self) {
        self.shared.lock().run = None;
        self.with_heartbeat(Heartbeat::await_start);
    }

    /// Whether the term has ended because the run hung, as opposed to an interruption that was not the run's fault.
    pub(crate) fn has_run_missed_heartbeat(&self) -> bool {
        self.shared.lock().run_interrupted_by == Some(Reason::Silent)
    }

    /// Notes that the caller has been told that the term has ended, or has the channel that would tell it. Does nothing
    /// outside a run of `every`.
    pub(super) fn note_may_know_end(&self) {
        if let Some(scope) = &self.run {
            scope.may_know_end.set(true);
        }
        // The run's own thread may use any handle, even that of an earlier run.
        self.shared.lock().note_caller_may_know_end();
    }

    /// Notes that the caller is about to end the term. If it is a run of `every` without spawned jobs, having the channel of
    /// `lost()` no longer counts. Such a run would otherwise be repeated for the whole period.
    pub(super) fn note_own_step_down(&self) {
        let Some(scope) = self.run.as_ref().filter(|scope| locked(&scope.state).jobs == 0) else { return };
        let state = self.shared.lock();
        let is_runs_thread = state.run.as_ref().is_some_and(|run| run.thread == thread::current().id());
        if is_runs_thread && !state.remaining(self.token).is_zero() {
            scope.may_know_end.set(false);
        }
    }

    /// The error for a call that is refused because the term has ended.
    pub(super) fn not_leading(&self) -> Error {
        self.note_may_know_end();
        Error::not_leading(self.token)
    }

    /// Makes the run wait for a spawned job, until the result is dropped. `None` outside a run of `every`.
    pub(super) fn count_job_in_run(&self) -> Option<ScopedJob> {
        let scope = self.run.as_ref()?;
        locked(&scope.state).jobs += 1;
        Some(ScopedJob(Arc::clone(scope)))
    }

    /// Notes why a run of `every` did not finish. Does nothing outside a run.
    ///
    /// The first failure is never replaced: it ends the term, so later setbacks are usually its consequences.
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
