//! The Sentinels, which name a primary until a failover replaces it.

use super::super::bugs::Bug;
use super::super::chance::Chance;
use super::{World, passing};
use crate::base::Instant;
use crate::election::model::{Answer, LeaseOperation};
use crate::election::store::evaluation::Evaluation;
use crate::election::store::primary::{evaluate_proof, needs_proof_since};
use crate::redis::Outcome;

impl<C: Chance> World<'_, C> {
    /// Decides whether an answer from this server counts. In the worst case, they have named it until the
    /// very end.
    pub(super) fn ask_sentinels(
        &self,
        who: usize,
        node: usize,
        operation: &LeaseOperation,
        answer: Answer,
    ) -> Evaluation {
        let it = &self.instances[who];
        let now = it.local(self.now);
        let named_at = match self.servers.nodes[node].server.replaced_at {
            _ if node == self.servers.primary || self.plan.bug == Some(Bug::OldPrimaryTrusted) => now,
            Some(replaced_at) => it.local(replaced_at),
            None => Instant::from_nanos(0),
        };

        let sent_at = it.asked.map_or(now, |(_, at)| at);
        let is_proved =
            needs_proof_since(&answer, operation.ttl, sent_at, now).is_none_or(|since| named_at >= since);
        let counts_from = if self.plan.bug == Some(Bug::DeadlineIgnoresProof) { now } else { named_at };
        let proof = if is_proved { Ok(counts_from) } else { Err(passing(Outcome::Unknown)) };
        evaluate_proof(operation, answer, &proof)
    }
}
