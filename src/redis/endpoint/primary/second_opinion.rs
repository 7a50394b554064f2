//! Decides when a poll leaves its Sentinel for another one at the same address.
//!
//! A URL's only address can lead to several Sentinels, as a Kubernetes Service does, and a poll keeps its connection. So
//! while the server that its Sentinel names keeps failing, we also ask over a new connection. That answer is a *second
//! opinion*. It replaces the only vote, so nothing would outvote a stale one.
//!
//! A process can still move to a stale Sentinel while it cannot use the real primary, and then stays. That takes one of these:
//!
//! - The stale Sentinel has a higher epoch.
//! - The process has just started, and its Sentinel hides run ids or has never reached the primary.
//! - It has learned of a failover only after reconnecting, the epochs are equal or hidden, and the old primary works.
//!
//! Without epochs, a process whose Sentinel has missed a failover waits until that one learns of it.

use std::time::Duration;

use super::PrimaryChoice;
use super::rule::Rule;
use super::votes::Vote;
use crate::base::Instant;
use crate::redis::endpoint::server::Address;

/// How long a server must fail before each second opinion.
const FAILS_FOR: Duration = Duration::from_secs(2);

/// The failures of the only vote's server. They end when it works, or the vote changes.
#[derive(Debug, Default)]
pub(super) struct Outage {
    /// The first failure since the last second opinion.
    failing_since: Option<Instant>,
    needs_second_opinion: bool,
    has_asked: bool,
}

impl<C> PrimaryChoice<C> {
    /// Whether to get a second opinion now. If so, the next one takes new failures.
    pub(in crate::redis) fn claim_second_opinion(&mut self) -> bool {
        let is_needed = self.outage.needs_second_opinion && Rule::AsksAgain.applies();
        if is_needed {
            self.outage = Outage { has_asked: true, ..Outage::default() };
        }
        is_needed
    }

    /// Whether the `second` opinion should replace the vote, provided that its server works.
    ///
    /// The vote must be the later answer. Otherwise a failover in between would look like another Sentinel.
    pub(in crate::redis) fn prefers(&self, second: &Vote) -> bool {
        let Some(present) = self.only_vote() else { return false };
        let is_older = second.epoch < present.epoch && Rule::NewerVoteStays.applies();
        let may_be_stale = match &self.proven {
            Some(proven) => second.server != proven.server && second.epoch <= proven.epoch,
            // A Sentinel has a run id for a server that it has reached, and none for a placeholder.
            None => present.run_id.is_some() && second.epoch <= present.epoch,
        } && Rule::ProvenVoteStays.applies();
        self.outage.has_asked && second.server != present.server && !is_older && !may_be_stale
    }

    pub(super) fn note_success(&mut self, server: &Address) {
        if let Some(vote) = self.only_vote().filter(|vote| vote.server == *server) {
            self.proven = Some(vote.clone());
            self.outage = Outage::default();
        }
    }

    pub(super) fn note_failure(&mut self, server: &Address, now: Instant) {
        if self.only_vote().is_some_and(|vote| vote.server == *server) {
            let since = *self.outage.failing_since.get_or_insert(now);
            self.outage.needs_second_opinion = since + FAILS_FOR <= now;
        }
    }

    /// Notes that the `new` vote is about to replace the present one.
    pub(super) fn note_vote(&mut self, new: &Vote, is_same_connection: bool) {
        let Some(old) = self.only_vote().filter(|old| old.server != new.server || old.epoch != new.epoch)
        else {
            return;
        };
        let was_proven = self.proven.as_ref().is_some_and(|proven| proven.server == old.server);
        if was_proven && new.is_failover_from(old, is_same_connection) && Rule::ProofFollowsFailover.applies()
        {
            self.proven = Some(new.clone());
        }
        self.outage = Outage::default();
    }

    /// `None` if several Sentinels are known. Those are second opinions to each other.
    fn only_vote(&self) -> Option<&Vote> {
        self.votes.of(0).filter(|_| self.votes.sentinel_count() == 1)
    }
}

#[cfg(test)]
mod tests {
    use super::super::votes::{PollResult, Votes};
    use super::*;

    #[test]
    fn a_second_opinion_is_void_once_the_vote_changes_or_its_server_works() {
        let vote = |port| Vote {
            server: Address::Tcp { host: "redis".to_owned(), port },
            epoch: 0,
            run_id: None,
            replicas: None,
            is_failing_over: false,
            tools: None,
            peers: None,
        };
        let named = |port| PollResult::Named { vote: vote(port), is_same_connection: true };
        let now = Instant::from_millis(0);
        let failing = || {
            let mut choice = PrimaryChoice::<()>::new(Votes::new(1));
            choice.record(0, named(1), now);
            choice.note_failure(&vote(1).server, now);
            choice.note_failure(&vote(1).server, now + FAILS_FOR);
            assert!(choice.claim_second_opinion());
            choice
        };
        let newer = Vote { epoch: 1, ..vote(3) };
        assert!(failing().prefers(&newer));

        let mut promoted = failing();
        promoted.record(0, named(2), now + FAILS_FOR);
        assert!(!promoted.prefers(&vote(1)));

        let mut recovered = failing();
        recovered.note_working(&vote(1).server);
        assert!(!recovered.prefers(&newer));
    }
}
