//! Whether a service has come far enough with its start to be stopped.

use std::cell::Cell;

use super::Leadership;

thread_local! {
    static START: Cell<Option<StartStage>> = const { Cell::new(None) };
}

/// How far this thread is in the start of a service that cannot be stopped yet.
#[derive(Clone, Copy)]
enum StartStage {
    Begun,
    /// One check of the term may come before a slow step. A second one suggests the job's loop.
    CheckedOnce,
}

impl Leadership {
    /// Calls the start of this term's service.
    pub(crate) fn start_service<T>(&self, start: impl FnOnce() -> T) -> T {
        START.set(Some(StartStage::Begun));
        let started = start();
        self.note_waiting();
        started
    }

    /// Whether the service would notice the end of this term: its start has returned, has waited on the term, or polls it.
    pub(crate) fn can_be_stopped(&self) -> bool {
        self.shared().lock().term_with(self.token()).is_some_and(|term| term.can_be_stopped)
    }

    /// Notes that the calling thread checks whether this term still lasts.
    pub(super) fn note_check(&self) {
        match START.get() {
            None => {}
            Some(StartStage::Begun) => START.set(Some(StartStage::CheckedOnce)),
            Some(StartStage::CheckedOnce) => self.note_waiting(),
        }
    }

    /// Notes that the calling thread waits on this term.
    pub(super) fn note_waiting(&self) {
        if START.take().is_some()
            && let Some(term) = self.shared().lock().term_with(self.token())
        {
            term.can_be_stopped = true;
        }
    }
}
