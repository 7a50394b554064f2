//! Why a queue takes in no entries.

use std::sync::atomic::{AtomicU32, Ordering};

/// A reason not to take in a queue's entries. Several can apply at once.
#[derive(Clone, Copy, Debug)]
pub(super) enum ClosedBy {
    /// An operator has paused the queue.
    Pause,
    /// Too many outcomes wait to be stored, because the server is out of memory or the calls keep failing.
    StuckSettler,
    /// Too many outcomes wait to be stored, for any reason.
    BusySettler,
    /// The server has not been asked yet whether the queue is paused.
    UnreadPause,
    /// Acknowledging has not been checked since the start or the last error. If it fails, every task would run twice.
    UncheckedAcknowledgement,
    /// A read has not found the consumer group.
    MissingGroup,
    /// Entries are on their way back to the server, and a fetch would overtake them.
    ReturnInFlight,
}

impl ClosedBy {
    fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// The reasons that apply to one queue now, with a bit for each.
#[derive(Debug)]
pub(super) struct Gate(AtomicU32);

impl Gate {
    /// The gate of a queue that the server has not been asked about.
    pub(super) fn new() -> Self {
        Self(AtomicU32::new(ClosedBy::UnreadPause.bit() | ClosedBy::UncheckedAcknowledgement.bit()))
    }

    pub(super) fn is(&self, reason: ClosedBy) -> bool {
        self.0.load(Ordering::SeqCst) & reason.bit() != 0
    }

    /// Sets whether a reason applies. Returns whether that is a change.
    pub(super) fn set(&self, reason: ClosedBy, applies: bool) -> bool {
        let before = match applies {
            true => self.0.fetch_or(reason.bit(), Ordering::SeqCst),
            false => self.0.fetch_and(!reason.bit(), Ordering::SeqCst),
        };
        let has_applied = before & reason.bit() != 0;
        has_applied != applies
    }

    /// Whether the queue is paused or the settler is stuck. Those can last, whereas this instance's own calls
    /// clear the other reasons.
    pub(super) fn is_closed_from_outside(&self) -> bool {
        self.is(ClosedBy::Pause) || self.is(ClosedBy::StuckSettler)
    }

    /// Records whether the server shows a pause. Returns whether the queue has just been paused or resumed.
    pub(super) fn set_pause(&self, is_paused: bool) -> bool {
        self.set_pause_if_unread(is_paused) || self.set(ClosedBy::Pause, is_paused)
    }

    /// Records whether the server shows a pause, unless another thread has already done so: that thread's value may be
    /// newer. Returns whether this call has paused the queue.
    pub(super) fn set_pause_if_unread(&self, is_paused: bool) -> bool {
        let unread = ClosedBy::UnreadPause.bit();
        let pause = if is_paused { ClosedBy::Pause.bit() } else { 0 };

        let replace_unread = |reasons: u32| (reasons & unread != 0).then_some((reasons & !unread) | pause);
        let was_unread = self.0.try_update(Ordering::SeqCst, Ordering::SeqCst, replace_unread).is_ok();
        was_unread && is_paused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resume_does_not_open_the_gate_while_the_server_is_full() {
        let gate = Gate::new();
        gate.set(ClosedBy::StuckSettler, true);
        assert_eq!([true, true, false].map(|is_paused| gate.set_pause(is_paused)), [true, false, true]);
        assert!(gate.is_closed_from_outside());

        gate.set(ClosedBy::StuckSettler, false);
        assert!(!gate.is_closed_from_outside());
    }

    #[test]
    fn a_slow_first_read_of_the_pause_does_not_undo_a_later_one() {
        assert!(Gate::new().set_pause_if_unread(true));

        let gate = Gate::new();
        gate.set_pause(true);
        assert!(!gate.set_pause_if_unread(false));
        assert!(gate.is(ClosedBy::Pause) && !gate.is(ClosedBy::UnreadPause));

        gate.set_pause(false);
        assert!(!gate.set_pause_if_unread(true));
        assert!(!gate.is(ClosedBy::Pause));
    }
}
