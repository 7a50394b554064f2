//! Decides which shards one instance contends for, without I/O, clock or thread.
//!
//! It works in rounds. [`Balancer::request`] publishes this instance's state, and [`Balancer::answered`] derives the
//! assignment from everybody's. A round starts with each heartbeat, and soon after any change here or elsewhere.
//!
//! - The *record* is the group's membership record. Each member's entry refers to two *texts* by their digests: its
//!   shard names and its state. `me` is this instance's index among the members.
//! - A shard's *holder* has its lease now, and its *assignee* should have it.
//! - An instance *avoids* a shard that it cannot hold at the moment, usually after a failure, or holds only as a last
//!   resort.
//! - A free shard is reserved for its assignee at first. If it stays free, it becomes *open* to all members.
//! - An instance is *established* if it has been a member for a ttl, and is not on probation (`probation.rs`).
//! - An instance is *starved* if it has long avoided a shard, had room for more, and been at least two shards behind
//!   another member. Here each shard that any member avoids counts as this instance's own.
//! - Members hand shards over only to a *settled* instance: an established one that avoids no shard, or is starved.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::assignment::{Placement, assign};
use super::member::{KnownShard, Member, UNLIMITED};
use super::probation::{LeaseProbation, WorkProbation};
use crate::base::Instant;
use crate::election::model::{InstanceId, Leader, Timing, digest};
use crate::election::rules::machine::ElectionActivity;
use crate::election::store::membership::{MemberEntry, MembershipReply, MembershipRequest, Texts};

/// The shortest pause between rounds, so that a burst of changes causes only a few.
const ROUND_PAUSE: Duration = Duration::from_millis(10);
/// How many shards one round starts to contend for. Thousands of attempts at once would time out in the queue, and
/// their renewals would all be due together.
const STARTS_PER_ROUND: usize = 256;

/// The other members that hold shards, by shard.
pub(crate) type Holders = HashMap<Box<str>, Arc<Leader>>;

/// By shard name.
type Placements<'a> = BTreeMap<&'a str, Placement>;

/// What to do with a shard's election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShardOrder {
    Start,
    SetCandidate(bool),
    /// Stop contending, because the assignment has changed.
    Rebalance,
    /// The shard was removed, and its lease and work are gone.
    Stop,
}

/// What a new assignment asks of this instance for one shard.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ShardChange {
    Take,
    GiveUp,
}

/// A shard that this instance knows.
#[derive(Debug, Default)]
struct LocalShard {
    activity: ElectionActivity,
    is_candidate: bool,
    is_removed: bool,
    /// Whether this instance holds it only while no other member will.
    is_last_resort: bool,
    /// Whether its service is starting here, and cannot be stopped yet. The shard stays until it can.
    is_starting: bool,
    /// Since when no member has held it.
    free_since: Option<Instant>,
    /// Since when this instance has held it, as of the last request.
    held_since: Option<Instant>,
    /// Whether its last holder was another member, and it has not failed there.
    has_run_elsewhere: bool,
    /// Whether this instance avoids it because its work has failed here, and only here.
    has_failed_only_here: bool,
}

impl LocalShard {
    /// Whether this instance contends for the shard, or still has its lease or work. Such a shard counts towards
    /// `max_per_instance`.
    fn is_active(&self) -> bool {
        self.is_candidate
            || matches!(
                self.activity,
                ElectionActivity::Contending | ElectionActivity::Holding | ElectionActivity::Overrunning
            )
    }

    /// Whether other members should hold it if they can.
    fn is_avoided(&self) -> bool {
        self.is_impaired() || self.is_last_resort
    }

    /// Whether this instance cannot hold the shard at the moment: it pauses after an error or a step-down, or the last
    /// term's work still runs.
    fn is_impaired(&self) -> bool {
        matches!(
            self.activity,
            ElectionActivity::Paused | ElectionActivity::Failed | ElectionActivity::Overrunning
        )
    }

