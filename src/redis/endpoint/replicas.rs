//! How many replicas must have a write before it is confirmed. No I/O or clock.
//!
//! Any replica can be promoted, so all that are in sync *count*. One that leaves still counts, because a promotion looks just
//! like that. It stops counting once a write has waited for it in vain, and counts again when it has caught up.
//!
//! A *listing* is the text of `INFO replication`. A *tool*, such as a backup, acknowledges like a replica but is never promoted.
//! If a server hides its replicas, a *probe* finds them: a brief wait for one more than count.

#[cfg(test)]
mod tests;

use std::sync::Mutex;
use std::time::Duration;

use super::server::Address;
use crate::base::{Backoff, Instant, PerProcess, locked, log};
use crate::redis::info::{Follower, Info};

/// How long a write waits for a replica that counts. Sentinels announce a promotion in less than half of that.
pub(crate) const REPLICA_WAIT: Duration = Duration::from_secs(3);

/// How old a listing may be while no replica is missing.
const LISTING_LASTS: Duration = Duration::from_secs(1);
/// For how long a server is not asked again for a command that it has refused.
const REFUSAL_LASTS: Duration = Duration::from_secs(60);
/// After this many refusals of `WAIT`, a client counts as long-lived.
const REFUSALS_BEFORE_WARNING: u32 = 10;
/// For how long a replica that no longer counts is expected back.
const MISSED_FOR: Duration = Duration::from_mins(10);
/// The pauses between the probes for hidden replicas.
const PROBE_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_mins(5));
/// How many servers are remembered.
const MAX_SERVERS: usize = 1000;

/// What the connections of an endpoint know of each server's replicas.
#[derive(Debug, Default)]
pub(in crate::redis) struct ReplicaCounts {
    by_server: PerProcess<Mutex<Vec<(Address, ReplicaCount)>>>,
    pub(in crate::redis) refusal_warning: log::WarningFlag,
}

/// The replicas of one server.
#[derive(Debug, Default)]
pub(in crate::redis) struct ReplicaCount {
    counted: u32,
    followers: Followers,
    /// The id of the server's history. It changes with each promotion and restart.
    history: Option<String>,
    /// An offset of that history, and when it was read. A replica has caught up once it is there.
    mark: Option<(u64, Instant)>,
    first_listed_at: Option<Instant>,
    listed_until: Option<Instant>,
    delayed_until: Option<Instant>,
    /// How many counted before some were dropped, and until when those are expected back.
    missed: Option<(u32, Instant)>,
    probed_at: Option<Instant>,
    /// How many probes have ended without a further replica.
    probes: u32,
    /// Until when `WAIT` counts as refused.
    refused_until: Option<Instant>,
    refusals: u32,
    /// Until when a write has last been ready to wait.
    pub(in crate::redis) awaited_until: Option<Instant>,
}

/// What the last listing has shown.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::redis) struct Followers {
    pub(in crate::redis) is_hidden: bool,
    /// In any state.
    pub(in crate::redis) replicas: u32,
    /// The replicas that have loaded their data and acknowledge, however far behind.
    answering: u32,
    pub(in crate::redis) tools: u32,
    /// With I/O threads, a quiet Redis 8 notices an acknowledgement only when something else wakes it.
    pub(in crate::redis) needs_nudges: bool,
}

/// What a write needs from its server.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::redis) struct Plan {
    pub(in crate::redis) counted: u32,
    pub(in crate::redis) followers: Followers,
    pub(in crate::redis) needs_listing: bool,
    pub(in crate::redis) refuses_wait: bool,
    /// Whether a replica has been late just now.
    pub(in crate::redis) is_delayed: bool,
    pub(in crate::redis) first_listed_at: Option<Instant>,
}

/// A place in a server's history.
#[derive(Clone, Debug)]
pub(in crate::redis) struct Position {
    history: String,
    offset: u64,
}

/// What is known about a write that the primary has.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::redis) struct Progress {
    /// How many followers `WAIT` has reported, tools included.
    pub(in crate::redis) acknowledged: u32,
    /// How many replicas a listing has shown at the write's position.
    pub(in crate::redis) arrived: u32,
    /// The write has come from the former primary, so `WAIT` does not cover it.
    pub(in crate::redis) is_inherited: bool,
    pub(in crate::redis) counted: u32,
    pub(in crate::redis) tools: u32,
    /// How many the user demands, and how long those may take.
    pub(in crate::redis) demanded: u32,
    pub(in crate::redis) demand_limit: Duration,
    /// If a Sentinel is replacing this primary, how many replicas it lists. A new process has not seen the promoted one.
    pub(in crate::redis) in_failover: Option<u32>,
    pub(in crate::redis) waited: Duration,
}

