//! The steps by which a new connection finds its server: ask the Sentinels, wait for them, and connect.

use std::mem;
use std::time::Duration;

use super::rule::Rule;
use super::{OpenConnection, PrimaryChoice};
use crate::base::Instant;
use crate::redis::endpoint::server::Address;

/// Once one Sentinel has named a server, the others get this part of the time left.
const LATE_PARTS: u32 = 4;

/// If the first choice is in doubt, they also get this part of what is left after connecting. The rest is for the call.
const DOUBT_PARTS: u32 = 2;

/// That wait leaves time for this many round trips to the server, since one deadline can cover several calls.
const RESERVED_ROUND_TRIPS: u32 = 10;

/// One attempt to connect to the primary.
#[derive(Debug)]
pub(in crate::redis) struct PrimarySearch<C> {
    stage: SearchStage<C>,
    /// When it last asked the Sentinels.
    asked_at: Instant,
    /// The servers that it has tried in vain. It tries none of them again.
    failed: Vec<Address>,
    tries: usize,
    /// The run id that the last of those tries had to confirm.
    run_id: Option<String>,
    /// Whether no connection had chosen a server when this one got its first vote.
    is_first: bool,
    /// The numbers of the Sentinels that it last waited for in vain.
    unanswered: Vec<usize>,
}

/// What the caller does next. After each of the first four, it asks for another step.
#[derive(Debug)]
pub(in crate::redis) enum SearchStep {
    /// Poll all Sentinels now.
    Ask,
    /// No Sentinel has named a server yet. Wait until a poll ends, for all the time left.
    AwaitFirstVote,
    /// Wait until a poll ends, but no longer than this.
    AwaitOthers {
        until: Instant,
    },
    /// Connect within one of `parts` equal parts of the time left, and report that to `connected` or `failed`.
    Connect {
        server: Address,
        parts: usize,
        /// If it is set, a server with another id counts as failed.
        run_id: Option<String>,
    },
    /// Use the last connection.
    Use {
        is_fallback: bool,
    },
    GiveUp(SearchFailure),
}

#[derive(Clone, Copy, Debug)]
pub(in crate::redis) enum SearchFailure {
    /// No Sentinel has named a server since they were last asked.
    NoVote,
    /// Each eligible server has failed, or was replaced while we connected.
    NoServer,
}

#[derive(Debug)]
enum SearchStage<C> {
    Asking,
    FirstVote,
    OtherVotes { until: Instant },
    Connected { server: Address, handle: C, at: Instant, round_trip: Duration },
}

impl<C> PrimarySearch<C> {
    pub(in crate::redis) fn new(now: Instant) -> Self {
        Self {
            stage: SearchStage::Asking,
            asked_at: now,
            failed: Vec::new(),
            tries: 0,
            run_id: None,
            is_first: false,
            unanswered: Vec::new(),
        }
    }

    pub(in crate::redis) fn asked_at(&self) -> Instant {
        self.asked_at
    }

    pub(in crate::redis) fn unanswered(&self) -> &[usize] {
        &self.unanswered
    }

    pub(in crate::redis) fn connected(
        &mut self,
        server: Address,
        handle: C,
        round_trip: Duration,
        now: Instant,
    ) {
        self.stage = SearchStage::Connected { server, handle, at: now, round_trip };
    }

    /// The Sentinels are then asked again, since they may have promoted another server meanwhile.
    pub(in crate::redis) fn failed(&mut self, server: Address) {
        self.failed.push(server);
        self.stage = SearchStage::Asking;
    }