    /// Tracks since when the shard has been free, and whether it last ran well on another member. A failure here counts
    /// against this instance only if the shard ran well elsewhere.
    fn note_holder(&mut self, placement: &Placement, me: usize, now: Instant) {
        if let Some(holder) = placement.holder {
            self.free_since = None;
            if holder != me {
                self.has_run_elsewhere = true;
            }
        } else {
            self.free_since.get_or_insert(now);
            // A free shard that some member avoids has probably failed on that member.
            if placement.is_avoided {
                self.has_run_elsewhere = false;
            }
        }
    }

    /// When the shard opens to all members, if it stays free. `Instant::NEVER` while a member holds it.
    fn opens_at(&self, open_after: Duration) -> Instant {
        self.free_since.map_or(Instant::NEVER, |since| since + open_after)
    }

    /// Whether this instance should take the shard without being its assignee, because nobody else would run it.
    fn should_stand_in(&self, placement: &Placement, now: Instant, open_after: Duration) -> bool {
        let can_hold = !self.is_removed && !self.is_impaired();
        let is_open = now >= self.opens_at(open_after);
        let is_needed_as_last_resort = self.is_last_resort && placement.assignee.is_none();
        can_hold && (is_open || is_needed_as_last_resort)
    }
}

/// When the first and the latest heartbeat of an unbroken membership were sent.
#[derive(Clone, Copy, Debug)]
struct MembershipSpan {
    first: Instant,
    latest: Instant,
}

#[derive(Debug)]
pub(crate) struct Balancer {
    id: InstanceId,
    timing: Timing,
    /// The user's `max_per_instance`.
    max: u32,
    is_candidate: bool,
    shards: BTreeMap<Arc<str>, LocalShard>,
    orders: Vec<(Arc<str>, ShardOrder)>,
    /// This instance's entry and its texts, as of the last request.
    entry: MemberEntry,
    own_texts: Texts,
    /// The record as of the last reply.
    entries: Vec<MemberEntry>,
    texts: Texts,
    holders: Arc<Holders>,
    membership: Option<MembershipSpan>,
    lease_probation: LeaseProbation,
    work_probation: WorkProbation,
    /// Whether it has been a member for a ttl, and is not on probation.
    is_established: bool,
    /// Since when its share has been smaller than failing shards can explain.
    starved_since: Option<Instant>,
    /// Whether its share has been too small for `wait` plus a ttl, which a single burst of failures cannot cause.
    is_starved: bool,
    /// Whether something has changed here since the last request. The next round then comes soon, and publishes it.
    has_changed: bool,
    /// Whether the record may have changed since the last request.
    is_notified: bool,
    /// When to compute the assignment even if the record is the same.
    reassign_at: Instant,
    /// When the last request was made.
    sent_at: Instant,
    /// The earliest time for the next round.
    next_round_from: Instant,
    /// How many rounds in a row have had no reply.
    failed_rounds: u32,
}

impl Balancer {
    /// A balancer without shards, whose first round is due at once. `max` is the user's `max_per_instance`.
    pub(crate) fn new(id: &InstanceId, timing: Timing, max: Option<usize>, now: Instant) -> Self {
        Self {
            id: id.clone(),
            timing,
            max: max.and_then(|max| max.try_into().ok()).unwrap_or(UNLIMITED),
            is_candidate: true,
            shards: BTreeMap::new(),
            orders: Vec::new(),
            entry: MemberEntry { id: id.as_str().to_owned(), digests: Default::default() },
            own_texts: Texts::new(),
            entries: Vec::new(),
            texts: Texts::new(),
            membership: None,
            holders: Arc::default(),
            lease_probation: LeaseProbation::default(),
            work_probation: WorkProbation::default(),
            is_established: false,
            starved_since: None,
            is_starved: false,
            has_changed: true,
            is_notified: false,
            reassign_at: now,
            sent_at: now,
            next_round_from: now,
            failed_rounds: 0,
        }
    }

    /// Adds a shard. One that was removed but is still ending keeps its election, so that its work cannot start twice.
    pub(crate) fn add(&mut self, name: &Arc<str>) {
        if !self.shards.contains_key(name) {
            self.orders.push((Arc::clone(name), ShardOrder::Start));
        }
        self.shards.entry(Arc::clone(name)).or_default().is_removed = false;
        self.has_changed = true;
    }

