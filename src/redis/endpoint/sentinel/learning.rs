//! Shares the [learned Sentinels](crate::redis::endpoint::primary::peers) between threads, and keeps their votes in step.

use std::time::Duration;

use super::{Answers, PollState, PollTarget, Sentinels};
use crate::base::{Instant, log};
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::primary::peers::{Listing, Peer};
use crate::redis::endpoint::primary::proof::{self, FEWEST_FOR_MAJORITY, Naming, SentinelProof};
use crate::redis::endpoint::primary::votes::Vote;

/// An answer of this age still shows what a Sentinel thinks now.
const RECENT: Duration = Duration::from_secs(2);

impl Sentinels {
    /// The learned Sentinels that count.
    pub(in crate::redis) fn members(&self) -> Vec<Peer> {
        self.answers().peers.members().cloned().collect()
    }

    pub(in crate::redis) fn has_listed_peers(&self) -> bool {
        let answers = self.answers();
        answers.lists_peers == Some(true) || answers.peers.members().len() > 0
    }

    /// Whether the Sentinel with this vote may know of others that the URL lacks.
    pub(in crate::redis) fn needs_listing(&self, vote: &Vote) -> bool {
        vote.peers.is_some_and(|peers| peers.listed >= self.servers.len()) || !self.members().is_empty()
    }

    /// Takes a Sentinel's list of its peers, or `None` if it has refused that.
    pub(in crate::redis) fn note_listing(&self, target: &PollTarget, listing: Option<&Listing>) {
        let mut answers = self.answers();
        answers.lists_peers = answers.lists_peers.max(Some(listing.is_some()));
        let Some((number, listing)) = answers.number_of(target).zip(listing) else { return };

        let now = Instant::now();
        if let Some(other) = answers.peers.note_listing(number, listing) {
            answers.choice.swap_sentinels(number, other);
            answers.namings.swap(number, other);
        }
        answers.remove_former_members(now);
        self.close_evicted(answers);
    }

    pub(in crate::redis) fn next_candidate(&self) -> Option<Peer> {
        self.answers().peers.next_candidate(Instant::now())
    }

    /// Notes whether a candidate has answered. If so, it counts from now on.
    pub(in crate::redis) fn note_candidate(&self, peer: &Peer, has_answered: bool) {
        let mut answers = self.answers();
        let now = Instant::now();
        if !has_answered {
            return answers.peers.postpone(peer, now);
        }
        let can_decide = answers.can_decide(now);
        if answers.add_member(peer.clone(), now) {
            if let Some(number) = answers.peers.remove_replaced(can_decide) {
                answers.forget(number);
            }
            drop(answers);
            log::debug!("the Sentinel {} also watches {:?}", peer.address, self.primary);
        }
    }

    /// Why one Sentinel's word is enough for a proof, if it is. Waits until the listed ones were tried, or the deadline.
    pub(in crate::redis) fn missing_majority(&self, deadline: &Deadline) -> Option<&'static str> {
        if let Ok(waiter) = self.add_waiter(deadline) {
            while self.is_learning() && deadline.wait_for(&waiter.waker).is_ok() {}
        }
        let answers = self.answers();
        let has_majority = answers.polls.len() >= FEWEST_FOR_MAJORITY || answers.peers.members().len() > 0;
        match answers.lists_peers {
            _ if has_majority => None,
            Some(false) => Some("list each Sentinel, or give their user +sentinel|myid +sentinel|sentinels"),
            Some(true) => Some(
                "the others do not answer at the addresses that they announce, so restore them or list reachable addresses",
            ),
            None => Some("list each Sentinel"),
        }
    }

    /// Whether a Sentinel that has not been polled since then may be promoting a replica: they list more than the server's `followers`.
    pub(in crate::redis) fn may_hide_failover(&self, followers: u32, since: Instant) -> bool {
        let lists_more = |naming: &Naming| naming.vote.replicas > Some(followers);
        if !self.answers().namings.iter().flatten().any(lists_more) {
            return false;
        }
        // In this order, since a Sentinel is learned before its answer is recorded.
        let is_unheard = |poll: &PollState| poll.last_began_at < Some(since);
        self.is_learning() || self.answers().polls.iter().any(is_unheard)
    }

    fn is_learning(&self) -> bool {
        let votes = Vec::from_iter(self.answers().namings.iter().flatten().map(|naming| naming.vote.clone()));
        let is_needed =
            self.servers.len() < FEWEST_FOR_MAJORITY && votes.iter().any(|vote| self.needs_listing(vote));
        let answers = self.answers();
        is_needed && (answers.lists_peers.is_none() || answers.peers.has_untried_candidates())
    }
}

impl Answers {
    /// `None` if that Sentinel no longer counts.
    pub(super) fn number_of(&self, target: &PollTarget) -> Option<usize> {
        match target {
            PollTarget::InUrl(number) => Some(*number),
            PollTarget::Learned(peer) => self.peers.number_of(peer),
        }
    }

    pub(super) fn remove_former_members(&mut self, now: Instant) {
        while self.peers.members().len() > 0
            && let Some(number) = self.peers.remove_next(self.can_decide(now), now)
        {
            self.forget(number);
        }
    }

    fn add_member(&mut self, peer: Peer, now: Instant) -> bool {
        let is_added = self.peers.add(peer, now);
        if is_added {
            self.choice.add_sentinel();
            self.polls.push(PollState::default());
            self.namings.push(None);
        }
        is_added
    }

    fn forget(&mut self, number: usize) {
        self.choice.remove_sentinel(number);
        self.polls.remove(number);
        self.namings.remove(number);
    }

    /// Whether most Sentinels have just named one server, or all others have been removed on purpose.
    fn can_decide(&self, now: Instant) -> bool {
        let since = now.saturating_sub(RECENT);
        let in_url = self.polls.len() - self.peers.members().len();
        let proves = |vote: &Vote| {
            matches!(proof::judge(&self.namings, in_url, &vote.server, since), SentinelProof::NamedAt(_))
        };
        let mut recent = self.namings.iter().flatten().filter(|naming| naming.asked_at >= since);
        recent.any(|naming| naming.vote.decides_alone() || proves(&naming.vote))
    }
}
