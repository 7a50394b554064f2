//! An election's requests to the store. At most one is in flight.

use std::time::Duration;

use crate::base::Instant;
use crate::election::model::{Action, Answer};
use crate::redis::{CallError, ErrorClass};

/// The request in flight, and what the answers to earlier ones have shown.
#[derive(Debug, Default)]
pub(super) struct Requests {
    in_flight: Option<RequestInFlight>,
    /// The number of the latest request, which its answer repeats.
    pub(super) last_op: u64,
    /// The number of the latest acquire.
    last_attempt: u64,
    /// The highest token that any answer or fence had. Each acquire asks for a higher one, so tokens grow even if the store
    /// loses its data.
    pub(super) highest_token: u64,
    /// The ttl of the last holder that had recorded one.
    pub(super) seen_ttl: Duration,
    /// Tells which release notifications are outdated. 0 before the first win.
    pub(super) last_won_token: u64,
    /// The token of the last win, until the store has had an offer and has shown a later term.
    pub(super) latest_term: Option<u64>,
    needs_intervention: bool,
}

#[derive(Debug)]
pub(super) struct RequestInFlight {
    pub(super) action: Action,
    /// When the machine asked for it. That is before anything was sent, so a term's deadline can count from it.
    pub(super) sent_at: Instant,
}

impl Requests {
    pub(super) fn new(last_attempt: u64) -> Self {
        Self { last_attempt, ..Self::default() }
    }

    /// Notes a new request, and returns the number that its answer will have.
    pub(super) fn begin(&mut self, action: Action, now: Instant) -> u64 {
        self.in_flight = Some(RequestInFlight { action, sent_at: now });
        self.last_op += 1;
        self.last_op
    }

    /// Completes request number `op` and returns it, or returns `None` if that request is not in flight.
    ///
    /// Also records what the result shows: the token of a held lease, and whether a person has to fix something. The
    /// token of a win is recorded by `note_win`.
    pub(super) fn finish(&mut self, op: u64, result: &Result<Answer, CallError>) -> Option<RequestInFlight> {
        if op != self.last_op {
            return None;
        }
        let request = self.in_flight.take()?;

        if let Ok(Answer::Held(lease)) = result {
            self.highest_token = self.highest_token.max(lease.token.unwrap_or(0));
            self.seen_ttl = lease.ttl.unwrap_or(self.seen_ttl);
        }
        self.needs_intervention = match result {
            // A lease without an expiry stays until somebody deletes it.
            Ok(Answer::Held(lease)) => lease.remaining.is_none(),
            Ok(_) => false,
            Err(error) => error.class() == ErrorClass::Permanent,
        };
        Some(request)
    }

    /// Ends the offers if this request has carried one, and has found a later term. That can have the same token if the
    /// server's clock is behind. A smaller one is usually that of a job which has taken its lease back.
    pub(super) fn note_other_holder(&mut self, action: Action, token: Option<u64>) {
        let has_offered = matches!(action, Action::Acquire { .. } | Action::Look | Action::Release { .. });
        if has_offered && token >= self.latest_term {
            self.latest_term = None;
        }
    }

    /// Stops waiting for the request in flight.
    pub(super) fn abandon(&mut self) {
        self.in_flight = None;
    }

    /// Takes the next number for an acquire. The store refuses a delayed acquire once it has seen a higher number, since
    /// nobody would learn of that win.
    pub(super) fn next_attempt(&mut self) -> u64 {
        self.last_attempt += 1;
        self.last_attempt
    }

    pub(super) fn note_win(&mut self, token: u64) {
        self.highest_token = self.highest_token.max(token);
        self.last_won_token = token;
        self.latest_term = Some(token);
    }

    /// Keeps the release of the present leader from looking outdated, although this instance has won a larger token.
    pub(super) fn expect_release_of(&mut self, token: u64) {
        self.last_won_token = self.last_won_token.min(token.saturating_sub(1));
    }

    /// Whether this instance has won the term with this token, or a later one.
    pub(super) fn has_won_since(&self, token: u64) -> bool {
        token <= self.last_won_token
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_none()
    }

    pub(super) fn is_acquiring(&self) -> bool {
        matches!(self.in_flight, Some(RequestInFlight { action: Action::Acquire { .. }, .. }))
    }

    /// Returns `due_at`, or never while a request is in flight: its answer will wake the machine anyway.
    pub(super) fn if_idle(&self, due_at: Instant) -> Instant {
        if self.is_idle() { due_at } else { Instant::NEVER }
    }

    /// Whether the last answer stays the same until a person acts, so that asking again soon is pointless.
    pub(super) fn needs_intervention(&self) -> bool {
        self.needs_intervention
    }
}
