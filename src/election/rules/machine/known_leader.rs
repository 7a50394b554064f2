//! Who leads, as far as this instance knows. That is for listeners, and never decides whether this instance leads.

use std::mem;

use super::{Effect, Step};
use crate::election::model::{Answer, HeldLease, Leader, Operation, Timing};

#[derive(Debug, Default)]
pub(super) struct KnownLeader {
    current: Option<Leader>,
    /// The token in the last release notification.
    last_released_token: u64,
    /// Whether the last answer was a lease that the store may have lost.
    is_parked: bool,
    /// How many looks have found no lease since the leader last changed.
    pub(super) vacant_looks: u32,
}

impl KnownLeader {
    /// Remembers that this term's release was announced, so that the next change of leader does not look like a missed
    /// notification.
    pub(super) fn note_release(&mut self, token: u64) {
        self.last_released_token = token;
    }
}

impl Step<'_> {
    /// Learns who leads from an answer that neither began nor renewed a term. Reports a misconfigured lease as an
    /// error of `operation`, the request that was answered.
    pub(super) fn note_holder(&mut self, operation: Operation, answer: Answer) {
        let is_parked = matches!(&answer, Answer::Held(lease) if lease.is_lost());
        let was_parked = mem::replace(&mut self.leader.is_parked, is_parked);
        // Only `Held` names a holder. After any other answer, such as `Vacant` or `Released`, no leader is known.
        let Answer::Held(lease) = answer else { return self.set_leader(None) };
        if lease.remaining.is_none() {
            self.emit(Effect::LeaseWithoutExpiry { operation, holder: lease.holder.clone() });
        }
        if let Some(remaining) = lease.remaining.filter(|_| is_parked && !was_parked) {
            self.emit(Effect::LeaseParked { remaining, has_seen_term: self.requests.highest_token > 0 });
        }
        // Nobody leads under these two kinds of lease:
        // - A parked lease is withheld after a possible loss, or reserved for a standby.
        // - A lease with this instance's id is left over from an ended term or an unanswered attempt.
        let is_own_leftover = lease.holder == *self.id;
        if lease.is_parked() || is_own_leftover {
            return self.set_leader(None);
        }

        let leader = lease.leader();
        let is_new_leader = self.leader.current.as_ref() != Some(&leader);
        if is_new_leader {
            self.report_strict_mismatch(operation, lease);
        }
        self.set_leader(Some(leader));
    }

    /// Reports the holder's strict settings if they are unsafe beside ours. That matters only if we contend.
    fn report_strict_mismatch(&mut self, operation: Operation, lease: HeldLease) {
        if self.candidacy.is_candidate && has_strict_mismatch(self.timing, &lease) {
            self.emit(Effect::StrictMismatch { operation, holder: lease.holder, strict: lease.strict });
        }
    }

    /// Forgets the known leader if it is this instance, whose term has ended. Users forward requests to the known leader,
    /// so this instance would otherwise forward them to itself in a loop.
    pub(super) fn stop_naming_self_as_leader(&mut self) {
        if self.leader.current.as_ref().is_some_and(|leader| leader.id == self.id.as_str()) {
            self.set_leader(None);
        }
    }

    /// Records and announces a change of leader. Also resubscribes to release notifications if one seems to be missing.
    pub(super) fn set_leader(&mut self, leader: Option<Leader>) {
        if self.leader.current == leader {
            return;
        }
        // The last leader is gone without a release notification. Either it has crashed, or our connection for
        // notifications is dead. We cannot tell which, so we replace the connection.
        if self.expects_release_notification() {
            self.emit(Effect::Resubscribe);
        }

        // Checks of a vacant lease back off by this count. The next vacancy starts with a short delay again.
        self.leader.vacant_looks = 0;
        self.leader.is_parked &= leader.is_none();
        self.leader.current.clone_from(&leader);
        self.emit(Effect::LeaderChanged(leader));
    }

    /// Whether the known leader is another instance whose release should be announced to this one, and has not been.
    fn expects_release_notification(&self) -> bool {
        // An instance of the Go version has no token, and announces nothing.
        let Some(Leader { id, token: Some(token), .. }) = &self.leader.current else { return false };
        let gets_notifications = !self.is_shard;
        let was_release_announced = *token <= self.leader.last_released_token;
        gets_notifications && id != self.id.as_str() && !was_release_announced
    }
}

/// Whether the holder's strict settings are unsafe beside this instance's. Strict mode prevents a second leader only if
/// every instance of the group follows its rules.
fn has_strict_mismatch(own: &Timing, lease: &HeldLease) -> bool {
    // A holder without a token runs the Go version, which records no settings to compare.
    if lease.token.is_none() {
        return false;
    }
    match (own.strict, lease.strict) {
        (Some(ours), Some(theirs)) => {
            // A lease that was taken back can keep the ttl of its parking. The holder's own is never above its longest.
            let their_ttl = lease.ttl.filter(|&ttl| ttl <= theirs.longest);
            // Strict mode withholds a lost lease until it would have expired, whichever of the two instances held it.
            let longer_ttl = own.ttl.max(their_ttl.unwrap_or_default());
            !ours.is_compatible(theirs, longer_ttl)
        }
        (Some(_), None) | (None, Some(_)) => true,
        (None, None) => false,
    }
}
