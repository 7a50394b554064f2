//! Backing off from the delayed tasks that the server refuses to move, so that they delay no others.
//!
//! A *pass* is one walk of the leader over all delayed tasks that are due.

use crate::base::{Backoff, Instant};
use crate::runner::backoff::BACKOFF;

/// A call that took some time and failed is repeated after this many times that time, since other tasks wait meanwhile.
pub(super) const PAUSE_FACTOR: u32 = 10;

/// A kind of entries that the server may refuse to move while it moves all others.
#[derive(Debug)]
pub(super) struct RefusedKind {
    /// When to try again, if the server refused them.
    pub(super) retry_at: Option<Instant>,
    backoff: Backoff,
    /// The rest of this pass skips them.
    pub(super) is_skipped: bool,
}

impl Default for RefusedKind {
    fn default() -> Self {
        Self { retry_at: None, backoff: BACKOFF, is_skipped: false }
    }
}

impl RefusedKind {
    /// Begins a pass, which skips this kind until its backoff has run out. Returns true for the first pass after that.
    pub(super) fn begin(&mut self, now: Instant) -> bool {
        self.is_skipped = self.retry_at.is_some_and(|retry_at| retry_at > now);
        // Nothing was refused since the last retry.
        if self.retry_at.is_none() {
            self.backoff.reset();
        }
        !self.is_skipped && self.retry_at.take().is_some()
    }

    /// Backs off after a refused attempt that began at `began`. Returns whether it is the first refusal in this pass, which
    /// is the one to report.
    pub(super) fn refused(&mut self, began: Instant, now: Instant) -> bool {
        if self.retry_at.is_some() {
            return false;
        }
        let pause = now.saturating_duration_since(began) * PAUSE_FACTOR;
        self.retry_at = Some(now + self.backoff.next().max(pause));
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn what_is_refused_is_reported_once_in_a_pass_and_tried_again_later_and_later() {
        let (mut kind, mut now) = (RefusedKind::default(), Instant::now());
        assert!(!kind.begin(now) && !kind.is_skipped);
        assert!(kind.refused(now, now) && !kind.refused(now, now));
        for pause in [50, 100, 200, 400, 800, 1000, 1000] {
            assert!(!kind.begin(now + ms(pause - 1)) && kind.is_skipped);
            now = now + ms(pause);
            assert!(kind.begin(now) && !kind.is_skipped);
            assert!(kind.refused(now, now) && !kind.refused(now, now));
        }
        // It was not refused once, and is tried by every pass again.
        now = now + ms(1000);
        assert!(kind.begin(now));
        assert!(!kind.begin(now) && !kind.is_skipped);
        assert!(kind.refused(now, now));
        assert_eq!(kind.retry_at, Some(now + ms(50)));
    }

    /// A node that hangs may take a tenth of the time of all others, and not more.
    #[test]
    fn what_takes_long_to_be_refused_is_not_tried_again_soon() {
        let (mut kind, now) = (RefusedKind::default(), Instant::now());
        assert!(kind.refused(now, now + ms(2000)));
        assert_eq!(kind.retry_at, Some(now + ms(22_000)));
    }
}
