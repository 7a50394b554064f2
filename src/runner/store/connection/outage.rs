//! Sharing failed attempts to connect among a runner's threads.
//!
//! Each chore of each queue has a backoff of its own, so together they would reconnect dozens of times a second. In a long
//! outage they therefore take the error of a recent attempt instead of making their own.

use std::time::Duration;

use crate::base::clock::Instant;
use crate::redis::CallError;

/// Until then every call makes its own attempt, so that nothing delays the recovery after a restart.
const SHORT_OUTAGE: Duration = Duration::from_secs(5);
/// For how long one attempt answers for the others.
const ERROR_SHARED_FOR: Duration = Duration::from_millis(250);

/// Attempts to connect that have all failed.
#[derive(Debug)]
pub(super) struct FailedConnects {
    began: Instant,
    /// When the last attempt began or failed.
    tried_at: Instant,
    error: CallError,
}

impl FailedConnects {
    /// The outage after another failed attempt.
    pub(super) fn after_failure(before: Option<Self>, error: CallError, now: Instant) -> Self {
        Self { began: before.map_or(now, |outage| outage.began), tried_at: now, error }
    }

    /// Lets a call make an attempt, or returns the error that it gets instead.
    pub(super) fn permit_attempt(&mut self, now: Instant) -> Result<(), CallError> {
        if self.tried_at < self.began + SHORT_OUTAGE {
            return Ok(());
        }
        if now < self.tried_at + ERROR_SHARED_FOR {
            return Err(self.error.clone());
        }
        self.tried_at = now;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_failure_of_a_long_outage_is_shared() {
        let at = Instant::from_millis;
        let fail = |before, ms| FailedConnects::after_failure(before, CallError::not_sent("refused"), at(ms));

        let mut short = fail(Some(fail(None, 1000)), 5900);
        short.permit_attempt(at(5901)).expect("every call tries");
        short.permit_attempt(at(6001)).expect("every call tries");

        let mut long = fail(Some(short), 6002);
        assert_eq!(long.permit_attempt(at(6251)).expect_err("it is shared").to_string(), "refused");
        long.permit_attempt(at(6252)).expect("one call tries");
        long.permit_attempt(at(6253)).expect_err("another one is trying");
    }
}