    /// Stops contending for a shard. It is forgotten once its lease and work are gone.
    pub(crate) fn remove(&mut self, name: &Arc<str>) {
        let Some(shard) = self.shards.get_mut(name) else { return };
        shard.is_removed = true;
        self.has_changed = true;
        if shard.is_candidate {
            shard.is_candidate = false;
            self.orders.push((Arc::clone(name), ShardOrder::SetCandidate(false)));
        }
    }

    /// With `false`, gives up all shards at once. With `true`, the next round assigns some again.
    pub(crate) fn set_candidate(&mut self, is_candidate: bool) {
        self.is_candidate = is_candidate;
        self.has_changed = true;
        for (name, shard) in &mut self.shards {
            if !is_candidate && shard.is_candidate {
                shard.is_candidate = false;
                self.orders.push((Arc::clone(name), ShardOrder::SetCandidate(false)));
            }
        }
    }

    /// Sets whether to hold this shard only while no other member will.
    #[cfg(feature = "cli")]
    pub(crate) fn set_last_resort(&mut self, name: &str, is_last_resort: bool) {
        if let Some(shard) = self.shards.get_mut(name)
            && shard.is_last_resort != is_last_resort
        {
            shard.is_last_resort = is_last_resort;
            self.has_changed = true;
        }
    }

    /// Notes what a shard's election is doing now.
    pub(crate) fn observe(&mut self, name: &str, activity: ElectionActivity) {
        let Some(shard) = self.shards.get_mut(name) else { return };
        if shard.activity == activity {
            return;
        }

        shard.activity = activity;
        self.has_changed = true;
        // Any earlier term is over. If a new one has begun, the next request records its start.
        shard.held_since = None;
        shard.has_failed_only_here = activity == ElectionActivity::Failed && shard.has_run_elsewhere;
        if activity == ElectionActivity::Holding {
            // This instance has shown that it can win a lease.
            self.lease_probation = LeaseProbation::default();
        }
    }

    /// Notes which shards must not be rebalanced yet, because their service is starting and cannot be stopped.
    /// `is_starting` is asked only about shards for which this instance is a candidate, since only those are given up.
    pub(crate) fn set_starting(&mut self, is_starting: impl Fn(&str) -> bool) {
        for (name, shard) in &mut self.shards {
            let was_starting = shard.is_starting;
            shard.is_starting = shard.is_candidate && is_starting(name);
            // A move may have been waiting for this start.
            if was_starting && !shard.is_starting {
                self.has_changed = true;
            }
        }
    }

    /// Asks for a round soon, because the record may have changed.
    pub(crate) fn notify(&mut self) {
        self.is_notified = true;
    }

    /// Takes the pending orders. The caller must carry them out and [`observe`](Self::observe) their effects before the
    /// next request, or that request would publish an outdated state.
    pub(crate) fn take_orders(&mut self) -> Vec<(Arc<str>, ShardOrder)> {
        mem::take(&mut self.orders)
    }

    /// Whether this instance has no lease, attempt or work left.
    pub(crate) fn is_idle(&self) -> bool {
        !self.shards.values().any(LocalShard::is_active)
    }

    /// Whether this instance is a member, and has acquired all free shards that are assigned to it.
    pub(crate) fn is_ready(&self) -> bool {
        // The assignment counts only if the last round has succeeded, and nothing has changed since.
        let is_current = self.failed_rounds == 0 && !self.has_changed && !self.is_notified;
        let mut wanted = self.shards.values().filter(|shard| shard.is_candidate);
        is_current && wanted.all(|shard| shard.activity == ElectionActivity::Holding)
    }

    /// Whether this instance's work keeps failing on shards that run well elsewhere.
    pub(crate) fn is_failing(&self) -> bool {
        self.work_probation.is_reported()
    }

    pub(crate) fn holders(&self) -> Arc<Holders> {
        Arc::clone(&self.holders)
    }

    /// How many instances the group had in the last successful round.
    pub(crate) fn members(&self) -> usize {
        self.entries.len()
    }

    /// How many of this instance's shards no member held in the last round.
    pub(crate) fn unheld(&self) -> usize {
        self.shards.values().filter(|shard| shard.free_since.is_some()).count()
    }

