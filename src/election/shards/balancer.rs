//! Decides which shards one instance contends for, without I/O, clock or thread.
//!
//! It works in rounds. [`Balancer::request`] publishes this instance's state, and [`Balancer::answered`] derives the
//! assignment from everybody's. A round starts with each heartbeat, and soon after any change here or elsewhere.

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

/// The other members that claim shards, by shard.
pub(crate) type Holders = HashMap<Box<str>, Arc<Leader>>;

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
    /// Whether it counts towards `max_per_instance`.
    fn is_active(&self) -> bool {
        self.is_candidate
            || !matches!(
                self.activity,
                ElectionActivity::Idle | ElectionActivity::Paused | ElectionActivity::Failed
            )
    }

    fn is_avoided(&self) -> bool {
        self.is_impaired() || self.is_last_resort
    }

    fn is_impaired(&self) -> bool {
        matches!(
            self.activity,
            ElectionActivity::Paused | ElectionActivity::Failed | ElectionActivity::Overrunning
        )
    }
}

#[derive(Debug)]
pub(crate) struct Balancer {
    id: InstanceId,
    timing: Timing,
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
    /// The first and the latest heartbeat of this instance's unbroken membership.
    registered: Option<(Instant, Instant)>,
    lease_probation: LeaseProbation,
    work_probation: WorkProbation,
    /// Whether it has been a member for a ttl, and is not on probation.
    is_established: bool,
    /// Since when its share has been smaller than failing shards can explain.
    starved_since: Option<Instant>,
    /// Whether that has outlasted a pause by a ttl, which a single burst of failures cannot cause.
    is_starved: bool,
    /// Whether something has changed here since the last request.
    has_changed: bool,
    /// Whether the record may have changed since the last request.
    is_notified: bool,
    /// When to compute the assignment even if the record is the same.
    reassign_at: Instant,
    sent_at: Instant,
    next_round_from: Instant,
    failures: u32,
}

