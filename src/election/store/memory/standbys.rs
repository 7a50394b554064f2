//! What `standbys.lua`, `reserve.lua` and `successors.lua` do, for the embedded store and the simulation. Times are Unix times.

use std::cmp::Reverse;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use super::terms::PastTerms;
use crate::election::model::{InstanceId, Rank};
use crate::election::rules::succession::{OUTAGE_RESERVATION, RESERVATION};
use crate::election::store::standbys::{SLOTS, slot_fields};

/// Tells a standby that it should succeed the term with this token. Returns whether it is listening.
pub(crate) type WakeFunction<'a> = &'a dyn Fn(&InstanceId, u64) -> bool;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredStandbys {
    pub(crate) entries: Vec<StoredStandby>,
    /// Whom a resignation or a turn has named as the successor of the latest term.
    requested: Option<InstanceId>,
    /// When an attempt first gave way after the latest term.
    reserved_at: Option<Duration>,
    pub(crate) terms: PastTerms,
    /// Whether any instance has had a rank other than the default, or was asked for.
    is_ranked: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredStandby {
    pub(crate) id: InstanceId,
    pub(super) rank: Rank,
    pub(super) seen: Duration,
    pub(super) lifetime: Duration,
}

impl StoredStandbys {
    pub(super) fn register(&mut self, standby: StoredStandby, after_outage: bool) {
        self.is_ranked |= standby.rank != Rank::DEFAULT;
        let keeps_expired = after_outage && self.is_ranked;
        let only_refreshes = !self.is_ranked && self.entries.iter().any(|it| it.id == standby.id);
        self.entries.retain(|it| {
            it.id != standby.id && (only_refreshes || keeps_expired || it.is_alive(standby.seen))
        });
        if self.entries.len() == SLOTS
            && let Some(ranked) = self.ranked(standby.seen, keeps_expired)
        {
            self.entries = ranked;
            self.entries.pop_if(|last| last.rank < standby.rank);
        }
        if self.entries.len() < SLOTS {
            self.entries.push(standby);
        }
    }

    pub(super) fn term_began(&mut self, leader: &StoredStandby) {
        self.is_ranked |= leader.rank != Rank::DEFAULT;
        self.entries.retain(|it| it.id != leader.id && it.is_alive(leader.seen));
        (self.requested, self.reserved_at) = (None, None);
        self.terms.begin(leader.id.clone(), leader.rank, leader.seen, self.entries.len());
    }

    pub(super) fn name_successor(&mut self, id: Option<InstanceId>) {
        self.is_ranked |= id.is_some();
        self.terms.since_named = id.is_some().then_some(0);
        self.requested = id;
    }

    /// Names a standby with a lower priority, if it is due a turn after the term with this token.
    pub(super) fn give_turn(&mut self, token: u64, now: Duration) {
        let Some(lowest) = self.terms.turn_below(now) else { return };
        let lower = self.entries.iter().filter(|it| it.is_alive(now) && it.rank.priority < lowest);
        let mut lower = Vec::from_iter(lower.map(|it| it.id.clone()));
        lower.sort_by(|a, b| a.as_str().cmp(b.as_str()));
        if let Some(at) = token.checked_rem(lower.len() as u64) {
            self.name_successor(Some(lower.swap_remove(at as usize)));
        }
    }

    pub(super) fn wake_successor(&self, token: u64, now: Duration, wake: WakeFunction<'_>) -> bool {
        self.ranked(now, false).iter().flatten().any(|standby| wake(&standby.id, token))
    }

    /// Whether the free lease is reserved for a better instance than the caller.
    pub(super) fn is_reserved(
        &mut self,
        caller: &StoredStandby,
        after_outage: bool,
        token: u64,
        wake: WakeFunction<'_>,
    ) -> bool {
        let Some(standbys) = self.ranked(caller.seen, after_outage).filter(|_| !self.is_requested(caller))
        else {
            return false;
        };
        let since = self.reserved_at.unwrap_or(caller.seen);
        let is_awaited = |rank: Option<Rank>, has_answered: bool| {
            let may_be_cut_off =
                after_outage && rank.is_some_and(|rank| rank.priority > caller.rank.priority);
            let limit = if may_be_cut_off { OUTAGE_RESERVATION } else { RESERVATION };
            rank.is_none_or(|rank| rank > caller.rank)
                && caller.seen.abs_diff(since) < limit + RESERVATION * has_answered.into()
        };
        // The standby that was asked for has no rank, and comes before all.
        let standbys = standbys
            .iter()
            .filter(|it| is_awaited((!self.is_requested(it)).then_some(it.rank), it.seen >= since));
        let leader = self.terms.cut_off().filter(|term| after_outage && is_awaited(Some(term.rank), false));
        let better: Vec<_> = standbys
            .map(|it| &it.id)
            .chain(leader.map(|term| &term.leader))
            .filter(|id| **id != caller.id)
            .collect();
        if !better.is_empty() && self.reserved_at.replace(since).is_none() {
            better.iter().for_each(|id| _ = wake(id, token));
        }
        !better.is_empty()
    }

    /// The fields that a server would have.
    pub(crate) fn fields(&self, date_shift: Duration) -> impl Iterator<Item = (String, String)> {
        slot_fields().zip(&self.entries).flat_map(
            move |(names, StoredStandby { id, rank, seen, lifetime })| {
                let (seen, lifetime) = ((*seen + date_shift).as_millis(), lifetime.as_millis());
                let metadata = id.metadata().map(|metadata| format!("\n{metadata}")).unwrap_or_default();
                names
                    .into_iter()
                    .zip([format!("{seen} {lifetime} {id}{metadata}"), format!("{rank} {seen} {id}")])
            },
        )
    }

    fn is_requested(&self, standby: &StoredStandby) -> bool {
        self.requested.as_ref() == Some(&standby.id)
    }

    /// The standbys, the best first. `None` if the group is unstable, unless a successor was asked for.
    fn ranked(&self, now: Duration, with_expired: bool) -> Option<Vec<StoredStandby>> {
        let mut ranked = self.entries.clone();
        ranked.retain(|it| with_expired || it.is_alive(now));
        let chance =
            |id: &InstanceId| BuildHasherDefault::<DefaultHasher>::new().hash_one((id.as_str(), now));
        ranked.sort_by_key(|it| Reverse((self.is_requested(it), it.rank, chance(&it.id))));
        (self.requested.is_some() || !self.terms.is_unstable(now, !self.is_ranked)).then_some(ranked)
    }
}

impl StoredStandby {
    fn is_alive(&self, now: Duration) -> bool {
        now.abs_diff(self.seen) < self.lifetime
    }
}
