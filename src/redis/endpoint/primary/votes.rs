//! What each Sentinel has answered, and how the servers rank by that.

use std::cmp::Reverse;
use std::time::Duration;

use super::rule::Rule;
use crate::base::Instant;
use crate::redis::endpoint::server::Address;

/// How long a Sentinel's last answer counts. It outlasts a restart.
pub(in crate::redis) const VOTE_LASTS: Duration = Duration::from_secs(180);

/// For this long after a Sentinel has timed out, nobody waits for it if a majority answers.
const REST: Duration = Duration::from_secs(10);

/// The server that one Sentinel calls the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::redis) struct Vote {
    pub(in crate::redis) server: Address,
    /// The number of that configuration; zero if the ACL hides it.
    pub(in crate::redis) epoch: u64,
    /// The id of the server's process, if the Sentinel tells it. It shows that two addresses are one server.
    pub(in crate::redis) run_id: Option<String>,
    /// How many replicas it lists, whether or not they are up. `None` if the ACL hides that.
    pub(in crate::redis) replicas: Option<u32>,
    /// How many of those are tools, such as a backup. `None` if it has not told that.
    pub(in crate::redis) tools: Option<u32>,
    /// Whether this Sentinel has begun to replace the server. The others do not know of that.
    pub(in crate::redis) is_failing_over: bool,
    /// `None` if the ACL hides them.
    pub(in crate::redis) peers: Option<PeerCount>,
}

/// What one Sentinel says about the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::redis) struct PeerCount {
    /// How many it lists, whether or not they are up.
    pub(in crate::redis) listed: usize,
    /// How many Sentinels must agree that the primary is down. It stays when the list is reset.
    pub(in crate::redis) quorum: usize,
}

/// How one poll of a Sentinel has ended.
#[derive(Clone, Debug)]
pub(in crate::redis) enum PollResult {
    Named {
        vote: Vote,
        /// Whether the previous answer came over the same connection. The Sentinel has then not restarted in between.
        is_same_connection: bool,
    },
    /// It has refused the connection or the question.
    Refused,
    TimedOut,
}

/// A server that Sentinels call the primary.
#[derive(Clone, Debug)]
pub(in crate::redis) struct PrimaryCandidate {
    pub(in crate::redis) server: Address,
    /// The highest among its votes.
    pub(in crate::redis) epoch: u64,
    /// The numbers of the Sentinels that name it.
    pub(in crate::redis) sentinels: Vec<usize>,
    /// Those of its votes. They differ for some seconds after a restart.
    run_ids: Vec<String>,
}

/// The answers of all Sentinels.
#[derive(Clone, Debug)]
pub(in crate::redis) struct Votes {
    voters: Vec<Voter>,
    /// Whether a connection has chosen a server by these votes. They start afresh when all have lapsed.
    has_chosen: bool,
}

/// One Sentinel.
#[derive(Clone, Debug, Default)]
struct Voter {
    vote: Option<Vote>,
    /// When it last named a server. The vote lapses by this time.
    voted_at: Option<Instant>,
    /// The same, or the time of the last move that its vote has followed since.
    updated_at: Option<Instant>,
    last_move: Option<VoteMove>,
    /// When its last poll ended.
    polled_at: Option<Instant>,
    /// Whether that poll failed.
    has_failed: bool,
    /// When that poll timed out, or a connection gave up waiting for the next one.
    silent_at: Option<Instant>,
}

/// A Sentinel has named another server than before.
#[derive(Clone, Debug)]
struct VoteMove {
    from: Address,
    to: Vote,
    at: Instant,
    /// False if the Sentinel may have restarted with old state, or an operator has reset its epoch.
    is_failover: bool,
}

impl Vote {
    /// Whether this is the only Sentinel, and needs no other for a failover.
    pub(in crate::redis) fn decides_alone(&self) -> bool {
        self.peers == Some(PeerCount { listed: 0, quorum: 1 })
    }

