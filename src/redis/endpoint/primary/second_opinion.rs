//! Decides when a poll leaves its Sentinel for another one at the same address.
//!
//! One address can lead to several Sentinels, as a Kubernetes Service does, and a poll keeps its connection. So while the
//! server that a Sentinel names keeps failing, the poll also asks over a new connection. That answer is a *second opinion*.
//! It replaces the address's only vote, so nothing would outvote a stale one.

use std::cmp::Ordering;
use std::time::Duration;

use super::PrimaryChoice;
use super::rule::Rule;
use super::votes::Vote;
use crate::base::Instant;
use crate::redis::endpoint::server::Address;

/// How long a server must fail before each second opinion.
const FAILS_FOR: Duration = Duration::from_secs(2);

/// How connections have fared with one Sentinel's vote.
#[derive(Clone, Debug, Default)]
pub(super) struct TrackRecord {
    /// Whether its server has worked, or an earlier one from which this Sentinel has announced a failover.
    is_proven: bool,
    /// The first failure since the last success or second opinion.
    failing_since: Option<Instant>,
    needs_second_opinion: bool,
}

impl<C> PrimaryChoice<C> {
    /// Whether this poll should get a second opinion. If so, the next one takes new failures.
    pub(in crate::redis) fn claim_second_opinion(&mut self, sentinel: usize) -> bool {
        let record = &mut self.track_records[sentinel];
        let is_needed = record.needs_second_opinion;
        if is_needed {
            record.forget_failures();
        }
        is_needed && Rule::AsksAgain.applies()
    }

    /// Whether the `second` opinion replaces the answer over the `kept` connection.
    ///
    /// The kept one must be the later answer. Otherwise a failover in between would look like another Sentinel.
    pub(in crate::redis) fn prefers(&self, sentinel: usize, second: &Vote, kept: &Vote) -> bool {
        let is_credible = match second.epoch.cmp(&kept.epoch) {
            Ordering::Greater => true,
            Ordering::Equal => !(self.track_records[sentinel].is_proven && Rule::ProvenVoteStays.applies()),
            Ordering::Less => !Rule::NewerVoteStays.applies(),
        };
        is_credible && second.server != kept.server
    }

    /// The track records of the Sentinels that name this server.
    pub(super) fn track_records_of(&mut self, server: &Address) -> impl Iterator<Item = &mut TrackRecord> {
        let names_it = |number: usize| self.votes.of(number).is_some_and(|vote| vote.server == *server);
        let records = self.track_records.iter_mut().enumerate();
        records.filter(move |(number, _)| names_it(*number)).map(|(_, record)| record)
    }
}

impl TrackRecord {
    pub(super) fn note_success(&mut self) {
        self.is_proven = true;
        self.forget_failures();
    }

    pub(super) fn note_failure(&mut self, now: Instant) {
        let since = *self.failing_since.get_or_insert(now);
        self.needs_second_opinion = since + FAILS_FOR <= now;
    }

    /// Starts afresh if the `new` vote has another server or epoch.
    pub(super) fn note_vote(&mut self, old: Option<&Vote>, new: &Vote, is_same_connection: bool) {
        if old.is_some_and(|old| old.server == new.server && old.epoch == new.epoch) {
            return;
        }
        let is_failover = old.is_some_and(|old| new.is_failover_from(old, is_same_connection));
        *self = Self { is_proven: self.is_proven && is_failover, ..Self::default() };
    }

    fn forget_failures(&mut self) {
        self.failing_since = None;
        self.needs_second_opinion = false;
    }
}