/// What to do about such a write.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::redis) enum Step {
    Confirm,
    Wait {
        replicas: u32,
        time: Duration,
    },
    /// Pause, and compare the replicas' offsets with the write's position.
    Compare {
        pause: Duration,
    },
    /// Stop counting the missing replicas, and confirm it.
    Lower,
    Fail {
        needed: u32,
    },
}

impl Plan {
    /// Whether the server is known to have no follower.
    pub(in crate::redis) fn is_alone(&self) -> bool {
        self.counted == 0 && !self.needs_listing && self.followers == Followers::default()
    }
}

impl Progress {
    /// How many replicas are sure to have the write.
    pub(in crate::redis) fn proven(self) -> u32 {
        self.arrived.max(self.acknowledged.saturating_sub(self.tools))
    }

    pub(in crate::redis) fn next_step(self) -> Step {
        let needed = self.counted.max(self.demanded).max(self.in_failover.unwrap_or(0));
        let is_demand_open = self.proven() < self.demanded;
        let (replicas, limit) =
            if is_demand_open { (self.demanded, self.demand_limit) } else { (needed, REPLICA_WAIT) };

        if self.proven() >= needed {
            Step::Confirm
        } else if self.waited >= limit {
            if is_demand_open || self.in_failover.is_some() {
                Step::Fail { needed: replicas }
            } else {
                Step::Lower
            }
        } else if self.is_inherited || self.acknowledged >= replicas {
            Step::Compare { pause: self.waited / 4 }
        } else {
            Step::Wait { replicas, time: limit - self.waited }
        }
    }
}

impl Position {
    /// Where the server stood when it gave this listing.
    pub(in crate::redis) fn of(listing: &Info<'_>) -> Option<Self> {
        let history = listing.text("master_replid")?.to_owned();
        Some(Self { history, offset: listing.number("master_repl_offset")? })
    }

    /// How many replicas in this listing have reached it.
    pub(in crate::redis) fn replicas_there(&self, listing: &Info<'_>) -> u32 {
        let is_there = |follower: &Follower<'_>| follower.number("offset") >= Some(self.offset);
        listing.followers().filter(|follower| is_answering_replica(*follower)).filter(is_there).count() as u32
    }

    /// Whether the server with this listing had reached it when it was promoted.
    pub(in crate::redis) fn has_survived(&self, listing: &Info<'_>) -> bool {
        // That field has the first offset of the new history.
        listing.text("master_replid2") == Some(&self.history)
            && listing.number::<u64>("second_repl_offset") > Some(self.offset)
    }
}

impl ReplicaCounts {
    pub(in crate::redis) fn with<T>(&self, server: &Address, body: impl FnOnce(&mut ReplicaCount) -> T) -> T {
        let mut counts = locked(self.by_server.get());
        if let Some((_, count)) = counts.iter_mut().find(|(address, _)| address == server) {
            return body(count);
        }
        if counts.len() == MAX_SERVERS {
            counts.remove(0);
        }
        let mut count = ReplicaCount::default();
        let result = body(&mut count);
        counts.push((server.clone(), count));
        result
    }

    /// Whether a write may have been waiting for a replica at this time or later.
    #[cfg(feature = "runner")]
    pub(in crate::redis) fn were_awaited_since(&self, time: Instant) -> bool {
        locked(self.by_server.get()).iter().any(|(_, count)| count.awaited_until > Some(time))
    }
}

impl ReplicaCount {
    pub(in crate::redis) fn plan(&self, now: Instant) -> Plan {
        let Self { counted, followers, first_listed_at, .. } = *self;
        if Some(now) < self.refused_until {
            return Plan { refuses_wait: true, ..Plan::default() };
        }
        // A replica that does not count may catch up at any moment. Beside a tool, only offsets show who has a write.
        let is_unsettled =
            counted < followers.replicas || self.misses_any(now) || (counted > 0 && followers.tools > 0);
        let needs_listing = Some(now) >= self.listed_until || (is_unsettled && !followers.is_hidden);
        let is_delayed = Some(now) < self.delayed_until;
        Plan { counted, followers, needs_listing, refuses_wait: false, is_delayed, first_listed_at }
    }

    /// Notes that a replica has missed the brief wait behind a write.
    pub(in crate::redis) fn note_delay(&mut self, now: Instant) {
        self.delayed_until = Some(now + REPLICA_WAIT);
    }

