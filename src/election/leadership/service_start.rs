//! Whether a service has come far enough with its start to be stopped.

use std::cell::Cell;

use super::Leadership;

thread_local! {
    /// Whether this thread is in the start of a service, and has not waited on its term yet.
    static IS_STARTING: Cell<bool> = const { Cell::new(false) };
}

impl Leadership {
    /// Calls the start of this term's service.
    pub(crate) fn start_service<T>(&self, start: impl FnOnce() -> T) -> T {
        IS_STARTING.set(true);
        let started = start();
        self.note_waiting();
        started
    }

    /// Whether the service would notice the end of this term: its start has returned, or has waited on the term.
    pub(crate) fn can_be_stopped(&self) -> bool {
        self.shared().lock().term_with(self.token()).is_some_and(|term| term.can_be_stopped)
    }

    /// Notes that the calling thread waits on this term.
    pub(super) fn note_waiting(&self) {
        if IS_STARTING.replace(false)
            && let Some(term) = self.shared().lock().term_with(self.token())
        {
            term.can_be_stopped = true;
        }
    }
}
