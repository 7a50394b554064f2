//! Under Sentinel, a win or a renewal counts only with a *proof* that its server is the primary. This file
//! does no I/O.
//!
//! A primary that was replaced goes on accepting writes, and the new one parks the lease for only one ttl. So
//! no deadline may count from a time after the replacement. Most Sentinels prove that by naming the server.
//! All replicas prove it by acknowledging the write, because a promoted one no longer does.

use std::time::Duration;

use super::evaluation::Evaluation;
use crate::base::Instant;
use crate::election::model::{Answer, LeaseOperation};
use crate::redis::CallError;

/// A renewal's proof may be older than the renewal by this part of the ttl, an eighth. The Sentinels' regular
/// polls then suffice.
const PROOF_AGE_PART: u32 = 8;

/// The earliest proof that will do for this answer, to a request that was sent and answered at these times.
/// `None` if the answer grants nothing.
///
/// A win needs a proof from after it. The lease may have expired on an old primary while its leader renews on
/// the new one.
pub(crate) fn needs_proof_since(
    answer: &Answer,
    ttl: Duration,
    sent_at: Instant,
    answered_at: Instant,
) -> Option<Instant> {
    match answer {
        Answer::Won { .. } => Some(answered_at),
        Answer::Renewed { .. } => Some(oldest_proof(ttl, sent_at)),
        _ => None,
    }
}

/// The earliest proof that will do for a renewal.
pub(crate) fn oldest_proof(ttl: Duration, sent_at: Instant) -> Instant {
    sent_at.saturating_sub(ttl / PROOF_AGE_PART)
}

/// Decides what becomes of an answer. `proof` is when its server was the primary, or why that is unknown.
pub(crate) fn evaluate_proof(
    operation: &LeaseOperation,
    mut answer: Answer,
    proof: &Result<Instant, CallError>,
) -> Evaluation {
    match (proof, &mut answer) {
        (Err(error), _) => return Evaluation::unproven(operation, answer, error.clone()),
        (Ok(at), Answer::Renewed { proved_at, .. }) => *proved_at = Some(*at),
        (Ok(_), _) => {}
    }
    Evaluation::done(Ok(answer))
}