    /// Whether a Sentinel announces a failover by this vote, after it has cast the `old` one.
    pub(super) fn is_failover_from(&self, old: &Self, is_same_connection: bool) -> bool {
        is_same_connection && old.server != self.server && old.epoch <= self.epoch
    }
}

impl PrimaryCandidate {
    pub(in crate::redis) fn rank(&self) -> (u64, usize) {
        (self.epoch, self.sentinels.len())
    }

    /// The run id that Sentinels report for both addresses.
    pub(in crate::redis) fn shared_run_id(&self, other: &Self) -> Option<&String> {
        self.run_ids.iter().find(|id| other.run_ids.contains(id) && Rule::AliasIsNotOutvoted.applies())
    }
}

/// Recording answers.
impl Votes {
    pub(in crate::redis) fn new(sentinels: usize) -> Self {
        Self { voters: vec![Voter::default(); sentinels], has_chosen: false }
    }

    /// Adds a Sentinel, with the next number.
    pub(super) fn add(&mut self) {
        self.voters.push(Voter::default());
    }

    pub(super) fn swap(&mut self, one: usize, other: usize) {
        self.voters.swap(one, other);
    }

    /// Removes a Sentinel. The numbers of later ones fall by one.
    pub(super) fn remove(&mut self, sentinel: usize) {
        self.voters.remove(sentinel);
    }

    pub(super) fn record(&mut self, sentinel: usize, result: PollResult, now: Instant) {
        let voter = &mut self.voters[sentinel];
        voter.polled_at = Some(now);
        voter.has_failed = !matches!(result, PollResult::Named { .. });
        voter.silent_at = matches!(result, PollResult::TimedOut).then_some(now);

        // Votes change only with an answer, so open connections stay while no Sentinel can be reached.
        let PollResult::Named { vote, is_same_connection } = result else { return };
        self.drop_lapsed(now);
        self.voters[sentinel].cast(vote, is_same_connection, now);
        for number in 0..self.voters.len() {
            if self.voters[number].has_failed {
                self.catch_up(number);
            }
        }
    }

    /// Notes that a connection has waited in vain for the Sentinels that have not answered since then.
    pub(super) fn note_silence(&mut self, since: Instant, now: Instant) {
        for voter in &mut self.voters {
            if !voter.has_answered(since) && !voter.is_resting(since) {
                voter.silent_at = Some(now);
            }
        }
    }

    pub(super) fn note_choice(&mut self) {
        self.has_chosen = true;
    }

    fn drop_lapsed(&mut self, now: Instant) {
        for voter in &mut self.voters {
            let is_old = voter.lapses_at().is_some_and(|at| at <= now);
            if (is_old && Rule::VoteLapses.applies()) || (voter.has_failed && !Rule::VoteStands.applies()) {
                voter.vote = None;
            }
        }
        self.has_chosen &= self.voters.iter().any(|voter| voter.vote.is_some());
    }

    /// Moves the vote of an unreachable Sentinel, if others have since shown that it is outdated.
    fn catch_up(&mut self, sentinel: usize) {
        let Voter { vote: Some(vote), updated_at, .. } = &self.voters[sentinel] else { return };
        let all = self.voters.iter().flat_map(|other| &other.last_move);
        let moves = Vec::from_iter(all.filter(|it| it.from == vote.server && Some(it.at) > *updated_at));

        let is_credible = |one: &VoteMove| {
            let is_majority =
                moves.iter().filter(|other| other.to.server == one.to.server).count() > self.voters.len() / 2;
            (one.is_failover && Rule::VoteFollowsFailover.applies())
                || (is_majority && Rule::VoteFollowsMajority.applies())
        };
        if let Some(VoteMove { to, at, .. }) = moves.iter().copied().find(|it| is_credible(it)).cloned() {
            self.voters[sentinel].vote = Some(to);
            self.voters[sentinel].updated_at = Some(at);
        }
    }
}

