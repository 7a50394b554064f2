//! The lease that this instance holds, during its term and then for its clean-up. Only this file computes its deadline.
//!
//! It is **renewed** every half ttl. If the store may have lost it, an early renewal *verifies* it. If a renewal finds it
//! gone, it is *restored*. The store lets nobody else win it meanwhile.
//!
//! While its deadline has never *lapsed*, no other lease can be valid, so it also ends the parking that follows a loss. After
//! a lapse, it is only *taken back* for a job that still runs.

use std::mem;
use std::time::Duration;

use super::Step;
use super::requests::RequestInFlight;
use crate::base::Instant;
use crate::election::model::{Action, Answer, Timing};
use crate::redis::CallError;

/// A flapping connection causes about this many early renewals per ttl at most.
const EARLY_RENEWALS_PER_TTL: u32 = 10;
/// However long the ttl is, an early renewal that has failed is repeated this soon if the store is back.
const RECHECK: Duration = Duration::from_millis(500);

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
    /// The parking that the last answer has named.
    parked_at: Option<u64>,
    /// Whether a deadline has passed before it was moved.
    has_lapsed: bool,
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
            parked_at: None,
            has_lapsed: false,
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

    /// Whether the next request would end a parking, which otherwise delays the next term.
    pub(super) fn can_end_parking(&self, now: Instant) -> bool {
        self.parked_at.is_some() && !self.has_lapsed && now < self.deadline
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

    /// Plans an early renewal after a reconnect. A recent renewal postpones it, but does not replace it.
    pub(super) fn verify_after_reconnect(&mut self, timing: &Timing) {
        if let Some(failed_at) = self.verified_at.filter(|at| *at > self.renewed_at) {
            self.verify_by(failed_at + RECHECK);
        }
        self.verify_after(self.renewed_at, timing);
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
        let ends_parking = self.parked_at.filter(|_| self.can_end_parking(step.now));
        self.parked_at = None;
        let is_late = step.now >= self.deadline;
        self.has_lapsed |= is_late;

        // After an outage, a standby may be on its way. So one call must do, whatever the store has lost.
        let token = self.token;
        if self.must_restore || is_late || ends_parking.is_some() {
            let attempt = step.requests.next_attempt();
            let rank = step.ranking.rank(step.now);
            let has_lapsed = self.has_lapsed;
            return step.send(Action::Restore { token, attempt, rank, has_lapsed, ends_parking }, until);
        }
        if step.now < self.renew_at {
            self.verified_at = Some(step.now);
        }
        step.send(Action::Renew { token }, until);
    }

    /// Takes the result of [`renew`](Self::renew). After a failure, the caller plans the next request.
    pub(super) fn answered(
        &mut self,
        request: &RequestInFlight,
        result: Result<Answer, CallError>,
        step: &Step<'_>,
    ) -> Renewal {
        let sent_at = request.sent_at;
        self.has_lapsed |= step.now >= self.deadline;
        let (can_restore, has_ended_parking) = match request.action {
            // The deadline may have lapsed on the way.
            Action::Restore { has_lapsed, ends_parking, .. } => {
                // With 0, it has only recorded the loss.
                (has_lapsed != self.has_lapsed, ends_parking.is_some_and(|at| at > 0))
            }
            _ => (true, false),
        };
        match result {
            Ok(Answer::Renewed { left, resign, proved_at, parked_at }) => {
                let counts_from = proved_at.map_or(sent_at, |proved_at| proved_at.min(sent_at));
                self.deadline = self.deadline.max(step.timing.deadline(counts_from));
                self.renewed_at = sent_at;
                self.renew_at = next_renewal(sent_at, step);

                // A parking that begins again and again waits for the next regular renewal.
                self.parked_at = parked_at.filter(|_| !has_ended_parking);
                if self.can_end_parking(step.now) {
                    self.verify_by(step.now);
                }
                Renewal::Extended { left, resign, was_restored: mem::take(&mut self.must_restore) }
            }
            Ok(answer) if can_restore && answer.lacks_term_of(step.id, self.token) => {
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
