//! What `standbys.lua` and `successors.lua` do, for the embedded store and the simulation. Times are Unix times.

use std::cmp::Reverse;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use crate::election::model::{InstanceId, Rank};
use crate::election::rules::succession::{RESERVATION, UNSTABLE_PERIOD, UNSTABLE_TERMS};
use crate::election::store::standbys::{SLOTS, slot_fields};

/// Tells a standby that it should succeed the term with this token. Returns whether it is listening.
pub(crate) type WakeFunction<'a> = &'a dyn Fn(&InstanceId, u64) -> bool;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredStandbys {
    pub(crate) entries: Vec<StoredStandby>,
    /// Whom a resignation of the latest term has asked for.
    pub(super) requested: Option<InstanceId>,
    /// When an attempt first gave way after the latest term.
    reserved_at: Option<Duration>,
    /// When the latest terms began, the newest first, back to the last one that ended well.
    unsuccessful_terms: Vec<Duration>,
    /// Whether the latest term has failed.
    pub(super) has_failed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredStandby {
    pub(crate) id: InstanceId,
    pub(super) rank: Rank,
    pub(super) seen: Duration,
    pub(super) lifetime: Duration,
}

impl StoredStandbys {
    pub(super) fn register(&mut self, standby: StoredStandby) {
        self.entries.retain(|it| it.id != standby.id);
        self.sort(standby.seen);
        if self.entries.len() == SLOTS && !self.is_unstable(standby.seen) {
            self.entries.pop_if(|last| last.rank < standby.rank);
        }
        if self.entries.len() < SLOTS {
            self.entries.push(standby);
        }
    }

    pub(super) fn term_began(&mut self, leader: &StoredStandby) {
        self.entries.retain(|it| it.id != leader.id);
        (self.requested, self.reserved_at, self.has_failed) = (None, None, false);
        self.unsuccessful_terms.insert(0, leader.seen);
        self.unsuccessful_terms.truncate(UNSTABLE_TERMS);
    }

    pub(super) fn term_released(&mut self) {
        if !self.has_failed {
            self.unsuccessful_terms.clear();
        }
    }

    pub(super) fn wake_successor(&mut self, token: u64, now: Duration, wake: WakeFunction<'_>) -> bool {
        self.sort(now);
        !self.is_unstable(now) && self.entries.iter().any(|standby| wake(&standby.id, token))
    }

    /// Whether the free lease is reserved for a better standby than the caller.
    pub(super) fn is_reserved(&mut self, caller: &StoredStandby, token: u64, wake: WakeFunction<'_>) -> bool {
        self.sort(caller.seen);
        let since = self.reserved_at.unwrap_or(caller.seen);
        let age = caller.seen.abs_diff(since);
        let order = |it: &StoredStandby| (self.requested.as_ref() == Some(&it.id), it.rank);
        let is_awaited = |it: &StoredStandby| age < RESERVATION || age < 2 * RESERVATION && it.seen >= since;
        let better = self
            .entries
            .iter()
            .filter(|it| it.id != caller.id && order(it) > order(caller) && is_awaited(it));
        let has_better = better.clone().next().is_some() && !self.is_unstable(caller.seen);
        if has_better && self.reserved_at.replace(since).is_none() {
            better.for_each(|standby| _ = wake(&standby.id, token));
        }
        has_better
    }

    /// The fields that a server would have.
    pub(super) fn fields(&self) -> impl Iterator<Item = (String, String)> {
        slot_fields().zip(&self.entries).flat_map(|(names, StoredStandby { id, rank, seen, lifetime })| {
            let (seen, lifetime) = (seen.as_millis(), lifetime.as_millis());
            let metadata = id.metadata().map(|metadata| format!("\n{metadata}")).unwrap_or_default();
            names
                .into_iter()
                .zip([format!("{seen} {lifetime} {id}{metadata}"), format!("{rank} {seen} {id}")])
        })
    }

    fn is_unstable(&self, now: Duration) -> bool {
        let oldest = self.unsuccessful_terms.get(UNSTABLE_TERMS - 1);
        self.requested.is_none() && oldest.is_some_and(|since| now < *since + UNSTABLE_PERIOD)
    }

    /// Drops the expired entries, and puts the best first.
    fn sort(&mut self, now: Duration) {
        self.entries.retain(|it| now.abs_diff(it.seen) < it.lifetime);
        let chance =
            |id: &InstanceId| BuildHasherDefault::<DefaultHasher>::new().hash_one((id.as_str(), now));
        self.entries
            .sort_by_key(|it| Reverse((self.requested.as_ref() == Some(&it.id), it.rank, chance(&it.id))));
    }
}
