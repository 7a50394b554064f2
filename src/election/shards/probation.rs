//! Keeps surplus away from an instance that cannot run it, such as a misconfigured canary.
//!
//! Otherwise the others would take its shards over only to release them for it again.

use std::time::Duration;

use crate::base::Instant;
use crate::election::model::Timing;

/// A probation lasts 2 ttls, and doubles with each repetition up to 2 to this power.
const MOST_DOUBLINGS: u32 = 7;
/// The count of probations is reset after this many ttls without one.
const TRIAL_TTLS: u32 = 12;

/// For an instance that sends heartbeats but cannot acquire leases. Reset it when the instance wins one.
#[derive(Debug, Default)]
pub(super) struct LeaseProbation {
    contending_since: Option<Instant>,
    until: Option<Instant>,
    count: u32,
}

impl LeaseProbation {
    /// Returns whether the instance is on probation. That starts before its shards open to the others.
    pub(super) fn update(&mut self, now: Instant, is_contending: bool, ttl: Duration) -> bool {
        self.contending_since = is_contending.then(|| self.contending_since.unwrap_or(now));
        self.until.take_if(|until| now >= *until);
        if self.contending_since.is_some_and(|since| now >= since + ttl / 2) {
            self.count = MOST_DOUBLINGS.min(self.count + u32::from(self.until.is_none()));
            self.until = Some(now + ttl * (1 << self.count));
        }
        self.until.is_some()
    }
}

/// For an instance whose work fails on shards that ran well elsewhere.
///
/// Reset it when no other member has working shards, because then the fault is not this instance's.
#[derive(Debug, Default)]
pub(super) struct WorkProbation {
    /// The start and the end of the last probation.
    last: Option<(Instant, Instant)>,
    count: u32,
    /// How many of the probations came since a term last ran here for a ttl.
    count_since_recovery: u32,
    is_reported: bool,
}

impl WorkProbation {
    /// Returns whether the instance is on probation. `term_starts` has the start of each term that it has now.
    pub(super) fn update(
        &mut self,
        now: Instant,
        has_failed: bool,
        mut term_starts: impl Iterator<Item = Instant>,
        timing: &Timing,
    ) -> bool {
        if let Some((from, until)) = &mut self.last {
            let has_recovered = term_starts.any(|start| start > *from && now >= start + timing.ttl);
            if has_recovered {
                (*until, self.count_since_recovery) = (now.min(*until), 0);
            }
            if now < *until {
                // The report waits for one ttl, in case the other members fail too. Work that fails after more than a ttl
                // looks like a recovery each time, so it is reported only at the fourth probation.
                let is_repeated = self.count_since_recovery >= 2 || self.count >= 4;
                self.is_reported |= is_repeated && now >= *from + timing.ttl;
                return true;
            }
            // The report lasts through the next trial, so that it does not flap.
            self.is_reported &= !has_recovered && now < *until + 2 * timing.ttl;
            if now >= *until + TRIAL_TTLS * timing.ttl {
                *self = Self::default();
            }
        }
        if has_failed {
            self.count = MOST_DOUBLINGS.min(self.count + 1);
            self.count_since_recovery = self.count_since_recovery.saturating_add(1);
            // The instance avoids the failed shards for one `wait` anyway.
            self.last = Some((now, now + timing.wait + timing.ttl * (1 << self.count)));
        }
        has_failed
    }

    /// Whether the work has failed repeatedly, which a passing fault does not explain.
    pub(super) fn is_reported(&self) -> bool {
        self.is_reported
    }
}