impl Balancer {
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
            registered: None,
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
            failures: 0,
        }
    }

    /// A removed shard whose work still runs keeps its election, so the work cannot start twice.
    pub(crate) fn add(&mut self, name: &Arc<str>) {
        if !self.shards.contains_key(name) {
            self.orders.push((Arc::clone(name), ShardOrder::Start));
        }
        self.shards.entry(Arc::clone(name)).or_default().is_removed = false;
        self.has_changed = true;
    }

    pub(crate) fn remove(&mut self, name: &Arc<str>) {
        let Some(shard) = self.shards.get_mut(name) else { return };
        (shard.is_removed, self.has_changed) = (true, true);
        if mem::take(&mut shard.is_candidate) {
            self.orders.push((Arc::clone(name), ShardOrder::SetCandidate(false)));
        }
    }

    pub(crate) fn set_candidate(&mut self, is_candidate: bool) {
        (self.is_candidate, self.has_changed) = (is_candidate, true);
        for (name, shard) in &mut self.shards {
            if !is_candidate && mem::take(&mut shard.is_candidate) {
                self.orders.push((Arc::clone(name), ShardOrder::SetCandidate(false)));
            }
        }
    }

    #[cfg(feature = "cli")]
    pub(crate) fn set_last_resort(&mut self, name: &str, is_last_resort: bool) {
        if let Some(shard) = self.shards.get_mut(name) {
            self.has_changed |= mem::replace(&mut shard.is_last_resort, is_last_resort) != is_last_resort;
        }
    }

    pub(crate) fn observe(&mut self, name: &str, activity: ElectionActivity) {
        let Some(shard) = self.shards.get_mut(name).filter(|it| it.activity != activity) else { return };
        (shard.activity, self.has_changed) = (activity, true);
        shard.held_since = None;
        shard.has_failed_only_here = activity == ElectionActivity::Failed && shard.has_run_elsewhere;
        if activity == ElectionActivity::Holding {
            self.lease_probation = LeaseProbation::default();
        }
    }

    /// Says which shards' services are starting.
    pub(crate) fn set_starting(&mut self, is_starting: impl Fn(&str) -> bool) {
        for (name, shard) in &mut self.shards {
            let is_starting = shard.is_candidate && is_starting(name);
            self.has_changed |= mem::replace(&mut shard.is_starting, is_starting) && !is_starting;
        }
    }

    pub(crate) fn notify(&mut self) {
        self.is_notified = true;
    }

    /// The caller must carry these out, and [`observe`](Self::observe) their effects, before the next request.
    pub(crate) fn take_orders(&mut self) -> Vec<(Arc<str>, ShardOrder)> {
        mem::take(&mut self.orders)
    }

    /// Whether this instance has no lease, attempt or work left.
    pub(crate) fn is_idle(&self) -> bool {
        !self.shards.values().any(LocalShard::is_active)
    }

    /// Whether this instance is a member, and has acquired all free shards that are assigned to it.
    pub(crate) fn is_ready(&self) -> bool {
        let is_current = self.failures == 0 && !self.has_changed && !self.is_notified;
        is_current
            && !self.shards.values().any(|it| it.is_candidate && it.activity != ElectionActivity::Holding)
    }

    /// Whether this instance's work keeps failing on shards that run well elsewhere.
    pub(crate) fn is_failing(&self) -> bool {
        self.work_probation.is_reported()
    }

    pub(crate) fn holders(&self) -> Arc<Holders> {
        Arc::clone(&self.holders)
    }

    pub(crate) fn members(&self) -> usize {
        self.entries.len()
    }

    /// How many of this instance's shards no member held in the last round.
    pub(crate) fn unheld(&self) -> usize {
        self.shards.values().filter(|shard| shard.free_since.is_some()).count()
    }

    pub(crate) fn next_round(&self) -> Instant {
        if self.has_changed || self.is_notified || self.failures > 0 {
            return self.next_round_from;
        }
        (self.sent_at + self.heartbeat_interval()).min(self.reassign_at).max(self.next_round_from)
    }

    /// Starts a round. Nothing else may change the balancer until [`answered`](Self::answered) is called.
    pub(crate) fn request(&mut self, now: Instant) -> MembershipRequest {
        let lifetime = self.lifetime();
        self.registered.take_if(|(_, latest)| now >= *latest + lifetime);
        let is_established = !self.update_probations(now)
            && self.registered.is_some_and(|(first, _)| now >= first + self.timing.ttl);
        self.has_changed |= mem::replace(&mut self.is_established, is_established) != is_established;
        let is_starved =
            self.starved_since.is_some_and(|since| now >= since + self.timing.wait + self.timing.ttl);
        self.has_changed |= mem::replace(&mut self.is_starved, is_starved) != is_starved;
        if mem::take(&mut self.has_changed) {
            self.forget_removed();
            let texts = self.member().encode();
            self.entry.digests = texts.each_ref().map(|text| digest(text));
            self.own_texts = self.entry.digests.clone().into_iter().zip(texts.map(Arc::from)).collect();
            self.reassign_at = now;
        }
        (self.sent_at, self.is_notified) = (now, false);
        let mut texts = self.own_texts.clone();
        texts.retain(|digest, _| !self.texts.contains_key(digest));
        let known = self.texts.keys().chain(texts.keys()).cloned().collect();
        MembershipRequest { entry: Some((self.entry.clone(), lifetime)), texts, known }
    }

    /// The request that removes this instance from the record.
    pub(crate) fn leave(&self) -> MembershipRequest {
        let known = self.texts.keys().cloned().collect();
        MembershipRequest { entry: Some((self.entry.clone(), Duration::ZERO)), texts: Texts::new(), known }
    }

    /// Ends a round. Without a reply, the last assignment stays in force.
    pub(crate) fn answered(&mut self, now: Instant, reply: Option<MembershipReply>) {
        self.failures = if reply.is_some() { 0 } else { self.failures.saturating_add(1) };
        let pause = ROUND_PAUSE.saturating_mul(1 << self.failures.min(30));
        self.next_round_from = now + pause.min(self.heartbeat_interval()).min(self.timing.wait);
        match reply {
            None => {}
            Some(MembershipReply::TextMissing) => {
                self.texts.retain(|digest, _| !self.own_texts.contains_key(digest));
                self.is_notified = true;
            }
            Some(MembershipReply::Members(entries, texts)) => {
                self.registered =
                    Some((self.registered.map_or(self.sent_at, |(first, _)| first), self.sent_at));
                self.texts.extend(texts.into_iter().chain(self.own_texts.clone()));
                let used: HashSet<_> = entries.iter().flat_map(|entry| &entry.digests).collect();
                self.texts.retain(|digest, _| used.contains(digest));
                if mem::replace(&mut self.entries, entries) != self.entries || now >= self.reassign_at {
                    self.reassign(now);
                }
            }
        }
    }

    /// Returns whether this instance is on probation.
    fn update_probations(&mut self, now: Instant) -> bool {
        let open_after = self.open_after();
        let (mut is_contending, mut held, mut failed) = (false, 0, 0);
        for shard in self.shards.values_mut() {
            // A shard that is open to all and still free says nothing about this instance.
            let is_open = shard.free_since.is_some_and(|since| now >= since + open_after);
            is_contending |= shard.is_candidate && shard.activity == ElectionActivity::Contending && !is_open;
            failed += usize::from(shard.has_failed_only_here);
            if shard.activity == ElectionActivity::Holding {
                shard.held_since.get_or_insert(now);
                held += 1;
            }
        }
        let was_failing = self.is_failing();
        let term_starts = self.shards.values().filter_map(|shard| shard.held_since);
        let cannot_work = self.work_probation.update(now, failed > held, term_starts, &self.timing);
        self.has_changed |= was_failing != self.is_failing();
        self.lease_probation.update(now, is_contending, self.timing.ttl) || cannot_work
    }

    fn heartbeat_interval(&self) -> Duration {
        self.timing.ttl / 4
    }

    /// The next heartbeat of another member notices an expiry, so a dead member is gone within one ttl.
    fn lifetime(&self) -> Duration {
        self.timing.ttl - self.heartbeat_interval()
    }

    /// How long a free shard is reserved for its assignee, who is not at fault if strict mode parks the lease.
    fn open_after(&self) -> Duration {
        self.timing.ttl + self.timing.strict.map_or(Duration::ZERO, |strict| strict.longest)
    }

    fn capacity(&self) -> u32 {
        if self.is_candidate { self.max } else { 0 }
    }

    fn forget_removed(&mut self) {
        self.shards.retain(|name, shard| {
            let is_gone = shard.is_removed && !shard.is_active();
            if is_gone {
                self.orders.push((Arc::clone(name), ShardOrder::Stop));
            }
            !is_gone
        });
    }

    fn member(&self) -> Member<'_> {
        let shards = self.shards.iter().map(|(name, shard)| KnownShard {
            name,
            is_held: shard.activity == ElectionActivity::Holding,
            is_eligible: !shard.is_removed && !shard.is_avoided(),
        });
        let overrunning =
            self.shards.values().filter(|it| it.activity == ElectionActivity::Overrunning).count();
        // Work that outlives its lease still counts towards the maximum.
        let taken = u32::try_from(overrunning).unwrap_or(u32::MAX);
        Member {
            id: &self.entry.id,
            capacity: self.capacity().saturating_sub(taken),
            // An instance whose work fails must not be handed one healthy shard after another.
            is_settled: self.is_established
                && (self.is_starved || !self.shards.values().any(LocalShard::is_avoided)),
            is_failing: self.is_failing(),
            metadata: self.id.metadata().map(str::to_owned),
            shards: shards.collect(),
        }
    }

    fn reassign(&mut self, now: Instant) {
        self.reassign_at = Instant::NEVER;
        let members: Vec<_> = self.entries.iter().filter_map(|it| Member::decode(it, &self.texts)).collect();
        let Some(me) = members.iter().position(|member| member.id == self.entry.id) else { return };
        let placements = assign(&members, me);
        self.holders = Arc::new(holders(&members, me, &placements));
        if !members.iter().any(|member| member.id != self.entry.id && member.is_working()) {
            self.has_changed |= self.work_probation.is_reported();
            self.work_probation = WorkProbation::default();
            self.shards.values_mut().for_each(|shard| shard.has_failed_only_here = false);
        }
        let assigned = placements.values().filter(|it| it.assignee == Some(me)).count();
        let mut spare = (members[me].capacity as usize).saturating_sub(assigned);
        let active = self.shards.values().filter(|shard| shard.is_active()).count();
        // Enforces the maximum whatever the assignment says, counting shards that are still being handed over.
        let mut room = (self.capacity() as usize).saturating_sub(active).min(STARTS_PER_ROUND);
        let known = self.shards.keys().filter_map(|name| placements.get(&**name));
        let is_starved = self.shards.values().any(LocalShard::is_avoided) && is_starved(&members, me, known);
        self.starved_since = is_starved.then(|| self.starved_since.unwrap_or(now));
        let open_after = self.open_after();
        for (name, shard) in &mut self.shards {
            let Some(placement) = placements.get(&**name) else { continue };
            shard.free_since = placement.holder.is_none().then(|| shard.free_since.unwrap_or(now));
            match placement.holder {
                Some(holder) => shard.has_run_elsewhere |= holder != me,
                None => shard.has_run_elsewhere &= !placement.is_avoided,
            }
            let opens_at = shard.free_since.map_or(Instant::NEVER, |since| since + open_after);
            if now < opens_at {
                self.reassign_at = self.reassign_at.min(opens_at);
            }
            let can_hold = !shard.is_removed && !shard.is_impaired();
            let steps_in =
                shard.is_last_resort && can_hold && placement.assignee.is_none() && take_one(&mut spare);
            let is_wanted = match placement.assignee == Some(me) || steps_in {
                true => placement.holder.is_none_or(|holder| holder == me),
                false => now >= opens_at && can_hold && take_one(&mut spare),
            };
            let is_wanted = is_wanted || shard.is_candidate && shard.is_starting;
            if is_wanted != shard.is_candidate && (shard.is_active() || take_one(&mut room)) {
                (shard.is_candidate, self.has_changed) = (is_wanted, true);
                let order = if is_wanted { ShardOrder::SetCandidate(true) } else { ShardOrder::Rebalance };
                self.orders.push((Arc::clone(name), order));
            }
        }
    }
}

