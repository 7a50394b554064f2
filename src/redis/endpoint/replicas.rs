//! How many replicas must have a write before it is confirmed. No I/O or clock.
//!
//! Any replica can be promoted, so all that are in sync *count*. One that leaves still counts, because a promotion looks just
//! like that. It stops counting once a write has waited for it in vain, and counts again when it has caught up.

use std::sync::Mutex;
use std::time::Duration;

use super::server::Address;
use crate::base::{Instant, PerProcess, locked, log};
use crate::redis::info::{Follower, Info};

/// How long a write waits for a replica that counts. Sentinels announce a promotion in less than half of that.
pub(crate) const REPLICA_WAIT: Duration = Duration::from_secs(3);

/// How old a count may be. The next write then asks for the replicas again.
const COUNT_LASTS: Duration = Duration::from_secs(1);
/// For how long a server is not asked again for a command that it has refused.
const REFUSAL_LASTS: Duration = Duration::from_secs(60);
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
    pub(in crate::redis) counted: u32,
    /// The id of the server's history. It changes with each promotion and restart.
    history: Option<String>,
    /// An offset of that history, and when it was read. A replica has caught up once it is there.
    mark: Option<(u64, Instant)>,
    valid_until: Option<Instant>,
    /// Until when a write has last been ready to wait.
    pub(in crate::redis) awaited_until: Option<Instant>,
}

/// What is known about a write that the primary has.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::redis) struct Progress {
    /// How many replicas have it.
    pub(in crate::redis) acknowledged: u32,
    pub(in crate::redis) counted: u32,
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
    /// Stop counting the missing replicas, and confirm it.
    Lower,
    Fail {
        needed: u32,
    },
}

impl Progress {
    pub(in crate::redis) fn next_step(self) -> Step {
        let needed = self.counted.max(self.demanded).max(self.in_failover.unwrap_or(0));
        let is_demand_open = self.acknowledged < self.demanded;
        let (replicas, limit) =
            if is_demand_open { (self.demanded, self.demand_limit) } else { (needed, REPLICA_WAIT) };

        if self.acknowledged >= needed {
            Step::Confirm
        } else if self.waited < limit {
            Step::Wait { replicas, time: limit - self.waited }
        } else if is_demand_open || self.in_failover.is_some() {
            Step::Fail { needed: replicas }
        } else {
            Step::Lower
        }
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
    pub(in crate::redis) fn is_valid(&self, now: Instant) -> bool {
        Some(now) < self.valid_until
    }

    /// Takes the text of `INFO replication`. Returns false if the server is a replica itself.
    pub(in crate::redis) fn note(&mut self, info: &str, now: Instant) -> bool {
        let info = Info::parse(info);
        if info.text("role") == Some("slave") {
            return false;
        }
        let history = info.text("master_replid");
        if self.history.as_deref() != history {
            *self = Self { history: history.map(str::to_owned), ..Self::default() };
        }

        let mark = self.mark.map_or(0, |(offset, _)| offset);
        let has_reached_mark =
            |follower: &Follower<'_>| follower.number("offset").is_none_or(|offset| offset >= mark);
        let in_sync =
            info.followers().filter(|follower| follower.is_answering()).filter(has_reached_mark).count();
        self.counted = self.counted.max(in_sync as u32);

        if self.mark.is_none_or(|(_, at)| at + REPLICA_WAIT <= now) {
            self.mark = info.number("master_repl_offset").map(|offset| (offset, now));
        }
        self.valid_until = Some(now + COUNT_LASTS);
        true
    }

    /// Stops counting the replicas that lack a write. Returns how many counted before, if those were more.
    pub(in crate::redis) fn lower(&mut self, acknowledged: u32) -> Option<u32> {
        let before = self.counted;
        self.counted = before.min(acknowledged);
        (before > acknowledged).then_some(before)
    }

    /// Counts no replica for a while, because the server does not tell of them.
    pub(in crate::redis) fn note_refusal(&mut self, now: Instant) {
        *self = Self { valid_until: Some(now + REFUSAL_LASTS), ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each replica is its state, offset and lag.
    fn info(history: &str, offset: u64, replicas: &[(&str, u64, u64)]) -> String {
        let lines = replicas.iter().enumerate().map(|(number, (state, offset, lag))| {
            format!("slave{number}:ip=::1,port=1,state={state},offset={offset},lag={lag}\r\n")
        });
        let lines = String::from_iter(lines);
        format!("role:master\r\n{lines}master_replid:{history}\r\nmaster_repl_offset:{offset}\r\n")
    }

    #[test]
    fn a_replica_counts_from_when_it_is_in_sync_until_a_write_has_waited_in_vain() {
        let mut count = ReplicaCount::default();
        let up = ("online", u64::MAX, 0);
        // The second, the history, its offset and replicas, the acknowledgements of a wait before, and the count.
        for (what, second, history, offset, replicas, lowered_to, expected) in [
            ("one is syncing", 0, "a", 100, vec![up, ("wait_bgsave", 0, 0)], None, 1),
            ("it is behind", 1, "a", 200, vec![up, ("online", 99, 0)], None, 1),
            ("it has caught up", 2, "a", 300, vec![up, ("online", 100, 0)], None, 2),
            ("it has left", 3, "a", 400, vec![up], None, 2),
            ("it is frozen", 6, "a", 500, vec![up, ("online", 400, 3)], Some(1), 1),
            ("it lags", 7, "a", 600, vec![up, ("online", 499, 0)], None, 1),
            ("it is back", 8, "a", 700, vec![up, ("online", 500, 2)], None, 2),
            ("another history", 9, "b", 10, vec![("online", 0, 0)], None, 1),
        ] {
            if let Some(acknowledged) = lowered_to {
                assert_eq!((count.lower(acknowledged), count.lower(acknowledged)), (Some(2), None));
            }
            let now = Instant::from_millis(second * 1000);
            assert!(!count.is_valid(now), "{what}");
            assert!(count.note(&info(history, offset, &replicas), now) && count.is_valid(now), "{what}");
            assert_eq!(count.counted, expected, "{what}");
        }
        assert!(!count.note("role:slave\r\n", Instant::from_millis(10_000)));
    }

    #[test]
    fn a_write_waits_for_all_that_count_and_fails_only_for_a_demand_or_in_a_failover() {
        let seconds = Duration::from_secs;
        let wait = |replicas, time| Step::Wait { replicas, time: seconds(time) };
        for (acknowledged, counted, demanded, in_failover, waited, expected) in [
            (0, 0, 0, None, 0, Step::Confirm),
            (2, 2, 1, Some(2), 9, Step::Confirm),
            (1, 2, 0, None, 1, wait(2, 2)),
            (1, 2, 0, None, 3, Step::Lower),
            (0, 0, 0, Some(1), 0, wait(1, 3)),
            (1, 1, 0, Some(2), 3, Step::Fail { needed: 2 }),
            (0, 2, 1, None, 0, wait(1, 1)),
            (0, 2, 1, None, 1, Step::Fail { needed: 1 }),
            (1, 2, 1, None, 1, wait(2, 2)),
            (1, 2, 1, None, 3, Step::Lower),
        ] {
            let (waited, demand_limit) = (seconds(waited), seconds(1));
            let progress = Progress { acknowledged, counted, demanded, demand_limit, in_failover, waited };
            assert_eq!(progress.next_step(), expected, "{progress:?}");
        }
    }
}
