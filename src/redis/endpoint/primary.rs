//! Decides which server may be used under Sentinel, for new and open connections alike. It has no I/O, clock or thread.
//!
//! Each Sentinel has one *vote*: the server that it last called the primary. Servers rank by the epoch of their votes, and
//! then by how many they have. [`Rule`] lists what follows from that.
//!
//! - [`votes`] keeps the Sentinels' answers, and ranks the servers.
//! - [`peers`] adds the Sentinels that the URL lacks.
//! - [`search`] leads a new connection to its server.
//! - [`second_opinion`] says when a poll leaves its Sentinel for another one at the same address.
//! - [`proof`] says when most Sentinels last named a server, which a lease needs to know.
//! - This file says which open connections must close. An old primary accepts writes that it will discard, and nothing on
//!   an open connection reveals that.

#[cfg(test)]
mod model;
pub(in crate::redis) mod peers;
pub(in crate::redis) mod proof;
mod rule;
pub(in crate::redis) mod search;
mod second_opinion;
pub(in crate::redis) mod votes;

use self::rule::Rule;
use self::second_opinion::Outage;
use self::votes::{PollResult, Vote, Votes};
use super::server::Address;
use crate::base::Instant;

/// The votes, and the connections that must follow them. `C` is a handle by which the caller closes a connection.
#[derive(Debug)]
pub(in crate::redis) struct PrimaryChoice<C> {
    votes: Votes,
    /// If the URL has one address: the last vote whose server has worked, or a failover that was announced from there.
    proven: Option<Vote>,
    outage: Outage,
    connections: Vec<OpenConnection<C>>,
}

#[derive(Debug)]
struct OpenConnection<C> {
    handle: C,
    server: Address,
    /// The run id that it had to confirm.
    run_id: Option<String>,
    /// The better servers that it has tried in vain, and that have not worked since.
    failed: Vec<Address>,
}

impl<C> PrimaryChoice<C> {
    pub(in crate::redis) fn new(votes: Votes) -> Self {
        Self { votes, proven: None, outage: Outage::default(), connections: Vec::new() }
    }

    /// What a forked child starts with. It has no connections, but is as safe from stale Sentinels as its parent.
    pub(in crate::redis) fn for_child(&self) -> Self {
        Self { proven: self.proven.clone(), ..Self::new(self.votes.clone()) }
    }

    pub(in crate::redis) fn votes(&self) -> &Votes {
        &self.votes
    }

    pub(in crate::redis) fn add_sentinel(&mut self) {
        self.votes.add();
    }

    pub(in crate::redis) fn swap_sentinels(&mut self, one: usize, other: usize) {
        self.votes.swap(one, other);
    }

    pub(in crate::redis) fn remove_sentinel(&mut self, sentinel: usize) {
        self.votes.remove(sentinel);
    }

    /// Records how a poll of the Sentinel with this number has ended.
    pub(in crate::redis) fn record(&mut self, sentinel: usize, result: PollResult, now: Instant) {
        // A server that has failed may just have been promoted. A repeated vote is no such sign.
        if let PollResult::Named { vote, is_same_connection } = &result
            && self.votes.of(sentinel) != Some(vote)
        {
            self.note_vote(vote, *is_same_connection);
            self.forget_failure(&vote.server);
        }
        self.votes.record(sentinel, result, now);
    }

    /// The better servers that fallbacks have passed over. The caller keeps trying them.
    pub(in crate::redis) fn servers_to_probe(&self) -> Vec<Address> {
        let mut servers = Vec::new();
        for better in self.connections.iter().flat_map(|open| self.votes.better_than(&open.server)) {
            if !servers.contains(&better) {
                servers.push(better);
            }
        }
        servers
    }

    /// Records that this server has accepted a connection as a primary.
    pub(in crate::redis) fn note_working(&mut self, server: &Address) {
        self.note_success(server);
        if Rule::FallbackEnds.applies() {
            self.forget_failure(server);
        }
    }

    /// Removes the connections whose server may no longer be used, and returns those that the caller still has to close.
    pub(in crate::redis) fn evict(&mut self, is_open: impl Fn(&C) -> bool) -> Vec<C> {
        self.connections.retain(|open| is_open(&open.handle));
        let evicted = self
            .connections
            .extract_if(.., |open| !self.votes.permit(&open.server, open.run_id.as_deref(), &open.failed));
        evicted.map(|open| open.handle).collect()
    }

    fn forget_failure(&mut self, server: &Address) {
        for open in &mut self.connections {
            open.failed.retain(|failed| failed != server);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_closed_when_a_vote_makes_another_server_more_credible() {
        let server = |host: &str| Address::Tcp { host: host.to_owned(), port: 1 };
        let named = |(host, epoch)| PollResult::Named {
            vote: Vote {
                server: server(host),
                epoch,
                run_id: None,
                replicas: None,
                is_failing_over: false,
                tools: None,
                peers: None,
            },
            is_same_connection: true,
        };
        // The votes when a connection to "a" opens, after "x" has failed. Then which Sentinel is asked, and its vote.
        for (what, before, (sentinel, vote), closes) in [
            ("a newer epoch", [("a", 1), ("a", 1), ("a", 1)], (2, Some(("b", 2))), true),
            ("a majority without epochs", [("a", 0), ("b", 0), ("a", 0)], (2, Some(("b", 0))), true),
            ("epochs that start again", [("b", 0), ("b", 0), ("a", 7)], (2, Some(("b", 0))), true),
            ("a promotion of the failed server", [("a", 1), ("a", 1), ("x", 2)], (2, Some(("x", 3))), true),
            ("a minority without epochs", [("a", 0), ("a", 0), ("a", 0)], (2, Some(("b", 0))), false),
            ("a majority that lags", [("a", 2), ("b", 1), ("c", 0)], (2, Some(("b", 1))), false),
            ("a tie", [("b", 1), ("a", 1), ("a", 1)], (2, Some(("c", 1))), false),
            ("the same vote again", [("a", 1), ("a", 1), ("x", 2)], (2, Some(("x", 2))), false),
            ("no answer", [("a", 2), ("b", 1), ("b", 1)], (0, None), false),
        ] {
            let now = Instant::from_millis(0);
            let mut choice = PrimaryChoice::new(Votes::new(3));
            for (sentinel, vote) in before.into_iter().enumerate() {
                choice.record(sentinel, named(vote), now);
            }
            choice.connections.push(OpenConnection {
                handle: (),
                server: server("a"),
                run_id: None,
                failed: vec![server("x")],
            });
            choice.record(sentinel, vote.map_or(PollResult::TimedOut, named), now);
            assert_eq!(choice.evict(|()| true).len(), usize::from(closes), "{what}");
        }
    }
}
