//! The lease that this instance holds, during its term and then for its clean-up. Only this file computes its deadline.
//!
//! It is **renewed** every half ttl. If the store may have lost it, an early renewal *verifies* it. If a renewal finds it
//! gone, it is *restored*. The store lets nobody else win it meanwhile.

use std::mem;
use std::time::Duration;

use super::Step;
use super::requests::RequestInFlight;
use crate::base::Instant;
use crate::election::model::{Action, Answer, Timing};
use crate::redis::CallError;

/// A flapping connection causes about this many early renewals per ttl at most.
const EARLY_RENEWALS_PER_TTL: u32 = 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct OwnLease {
    pub(super) token: u64,
    /// When the last successful acquire or renew was sent.
    pub(super) renewed_at: Instant,
    /// Until when the lease is known to last, less the safety margin.
    deadline: Instant,
    /// Its latest expiry. Even a renewal that was not answered may have moved it.
    pub(super) expires_at: Instant,
    /// When to send the next regular renewal.
    pub(super) renew_at: Instant,

    /// When to send an early renewal. Never if there is no doubt about the lease.
    verify_at: Instant,
    /// When the last early renewal was sent.
    pub(super) verified_at: Option<Instant>,
    /// A renewal has found that the store lacks the lease or its record.
    must_restore: bool,
}

/// What has come of a renewal or a restore.
pub(super) enum Renewal {
    /// The deadline has moved. `left` and `resign` are as in [`Answer::Renewed`].
    Extended {
        left: Duration,
        resign: bool,
        was_restored: bool,
    },
    /// The store lacks the lease or its record, so a restore is due.
    Missing,
    /// The lease has expired, or belongs to another term.
    Refused(Answer),
    Failed(CallError),
}

impl OwnLease {
    /// The lease of an attempt that was sent at `sent_at`.
    pub(super) fn won(token: u64, sent_at: Instant, step: &Step<'_>) -> Self {
        Self {
            token,
            renewed_at: sent_at,
            deadline: step.timing.deadline(sent_at),
            expires_at: sent_at + step.timing.ttl,
            renew_at: next_renewal(sent_at, step),
            verify_at: Instant::NEVER,
            verified_at: None,
            must_restore: false,
        }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// When the next renewal or restore is due.
    pub(super) fn due_at(&self) -> Instant {
        self.renew_at.min(self.verify_at)
    }

    pub(super) fn must_restore(&self) -> bool {
        self.must_restore
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.verify_at != Instant::NEVER
    }

    /// Plans an early renewal for `at`, unless one is planned sooner.
    pub(super) fn verify_by(&mut self, at: Instant) {
        self.verify_at = self.verify_at.min(at);
    }

    /// Plans an early renewal, but not right after the request sent at `previous`. So a flapping connection cannot flood the
    /// store.
    pub(super) fn verify_after(&mut self, previous: Instant, timing: &Timing) {
        self.verify_by(previous + timing.ttl / EARLY_RENEWALS_PER_TTL);
    }

    /// Plans the next request for `at`, and none before it.
    pub(super) fn retry_at(&mut self, at: Instant) {
        self.renew_at = at;
        self.verify_at = Instant::NEVER;
    }

    /// Sends a renewal or a restore, which is given up at `until`.
    pub(super) fn renew(&mut self, until: Instant, step: &mut Step<'_>) {
        // The store may extend the lease even if its answer never arrives.
        self.expires_at = step.now + step.timing.ttl;
        // Any renewal verifies the lease, so no early one is needed after it.
        self.verify_at = Instant::NEVER;
        if step.now < self.renew_at && !self.must_restore {
            self.verified_at = Some(step.now);
        }

        let token = self.token;
        let action = if mem::take(&mut self.must_restore) {
            Action::Restore {
                token,
                attempt: step.requests.next_attempt(),
                rank: step.ranking.rank(step.now),
                has_expired: step.now >= self.deadline,
            }
        } else {
            Action::Renew { token }
        };
        step.send(action, until);
    }

    /// Takes the result of [`renew`](Self::renew). After a failure, the caller plans the next request.
    pub(super) fn answered(
        &mut self,
        request: &RequestInFlight,
        result: Result<Answer, CallError>,
        step: &Step<'_>,
    ) -> Renewal {
        let sent_at = request.sent_at;
        let was_restored = matches!(request.action, Action::Restore { .. });
        match result {
            Ok(Answer::Renewed { left, resign, proved_at }) => {
                let counts_from = proved_at.map_or(sent_at, |proved_at| proved_at.min(sent_at));
                self.deadline = self.deadline.max(step.timing.deadline(counts_from));
                self.renewed_at = sent_at;
                self.renew_at = next_renewal(sent_at, step);
                Renewal::Extended { left, resign, was_restored }
            }
            Ok(answer) if !was_restored && answer.lacks_term_of(step.id) => {
                self.must_restore = true;
                self.verify_by(step.now);
                Renewal::Missing
            }
            Ok(answer) => Renewal::Refused(answer),
            Err(error) => Renewal::Failed(error),
        }
    }
}

/// When the next renewal is due after a successful acquire or renew.
fn next_renewal(sent_at: Instant, step: &Step<'_>) -> Instant {
    sent_at + step.timing.renewal_interval() + step.jitter()
}
