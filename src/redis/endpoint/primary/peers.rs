//! Which Sentinels count beside those of the URL. A URL may list only some, or one address for all.
//!
//! A Sentinel lists its peers, but never forgets a dead one, and a client may be unable to reach them. So a listed one is
//! only a *candidate*. It becomes a *member*, with a vote and a part in the majority, once it has answered.
//!
//! Sentinels are told apart by their ids. An address can lead to another one later, even to one of another deployment.

use std::time::Duration;

use super::votes::VOTE_LASTS;
use crate::base::Instant;
use crate::redis::endpoint::server::Address;

/// The most members, and the most candidates. Each member takes a thread.
const MAX_PEERS: usize = 16;
/// The pause before a candidate is tried again.
pub(in crate::redis) const CANDIDATE_PAUSE: Duration = Duration::from_secs(10);

/// A Sentinel as another one lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::redis) struct Peer {
    pub(in crate::redis) id: String,
    pub(in crate::redis) address: Address,
}

/// One Sentinel's id, and its list of the others. Those that it takes for down come last.
#[derive(Clone, Debug)]
pub(in crate::redis) struct Listing {
    pub(in crate::redis) id: String,
    pub(in crate::redis) peers: Vec<Peer>,
}

/// The learned Sentinels. Members are numbered after those of the URL.
#[derive(Clone, Debug)]
pub(in crate::redis) struct Peers {
    /// The id of the Sentinel that each address of the URL has last led to.
    url_ids: Vec<Option<String>>,
    members: Vec<Member>,
    candidates: Vec<Candidate>,
}

#[derive(Clone, Debug)]
struct Member {
    peer: Peer,
    answered_at: Instant,
    has_failed: bool,
}

#[derive(Clone, Debug)]
struct Candidate {
    peer: Peer,
    tried_at: Option<Instant>,
}

impl Peers {
    pub(in crate::redis) fn new(in_url: usize) -> Self {
        Self { url_ids: vec![None; in_url], members: Vec::new(), candidates: Vec::new() }
    }

    pub(in crate::redis) fn members(&self) -> impl ExactSizeIterator<Item = &Peer> {
        self.members.iter().map(|member| &member.peer)
    }

    pub(in crate::redis) fn number_of(&self, peer: &Peer) -> Option<usize> {
        Some(self.url_ids.len() + self.members().position(|member| member == peer)?)
    }

    /// Takes the list of the Sentinel with this number. If that address of the URL now leads to a member, the Sentinel that it
    /// has led to before takes that member's place, whose number is returned.
    pub(in crate::redis) fn note_listing(&mut self, number: usize, listing: &Listing) -> Option<usize> {
        let listed = |id: &str| listing.peers.iter().find(|peer| peer.id == id);
        let former = self.url_ids.get_mut(number).and_then(|id| id.replace(listing.id.clone()));
        let duplicate = self.members().position(|member| member.id == listing.id);
        let swap = duplicate.zip(former.and_then(|id| listed(&id)).filter(|peer| !self.is_counted(&peer.id)));
        if let Some((position, former)) = swap {
            self.members[position].peer = former.clone();
        }
        // A member that fails may have restarted at another address.
        for member in self.members.iter_mut().filter(|member| member.has_failed) {
            if let Some(peer) = listed(&member.peer.id) {
                member.peer = peer.clone();
            }
        }

        // The lists differ, so those of members only add to the URL's.
        let earlier = self.candidates.clone();
        if number < self.url_ids.len() {
            self.candidates.clear();
        }
        for peer in &listing.peers {
            if !self.is_counted(&peer.id) && !self.candidates.iter().any(|known| known.peer == *peer) {
                let tried_at =
                    earlier.iter().find(|known| known.peer == *peer).and_then(|known| known.tried_at);
                self.candidates.push(Candidate { peer: peer.clone(), tried_at });
            }
        }
        self.candidates.truncate(MAX_PEERS);
        swap.map(|(position, _)| self.url_ids.len() + position)
    }

    /// The candidate to try now.
    pub(in crate::redis) fn next_candidate(&self, now: Instant) -> Option<Peer> {
        let next = self.candidates.iter().min_by_key(|candidate| candidate.tried_at)?;
        next.tried_at.is_none_or(|at| at + CANDIDATE_PAUSE <= now).then(|| next.peer.clone())
    }

    pub(in crate::redis) fn has_untried_candidates(&self) -> bool {
        self.candidates.iter().any(|candidate| candidate.tried_at.is_none())
    }

    /// Notes that a candidate has not answered.
    pub(in crate::redis) fn postpone(&mut self, peer: &Peer, now: Instant) {
        if let Some(candidate) = self.candidates.iter_mut().find(|candidate| candidate.peer == *peer) {
            candidate.tried_at = Some(now);
        }
    }

    /// Makes a Sentinel that has answered a member. Returns false if it counts already, or too many do.
    pub(in crate::redis) fn add(&mut self, peer: Peer, now: Instant) -> bool {
        self.candidates.retain(|candidate| candidate.peer.id != peer.id);
        let is_added = !self.is_counted(&peer.id) && self.members.len() < MAX_PEERS;
        if is_added {
            self.members.push(Member { peer, answered_at: now, has_failed: false });
        }
        is_added
    }

