//! The one check for a clean-up that has outlasted its lease, whether leader work, a guard or a callback did it.
//!
//! Such a clean-up is *late*: the next leader may have started the job while it was still running here.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::base::Instant;
use crate::election::leadership::SharedState;
use crate::election::model::{Reason, Timing, ttl_for};

/// The time from the end of a term until the user's code for it has returned.
pub(crate) struct CleanUp {
    pub(crate) token: u64,
    /// Why the term has ended.
    pub(crate) reason: Reason,
    /// When the state machine ended the term. After a process pause, that is long after the term's deadline. A release counts
    /// its wait from here, too.
    began_at: Instant,
    timing: Timing,
    /// If Redis has lost the lease: until when it was to last. The other instances wait that long.
    parked_until: OnceLock<Instant>,
    is_muted: AtomicBool,
}

impl CleanUp {
    pub(crate) fn begin(token: u64, reason: Reason, began_at: Instant, timing: Timing) -> Self {
        Self {
            token,
            reason,
            began_at,
            timing,
            parked_until: OnceLock::new(),
            is_muted: AtomicBool::new(false),
        }
    }

    /// Notes that Redis has lost the lease, which was to last until `until`.
    pub(crate) fn lease_vanished(&self, until: Instant) {
        self.parked_until.get_or_init(|| until);
    }

    /// Rules out the warning, because the delay has been reported otherwise.
    pub(crate) fn mute(&self) {
        self.is_muted.store(true, Ordering::Relaxed);
    }

    /// Judges a clean-up that has just finished. Returns a warning with the remedy if it is late.
    pub(crate) fn warning_if_late(&self, shared: &SharedState) -> Option<String> {
        let took = self.began_at.elapsed().saturating_sub(shared.time_in_calls_after_term());
        // Every clean-up is allowed the safety margin. If the lease was gone sooner, the user's code is not at fault.
        let is_slow = took > self.timing.slow_after();
        let is_parked = self.parked_until.get().is_some_and(|until| Instant::now() < *until);
        let is_protected = is_parked || !shared.lease_remaining(self.token).is_zero();
        if !is_slow || is_protected || self.is_muted.load(Ordering::Relaxed) {
            return None;
        }
        Some(format!(
            "the clean-up took {took:.2?} to finish and outlasted the lease, so the job may have run twice; {}",
            self.remedy_for_expiry(took)
        ))
    }

    /// The remedy for a lease that has expired during the clean-up, which depends on why it was not renewed.
    fn remedy_for_expiry(&self, took: Duration) -> String {
        let grace_period = self.timing.grace_period;
        let is_outage = matches!(self.reason, Reason::Expired | Reason::RenewError);
        match self.reason {
            Reason::Silent => {
                "a job that misses its heartbeat gets no renewal, so give its calls timeouts or raise heartbeat".to_owned()
            }
            // Renewals can stop after the grace period. In an outage they fail anyway, so a longer one would not help.
            _ if took > grace_period && !is_outage => format!("set grace_period to {:?}", with_headroom(took)),
            _ => self.remedy_for_outage(took),
        }
    }

    /// Advises a safety margin that covers the time the clean-up `took`. When renewals fail, a clean-up has only that
    /// margin. Also advises a ttl if the builder would reject the new margin with the present ttl.
    fn remedy_for_outage(&self, took: Duration) -> String {
        let Timing { ttl, jitter, safety_margin, .. } = self.timing;
        let margin = with_headroom(took).max(safety_margin);
        let remedy = format!("the lease could not be renewed, so set safety_margin to {margin:?}");
        match ttl_for(Some(margin), jitter, ttl) {
            Some(needed_ttl) if needed_ttl != ttl => format!("{remedy} and ttl to {needed_ttl:?}"),
            _ => remedy,
        }
    }
}

/// The setting to suggest for a clean-up that took this long: 20 % more, rounded up to tenths of a second.
fn with_headroom(took: Duration) -> Duration {
    let tenths = (took.as_secs_f64() * 12.0).ceil() as u64;
    Duration::from_millis(tenths * 100)
}
