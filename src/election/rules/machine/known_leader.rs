//! Who leads, as far as this instance knows. That is for listeners, and never decides whether this instance leads.

use super::{Effect, Step};
use crate::election::model::{Answer, HeldLease, Leader, Operation, Timing};

#[derive(Debug, Default)]
pub(super) struct KnownLeader {
    current: Option<Leader>,
    /// The token in the last release notification.
    last_released_token: u64,
    /// How many looks have found no lease since the leader last changed.
    pub(super) vacant_looks: u32,
}

impl KnownLeader {
    pub(super) fn note_release(&mut self, token: u64) {
        self.last_released_token = token;
    }
}

impl Step<'_> {
    /// Learns who leads from an answer that neither began nor renewed a term, and reports a lease that is set up wrongly.
    pub(super) fn note_holder(&mut self, operation: Operation, answer: Answer) {
        let Answer::Held(lease) = answer else { return self.set_leader(None) };
        if lease.remaining.is_none() {
            self.emit(Effect::LeaseWithoutExpiry { operation, holder: lease.holder.clone() });
        }
        // Nobody leads under a lease that strict mode has parked, or one that an earlier term of this instance has left.
        if lease.is_parked() || lease.holder == *self.id {
            return self.set_leader(None);
        }

        let leader = lease.leader();
        let is_new = self.leader.current.as_ref() != Some(&leader);
        if is_new && self.candidacy.is_candidate && has_strict_mismatch(self.timing, &lease) {
            let strict = lease.strict.map(|theirs| theirs.settings);
            self.emit(Effect::StrictMismatch { operation, holder: lease.holder, strict });
        }
        self.set_leader(Some(leader));
    }

    /// Others forward requests to the leader. An instance that still named itself after its term would make them loop.
    pub(super) fn stop_naming_self_as_leader(&mut self) {
        if self.leader.current.as_ref().is_some_and(|leader| leader.id == self.id.as_str()) {
            self.set_leader(None);
        }
    }

    /// Announces the leader, if it has changed.
    pub(super) fn set_leader(&mut self, leader: Option<Leader>) {
        if self.leader.current == leader {
            return;
        }
        // Either the last leader has crashed, or the connection for notifications is dead.
        if self.expects_release_notification() {
            self.emit(Effect::Resubscribe);
        }

        self.leader.vacant_looks = 0;
        self.leader.current.clone_from(&leader);
        self.emit(Effect::LeaderChanged(leader));
    }

    /// Whether the known leader is another instance whose release should be announced to this one, and has not been.
    fn expects_release_notification(&self) -> bool {
        // A Go instance has no token, and announces nothing.
        let Some(Leader { id, token: Some(token), .. }) = &self.leader.current else { return false };
        !self.is_shard && id != self.id.as_str() && *token > self.leader.last_released_token
    }
}

/// Whether the holder's strict settings are unsafe beside this instance's.
fn has_strict_mismatch(own: &Timing, lease: &HeldLease) -> bool {
    // A Go instance records neither a token nor its settings.
    if lease.token.is_none() {
        return false;
    }
    match (own.strict, lease.strict) {
        (Some(ours), Some(theirs)) => !ours.is_compatible(theirs.settings, own.ttl.max(theirs.ttl)),
        (Some(_), None) | (None, Some(_)) => true,
        (None, None) => false,
    }
}