    /// Notes how a poll of the Sentinel with this number has ended.
    pub(in crate::redis) fn note_poll(&mut self, number: usize, has_answered: bool, now: Instant) {
        let Some(position) = number.checked_sub(self.url_ids.len()) else { return };
        let member = &mut self.members[position];
        member.has_failed = !has_answered;
        if has_answered {
            member.answered_at = now;
        }
    }

    /// Removes a member that no longer counts, and returns the number that it had.
    ///
    /// `can_decide` says whether the Sentinels that answer could fail over by themselves. A client in a minority removes none
    /// for its silence, or it would end up as its own majority.
    pub(in crate::redis) fn remove_next(&mut self, can_decide: bool, now: Instant) -> Option<usize> {
        let is_gone =
            |member: &Member| can_decide && member.has_failed && member.answered_at + VOTE_LASTS <= now;
        let position =
            self.members.iter().position(|member| self.is_in_url(&member.peer.id) || is_gone(member))?;
        Some(self.remove(position))
    }

    /// Removes the silent member that a new one probably replaces. Otherwise a few restarts under new ids would leave the live
    /// Sentinels in a minority.
    pub(in crate::redis) fn remove_replaced(&mut self, can_decide: bool) -> Option<usize> {
        let silent = self.members.iter().enumerate().filter(|(_, member)| member.has_failed);
        let (position, _) = silent.min_by_key(|(_, member)| member.answered_at).filter(|_| can_decide)?;
        Some(self.remove(position))
    }

    fn remove(&mut self, position: usize) -> usize {
        self.members.remove(position);
        self.url_ids.len() + position
    }

    fn is_counted(&self, id: &str) -> bool {
        self.is_in_url(id) || self.members().any(|member| member.id == id)
    }

    fn is_in_url(&self, id: &str) -> bool {
        self.url_ids.iter().flatten().any(|known| known == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAJORITY: bool = true;
    const MINORITY: bool = false;
    const START: Instant = Instant::from_millis(0);

    fn peer(id: u16) -> Peer {
        Peer { id: id.to_string(), address: Address::Tcp { host: "sentinel".to_owned(), port: id } }
    }

    fn listing(id: u16, peers: &[u16]) -> Listing {
        Listing { id: id.to_string(), peers: peers.iter().copied().map(peer).collect() }
    }

    /// The URL leads to Sentinel 1. Both others have answered, and then Sentinel 3 has failed.
    fn with_a_silent_member() -> Peers {
        let mut peers = Peers::new(1);
        peers.note_listing(0, &listing(1, &[2, 3]));
        assert!(peers.add(peer(2), START) && peers.add(peer(3), START));
        peers.note_poll(2, false, START);
        peers
    }

    #[test]
    fn a_listed_sentinel_is_tried_now_and_then_but_counts_only_once_it_answers() {
        let mut peers = Peers::new(1);
        peers.note_listing(0, &listing(1, &[2]));
        assert_eq!(peers.next_candidate(START), Some(peer(2)));
        peers.postpone(&peer(2), START);
        peers.note_listing(0, &listing(1, &[2]));
        assert_eq!(peers.next_candidate(START), None);
        assert_eq!(peers.next_candidate(START + CANDIDATE_PAUSE), Some(peer(2)));
        assert_eq!(peers.members().len(), 0);
    }

    #[test]
    fn a_sentinel_counts_once_when_the_address_of_the_url_moves_to_it() {
        let mut peers = with_a_silent_member();
        assert_eq!(peers.note_listing(0, &listing(2, &[1, 3])), Some(1));
        assert!(peers.members().eq([&peer(1), &peer(3)]));
        assert!(!peers.add(peer(2), START));

        // Sentinel 3 has never heard of Sentinel 2.
        assert_eq!(peers.note_listing(0, &listing(3, &[1])), None);
        assert_eq!(peers.remove_next(MINORITY, START), Some(2));
    }

    /// The addresses that they announce may be out of reach.
    #[test]
    fn a_move_between_sentinels_that_have_not_answered_adds_no_member() {
        let mut peers = Peers::new(1);
        peers.note_listing(0, &listing(1, &[2, 3]));
        assert_eq!(peers.note_listing(0, &listing(2, &[1, 3])), None);
        assert_eq!(peers.members().len(), 0);
    }

    #[test]
    fn a_silent_member_drops_out_only_while_the_others_decide() {
        let mut peers = with_a_silent_member();
        assert_eq!(peers.remove_next(MAJORITY, START), None);
        assert_eq!(peers.remove_next(MINORITY, START + VOTE_LASTS), None);
        assert_eq!(peers.remove_next(MAJORITY, START + VOTE_LASTS), Some(2));
        assert_eq!(peers.remove_next(MAJORITY, START + VOTE_LASTS), None);

        assert_eq!(with_a_silent_member().remove_replaced(MINORITY), None);
        assert_eq!(with_a_silent_member().remove_replaced(MAJORITY), Some(2));
    }

    #[test]
    fn only_a_member_that_fails_follows_a_new_address() {
        let mut peers = with_a_silent_member();
        let moved = |id| Peer { address: peer(9).address, ..peer(id) };
        peers.note_listing(0, &Listing { peers: vec![moved(2), moved(3)], ..listing(1, &[]) });
        assert!(peers.members().eq([&peer(2), &moved(3)]));
    }
}