/// Ranking servers.
impl Votes {
    /// Whether a connection may use this server, after it has confirmed this `run_id` and tried the `failed` ones in vain.
    pub(super) fn permit(&self, server: &Address, run_id: Option<&str>, failed: &[Address]) -> bool {
        let may_skip = |better: &Address| failed.contains(better) && Rule::FallsBack.applies();
        self.eligible().iter().any(|it| it.server == *server)
            && self.run_id_to_confirm(server).is_none_or(|needed| run_id == Some(&needed))
            && self.better_than(server).iter().all(may_skip)
    }

    /// The run id that a connection must find at this address, if it is an alias.
    pub(in crate::redis) fn run_id_to_confirm(&self, server: &Address) -> Option<String> {
        let all = self.candidates();
        let own = all.iter().find(|it| it.server == *server)?;
        let mut better = all.iter().filter(|other| other.rank() > own.rank());
        better
            .find_map(|other| own.shared_run_id(other))
            .filter(|_| Rule::AliasIsConfirmed.applies())
            .cloned()
    }

    /// All servers that have votes, the best first. Equal ones are in the order of their Sentinels.
    pub(in crate::redis) fn candidates(&self) -> Vec<PrimaryCandidate> {
        let mut candidates = Vec::<PrimaryCandidate>::new();
        for (number, voter) in self.voters.iter().enumerate() {
            let Some(Vote { server, epoch, run_id, .. }) = &voter.vote else { continue };
            if let Some(candidate) = candidates.iter_mut().find(|it| it.server == *server) {
                candidate.epoch = candidate.epoch.max(*epoch);
                candidate.sentinels.push(number);
                candidate.run_ids.extend(run_id.clone());
            } else {
                candidates.push(PrimaryCandidate {
                    server: server.clone(),
                    epoch: *epoch,
                    sentinels: vec![number],
                    run_ids: Vec::from_iter(run_id.clone()),
                });
            }
        }
        candidates.sort_by_key(|it| Reverse(it.rank()));
        candidates
    }

    /// The candidates that are not outvoted, the best first.
    pub(super) fn eligible(&self) -> Vec<PrimaryCandidate> {
        let all = self.candidates();
        let is_outvoted = |candidate: &PrimaryCandidate| {
            let better = all.iter().filter(|other| other.rank() > candidate.rank());
            let rivals = better.filter(|other| candidate.shared_run_id(other).is_none());
            let against: usize = rivals.map(|other| other.sentinels.len()).sum();
            against > candidate.sentinels.len() && Rule::OutvotedIsBarred.applies()
        };
        all.iter().filter(|candidate| !is_outvoted(candidate)).cloned().collect()
    }

    /// The eligible servers that outrank this one.
    pub(in crate::redis) fn better_than(&self, server: &Address) -> Vec<Address> {
        let eligible = self.eligible();
        let rank = eligible.iter().find(|it| it.server == *server).map(PrimaryCandidate::rank);
        eligible.into_iter().filter(|other| Some(other.rank()) > rank).map(|other| other.server).collect()
    }

    /// A server that is outvoted only because of absent Sentinels, and when enough of their votes will have lapsed.
    pub(in crate::redis) fn outvoted_by_absent(&self) -> Option<(Address, Instant)> {
        let is_eligible =
            |votes: &Self, server: &Address| votes.eligible().iter().any(|it| it.server == *server);
        let mut candidates = self.without_absent(Instant::NEVER).eligible().into_iter().map(|it| it.server);
        let server = candidates.find(|server| !is_eligible(self, server))?;

        let lapses = self.voters.iter().filter_map(Voter::lapses_at);
        let until = lapses.filter(|at| is_eligible(&self.without_absent(*at), &server)).min()?;
        Some((server, until))
    }