    pub(in crate::redis) fn note(&mut self, listing: &Info<'_>, now: Instant) {
        let history = listing.text("master_replid");
        if self.history.as_deref() != history {
            *self = Self { history: history.map(str::to_owned), refusals: self.refusals, ..Self::default() };
        }
        self.followers = Followers::of(listing);
        self.first_listed_at.get_or_insert(now);
        self.listed_until = Some(now + LISTING_LASTS);

        let mark = self.mark.map_or(0, |(offset, _)| offset);
        let has_reached_mark =
            |follower: Follower<'_>| follower.number("offset").is_none_or(|offset| offset >= mark);
        let in_sync = listing.followers().filter(|it| is_answering_replica(*it) && has_reached_mark(*it));
        self.counted = self.counted.max(in_sync.count() as u32);

        if self.mark.is_none_or(|(_, at)| at + REPLICA_WAIT <= now) {
            self.mark = listing.number("master_repl_offset").map(|offset| (offset, now));
        }
    }

    /// Notes that the server refuses to list its replicas.
    pub(in crate::redis) fn note_no_listing(&mut self, now: Instant) {
        self.followers = Followers { is_hidden: true, ..Followers::default() };
        self.listed_until = Some(now + REFUSAL_LASTS);
    }

    /// Counts the replicas that have just acknowledged a write.
    pub(in crate::redis) fn raise(&mut self, proven: u32) {
        self.counted = self.counted.max(proven);
    }

    /// The time limit of a probe, if one is due.
    pub(in crate::redis) fn due_probe(&self, now: Instant) -> Option<Duration> {
        let ms = Duration::from_millis;
        let (limit, pause) = if self.followers.is_hidden {
            // A slow replica can miss a probe, so the first ones come soon.
            let earlier = if self.misses_any(now) { 0 } else { self.probes.saturating_sub(1) };
            (ms(100), PROBE_BACKOFF.nth(earlier))
        } else if self.followers.answering > self.counted {
            // A replica reports its offset only once a second, unless somebody waits for it.
            (ms(1), ms(100))
        } else {
            return None;
        };
        self.probed_at.is_none_or(|at| at + pause <= now).then_some(limit)
    }

    /// Notes that a probe has found no further replica.
    pub(in crate::redis) fn note_probe(&mut self, now: Instant) {
        // Those of other threads may have ended just before.
        if self.due_probe(now).is_some() {
            self.probes = self.probes.saturating_add(1);
        }
        self.probed_at = Some(now);
    }

    /// Stops counting the replicas that lack a write. Returns how many counted before, if those were more.
    pub(in crate::redis) fn lower(&mut self, proven: u32, now: Instant) -> Option<u32> {
        let before = self.counted;
        if before <= proven {
            return None;
        }
        let most = self.missed.filter(|(_, until)| now < *until).map_or(0, |(most, _)| most);
        self.missed = Some((most.max(before), now + MISSED_FOR));
        self.counted = proven;
        self.probed_at = Some(now);
        Some(before)
    }

    /// Lets writes go without `WAIT` for a while. Returns whether that is worth a warning: there is a replica, or this is no
    /// short-lived process.
    pub(in crate::redis) fn note_refusal(&mut self, now: Instant) -> bool {
        if Some(now) >= self.refused_until {
            self.refusals = self.refusals.saturating_add(1);
            self.refused_until = Some(now + REFUSAL_LASTS);
        }
        self.counted > 0 || self.refusals >= REFUSALS_BEFORE_WARNING
    }

    fn misses_any(&self, now: Instant) -> bool {
        self.missed.is_some_and(|(most, until)| self.counted < most && now < until)
    }
}

impl Followers {
    fn of(listing: &Info<'_>) -> Self {
        if listing.text("connected_slaves").is_none() || listing.followers().any(Follower::is_placeholder) {
            return Self { is_hidden: true, ..Self::default() };
        }
        let count =
            |is_kind: fn(Follower<'_>) -> bool| listing.followers().filter(|it| is_kind(*it)).count() as u32;
        Self {
            is_hidden: false,
            replicas: count(|follower| follower.is_replica()),
            answering: count(is_answering_replica),
            tools: count(|follower| !follower.is_replica()),
            needs_nudges: count(|follower| follower.number("io-thread") > Some(0)) > 0,
        }
    }
}

/// One that is still loading its snapshot is listed as online, at offset 0.
fn is_answering_replica(follower: Follower<'_>) -> bool {
    follower.is_replica() && follower.is_answering() && follower.number("offset") != Some(0)
}
