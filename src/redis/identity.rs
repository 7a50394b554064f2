//! Which server this is, and since when it has been as it is now. It has no I/O, clock or thread.
//!
//! A server can lose writes in two ways. A restart or a promotion gives it another *id*. A flush or an eviction changes its
//! *losses*, which are counters. It says that these have happened, but not when. So each is dated by its earliest
//! *sighting*: the server has been unchanged since anybody first saw it as it is now.
//!
//! What a server hides may have happened. Only if it shows that nothing has happened does its uptime count.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::info::{Info, evicts_only_expiring_keys};
use crate::base::{Instant, millis};

/// For this long after a sighting, a claim has its ages. An older one would be proved wrong more often.
const FRESH_FOR: Duration = Duration::from_millis(100);

/// Changes when the server restarts, is promoted, or gets `REPLICAOF`. It is stored, so its form is fixed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerId(pub(crate) Arc<str>);

/// Changes when the server is flushed, or may have evicted a key without an expiry. Empty if neither has happened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Losses(pub(crate) Arc<str>);

/// What a server says about itself. The default is one that hides everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServerFacts {
    pub(crate) id: Option<ServerId>,
    /// The whole seconds that it shows, which can be almost one too many.
    pub(crate) uptime: Duration,
    /// Whether it shows that it has had this id since its start.
    pub(crate) has_first_id: bool,
    /// `None` if it hides a counter, or its id.
    pub(crate) losses: Option<Losses>,
    pub(crate) eviction_policy: Option<Arc<str>>,
}

/// For how long, at least, a server has been unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ages {
    /// It has had its id for this long.
    pub(crate) id: Duration,
    /// It has also kept all its keys for this long.
    pub(crate) keys: Duration,
}

/// What was known about a server at one time.
#[derive(Clone, Debug)]
pub(crate) struct Sighting {
    pub(crate) facts: ServerFacts,
    /// When the server told those.
    asked_at: Instant,
    /// The ages, and the time for which they hold.
    ages: Ages,
    at: Instant,
    /// If the server hides its losses: when the shared record was created. A flush deletes that too.
    witness: Option<Losses>,
    /// Whether the shared record can add nothing, because it was consulted or the uptime says all.
    pub(crate) is_dated: bool,
}

/// What all processes have seen, from a record on the server itself.
#[derive(Clone, Debug)]
pub(crate) struct SharedRecord {
    pub(crate) ages: Ages,
    /// When the record was created, by the server's clock.
    pub(crate) created: u64,
    pub(crate) exists_for: Duration,
}

/// What a client takes its server for. A script gets this as text, and the server is asked afterwards whether it was true.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServerClaim {
    pub(crate) id: Option<ServerId>,
    pub(crate) losses: Option<Losses>,
    /// `None` if the client should ask the server before it names any.
    pub(crate) ages: Option<Ages>,
}

/// When a claim says for how long the server has been unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ClaimedAges {
    /// Never, so the request does not wait for a sighting. It claims nothing at all once the server has had its id for
    /// this long, which keeps it short.
    Never {
        needs_id_for: Duration,
    },
    /// If the server has just answered.
    #[default]
    IfFresh,
    /// If other processes cannot know earlier dates either.
    IfEarliest,
    Always,
}

/// What has happened between two sightings. The later variants include the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ServerChange {
    None,
    LostKeys,
    NewId,
}

impl ServerId {
    /// The part that only a restart changes.
    pub(crate) fn process(&self) -> &str {
        self.0.split(':').next().unwrap_or_default()
    }
}

impl ServerFacts {
    /// Takes the default sections of `INFO`, and `commandstats`.
    pub(in crate::redis) fn read(info: &Info<'_>) -> Self {
        let eviction_policy = info.eviction_policy().map(Arc::from);
        // Dragonfly has no run id, but its replication id is fixed when it starts.
        let Some(process) = info.text("run_id").or_else(|| info.text("master_replid")) else {
            return Self { eviction_policy, ..Self::default() };
        };

        // A promotion keeps the run id. `master_replid` would show it, but also changes with a backup.
        let former_primary = info.text("master_replid2");
        // The Sentinels can fail back to a former primary before they have made it a replica. Only their command shows that.
        let role_changes = total(info, &["slaveof", "replicaof"], "calls");
        let id =
            format!("{}:{}:{role_changes}", abbreviated(process), abbreviated(former_primary.unwrap_or("")));

        let has_no_former_primary = former_primary.is_some_and(|id| id.bytes().all(|digit| digit == b'0'));
        let uptime = info.number("uptime_in_seconds").map(Duration::from_secs);
        Self {
            id: Some(ServerId(id.into())),
            uptime: uptime.unwrap_or_default(),
            has_first_id: has_no_former_primary
                && role_changes == 0
                && info.counts_commands()
                && uptime.is_some(),
            losses: read_losses(info),
            eviction_policy,
        }
    }
}