    /// The votes that are left at that time, if the absent Sentinels stay away.
    fn without_absent(&self, at: Instant) -> Self {
        let mut left = self.clone();
        for (number, voter) in left.voters.iter_mut().enumerate() {
            if self.is_absent(number) && voter.lapses_at() <= Some(at) {
                voter.vote = None;
            }
        }
        left
    }

    /// Whether a Sentinel that answers names another server than the best. One that died with the old primary does not count.
    pub(in crate::redis) fn disagree(&self) -> bool {
        let mut dissenters = self.candidates().into_iter().skip(1).flat_map(|it| it.sentinels);
        dissenters.any(|number| !self.voters[number].has_failed)
    }

    pub(super) fn of(&self, sentinel: usize) -> Option<&Vote> {
        self.voters[sentinel].vote.as_ref()
    }
}

/// Who has answered.
impl Votes {
    pub(super) fn has_chosen(&self) -> bool {
        self.has_chosen
    }

    pub(in crate::redis) fn sentinel_count(&self) -> usize {
        self.voters.len()
    }

    /// Whether this Sentinel failed or was silent when it was last asked.
    pub(in crate::redis) fn is_absent(&self, sentinel: usize) -> bool {
        self.voters[sentinel].has_failed || self.voters[sentinel].silent_at.is_some()
    }

    /// How many Sentinels may yet name a server in time, if all were asked at `since`.
    pub(in crate::redis) fn count_responsive(&self, since: Instant) -> usize {
        let is_responsive =
            |voter: &&Voter| !voter.has_failed || (voter.silent_at.is_none() && !voter.has_answered(since));
        self.voters.iter().filter(is_responsive).count()
    }

    /// Whether a connection has stopped waiting for a poll that has not ended yet. That Sentinel may just be distant.
    pub(in crate::redis) fn is_any_late(&self) -> bool {
        self.voters.iter().any(|voter| voter.silent_at.is_some() && !voter.has_failed)
    }

    /// Whether any Sentinel named a server when it was last asked.
    pub(in crate::redis) fn is_any_present(&self) -> bool {
        (0..self.voters.len()).any(|number| self.of(number).is_some() && !self.is_absent(number))
    }

    /// Whether a poll of this Sentinel has ended since then.
    pub(in crate::redis) fn was_polled(&self, sentinel: usize, since: Instant) -> bool {
        self.voters[sentinel].polled_at >= Some(since)
    }

    /// How many Sentinels have named a server since then.
    pub(super) fn count_since(&self, since: Instant) -> usize {
        self.voters.iter().filter(|voter| voter.has_answered(since) && !voter.has_failed).count()
    }

    /// The numbers of the Sentinels that were asked at `since`, and are still worth waiting for.
    pub(in crate::redis) fn awaited(&self, since: Instant) -> Vec<usize> {
        let has_majority = self.count_since(since) > self.voters.len() / 2;
        let is_done = |voter: &Voter| voter.has_answered(since) || (has_majority && voter.is_resting(since));
        (0..self.voters.len()).filter(|number| !is_done(&self.voters[*number])).collect()
    }

    /// Whether the server lacks a majority, and a Sentinel without a vote may yet answer.
    pub(super) fn is_in_doubt(&self, server: &Address, since: Instant) -> bool {
        let votes = self.voters.iter().flat_map(|voter| &voter.vote).filter(|vote| vote.server == *server);
        let has_majority = votes.count() > self.voters.len() / 2;
        let is_unheard = |voter: &Voter| voter.vote.is_none() && !voter.has_answered(since);
        !has_majority && self.voters.iter().any(is_unheard)
    }
}

impl Voter {
    fn cast(&mut self, vote: Vote, is_same_connection: bool, now: Instant) {
        // If its vote has followed others, that was our guess, and correcting it is no move.
        let was_its_own = self.updated_at == self.voted_at;
        self.voted_at = Some(now);
        self.updated_at = Some(now);
        if let Some(old) = self.vote.replace(vote.clone())
            && old.server != vote.server
            && was_its_own
        {
            let is_failover = vote.is_failover_from(&old, is_same_connection);
            self.last_move = Some(VoteMove { from: old.server, to: vote, at: now, is_failover });
        }
    }

