//! What `loss.lua` and `restore.lua` do: nobody wins while an earlier lease may still be valid, and only its holder may put it back.

use std::time::Duration;

use super::{AcquireRequest, GroupKeys, Lease, ServerState};
use crate::election::model::{Answer, HIGHEST_FLOOR, HeldLease, ScriptReply, Strictness};
use crate::redis::CallError;

impl GroupKeys {
    /// Records that the term key is on another server than before, if it is.
    pub(super) fn note_new_server(&mut self, server: ServerState<'_>) {
        if self.server.as_ref().is_some_and(|recorded| recorded != server.id) {
            self.record_new_server(server);
        }
    }

    fn record_new_server(&mut self, server: ServerState<'_>) {
        self.server = Some(server.id.clone());
        self.lost_at = self.lost_at.max(server.now.checked_sub(server.age));
    }

    /// Records each new sign that the term key may have lost a term.
    pub(super) fn note_loss(&mut self, request: &AcquireRequest, server: ServerState<'_>) {
        let has_token = self.term.as_ref().is_some_and(|term| term.token > 0);
        let is_missing = !has_token && self.server.is_none() && self.lost_at.is_none();
        let has_seen_later_term = request.floor > self.highest_token() && request.floor <= HIGHEST_FLOOR;
        if is_missing {
            self.record_new_server(server);
        } else {
            self.note_new_server(server);
        }
        if has_seen_later_term {
            self.floor = Some(request.floor);
            self.server = Some(server.id.clone());
        }
        if has_seen_later_term || (is_missing && server.has_dropped_keys) {
            self.lost_at = Some(server.now);
        }

        let Some(lost_at) = self.lost_at else { return };
        // It is in the future if the clock was set back.
        self.lost_at = Some(lost_at.min(server.now));
        if is_missing || has_seen_later_term {
            // Instances with a shorter ttl have to wait as long as this one.
            let term = self.term.get_or_insert_default();
            term.ttl = term.ttl.max(request.known_ttl);
        }
    }

    /// For how long an attempt has to wait, because an earlier lease may be valid. `None` if it may win.
    pub(super) fn wait_if_parked(
        &mut self,
        request: &AcquireRequest,
        is_new_data_set: bool,
        now: Duration,
    ) -> Option<Duration> {
        let longest_ttl = self.longest_ttl().max(request.known_ttl);
        let mut ends_at = Duration::ZERO;
        // Only the holder itself knows that it no longer leads.
        if let Some(term) = self.term.as_mut().filter(|term| term.holder != request.caller.id)
            && let Some(until) = &mut term.until
        {
            // No lease lasts longer, unless the clock was set back.
            *until = (*until).min(now.saturating_add(longest_ttl));
            ends_at = *until;
        }

        // The wait in a new data set begins only once a quorum has acknowledged this write.
        if is_new_data_set {
            let strict = request.strict.map(|strict| Strictness { longest: longest_ttl, ..strict });
            self.term.get_or_insert_default().strict = strict;
            return Some(longest_ttl);
        }
        self.time_parked(ends_at, longest_ttl, now)
    }

    /// Says who holds the lease, or else for how long it is parked.
    pub(crate) fn look_at_parking(&self, now: Duration) -> Answer {
        let ends_at = self.term.as_ref().and_then(|term| term.until).unwrap_or_default();
        match self.time_parked(ends_at, self.longest_ttl(), now) {
            Some(parked_for) if self.lease.is_none() => Answer::Held(HeldLease::lost(parked_for)),
            _ => self.look(now),
        }
    }

    /// `ends_at` is when the recorded lease ends.
    fn time_parked(&self, ends_at: Duration, longest_ttl: Duration, now: Duration) -> Option<Duration> {
        let ends_at = self.lost_at.map_or(ends_at, |lost_at| ends_at.max(lost_at + longest_ttl));
        Some(ends_at.saturating_sub(now).min(longest_ttl)).filter(|left| !left.is_zero())
    }

    /// The longest ttl that the term key records.
    fn longest_ttl(&self) -> Duration {
        let Some(term) = &self.term else { return Duration::ZERO };
        term.strict.map_or(term.ttl, |strict| strict.longest.max(term.ttl))
    }

    /// Puts back the lease of the term whose token is the request's floor, and its record.
    pub(super) fn restore(
        &mut self,
        request: &AcquireRequest,
        has_expired: bool,
        server: ServerState<'_>,
    ) -> Result<ScriptReply, CallError> {
        if self.is_held_by_another(request) {
            return Ok(self.look(server.now).into());
        }
        self.note_loss(request, server);
        if !self.may_restore(request, has_expired, server.now) {
            return Ok(self.look(server.now).into());
        }
        let replicas = self.check_replicas(request.strict, server)?;

        let token = request.floor;
        let expires = Some(server.now.saturating_add(request.ttl));
        match self.term_of(&request.caller.id, token) {
            Some(term) => {
                term.until = expires;
                term.set_strictness(request.strict);
            }
            None => self.begin_term(request, token, server),
        }
        self.server = Some(server.id.clone());
        self.lease = Some(Lease { holder: request.caller.id.clone(), expires });
        Ok(replicas.reply(Answer::Renewed { left: Duration::ZERO, resign: false, proved_at: None }, server))
    }

    /// Whether the lease is parked, and the record has neither a later term nor the end of this one. A lease that has
    /// expired need not be parked, but only its own record shows that no later term has begun.
    fn may_restore(&self, request: &AcquireRequest, has_expired: bool, now: Duration) -> bool {
        let token = request.floor;
        if self.highest_token() > token {
            return false;
        }
        let recorded = self.term.as_ref().filter(|term| term.token == token);
        if recorded.is_some_and(|term| term.holder != request.caller.id || term.until == Some(Duration::ZERO))
        {
            return false;
        }
        if has_expired {
            return recorded.is_some();
        }

        let has_vanished = recorded.is_some_and(|term| term.until > Some(now));
        has_vanished || self.lost_at.is_some_and(|lost_at| lost_at + request.ttl > now)
    }

    fn highest_token(&self) -> u64 {
        self.term.as_ref().map_or(0, |term| term.token).max(self.floor.unwrap_or(0))
    }
}
