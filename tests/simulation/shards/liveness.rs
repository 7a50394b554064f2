//! The liveness rule: no shard stays free while a healthy instance could take it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::fleet::{MS, TTL};

/// How often the rule is checked.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a fault has effects: a late message can arrive for one ttl, and win a lease that lasts another.
const AFTERMATH: Duration = TTL.saturating_mul(2);

#[derive(Default)]
pub(super) struct Liveness {
    /// Since when each shard has been free and has had a healthy instance that could take it.
    waiting_since: BTreeMap<Arc<str>, Duration>,
    /// When the last fault was seen.
    fault_at: Option<Duration>,
    /// The longest wait without a fault.
    pub(super) longest: Duration,
}

impl Liveness {
    pub(super) fn note_fault(&mut self, now: Duration) {
        self.fault_at = Some(now);
    }

    /// Takes the shards that are waiting now.
    pub(super) fn check(&mut self, now: Duration, waiting: BTreeSet<Arc<str>>) {
        self.waiting_since.retain(|name, _| waiting.contains(name));
        let calm_since = self.fault_at.map_or(Duration::ZERO, |at| at + AFTERMATH);
        for name in waiting {
            let since = *self.waiting_since.entry(Arc::clone(&name)).or_insert(now);
            let calm_wait = now.saturating_sub(since.max(calm_since));
            self.longest = self.longest.max(calm_wait);
            assert!(
                calm_wait <= TTL / 4 + 250 * MS,
                "at {now:?}: shard {name} has been free since {since:?}"
            );
            // A faulty instance delays a shard by a lost lease, and by the ttl for which it is reserved.
            assert!(
                now - since <= 3 * TTL,
                "at {now:?}: shard {name} has been free since {since:?}, among faults"
            );
        }
    }
}
