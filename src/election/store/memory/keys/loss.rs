//! What `loss.lua`, `restore.lua` and `offer.lua` do: nobody wins while an earlier lease may still be valid, and only its holder may put it back.

use std::time::Duration;

use super::{AcquireRequest, GroupKeys, Lease, ServerState};
use crate::base::millis;
use crate::election::model::{
    Answer, HIGHEST_FLOOR, HeldLease, LeaseOperation, PARKED_PREFIX, Progress, ScriptReply, Strictness,
};
use crate::election::store::loss::undated;
use crate::lua::constants::LONGEST_TAKE_BACK_MS;
use crate::redis::CallError;

/// The arguments that a restore has beside those of an acquire.
#[derive(Clone, Copy)]
pub(super) struct Restore<'a> {
    pub(super) has_lapsed: bool,
    pub(super) ends_parking: Option<u64>,
    pub(super) progress: &'a Progress,
}

impl GroupKeys {
    /// Records that the term key is on another server than before, if it is and the claim says since when.
    pub(super) fn note_new_server(&mut self, server: ServerState<'_>) {
        if let Some(ages) = server.claim.ages.filter(|_| self.has_moved(server)) {
            self.record_server(server);
            self.lost_at = self.lost_at.max(server.now.checked_sub(ages.id));
        }
    }

    pub(super) fn has_moved(&self, server: ServerState<'_>) -> bool {
        self.server.is_some() && server.claim.id.is_some() && self.server != server.claim.id
    }

    pub(super) fn record_server(&mut self, server: ServerState<'_>) {
        self.server = server.claim.id.clone().or(self.server.take());
    }

    /// Whether an attempt has found neither a lease nor a record, and the server has kept its keys for long enough.
    pub(super) fn is_new_group(&self, request: &AcquireRequest, server: ServerState<'_>) -> bool {
        let longest_ttl =
            self.term.as_ref().map_or(request.known_ttl, |term| term.ttl.max(request.known_ttl));
        let has_kept_keys = server.claim.ages.is_some_and(|ages| ages.keys >= longest_ttl);
        self.lease.is_none() && self.is_missing() && !self.lacks_term(request.floor) && has_kept_keys
    }

    fn is_missing(&self) -> bool {
        self.term.as_ref().is_none_or(|term| term.token == 0)
            && self.server.is_none()
            && self.lost_at.is_none()
    }

    fn lacks_term(&self, seen_token: u64) -> bool {
        seen_token > self.highest_token() && seen_token <= HIGHEST_FLOOR
    }

    /// Records each new sign that the term key may have lost a term. Fails if that needs the ages which the claim lacks.
    pub(super) fn note_loss(
        &mut self,
        seen_token: u64,
        known_ttl: Duration,
        server: ServerState<'_>,
    ) -> Result<(), CallError> {
        let ServerState { now, claim, .. } = server;
        let is_missing = self.is_missing();
        let lacks_seen_term = self.lacks_term(seen_token);
        let longest_ttl = self.term.as_ref().map_or(known_ttl, |term| term.ttl.max(known_ttl));
        let recent = self.created.clone().filter(|(at, _)| now < *at + longest_ttl);
        let misdated_at = recent.as_ref().filter(|(_, losses)| *losses != claim.losses).map(|(at, _)| *at);

        let mut created = recent.filter(|_| misdated_at.is_none());
        match claim.ages {
            _ if lacks_seen_term => {
                self.floor = Some(seen_token);
                self.lost_at = Some(now);
            }
            None if is_missing || self.has_moved(server) || misdated_at.is_some() => return Err(undated()),
            Some(ages) if is_missing => {
                self.lost_at = now.checked_sub(ages.keys);
                created = self.lost_at.map(|_| (now, claim.losses.clone()));
            }
            _ => self.note_new_server(server),
        }
        self.created = created;
        // It is in the future if the clock was set back.
        self.lost_at = self.lost_at.max(misdated_at).map(|lost_at| lost_at.min(now));

        if is_missing || lacks_seen_term {
            self.record_server(server);
            if self.lost_at.is_some() {
                // Instances with a shorter ttl have to wait as long as this one.
                self.term.get_or_insert_default().ttl = longest_ttl;
            }
        }
        Ok(())
    }

