//! What `standbys.lua`, `reserve.lua` and `ranking.lua` do, for the embedded store and the simulation. Times are Unix times.
//!
//! A *standby* is a candidate that does not lead. The standby with the best rank should lead next, unless another was
//! *requested* by name. `after_outage` means that the caller's calls were failing a moment ago, so better instances may
//! not be back yet. `rules/succession.rs` has the rules.
//!
//! If leaders keep stepping down, they may be unable to work, so a standby with a lower priority gets a *turn* as leader.

use std::cmp::Reverse;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use super::terms::PastTerms;
use crate::election::model::{InstanceId, Rank};
use crate::election::rules::succession::{OUTAGE_RESERVATION, RESERVATION};
use crate::election::store::standbys::slot_fields;
use crate::lua::constants::STANDBY_SLOTS;

/// Tells a standby that it should succeed the term with this token. Returns whether it is listening.
pub(crate) type WakeFunction<'a> = &'a dyn Fn(&InstanceId, u64) -> bool;

/// A group's standbys, and the state that decides which of them leads next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredStandbys {
    pub(crate) entries: Vec<StoredStandby>,
    /// Whom a resignation or a turn has named as the successor of the latest term.
    pub(super) requested: Option<InstanceId>,
    /// When an attempt first gave way after the latest term.
    reserved_at: Option<Duration>,
    pub(crate) terms: PastTerms,
    /// Whether any instance has had a rank other than the default, or was requested. Until then all standbys are equal.
    is_ranked: bool,
    #[cfg(test)]
    pub(super) lockout: super::volunteers::StoredLockout,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredStandby {
    pub(crate) id: InstanceId,
    pub(super) rank: Rank,
    /// The time of its last attempt. For the caller of an attempt, this is the present time.
    pub(super) seen: Duration,
    /// How long after `seen` the entry expires.
    pub(super) lifetime: Duration,
}

impl StoredStandbys {
    /// Adds or refreshes a standby's entry, and may drop expired entries. If the list is full, a new standby gets in
    /// only by replacing one with a lower rank.
    pub(super) fn register(&mut self, standby: StoredStandby, after_outage: bool) {
        self.is_ranked |= standby.rank != Rank::DEFAULT;
        if self.should_drop_expired(&standby, after_outage) {
            self.entries.retain(|entry| entry.is_alive(standby.seen));
        }

        self.entries.retain(|entry| entry.id != standby.id);
        if self.entries.len() == STANDBY_SLOTS {
            self.make_room_for(&standby, after_outage);
        }
        if self.entries.len() < STANDBY_SLOTS {
            self.entries.push(standby);
        }
    }

    /// Whether to clear out the expired entries when this standby registers.
    fn should_drop_expired(&self, standby: &StoredStandby, after_outage: bool) -> bool {
        if self.is_ranked {
            // An outage expires the entries of live standbys too, so right after one, expired entries are kept and
            // waited for. At any other time they must go, or the group would wait for dead standbys after an outage.
            return !after_outage;
        }
        // Among equals nobody is waited for, so expired entries can stay until a new standby needs a slot.
        let has_slot = self.entries.iter().any(|entry| entry.id == standby.id);
        !has_slot
    }

    /// Drops the worst standby of a full list, if it ranks below the newcomer and ranks apply at the moment.
    fn make_room_for(&mut self, newcomer: &StoredStandby, after_outage: bool) {
        let with_expired = self.is_ranked && after_outage;
        if let Some(best_first) = self.ranked(newcomer.seen, with_expired) {
            self.entries = best_first;
            self.entries.pop_if(|worst| worst.rank < newcomer.rank);
        }
    }

    /// Records a new term. Its leader is no longer a standby, and the choice of a successor starts again.
    pub(super) fn term_began(&mut self, leader: &StoredStandby, since: Duration) {
        self.is_ranked |= leader.rank != Rank::DEFAULT;
        self.entries.retain(|it| it.id != leader.id && it.is_alive(leader.seen));
        self.restart_succession();
        self.terms.begin(leader.id.clone(), leader.rank, since, self.entries.len());
    }

    /// Forgets the successor and the reservation, because both belong to a token that is no longer the last.
    pub(super) fn restart_succession(&mut self) {
        self.requested = None;
        self.reserved_at = None;
    }

    /// Sets or clears the standby that should lead next, whatever its rank.
    pub(super) fn name_successor(&mut self, id: Option<InstanceId>) {
        if id.is_some() {
            // The standbys are no longer all equal.
            self.is_ranked = true;
            // Counts the terms from here. No turn is due until `TERMS_PER_TURN` have begun, or the count is cleared.
            self.terms.since_named = Some(0);
        } else {
            self.terms.since_named = None;
        }
        self.requested = id;
    }

    /// Names a random standby with a lower priority as the successor, if leaders keep stepping down. Those leaders may
    /// be unable to work, but they outrank that standby. `token` belongs to the term that has just ended.
    pub(super) fn give_turn_if_due(&mut self, token: u64, now: Duration) {
        // The lowest priority among those leaders, or `None` if no turn is due.
        let Some(limit) = self.terms.priority_limit_for_turn(now) else { return };
        let mut candidates: Vec<_> =
            self.entries.iter().filter(|entry| entry.is_alive(now) && entry.rank.priority < limit).collect();
        if candidates.is_empty() {
            return;
        }

        // The token stands in for a random number, so that this code and `turn.lua` choose the same standby.
        candidates.sort_by_key(|entry| entry.id.as_str());
        let chosen = candidates[(token % candidates.len() as u64) as usize];
        self.name_successor(Some(chosen.id.clone()));
    }

