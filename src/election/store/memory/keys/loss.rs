//! What `loss.lua` and `restore.lua` do: nobody wins while an earlier lease may still be valid, and only its holder may put it back.
//!
//! The id of the data set stands in for that of the server, whose uptime is unknown here.

use std::time::Duration;

use super::{AcquireRequest, GroupKeys, Lease, Parking, ServerState};
use crate::election::model::{Answer, HIGHEST_FLOOR, HeldLease};

impl GroupKeys {
    /// Records that the term key is on another server than before, if it is.
    pub(super) fn note_new_server(&mut self, server: ServerState<'_>) {
        if self.server.as_ref().is_some_and(|recorded| recorded != server.data_set) {
            self.server = Some(server.data_set.clone());
            self.lost_at = self.lost_at.max(Some(server.now));
        }
    }

    /// Records each new sign that the term key may have lost a term. `seen` is the highest token that the caller knows.
    pub(super) fn note_loss(&mut self, seen: u64, server: ServerState<'_>) {
        self.note_new_server(server);
        if seen > self.highest_token() && seen <= HIGHEST_FLOOR {
            self.floor = Some(seen);
            self.server = Some(server.data_set.clone());
            self.lost_at = Some(server.now);
        }
        // It is in the future if the clock was set back.
        self.lost_at = self.lost_at.map(|lost_at| lost_at.min(server.now));
    }

    /// Keeps an attempt from winning for as long as an earlier lease may be valid.
    pub(super) fn wait_for_earlier_lease(&mut self, request: &AcquireRequest, now: Duration) -> Parking {
        let longest_ttl = request.ttl.max(self.term.as_ref().map_or(Duration::ZERO, |term| term.ttl));
        let mut ends_at = self.lost_at.map_or(Duration::ZERO, |lost_at| lost_at + longest_ttl);

        // Only the holder itself knows that it no longer leads.
        if let Some(term) = self.term.as_mut().filter(|term| term.holder != request.caller.id)
            && let Some(until) = &mut term.until
        {
            // No lease lasts longer, unless the clock was set back.
            *until = (*until).min(now.saturating_add(longest_ttl));
            ends_at = ends_at.max(*until);
        }

        if ends_at <= now {
            return Parking::NotNeeded(None);
        }
        Parking::Parked(Answer::Held(HeldLease::lost(ends_at - now)).into())
    }

    /// Puts back the lease of the term whose token is the request's floor, and its record.
    pub(super) fn restore(&mut self, request: &AcquireRequest, server: ServerState<'_>) -> Answer {
        if self.is_held_by_another(request) {
            return self.look(server.now);
        }
        let token = request.floor;
        self.note_loss(token, server);
        if !self.may_restore(request, server.now) {
            return self.look(server.now);
        }

        let expires = Some(server.now.saturating_add(request.ttl));
        match self.term_of(&request.caller.id, token) {
            Some(term) => term.until = expires,
            None => self.begin_term(request, token, server),
        }
        self.server = Some(server.data_set.clone());
        self.lease = Some(Lease { holder: request.caller.id.clone(), expires });
        Answer::Renewed { left: Duration::ZERO, resign: false }
    }

    /// Whether the lease is parked, and the record has neither a later term nor the end of this one.
    fn may_restore(&self, request: &AcquireRequest, now: Duration) -> bool {
        let token = request.floor;
        if self.highest_token() > token {
            return false;
        }
        let recorded = self.term.as_ref().filter(|term| term.token == token);
        if recorded.is_some_and(|term| term.holder != request.caller.id || term.until == Some(Duration::ZERO))
        {
            return false;
        }

        let has_vanished = recorded.is_some_and(|term| term.until > Some(now));
        has_vanished || self.lost_at.is_some_and(|lost_at| lost_at + request.ttl > now)
    }

    fn highest_token(&self) -> u64 {
        self.term.as_ref().map_or(0, |term| term.token).max(self.floor.unwrap_or(0))
    }
}