    /// The next step. `end` is the caller's deadline, which a stop can shorten.
    pub(in crate::redis) fn next(
        &mut self,
        choice: &mut PrimaryChoice<C>,
        now: Instant,
        end: Instant,
    ) -> SearchStep {
        let has_time = now < end;
        let awaited = choice.votes.awaited(self.asked_at);
        let may_wait = has_time && !awaited.is_empty();
        match &self.stage {
            SearchStage::Asking => {
                if let Some(server) = self.failed.last() {
                    choice.note_failure(server, now);
                }
                self.asked_at = now;
                self.stage = SearchStage::FirstVote;
                SearchStep::Ask
            }
            SearchStage::FirstVote if choice.votes.count_since(self.asked_at) > 0 => {
                let until = now + end.saturating_duration_since(now) / LATE_PARTS;
                self.is_first |= !choice.votes.has_chosen();
                self.stage = SearchStage::OtherVotes { until };
                self.next(choice, now, end)
            }
            SearchStage::FirstVote if may_wait => SearchStep::AwaitFirstVote,
            SearchStage::FirstVote => {
                self.unanswered = awaited;
                SearchStep::GiveUp(SearchFailure::NoVote)
            }
            &SearchStage::OtherVotes { until } => {
                if may_wait && now < until && Rule::HearsAll.applies() {
                    return SearchStep::AwaitOthers { until };
                }
                self.unanswered = awaited;
                // A stop says nothing about a Sentinel.
                if has_time {
                    choice.votes.note_silence(self.asked_at, now);
                }
                self.try_next_server(choice)
            }
            SearchStage::Connected { server, at, round_trip, .. } => {
                // The votes may have changed while we connected.
                if !choice.votes.permit(server, self.run_id.as_deref(), &self.failed) {
                    return self.try_next_server(choice);
                }
                let left = end.saturating_duration_since(*at);
                let spare = left.saturating_sub(*round_trip * RESERVED_ROUND_TRIPS);
                let until = *at + spare.min(left / DOUBT_PARTS);
                let is_in_doubt = self.is_first && choice.votes.is_in_doubt(server, self.asked_at);
                if is_in_doubt && now < until && Rule::FirstWaitsLonger.applies() {
                    return SearchStep::AwaitOthers { until };
                }
                if has_time {
                    choice.votes.note_choice();
                }
                let is_fallback = !choice.votes.better_than(server).is_empty();
                self.hand_over(choice);
                SearchStep::Use { is_fallback }
            }
        }
    }

    fn try_next_server(&mut self, choice: &PrimaryChoice<C>) -> SearchStep {
        let mut untried = choice.votes.eligible();
        untried.retain(|candidate| !self.failed.contains(&candidate.server));
        // Enough tries for each Sentinel to name another server, plus one for a promotion.
        if untried.is_empty() || self.tries > choice.votes.sentinel_count() {
            return SearchStep::GiveUp(SearchFailure::NoServer);
        }
        self.tries += 1;
        // An equal share for each candidate, and one for a server that is promoted meanwhile.
        let parts = untried.len() + 1;
        let server = untried.swap_remove(0).server;
        self.run_id = choice.votes.run_id_to_confirm(&server);
        SearchStep::Connect { server, parts, run_id: self.run_id.clone() }
    }

    /// From now on, `choice` says when the connection must close.
    fn hand_over(&mut self, choice: &mut PrimaryChoice<C>) {
        if let SearchStage::Connected { server, handle, .. } =
            mem::replace(&mut self.stage, SearchStage::Asking)
        {
            choice.note_working(&server);
            // Other failures are forgotten, since nobody would probe those servers.
            let failed = choice.votes.better_than(&server);
            choice.connections.push(OpenConnection { handle, server, run_id: self.run_id.take(), failed });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::votes::{PollResult, Vote, Votes};
    use super::*;

    #[test]
    fn the_first_wait_leaves_a_distant_server_its_time() {
        let at = Instant::from_millis;
        let server = Address::Tcp { host: "redis".to_owned(), port: 1 };
        for (round_trip, expected) in [(1, Some(1250)), (100, Some(1000)), (150, None)] {
            let mut choice = PrimaryChoice::new(Votes::new(3));
            let vote = Vote {
                server: server.clone(),
                epoch: 0,
                run_id: None,
                replicas: None,
                is_failing_over: false,
                tools: None,
                peers: None,
            };
            choice.record(0, PollResult::Named { vote, is_same_connection: false }, at(0));
            let mut search = PrimarySearch { is_first: true, ..PrimarySearch::new(at(0)) };
            search.connected(server.clone(), (), Duration::from_millis(round_trip), at(500));

            let waits_until = match search.next(&mut choice, at(500), at(2000)) {
                SearchStep::AwaitOthers { until } => Some(until),
                _ => None,
            };
            assert_eq!(waits_until, expected.map(at), "a round trip of {round_trip} ms");
        }
    }
}