    /// When the next round is due: as soon as allowed after a change or a failure, and at the latest with the next heartbeat.
    pub(crate) fn next_round(&self) -> Instant {
        if self.has_changed || self.is_notified || self.failed_rounds > 0 {
            return self.next_round_from;
        }
        let next_heartbeat = self.sent_at + self.heartbeat_interval();
        next_heartbeat.min(self.reassign_at).max(self.next_round_from)
    }

    /// Starts a round, and returns the request that refreshes this instance's entry and reads the record. Also orders
    /// the election of a removed shard to stop, once its lease and work are gone.
    ///
    /// Nothing else may change the balancer until [`answered`](Self::answered) is called, because the assignment is
    /// computed from the state that this request publishes.
    pub(crate) fn request(&mut self, now: Instant) -> MembershipRequest {
        self.update_standing(now);
        if self.has_changed {
            self.has_changed = false;
            self.forget_removed();
            self.encode_entry();
            // The change may affect the assignment, even if the reply shows the same record.
            self.reassign_at = now;
        }
        self.sent_at = now;
        self.is_notified = false;

        self.heartbeat_request()
    }

    /// The request that refreshes this instance's entry. To keep it and its reply small, neither carries a text that
    /// the receiver has already.
    fn heartbeat_request(&self) -> MembershipRequest {
        let mut new_texts = self.own_texts.clone();
        new_texts.retain(|digest, _| !self.texts.contains_key(digest));
        let known = self.texts.keys().chain(new_texts.keys()).cloned().collect();
        MembershipRequest { entry: Some((self.entry.clone(), self.lifetime())), texts: new_texts, known }
    }

    /// The request that removes this instance from the record, by giving its entry a lifetime of zero.
    pub(crate) fn leave(&self) -> MembershipRequest {
        let known = self.texts.keys().cloned().collect();
        MembershipRequest { entry: Some((self.entry.clone(), Duration::ZERO)), texts: Texts::new(), known }
    }

    /// Ends a round: plans the next one, and computes the assignment again if needed. `reply` is `None` if the round
    /// has failed, and the last assignment then stays in force.
    pub(crate) fn answered(&mut self, now: Instant, reply: Option<MembershipReply>) {
        self.failed_rounds = if reply.is_some() { 0 } else { self.failed_rounds.saturating_add(1) };
        self.next_round_from = now + self.pause_between_rounds();

        match reply {
            None => {}
            Some(MembershipReply::TextMissing) => {
                // The store has lost our texts. Dropping them from our copy of the record makes the next request send
                // them again, and `notify` asks for that round soon.
                self.texts.retain(|digest, _| !self.own_texts.contains_key(digest));
                self.notify();
            }
            Some(MembershipReply::Members(entries, texts)) => {
                self.extend_membership();
                let has_record_changed = entries != self.entries;
                self.cache_record(entries, texts);
                if has_record_changed || now >= self.reassign_at {
                    self.reassign(now);
                }
            }
        }
    }

    /// The shortest time until the next round. It doubles with each failed round, so that an outage causes few requests.
    fn pause_between_rounds(&self) -> Duration {
        // The limit of 30 only keeps the shift from overflowing.
        let backoff = ROUND_PAUSE.saturating_mul(1 << self.failed_rounds.min(30));
        backoff.min(self.heartbeat_interval()).min(self.timing.wait)
    }

    /// Notes that the store has accepted the last heartbeat, which begins or extends this instance's membership.
    fn extend_membership(&mut self) {
        let first = self.membership.map_or(self.sent_at, |membership| membership.first);
        self.membership = Some(MembershipSpan { first, latest: self.sent_at });
    }

    /// Keeps these entries, and exactly the texts that they refer to. A reply omits the texts that this instance has,
    /// so they come from the cache and from its own entry.
    fn cache_record(&mut self, entries: Vec<MemberEntry>, new_texts: Texts) {
        self.texts.extend(new_texts);
        self.texts.extend(self.own_texts.clone());
        let used: HashSet<_> = entries.iter().flat_map(|entry| &entry.digests).collect();
        self.texts.retain(|digest, _| used.contains(digest));
        self.entries = entries;
    }

