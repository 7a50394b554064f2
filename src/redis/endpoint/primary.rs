//! Which server is the primary, by the latest answer of each Sentinel, and the connections that must follow it.
//!
//! After a planned failover the old primary accepts writes for about ten more seconds, and then discards them. Nothing on
//! an open connection reveals that, so the connection has to be closed from our side.

use std::cmp::Reverse;

use super::server::Address;
use crate::redis::wire::stream::Closer;

/// The server that one Sentinel calls the primary, and the epoch of that configuration.
pub(in crate::redis) type Vote = (Address, u64);

/// A server that Sentinels call the primary.
#[derive(Debug)]
pub(in crate::redis) struct PrimaryCandidate {
    pub(in crate::redis) address: Address,
    /// The newest configuration that names it; zero if no Sentinel says which.
    epoch: u64,
    /// How many Sentinels name it.
    votes: usize,
}

impl PrimaryCandidate {
    fn rank(&self) -> (u64, usize) {
        (self.epoch, self.votes)
    }
}

/// Closes the connections to a server once the Sentinels prefer another one.
#[derive(Debug)]
pub(in crate::redis) struct PrimaryTracker {
    /// For each Sentinel: its vote, if it answered when it was last asked.
    votes: Vec<Option<Vote>>,
    connections: Vec<(Address, Closer)>,
}

impl PrimaryTracker {
    pub(in crate::redis) fn new(sentinels: usize) -> Self {
        Self { votes: vec![None; sentinels], connections: Vec::new() }
    }

    pub(in crate::redis) fn track(&mut self, server: Address, connection: Closer) {
        self.connections.retain(|(_, connection)| connection.is_open());
        self.connections.push((server, connection));
    }

    /// The servers that the votes name, the most credible first: by epoch, then by votes, then in the votes' order.
    pub(in crate::redis) fn candidates(&self) -> Vec<PrimaryCandidate> {
        let mut candidates = Vec::<PrimaryCandidate>::new();
        for (address, epoch) in self.votes.iter().flatten() {
            match candidates.iter_mut().find(|it| it.address == *address) {
                Some(it) => (it.epoch, it.votes) = (it.epoch.max(*epoch), it.votes + 1),
                None => {
                    candidates.push(PrimaryCandidate { address: address.clone(), epoch: *epoch, votes: 1 });
                }
            }
        }
        candidates.sort_by_key(|it| Reverse(it.rank()));
        candidates
    }

    /// Whether any Sentinel answered when it was last asked.
    pub(in crate::redis) fn has_votes(&self) -> bool {
        self.votes.iter().any(Option::is_some)
    }

    /// Records a Sentinel's vote, or its failure to answer. Returns the new primary if that closed any connection.
    ///
    /// Only a changed vote closes connections. Otherwise one Sentinel that insists on an unreachable server would close
    /// the working connections at every poll.
    pub(in crate::redis) fn record(&mut self, sentinel: usize, vote: Option<Vote>) -> Option<Address> {
        let is_news = vote.is_some() && vote != self.votes[sentinel];
        self.votes[sentinel] = vote;
        if is_news { self.close_outranked() } else { None }
    }

    fn close_outranked(&mut self) -> Option<Address> {
        let candidates = self.candidates();
        let best = candidates.first()?;
        let is_best =
            |server: &Address| candidates.iter().any(|it| it.address == *server && it.rank() == best.rank());
        let outranked: Vec<_> = self.connections.extract_if(.., |(server, _)| !is_best(server)).collect();
        Closer::close_all(outranked.iter().map(|(_, connection)| connection));
        (!outranked.is_empty()).then(|| best.address.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_closed_when_a_changed_vote_makes_another_server_more_credible() {
        let server = |host: &str| Address::Tcp { host: host.to_owned(), port: 1 };
        // The votes when a connection to "a" opens. Then which Sentinel is asked, and its vote.
        for (what, before, (sentinel, vote), closes) in [
            ("a newer epoch", [("a", 1), ("a", 1), ("a", 1)], (2, Some(("b", 2))), true),
            ("a majority without epochs", [("a", 0), ("b", 0), ("a", 0)], (2, Some(("b", 0))), true),
            ("epochs that start again", [("b", 0), ("b", 0), ("a", 7)], (2, Some(("b", 0))), true),
            ("a minority without epochs", [("a", 0), ("a", 0), ("a", 0)], (2, Some(("b", 0))), false),
            ("a majority that lags", [("a", 2), ("b", 1), ("c", 0)], (2, Some(("b", 1))), false),
            ("a tie", [("b", 1), ("a", 1), ("a", 1)], (2, Some(("c", 1))), false),
            ("the same vote again", [("a", 1), ("a", 1), ("b", 2)], (2, Some(("b", 2))), false),
            ("no answer", [("a", 2), ("b", 1), ("b", 1)], (0, None), false),
        ] {
            let mut tracker = PrimaryTracker::new(3);
            for (sentinel, (host, epoch)) in before.into_iter().enumerate() {
                tracker.record(sentinel, Some((server(host), epoch)));
            }
            tracker.track(server("a"), Closer::default());
            let vote = vote.map(|(host, epoch)| (server(host), epoch));
            let moved_to = tracker.record(sentinel, vote);
            assert_eq!(moved_to, closes.then(|| server("b")), "{what}");
        }
    }
}