    fn lapses_at(&self) -> Option<Instant> {
        self.voted_at.map(|at| at + VOTE_LASTS)
    }

    /// A refusal is an answer. A timeout is not, since the caller may have time for another poll.
    fn has_answered(&self, since: Instant) -> bool {
        self.polled_at >= Some(since) && self.silent_at.is_none()
    }

    fn is_resting(&self, now: Instant) -> bool {
        self.silent_at.is_some_and(|at| now < at + REST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sentinel_is_skipped_while_it_rests_and_more_than_half_have_answered() {
        let moment = Duration::from_nanos(1);
        for (all, answered, silent_for, is_skipped) in [
            (3, 2, Some(Duration::ZERO), true),
            (3, 2, Some(REST - moment), true),
            (3, 2, Some(REST), false),
            (3, 2, None, false),
            (3, 1, Some(Duration::ZERO), false),
            (2, 1, Some(Duration::ZERO), false),
            (4, 2, Some(Duration::ZERO), false),
            (5, 3, Some(Duration::ZERO), true),
            (1, 0, Some(Duration::ZERO), false),
        ] {
            let silent_at = Instant::from_millis(0);
            let now = silent_at + silent_for.unwrap_or_default();
            let mut voters = vec![Voter { polled_at: Some(now), ..Voter::default() }; answered];
            voters.resize(all, Voter { silent_at: silent_for.map(|_| silent_at), ..Voter::default() });
            let skipped = Votes { voters, has_chosen: true }.awaited(now).is_empty();
            assert_eq!(skipped, is_skipped, "{answered} of {all} answered, silent for {silent_for:?}");
        }
    }

    #[test]
    fn a_server_that_absent_sentinels_outvote_is_eligible_at_the_predicted_time() {
        let second = |number: usize| Instant::from_millis(1000 * number as u64);
        let server = |port| Address::Tcp { host: "redis".to_owned(), port };
        let named = |port| PollResult::Named {
            vote: Vote {
                server: server(port),
                epoch: port.into(),
                run_id: None,
                replicas: None,
                is_failing_over: false,
                tools: None,
                peers: None,
            },
            is_same_connection: false,
        };
        // Sentinel N votes in second N, and only the last one names the old server. A tie needs no further lapse.
        for (all, absent, last_to_lapse) in
            [(3, 0..2, Some(0)), (5, 0..4, Some(2)), (3, 1..2, Some(1)), (2, 0..1, None), (4, 0..1, None)]
        {
            let mut votes = Votes::new(all);
            for number in 0..all {
                votes.record(number, named(if number == all - 1 { 1 } else { 2 }), second(number));
            }
            for number in absent.clone() {
                votes.record(number, PollResult::Refused, second(all));
            }
            let expected = last_to_lapse.map(|number| (server(1), second(number) + VOTE_LASTS));
            assert_eq!(votes.outvoted_by_absent(), expected, "{absent:?} of {all} are absent");
        }
    }

    #[test]
    fn a_sentinel_that_died_with_the_old_primary_is_no_disagreement() {
        let now = Instant::from_millis(0);
        let mut votes = Votes::new(3);
        for (sentinel, port) in [1, 2, 2].into_iter().enumerate() {
            let vote = Vote {
                replicas: None,
                is_failing_over: false,
                tools: None,
                peers: None,
                server: Address::Tcp { host: "redis".to_owned(), port },
                epoch: port.into(),
                run_id: None,
            };
            votes.record(sentinel, PollResult::Named { vote, is_same_connection: false }, now);
        }
        assert!(votes.disagree());
        votes.record(0, PollResult::Refused, now);
        assert!(!votes.disagree());
    }
}