    /// Encodes this instance's shard names and state for the record, where an entry refers to them by their digests.
    fn encode_entry(&mut self) {
        let [names, state] = self.member().encode();
        let names_digest = digest(&names);
        let state_digest = digest(&state);
        self.entry.digests = [names_digest.clone(), state_digest.clone()];
        self.own_texts = Texts::from([(names_digest, names.into()), (state_digest, state.into())]);
    }

    /// Updates `is_established` and `is_starved`, which decide whether other members hand shards over to this instance.
    ///
    /// An instance goes on work probation if its work fails, and on lease probation if it cannot win its own shards.
    fn update_standing(&mut self, now: Instant) {
        let Timing { ttl, wait, .. } = self.timing;
        // If heartbeats have failed until the entry expired, this instance counts as a new member again.
        let has_expired = self.membership.is_some_and(|it| now >= it.latest + self.lifetime());
        if has_expired {
            self.membership = None;
        }

        self.note_term_starts(now);
        let is_on_work_probation = self.update_work_probation(now);
        let is_on_lease_probation = self.lease_probation.update(now, self.awaits_own_lease(now), ttl);
        let is_member_for_a_ttl = self.membership.is_some_and(|it| now >= it.first + ttl);
        let is_established = is_member_for_a_ttl && !is_on_work_probation && !is_on_lease_probation;
        // A failed shard is avoided for one `wait`, so a single burst of failures does not count as starvation.
        let is_starved = self.starved_since.is_some_and(|since| now >= since + wait + ttl);

        if is_established != self.is_established || is_starved != self.is_starved {
            self.is_established = is_established;
            self.is_starved = is_starved;
            self.has_changed = true;
        }
    }

    /// Records the start of each new term, so that the probation for failing work can tell whether a term has lasted.
    fn note_term_starts(&mut self, now: Instant) {
        for shard in self.shards.values_mut() {
            if shard.activity == ElectionActivity::Holding {
                shard.held_since.get_or_insert(now);
            }
        }
    }

    /// Updates the probation for failing work, and returns whether this instance is on probation.
    fn update_work_probation(&mut self, now: Instant) -> bool {
        // This instance is at fault if the shards that have failed only here outnumber those that it holds.
        let held = self.shards.values().filter(|shard| shard.activity == ElectionActivity::Holding).count();
        let failed = self.shards.values().filter(|shard| shard.has_failed_only_here).count();
        let is_at_fault = failed > held;

        let was_failing = self.is_failing();
        // A new term that lasts shows that the work has recovered, and ends the probation.
        let term_starts = self.shards.values().filter_map(|shard| shard.held_since);
        let is_on_probation = self.work_probation.update(now, is_at_fault, term_starts, &self.timing);
        // The record shows whether an instance is failing.
        if was_failing != self.is_failing() {
            self.has_changed = true;
        }
        is_on_probation
    }

    /// Whether this instance is still trying to win a shard that is reserved for it. If that lasts, it probably cannot
    /// acquire leases, and goes on probation.
    fn awaits_own_lease(&self, now: Instant) -> bool {
        self.shards.values().any(|shard| {
            // If an open shard is still free, the others cannot win it either, so this instance is not at fault.
            let is_open = now >= shard.opens_at(self.open_after());
            shard.is_candidate && shard.activity == ElectionActivity::Contending && !is_open
        })
    }

    /// The planned time between two heartbeats. An entry lasts for three intervals, so it survives a missed heartbeat.
    fn heartbeat_interval(&self) -> Duration {
        self.timing.ttl / 4
    }

    /// How long an entry lasts. The others notice its expiry with their next heartbeat, so a dead member is gone within one ttl.
    fn lifetime(&self) -> Duration {
        self.timing.ttl - self.heartbeat_interval()
    }

    /// How long a free shard is reserved for its assignee. Strict mode adds the longest ttl, for which it may keep
    /// everybody from winning the lease.
    fn open_after(&self) -> Duration {
        self.timing.ttl + self.timing.strict.map_or(Duration::ZERO, |strict| strict.longest)
    }

    /// How many shards this instance may hold. Zero while it is drained or stopping.
    fn capacity(&self) -> u32 {
        if self.is_candidate { self.max } else { 0 }
    }