fn holders(members: &[Member<'_>], me: usize, placements: &BTreeMap<&str, Placement>) -> Holders {
    let leader = |it: &Member<'_>| {
        Arc::new(Leader { id: it.id.to_owned(), token: None, metadata: it.metadata.clone() })
    };
    let leaders: Vec<_> = members.iter().map(leader).collect();
    let held =
        placements.iter().filter_map(|(name, it)| Some((*name, it.holder.filter(|holder| *holder != me)?)));
    held.map(|(name, holder)| (name.into(), Arc::clone(&leaders[holder]))).collect()
}

/// Whether `me` would be owed surplus even if it held every failing shard.
///
/// A few shards that fail everywhere must not stop rebalancing. Counting them all towards `me` still holds back an
/// instance on which a whole share fails, and keeps healthy shards in place while the failing ones move around.
fn is_starved<'a>(members: &[Member<'_>], me: usize, shards: impl Iterator<Item = &'a Placement>) -> bool {
    let mut loads = vec![0; members.len()];
    for member in shards.filter_map(|shard| if shard.is_avoided { Some(me) } else { shard.holder }) {
        loads[member] += 1;
    }
    loads[me] < members[me].capacity && loads.iter().any(|load| loads[me] + 1 < *load)
}

fn take_one(count: &mut usize) -> bool {
    mem::replace(count, count.saturating_sub(1)) > 0
}
