//! Lets many callers share their attempts to reach a server that is down.
//!
//! Each caller has a backoff of its own, so together they would reconnect dozens of times a second. During an outage they
//! therefore take the error of a recent attempt instead of making their own.

use std::time::Duration;

use super::backoff::Backoff;
use super::clock::Instant;

/// Decides which calls make an attempt. `E` is the error that the others get.
#[derive(Debug)]
pub(crate) struct OutageGate<E> {
    /// For how long one attempt answers for the others.
    backoff: Backoff,
    /// Until this many attempts in a row have failed, every call makes its own.
    min_failures: u32,
    outage: Option<FailedAttempts<E>>,
}

#[derive(Debug)]
struct FailedAttempts<E> {
    began: Instant,
    count: u32,
    last_error: E,
    /// When the last attempt began or failed.
    tried_at: Instant,
    pause: Duration,
}

impl<E: Clone> OutageGate<E> {
    pub(crate) const fn new(backoff: Backoff, min_failures: u32) -> Self {
        Self { backoff, min_failures, outage: None }
    }

    /// Lets a call make an attempt, or returns the error that it gets instead.
    pub(crate) fn permit_attempt(&mut self, now: Instant) -> Result<(), E> {
        let Some(outage) = &mut self.outage else { return Ok(()) };
        if outage.count >= self.min_failures && now.saturating_duration_since(outage.tried_at) < outage.pause
        {
            return Err(outage.last_error.clone());
        }
        outage.tried_at = now;
        Ok(())
    }

    /// Notes an attempt that did not reach the server.
    pub(crate) fn failed(&mut self, error: E, now: Instant) {
        let (began, count) = self.outage.as_ref().map_or((now, 0), |outage| (outage.began, outage.count));
        self.outage = Some(FailedAttempts {
            began,
            count: count.saturating_add(1),
            last_error: error,
            tried_at: now,
            pause: self.backoff.pause_after(now.saturating_duration_since(began)),
        });
    }

    /// Ends the outage. The next failure begins a new one.
    pub(crate) fn reset(&mut self) {
        self.outage = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: fn(u64) -> Instant = Instant::from_millis;

    fn gate(quick_ms: u64, min_failures: u32) -> OutageGate<&'static str> {
        let backoff = Backoff::quick_then_slow(Duration::from_millis(quick_ms), Duration::from_millis(250));
        OutageGate::new(backoff, min_failures)
    }

    #[test]
    fn only_a_recent_failure_of_a_long_outage_is_shared() {
        let mut gate = gate(0, 1);
        gate.failed("refused", AT(1000));
        gate.failed("refused", AT(5900));
        assert_eq!([5901, 6001].map(|now| gate.permit_attempt(AT(now))), [Ok(()); 2], "every call tries");

        gate.failed("timed out", AT(6002));
        assert_eq!(gate.permit_attempt(AT(6251)), Err("timed out"));
        assert_eq!(gate.permit_attempt(AT(6252)), Ok(()));
        assert_eq!(gate.permit_attempt(AT(6253)), Err("timed out"), "another call is trying");
    }

    #[test]
    fn only_failures_in_a_row_make_an_outage() {
        let mut gate = gate(50, 3);
        for _ in 0..2 {
            let attempts = [1, 2, 3].map(|now| {
                gate.failed("refused", AT(now));
                gate.permit_attempt(AT(now))
            });
            assert_eq!(attempts, [Ok(()), Ok(()), Err("refused")]);
            gate.reset();
        }
    }
}