    /// Forgets the removed shards whose lease and work are gone, and orders their elections to stop.
    fn forget_removed(&mut self) {
        self.shards.retain(|name, shard| {
            let is_gone = shard.is_removed && !shard.is_active();
            if is_gone {
                self.orders.push((Arc::clone(name), ShardOrder::Stop));
            }
            !is_gone
        });
    }

    /// What this instance publishes about itself.
    fn member(&self) -> Member<'_> {
        let shards = self.shards.iter().map(|(name, shard)| KnownShard {
            name,
            is_held: shard.activity == ElectionActivity::Holding,
            is_eligible: !shard.is_removed && !shard.is_avoided(),
        });
        // Work that outlives its lease still counts towards the maximum.
        let overrunning =
            self.shards.values().filter(|it| it.activity == ElectionActivity::Overrunning).count();
        let capacity = self.capacity().saturating_sub(u32::try_from(overrunning).unwrap_or(u32::MAX));

        Member {
            id: &self.entry.id,
            capacity,
            is_settled: self.is_settled(),
            is_failing: self.is_failing(),
            metadata: self.id.metadata().map(str::to_owned),
            shards: shards.collect(),
        }
    }

    /// Whether other members may hand shards over to this instance.
    ///
    /// An instance whose work fails must not be handed one healthy shard after another. A starved instance is exempt,
    /// or a few shards that fail everywhere would stop all rebalancing.
    fn is_settled(&self) -> bool {
        self.is_established && (self.is_starved || !self.avoids_any_shard())
    }

    fn avoids_any_shard(&self) -> bool {
        self.shards.values().any(LocalShard::is_avoided)
    }

    /// Computes the assignment from the record, and orders the changes that it asks of this instance. Also notes who
    /// holds each shard, whether the work runs elsewhere, and whether this instance's share is too small.
    ///
    /// If the record has no readable entry for this instance, the last assignment stays in force.
    fn reassign(&mut self, now: Instant) {
        // `note_holders` sets a new time if a free shard is yet to open.
        self.reassign_at = Instant::NEVER;
        // Cloned, because the members borrow from them while `self` changes. The clone shares the texts.
        let entries = self.entries.clone();
        let texts = self.texts.clone();
        let members: Vec<_> = entries.iter().filter_map(|entry| Member::decode(entry, &texts)).collect();
        let Some(me) = members.iter().position(|member| member.id == self.entry.id) else { return };

        let placements = assign(&members, me);
        self.holders = Arc::new(holders(&members, me, &placements));
        self.note_holders(&placements, me, now);
        self.excuse_failures_if_nobody_works(&members);
        if self.is_share_too_small(&members, me, &placements) {
            self.starved_since.get_or_insert(now);
        } else {
            self.starved_since = None;
        }

        let changes = self.wanted_changes(&placements, me, members[me].capacity, now);
        self.order_changes(changes);
    }

    /// Forgets this instance's failures if the work runs on no other member either, since they are then not its fault.
    fn excuse_failures_if_nobody_works(&mut self, members: &[Member<'_>]) {
        let works_elsewhere = members.iter().any(|member| member.id != self.entry.id && member.is_working());
        if works_elsewhere {
            return;
        }

        // The record must stop showing this instance as failing.
        if self.is_failing() {
            self.has_changed = true;
        }
        self.work_probation = WorkProbation::default();
        for shard in self.shards.values_mut() {
            shard.has_failed_only_here = false;
        }
    }

    /// Whether this instance has room for more shards, and is further behind another member than failures explain.
    ///
    /// Nobody hands shards over to an instance that avoids one, so a shard that fails everywhere could stop all
    /// rebalancing. If its share stays too small, the instance counts as starved, and is handed shards again.
    ///
    /// Only shards that this instance knows are counted.
    fn is_share_too_small(&self, members: &[Member<'_>], me: usize, placements: &Placements<'_>) -> bool {
        // An instance that avoids nothing is handed shards without being starved.
        if !self.avoids_any_shard() {
            return false;
        }

        let mut loads = vec![0; members.len()];
        for placement in self.shards.keys().filter_map(|name| placements.get(&**name)) {
            if placement.is_avoided {
                // Counted as our own, or an instance on which everything fails would look starved.
                loads[me] += 1;
            } else if let Some(holder) = placement.holder {
                loads[holder] += 1;
            }
        }
        let has_room = loads[me] < members[me].capacity;
        // Even shares can differ by one.
        let is_behind = loads.iter().any(|load| loads[me] + 1 < *load);
        has_room && is_behind
    }

    /// Notes who holds each shard, and plans the next assignment for the time when a free shard opens to all members.
    fn note_holders(&mut self, placements: &Placements<'_>, me: usize, now: Instant) {
        let open_after = self.open_after();
        for (name, shard) in &mut self.shards {
            let Some(placement) = placements.get(&**name) else { continue };
            shard.note_holder(placement, me, now);

            let opens_at = shard.opens_at(open_after);
            if now < opens_at {
                self.reassign_at = self.reassign_at.min(opens_at);
            }
        }
    }

    /// The shards for which this instance should start or stop contending.
    ///
    /// It wants its assigned shards, and uses the rest of its `capacity` to stand in where nobody else would run a shard.
    /// It never wants a shard that another member still holds, because an attempt could not win.
    fn wanted_changes(
        &self,
        placements: &Placements<'_>,
        me: usize,
        capacity: u32,
        now: Instant,
    ) -> Vec<(Arc<str>, ShardChange)> {
        let assigned = placements.values().filter(|placement| placement.assignee == Some(me)).count();
        let mut spare_capacity = (capacity as usize).saturating_sub(assigned);
        let open_after = self.open_after();

        let mut changes = Vec::new();
        for (name, shard) in &self.shards {
            let Some(placement) = placements.get(&**name) else { continue };
            let is_assigned = placement.assignee == Some(me);
            let stands_in =
                !is_assigned && spare_capacity > 0 && shard.should_stand_in(placement, now, open_after);
            if stands_in {
                spare_capacity -= 1;
            }

            let is_held_elsewhere = placement.holder.is_some_and(|holder| holder != me);
            let is_wanted = (is_assigned || stands_in) && !is_held_elsewhere;
            if is_wanted && !shard.is_candidate {
                changes.push((Arc::clone(name), ShardChange::Take));
            } else if !is_wanted && shard.is_candidate {
                changes.push((Arc::clone(name), ShardChange::GiveUp));
            }
        }
        changes
    }

    /// Orders these shards' elections to start or stop contending. A change that must wait is left to a later round.
    fn order_changes(&mut self, changes: Vec<(Arc<str>, ShardChange)>) {
        let mut starts_left = self.allowed_starts();
        for (name, change) in changes {
            let Some(shard) = self.shards.get_mut(&name) else { continue };
            let order = match change {
                // An active shard already counts towards `max_per_instance`, so `starts_left` does not limit it.
                ShardChange::Take if shard.is_active() => ShardOrder::SetCandidate(true),
                ShardChange::Take if starts_left == 0 => continue,
                ShardChange::Take => {
                    starts_left -= 1;
                    ShardOrder::SetCandidate(true)
                }
                // A service cannot be stopped while it is starting.
                ShardChange::GiveUp if shard.is_starting => continue,
                ShardChange::GiveUp => ShardOrder::Rebalance,
            };
            shard.is_candidate = change == ShardChange::Take;
            self.has_changed = true;
            self.orders.push((name, order));
        }
    }

    /// How many idle shards may start to contend in this round.
    ///
    /// This enforces the maximum whatever the assignment says, and counts shards that are still being handed over.
    fn allowed_starts(&self) -> usize {
        let active = self.shards.values().filter(|shard| shard.is_active()).count();
        (self.capacity() as usize).saturating_sub(active).min(STARTS_PER_ROUND)
    }
}

/// The shards that other members hold, each with its holder, for `Shards::holder`. This instance's own are left out,
/// because its elections know them more exactly than the record does.
fn holders(members: &[Member<'_>], me: usize, placements: &Placements<'_>) -> Holders {
    let leaders: Vec<_> = members
        .iter()
        .map(|member| {
            Arc::new(Leader { id: member.id.to_owned(), token: None, metadata: member.metadata.clone() })
        })
        .collect();

    let mut holders = Holders::new();
    for (&name, placement) in placements {
        if let Some(holder) = placement.holder
            && holder != me
        {
            holders.insert(name.into(), Arc::clone(&leaders[holder]));
        }
    }
    holders
}
