//! Whether an instance may contend for the lease, and from when.

use std::time::Duration;

use super::ElectionActivity;
use crate::base::Instant;

/// The first backoff after a failed attempt. It doubles with each further failure.
pub(super) const FIRST_BACKOFF: Duration = Duration::from_millis(50);
/// The pause after leader work has returned, in which a standby takes over.
const PAUSE_AFTER_RETURN: Duration = Duration::from_millis(100);
/// Work that returns sooner than this has returned *quickly*.
const QUICK_RETURN: Duration = Duration::from_secs(1);

/// All that can keep an instance from contending. Several reasons can hold at once.
#[derive(Debug)]
pub(super) struct Candidacy {
    /// The user's choice.
    pub(super) is_candidate: bool,
    /// Whether a callback is stuck.
    pub(super) is_blocked: bool,
    /// Set by a stop: the election ends by then.
    pub(super) stop_by: Option<Instant>,
    /// A *cooldown* follows trouble with the store. It ends early when another instance releases the lease.
    cooldown_until: Instant,
    /// A *pause* follows a step-down or a failed job. Nothing ends it early.
    paused_until: Instant,
    /// Until then, the reason for the pause is a failed job.
    failed_until: Instant,
    /// How many attempts have failed in a row. For a shard, that includes those that found the lease held.
    failed_attempts: u32,
    /// The last pause after work that had returned.
    return_pause: Duration,
}

impl Candidacy {
    /// Starts without a cooldown or a pause: one that ends `now` is already over.
    pub(super) fn new(is_candidate: bool, now: Instant) -> Self {
        Self {
            is_candidate,
            is_blocked: false,
            stop_by: None,
            cooldown_until: now,
            paused_until: now,
            failed_until: now,
            failed_attempts: 0,
            return_pause: Duration::ZERO,
        }
    }

    /// The earliest time for an attempt.
    pub(super) fn contends_from(&self) -> Instant {
        if self.is_candidate { self.resumes_at() } else { Instant::NEVER }
    }

    /// When both the cooldown and the pause are over. Never while a callback is stuck.
    pub(super) fn resumes_at(&self) -> Instant {
        if self.is_blocked { Instant::NEVER } else { self.cooldown_until.max(self.paused_until) }
    }

    /// Whether this instance would keep a lease that it has just won. The user may have stepped down or stopped while the
    /// attempt was in flight. A cooldown only delays attempts, so it plays no part here.
    pub(super) fn wants_lease(&self, now: Instant) -> bool {
        self.is_candidate && !self.is_blocked && !self.is_stopping() && now >= self.paused_until
    }

    /// What a follower reports to the shards' balancer while it has no attempt in flight.
    pub(super) fn activity(&self, now: Instant) -> ElectionActivity {
        // A failed job causes a pause too, so `Failed` must be checked before `Paused`.
        if now < self.failed_until {
            ElectionActivity::Failed
        } else if now < self.resumes_at() {
            ElectionActivity::Paused
        } else if self.is_candidate {
            ElectionActivity::Contending
        } else {
            ElectionActivity::Idle
        }
    }

    /// Leaves the lease to other instances until `end`, since their connections to the store may be better.
    pub(super) fn cool_down_until(&mut self, end: Instant) {
        self.cooldown_until = end;
    }

    /// Ends the cooldown early, because another instance has had its chance and the lease is free again.
    pub(super) fn end_cooldown(&mut self, now: Instant) {
        self.cooldown_until = now;
    }

    /// Begins or extends the pause. It is never shortened.
    pub(super) fn pause_until(&mut self, end: Instant) {
        self.paused_until = self.paused_until.max(end);
    }

    /// Pauses until `end`, and reports the whole pause as [`ElectionActivity::Failed`].
    pub(super) fn pause_after_failure(&mut self, end: Instant) {
        self.pause_until(end);
        self.failed_until = self.paused_until;
    }

    /// Returns the pause after a term whose work has returned. Each quick return doubles it, up to `wait`. A very short
    /// `wait` would let such work spin, so that limit is at least [`QUICK_RETURN`].
    pub(super) fn pause_after_return(&mut self, lasted: Duration, wait: Duration) -> Duration {
        let doubled =
            if lasted < QUICK_RETURN { self.return_pause.saturating_mul(2) } else { Duration::ZERO };
        self.return_pause = doubled.clamp(PAUSE_AFTER_RETURN, wait.max(QUICK_RETURN));
        self.return_pause
    }

    /// Counts a failed attempt, and returns how long to wait before the next one. The wait doubles with each call, so the
    /// caller must cap it.
    pub(super) fn grow_backoff(&mut self) -> Duration {
        // The limit of 30 only keeps the shift from overflowing.
        let backoff = FIRST_BACKOFF.saturating_mul(1 << self.failed_attempts.min(30));
        self.failed_attempts = self.failed_attempts.saturating_add(1);
        backoff
    }

    pub(super) fn reset_backoff(&mut self) {
        self.failed_attempts = 0;
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stop_by.is_some()
    }

    /// Whether a stop has used up its time, so that the election must end now.
    pub(super) fn is_stop_overdue(&self, now: Instant) -> bool {
        self.stop_by.is_some_and(|stop_by| now >= stop_by)
    }

    /// Returns `time`, or the deadline of a stop if that is earlier.
    pub(super) fn cap_at_stop(&self, time: Instant) -> Instant {
        self.stop_by.map_or(time, |stop_by| stop_by.min(time))
    }
}