    /// Wakes the best live standby that is listening, to succeed the term with this token. Returns whether there was
    /// one. Wakes nobody if `ranked` prefers no standby, as when terms keep failing.
    pub(super) fn wake_successor(&self, token: u64, now: Duration, wake: WakeFunction<'_>) -> bool {
        let with_expired = false;
        for standby in self.ranked(now, with_expired).unwrap_or_default() {
            let is_listening = wake(&standby.id, token);
            if is_listening {
                return true;
            }
        }
        false
    }

    /// Reserves the free lease for the instances that come before the caller. Returns whether the caller must give way.
    ///
    /// The reservation starts with the first attempt that gives way. Only that attempt wakes the better instances,
    /// and tells them to succeed the term with `last_token`.
    pub(super) fn reserve_for_better(
        &mut self,
        caller: &StoredStandby,
        after_outage: bool,
        last_token: u64,
        wake: WakeFunction<'_>,
    ) -> bool {
        if self.is_requested(caller) {
            return false;
        }
        let better = self.awaited_instances(caller, after_outage);
        if better.is_empty() {
            return false;
        }

        if self.reserved_at.is_none() {
            self.reserved_at = Some(caller.seen);
            for id in &better {
                wake(id, last_token);
            }
        }
        true
    }

    /// The instances that come before the caller, and still have time to take the free lease.
    ///
    /// Their time is limited, so that a dead standby cannot leave the group without a leader. Each gets `RESERVATION`,
    /// counted from the first attempt that gave way. After an outage, a higher priority gets longer to reconnect.
    fn awaited_instances(&self, caller: &StoredStandby, after_outage: bool) -> Vec<InstanceId> {
        let now = caller.seen;
        let Some(standbys) = self.ranked(now, after_outage) else { return Vec::new() };
        let reserved_at = self.reserved_at.unwrap_or(now);
        // The difference counts in both directions, because the clock may have been set back.
        let waited = now.abs_diff(reserved_at);

        let mut awaited = Vec::new();
        for standby in standbys {
            let is_requested = self.is_requested(&standby);
            let mut longest_wait =
                if is_requested { RESERVATION } else { reservation_for(standby.rank, caller, after_outage) };
            // A standby that has made an attempt meanwhile is alive, so it gets more time.
            if standby.seen >= reserved_at {
                longest_wait += RESERVATION;
            }
            let comes_first = is_requested || standby.rank > caller.rank;
            if comes_first && waited < longest_wait {
                awaited.push(standby.id);
            }
        }

        // If the outage has ended the latest term, its leader may be about to return, but has no standby entry yet.
        if after_outage
            && let Some(term) = self.terms.latest_if_cut_off()
            && term.rank > caller.rank
            && waited < reservation_for(term.rank, caller, after_outage)
        {
            awaited.push(term.leader.clone());
        }
        // The caller's stored rank may be better than its present one, but it must not wait for itself.
        awaited.retain(|id| *id != caller.id);
        awaited
    }

    /// The names and values of the fields in which a server would store these standbys, so that readers treat both
    /// stores alike. `date_shift` is how far a manual clock has moved the group's date.
    pub(crate) fn fields(&self, date_shift: Duration) -> impl Iterator<Item = (String, String)> {
        let mut fields = Vec::new();
        for ([entry_field, rank_field], standby) in slot_fields().zip(&self.entries) {
            let StoredStandby { id, rank, .. } = standby;
            let seen = (standby.seen + date_shift).as_millis();
            let lifetime = standby.lifetime.as_millis();
            let metadata = id.metadata().map(|metadata| format!("\n{metadata}")).unwrap_or_default();
            fields.push((entry_field, format!("{seen} {lifetime} {id}{metadata}")));
            // The time and id tie the rank to this entry, as `slots.lua` describes.
            fields.push((rank_field, format!("{rank} {seen} {id}")));
        }
        fields.into_iter()
    }

    fn is_requested(&self, standby: &StoredStandby) -> bool {
        self.requested.as_ref() == Some(&standby.id)
    }

    /// The standbys in the order in which they should lead: the requested one, then by rank, then by chance. Pass
    /// `with_expired` after an outage, during which live standbys could not refresh their entries.
    ///
    /// `None` if no standby should be preferred: none was requested, and terms keep failing or ending early. The best
    /// rank may then belong to a broken instance.
    fn ranked(&self, now: Duration, with_expired: bool) -> Option<Vec<StoredStandby>> {
        if self.requested.is_none() && self.is_unstable(now) {
            return None;
        }

        let mut ranked = self.entries.clone();
        ranked.retain(|standby| with_expired || standby.is_alive(now));
        ranked.sort_by_key(|standby| {
            // A hash instead of a random number, so that a simulation can be repeated.
            let tie_breaker = BuildHasherDefault::<DefaultHasher>::new().hash_one((standby.id.as_str(), now));
            Reverse((self.is_requested(standby), standby.rank, tie_breaker))
        });
        Some(ranked)
    }

    /// Whether recent terms have gone so badly that no standby should be preferred.
    fn is_unstable(&self, now: Duration) -> bool {
        // Among equals, chance picks the successor anyway. Naming none after short terms would only slow the handover.
        self.terms.keep_failing(now) || (self.is_ranked && self.terms.keep_ending_early(now))
    }
}

impl StoredStandby {
    /// Whether the entry has not expired. Its lifetime counts in both directions, so that a clock that was set far back
    /// keeps no dead standby.
    fn is_alive(&self, now: Duration) -> bool {
        now.abs_diff(self.seen) < self.lifetime
    }
}

/// How long the caller leaves a free lease to an instance of this rank. Instances reconnect at random times after an
/// outage, so a higher priority then gets longer.
fn reservation_for(rank: Rank, caller: &StoredStandby, after_outage: bool) -> Duration {
    if after_outage && rank.priority > caller.rank.priority { OUTAGE_RESERVATION } else { RESERVATION }
}
