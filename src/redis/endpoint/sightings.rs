//! What the connections of one endpoint have seen of its servers. No I/O or clock.

use std::sync::Mutex;
use std::time::Duration;

use crate::base::{Instant, PerProcess, locked};
use crate::redis::identity::{ServerFacts, ServerId, Sighting};

/// How many servers are remembered.
const MAX_SERVERS: usize = 64;
/// After a replica has left, the pause between two checks of the address is this part of the time since then.
const CHECK_PARTS: u32 = 8;
const LONGEST_CHECK_PAUSE: Duration = Duration::from_secs(60);
/// After this long, the replica counts as removed.
const CHECKS_END_AFTER: Duration = Duration::from_secs(3600);

/// Only servers that tell their id are remembered.
#[derive(Debug, Default)]
pub(in crate::redis) struct Sightings(PerProcess<Mutex<Vec<SeenServer>>>);

#[derive(Debug)]
struct SeenServer {
    last: Sighting,
    replicas: ReplicaWatch,
}

/// Says when to check that an address still leads to a server. A replica that has left may have been promoted, and a proxy or
/// a host name may follow it some time later.
#[derive(Debug, Default)]
pub(in crate::redis) struct ReplicaWatch {
    /// The most replicas that the server has had.
    pub(in crate::redis) most: usize,
    present: usize,
    /// How many full syncs the server has served, unless a replica has joined since it said so.
    full_syncs: Option<u64>,
    /// When the last one left, unless all are back.
    left_at: Option<Instant>,
    next_check_at: Option<Instant>,
}

impl Sightings {
    /// Dates the facts by the last sighting of the same server.
    pub(in crate::redis) fn add(&self, facts: ServerFacts, now: Instant) -> Sighting {
        let mut servers = locked(self.0.get());
        let known = servers.iter().position(|server| server.last.facts.id == facts.id);
        let known = known.map(|position| servers.remove(position));
        let sighting = Sighting::new(facts, known.as_ref().map(|server| &server.last), now);

        if sighting.facts.id.is_some() {
            if servers.len() == MAX_SERVERS {
                servers.remove(0);
            }
            let replicas = known.map(|server| server.replicas).unwrap_or_default();
            servers.push(SeenServer { last: sighting.clone(), replicas });
        }
        sighting
    }

    /// Keeps the dates that the shared record has added to a sighting, unless the server has changed meanwhile.
    pub(in crate::redis) fn keep_dates(&self, dated: &Sighting) {
        let is_same =
            |last: &Sighting| last.facts.id == dated.facts.id && last.facts.losses == dated.facts.losses;
        if let Some(server) = locked(self.0.get()).iter_mut().find(|server| is_same(&server.last)) {
            server.last = dated.clone();
        }
    }

    /// The most replicas that the process with this run id has shown. `None` if it was never seen.
    pub(in crate::redis) fn most_replicas(&self, run_id: &str) -> Option<usize> {
        let is_it = |server: &&SeenServer| {
            server.last.facts.id.as_ref().is_some_and(|id| run_id.starts_with(id.process()))
        };
        Some(locked(self.0.get()).iter().rfind(is_it)?.replicas.most)
    }

    pub(in crate::redis) fn with_replicas<T>(
        &self,
        id: Option<&ServerId>,
        body: impl FnOnce(&mut ReplicaWatch) -> T,
    ) -> Option<T> {
        let mut servers = locked(self.0.get());
        let server = servers.iter_mut().find(|server| server.last.facts.id.as_ref() == id)?;
        Some(body(&mut server.replicas))
    }
}

impl ReplicaWatch {
    pub(in crate::redis) fn note(&mut self, replicas: usize, full_syncs: Option<u64>, now: Instant) {
        self.most = self.most.max(replicas);
        // A replica can come and go between two sightings.
        let has_missed_one = self.full_syncs.is_some() && full_syncs > self.full_syncs;
        if replicas > self.present {
            self.full_syncs = None;
            self.left_at = self.left_at.filter(|_| replicas < self.most);
        } else if replicas < self.present || has_missed_one {
            (self.left_at, self.next_check_at) = (Some(now), None);
        }
        self.present = replicas;
        self.full_syncs = full_syncs.or(self.full_syncs);
    }

    pub(in crate::redis) fn needs_check(&self, now: Instant) -> bool {
        self.left_at.is_some_and(|at| now < at + CHECKS_END_AFTER) && self.next_check_at <= Some(now)
    }

    /// Notes that a check has found no other server.
    pub(in crate::redis) fn postpone_check(&mut self, now: Instant) {
        let pause = |left_at| (now.saturating_duration_since(left_at) / CHECK_PARTS).min(LONGEST_CHECK_PAUSE);
        self.next_check_at = self.left_at.map(|left_at| now + pause(left_at));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_checked_only_while_a_replica_is_missing_and_ever_more_rarely() {
        let mut watch = ReplicaWatch::default();
        for (second, replicas, is_due) in [
            (0, 0, false),
            (1, 2, false),
            (20, 1, true),
            (100, 1, true),
            (109, 1, false),
            (110, 1, true),
            (900, 1, true),
            (960, 1, true),
            (961, 0, true),
            (962, 0, true),
            (963, 2, false),
            (964, 1, true),
            (9000, 1, false),
        ] {
            let now = Instant::from_millis(second * 1000);
            watch.note(replicas, None, now);
            assert_eq!(watch.needs_check(now), is_due, "second {second}");
            if is_due {
                watch.postpone_check(now);
            }
        }
    }

    #[test]
    fn a_full_sync_without_a_new_replica_may_be_one_that_has_left() {
        let now = Instant::from_millis(0);
        for (case, sightings, is_due) in [
            ("it was never seen", &[(0, Some(4)), (0, Some(5))][..], true),
            ("it has stayed", &[(0, Some(4)), (1, Some(5))], false),
            ("it was seen before its sync", &[(0, Some(4)), (1, None), (1, Some(5))], false),
            ("it came before this process", &[(0, Some(4)), (0, Some(4))], false),
        ] {
            let mut watch = ReplicaWatch::default();
            for &(replicas, full_syncs) in sightings {
                watch.note(replicas, full_syncs, now);
            }
            assert_eq!(watch.needs_check(now), is_due, "{case}");
        }
    }
}
