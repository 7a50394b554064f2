//! Keeps surplus away from an instance that sends heartbeats but cannot acquire leases, such as a misconfigured canary.
//!
//! Otherwise the others would take over its free shards only to release them for it again.

use std::time::Duration;

use crate::clock::Instant;

/// A probation lasts 2 ttls, and doubles with each repetition up to 2 to this power.
const MOST_DOUBLINGS: u32 = 7;

/// Reset it when the instance wins a lease.
#[derive(Debug, Default)]
pub(super) struct Probation {
    contending_since: Option<Instant>,
    until: Option<Instant>,
    count: u32,
}

impl Probation {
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
