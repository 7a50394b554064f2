//! The liveness rule: no shard stays free while a healthy instance could take it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::fleet::{MS, TTL};

/// How often the rule is checked.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The longest wait for a shard without a fault.
const LONGEST_WAIT: Duration = TTL.checked_div(4).expect("not zero").saturating_add(MS.saturating_mul(250));
/// How long a fault has effects. A late message can arrive for one ttl, and win a lease that lasts another. Work that
/// ends slowly takes as long, and its lease can be claimed for a third.
const AFTERMATH: Duration = TTL.saturating_mul(3);

/// A shard without running work, and the id of a healthy instance that could take it.
type Offer = (Arc<str>, String);

#[derive(Default)]
pub(super) struct Liveness {
    /// Since when each offer has stood, and when the shard last had a lease.
    waiting: BTreeMap<Offer, (Duration, Duration)>,
    /// When the last fault was seen.
    fault_at: Option<Duration>,
    /// The longest wait without a fault.
    pub(super) longest: Duration,
}

impl Liveness {
    pub(super) fn note_fault(&mut self, at: Duration) {
        self.fault_at = self.fault_at.max(Some(at));
    }

    /// Takes the offers that stand now, and for each whether the shard has a lease.
    pub(super) fn check(&mut self, now: Duration, offers: BTreeMap<Offer, bool>) {
        self.waiting.retain(|offer, _| offers.contains_key(offer));
        let calm_since = self.fault_at.map_or(Duration::ZERO, |at| at + AFTERMATH);
        for (offer, is_leased) in offers {
            let (since, leased_at) = self.waiting.entry(offer.clone()).or_insert((now, now));
            if is_leased {
                *leased_at = now;
            }
            let calm_wait = now.saturating_sub(calm_since.max(*since));
            self.longest = self.longest.max(calm_wait);
            assert!(calm_wait <= LONGEST_WAIT, "at {now:?}: {offer:?} has waited since {since:?}");
            // A faulty instance can claim a lease for a grace period and a ttl after it has ended. Then the shard is
            // reserved for its assignee for another ttl.
            assert!(
                now - *leased_at <= 3 * TTL + LONGEST_WAIT,
                "at {now:?}: {offer:?} has had no lease since {leased_at:?}"
            );
        }
    }
}
