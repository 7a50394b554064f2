//! Whether a service has come far enough with its start to be stopped.

use std::cell::Cell;
use std::ptr;

use super::{Leadership, SharedState};

thread_local! {
    /// The start that this thread is in, until its service can be stopped.
    static START: Cell<Option<ServiceStart>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
struct ServiceStart {
    /// Tells the service's own term from others that it may use. It is only compared.
    election: *const SharedState,
    has_checked: bool,
}

impl Leadership {
    /// Calls the start of this term's service.
    pub(crate) fn start_service<T>(&self, start: impl FnOnce() -> T) -> T {
        START.set(Some(ServiceStart { election: ptr::from_ref(self.shared()), has_checked: false }));
        let started = start();
        self.note_waiting();
        started
    }

    /// Whether the service would notice the end of this term: its start has returned, has waited on the term, or polls it.
    pub(crate) fn can_be_stopped(&self) -> bool {
        self.shared().lock().term_with(self.token()).is_some_and(|term| term.can_be_stopped)
    }

    /// Notes that the calling thread checks this term. One check may precede a slow step, but a second suggests a loop.
    pub(super) fn note_check(&self) {
        match self.own_start() {
            Some(start) if !start.has_checked => START.set(Some(ServiceStart { has_checked: true, ..start })),
            Some(_) => self.note_waiting(),
            None => {}
        }
    }

    /// Notes that the calling thread waits on this term.
    pub(super) fn note_waiting(&self) {
        if self.own_start().is_some()
            && let Some(term) = self.shared().lock().term_with(self.token())
        {
            START.set(None);
            term.can_be_stopped = true;
        }
    }

    fn own_start(&self) -> Option<ServiceStart> {
        START.get().filter(|start| ptr::eq(start.election, self.shared()))
    }
}
