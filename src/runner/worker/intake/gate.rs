//! Why a queue takes in no entries.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::base::locked;

/// A reason not to take in a queue's entries. Several can apply at once.
#[derive(Clone, Copy, Debug)]
pub(super) enum ClosedBy {
    /// An operator has paused the queue.
    Pause,
    /// Too many tasks cannot end, because the server is out of memory.
    FullServer,
    /// The server has not been asked yet whether the queue is paused.
    UnreadPause,
    /// Acknowledging has not been checked since the start or the last error. If it fails, every task would run twice.
    UncheckedAcknowledgement,
    /// Entries are on their way back to the server, and a fetch would overtake them.
    ReturnInFlight,
}

/// The reasons that apply to one queue now. Reading them takes no lock.
#[derive(Debug)]
pub(super) struct Gate {
    /// One for each variant of [`ClosedBy`].
    reasons: [AtomicBool; 5],
    /// Held while `Pause` and `UnreadPause` change together.
    pause_lock: Mutex<()>,
}

impl Gate {
    /// The gate of a queue that the server has not been asked about.
    pub(super) fn new() -> Self {
        let gate = Self { reasons: Default::default(), pause_lock: Mutex::default() };
        gate.set(ClosedBy::UnreadPause, true);
        gate.set(ClosedBy::UncheckedAcknowledgement, true);
        gate
    }

    pub(super) fn is(&self, reason: ClosedBy) -> bool {
        self.reasons[reason as usize].load(Ordering::SeqCst)
    }

    /// Sets whether a reason applies. Returns whether that is a change.
    pub(super) fn set(&self, reason: ClosedBy, applies: bool) -> bool {
        self.reasons[reason as usize].swap(applies, Ordering::SeqCst) != applies
    }

    /// Whether the queue is paused or the server is full. Intake can only wait for those to end, whereas its own calls
    /// clear the other reasons.
    pub(super) fn is_closed_from_outside(&self) -> bool {
        self.is(ClosedBy::Pause) || self.is(ClosedBy::FullServer)
    }

    /// Records whether the server shows a pause. Returns whether the queue has just been paused or resumed.
    pub(super) fn set_pause(&self, is_paused: bool) -> bool {
        let _lock = locked(&self.pause_lock);
        let has_changed = self.set(ClosedBy::Pause, is_paused);
        self.set(ClosedBy::UnreadPause, false);
        has_changed
    }

    /// Records whether the server shows a pause, unless another thread has already done so: that thread's value may be
    /// newer. Returns whether this call has paused the queue.
    pub(super) fn set_pause_if_unread(&self, is_paused: bool) -> bool {
        let _lock = locked(&self.pause_lock);
        let has_changed = self.is(ClosedBy::UnreadPause) && self.set(ClosedBy::Pause, is_paused);
        self.set(ClosedBy::UnreadPause, false);
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resume_does_not_open_the_gate_while_the_server_is_full() {
        let gate = Gate::new();
        gate.set(ClosedBy::FullServer, true);
        assert_eq!([true, true, false].map(|is_paused| gate.set_pause(is_paused)), [true, false, true]);
        assert!(gate.is_closed_from_outside());

        gate.set(ClosedBy::FullServer, false);
        assert!(!gate.is_closed_from_outside());
    }

    #[test]
    fn a_slow_first_read_of_the_pause_does_not_undo_a_later_one() {
        assert!(Gate::new().set_pause_if_unread(true));

        let gate = Gate::new();
        gate.set_pause(true);
        assert!(!gate.set_pause_if_unread(false));
        assert!(gate.is(ClosedBy::Pause) && !gate.is(ClosedBy::UnreadPause));
    }
}