    /// Puts back the progress that a former leader knows, if the record is that of its term or may have lost that term.
    pub(super) fn take_offer(
        &mut self,
        operation: &LeaseOperation,
        server: ServerState<'_>,
    ) -> Result<(), CallError> {
        let Some(offer) = operation.offer() else { return Ok(()) };
        match &self.term {
            // A record without a holder was forgotten. One with a marked holder has only skipped to this token.
            Some(term) if term.token == offer.token && !term.holder.as_str().starts_with(PARKED_PREFIX) => {
                if term.holder != operation.id {
                    return Ok(());
                }
            }
            Some(term) if term.token > offer.token => return Ok(()),
            // On a server whose clock is behind, a later term can have a smaller token.
            _ if self.won_on.is_some() && self.won_on == server.claim.id => {
                // Only a claim with ages comes from a fresh sighting.
                return if server.claim.ages.is_some() { Ok(()) } else { Err(undated()) };
            }
            _ => self.note_loss(offer.token, operation.known_ttl(), server)?,
        }
        self.write_progress(offer, None);
        Ok(())
    }

    /// Parks an expired lease for a moment if the caller comes out of an outage, so that a running job can take it back.
    pub(super) fn wait_for_running_job(&mut self, request: &AcquireRequest, now: Duration) {
        let Some(term) = self.term.as_mut().filter(|term| term.holder != request.caller.id) else { return };
        let is_undecided =
            |until: &Duration| !until.is_zero() && *until <= now && Some(*until) != self.waited;
        let Some(expired_at) = term.until.filter(is_undecided) else { return };

        if request.after_outage || request.late_after.is_some_and(|limit| now > expired_at + limit) {
            term.until = Some(now + Duration::from_millis((millis(term.ttl) / 4).min(LONGEST_TAKE_BACK_MS)));
        }
        self.waited = term.until;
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
        restore: Restore<'_>,
        server: ServerState<'_>,
    ) -> Result<ScriptReply, CallError> {
        let token = request.floor;
        let prevails = !restore.has_lapsed && self.is_taken_back_before(token);
        if self.is_held_by_another(request) && !prevails {
            return Ok(self.look(server.now).into());
        }
        self.note_loss(token, request.known_ttl, server)?;
        if !self.may_restore(request, restore.has_lapsed, server.now) {
            return Ok(self.look(server.now).into());
        }
        let replicas = self.check_replicas(request.strict, server)?;

        let recorded_ttl = self.term.as_ref().map(|term| term.ttl).unwrap_or_default();
        let expires = Some(server.now.saturating_add(request.ttl));
        match self.term_of(&request.caller.id, token) {
            Some(term) => {
                term.until = expires;
                term.set_strictness(request.strict);
            }
            None => self.begin_term(request, token, server),
        }
        self.record_server(server);
        self.lease = Some(Lease { holder: request.caller.id.clone(), expires });
        self.write_progress(restore.progress, Some(token));

        if restore.has_lapsed {
            self.taken_back = Some(token);
            // A later leader's lease may still be valid, and may have a longer ttl.
            self.term.get_or_insert_default().ttl = recorded_ttl.max(request.ttl);
        } else if self.lost_at.is_some() && self.lost_at.map(millis) == restore.ends_parking {
            (self.lost_at, self.created) = (None, None);
        }
        let parked_at = self.parked_at(request.strict);
        Ok(replicas.reply(
            Answer::Renewed { left: Duration::ZERO, resign: false, proved_at: None, parked_at },
            server,
        ))
    }

    /// See [`Answer::Renewed`].
    pub(super) fn parked_at(&self, strict: Option<Strictness>) -> Option<u64> {
        self.lost_at.filter(|_| strict.is_none()).map(millis)
    }

    /// Whether the lease was only taken back, for a term before the one with this token.
    fn is_taken_back_before(&self, token: u64) -> bool {
        let Some((lease, term)) = self.lease.as_ref().zip(self.term.as_ref()) else { return false };
        lease.holder == term.holder && self.taken_back == Some(term.token) && term.token < token
    }

    /// Whether the record has neither a later term nor the end of this one, and the lease is parked or is being taken back.
    fn may_restore(&self, request: &AcquireRequest, has_lapsed: bool, now: Duration) -> bool {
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
        has_lapsed || has_vanished || self.lost_at.is_some_and(|lost_at| lost_at + request.ttl > now)
    }

    fn highest_token(&self) -> u64 {
        self.term.as_ref().map_or(0, |term| term.token).max(self.floor.unwrap_or(0))
    }
}