impl Sighting {
    /// Dates the facts that a server has just told. `earlier` is any earlier sighting.
    pub(crate) fn new(facts: ServerFacts, earlier: Option<&Self>, now: Instant) -> Self {
        let has_lost_nothing = facts.losses == Some(Losses::default());
        let by_uptime = if facts.has_first_id {
            facts.uptime.saturating_sub(Duration::from_secs(1))
        } else {
            Duration::ZERO
        };
        let mut ages =
            Ages { id: by_uptime, keys: if has_lost_nothing { by_uptime } else { Duration::ZERO } };
        let mut is_dated = facts.has_first_id && has_lost_nothing;

        if let Some(earlier) = earlier.filter(|earlier| facts.id.is_some() && earlier.facts.id == facts.id) {
            let known = earlier.ages_at(now);
            // Counters that have changed to zero were reset, so the uptime says nothing about them.
            let has_kept_keys = facts.losses.is_some() && earlier.facts.losses == facts.losses;
            ages = Ages { id: known.id, keys: if has_kept_keys { known.keys } else { Duration::ZERO } };
            is_dated = has_kept_keys && earlier.is_dated;
        }
        Self { facts, asked_at: now, at: now, ages, witness: None, is_dated }
    }

    /// Adds what other processes have seen. Without a record, this process can only rely on itself.
    pub(crate) fn with_record(self, record: Option<SharedRecord>, now: Instant) -> Self {
        let mut ages = self.ages_at(now);
        let mut witness = None;
        if let Some(SharedRecord { ages: shared, created, exists_for }) = record {
            ages.id = ages.id.max(shared.id);
            ages.keys = match (&self.facts.losses, &self.facts.id) {
                (Some(_), _) => ages.keys.max(shared.keys),
                (None, Some(_)) => exists_for.min(ages.id),
                (None, None) => exists_for,
            };
            witness = self.facts.losses.is_none().then(|| Losses(format!("since{created}").into()));
        }
        Self { at: now, ages, witness, is_dated: true, ..self }
    }

    /// The ages at a later time, provided that the server has not changed.
    pub(crate) fn ages_at(&self, now: Instant) -> Ages {
        let passed = now.saturating_duration_since(self.at);
        let keys =
            if self.losses().is_some() { self.ages.keys.saturating_add(passed) } else { Duration::ZERO };
        Ages { id: self.ages.id.saturating_add(passed), keys }
    }

    pub(crate) fn claim(&self, ages: ClaimedAges, now: Instant) -> ServerClaim {
        let is_fresh = now < self.asked_at + FRESH_FOR;
        let has_ages = match ages {
            ClaimedAges::Never { needs_id_for } if self.ages_at(now).id > needs_id_for => {
                return ServerClaim::default();
            }
            ClaimedAges::Never { .. } => false,
            ClaimedAges::IfFresh => is_fresh,
            ClaimedAges::IfEarliest => is_fresh && self.is_dated,
            ClaimedAges::Always => true,
        };
        ServerClaim {
            id: self.facts.id.clone(),
            losses: self.losses().cloned(),
            ages: has_ages.then(|| self.ages_at(now)),
        }
    }

    /// What has happened since a claim was made.
    pub(crate) fn change_since(&self, claim: &ServerClaim) -> ServerChange {
        if claim.id != self.facts.id {
            ServerChange::NewId
        } else if claim.losses.as_ref() != self.losses() {
            ServerChange::LostKeys
        } else {
            ServerChange::None
        }
    }

    fn losses(&self) -> Option<&Losses> {
        self.facts.losses.as_ref().or(self.witness.as_ref())
    }
}

impl ServerClaim {
    /// For a store that cannot lose anything.
    pub(crate) fn never_changed() -> Self {
        let ages = Ages { id: Duration::MAX, keys: Duration::MAX };
        Self { id: Some(ServerId(Arc::default())), losses: None, ages: Some(ages) }
    }
}

/// `ID LOSSES`, and then any two ages in milliseconds. A hidden id is empty, and hidden losses are `?`.
impl fmt::Display for ServerClaim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {}",
            self.id.as_ref().map_or("", |id| &id.0),
            self.losses.as_ref().map_or("?", |it| &it.0)
        )?;
        match self.ages {
            Some(Ages { id, keys }) => write!(f, " {} {}", millis(id), millis(keys)),
            None => Ok(()),
        }
    }
}

fn read_losses(info: &Info<'_>) -> Option<Losses> {
    const FLUSHES: [&str; 3] = ["flushall", "flushdb", "swapdb"];

    let evicted: u64 = match info.text("maxmemory_policy") {
        Some(policy) if evicts_only_expiring_keys(policy) => 0,
        _ => info.number("evicted_keys")?,
    };
    let flushes = info.counts_commands().then(|| total(info, &FLUSHES, "calls"))?;
    if flushes == 0 && evicted == 0 {
        return Some(Losses::default());
    }
    // After `CONFIG RESETSTAT`, as many flushes hardly ever take the same time.
    Some(Losses(format!("{flushes}:{}:{evicted}", total(info, &FLUSHES, "usec")).into()))
}

fn total(info: &Info<'_>, commands: &[&str], figure: &str) -> u64 {
    commands.iter().filter_map(|command| info.of_command(command, figure)).fold(0, u64::saturating_add)
}

/// The first 16 characters of an id. A claim is split at spaces, so it can have none.
fn abbreviated(id: &str) -> String {
    id.chars().take_while(char::is_ascii_graphic).take(16).collect()
}

#[cfg(test)]
mod tests;
