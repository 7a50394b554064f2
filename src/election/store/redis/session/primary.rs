//! Gets the proof that a lease's server is the primary, from the Sentinels or else from the replicas. `store/primary.rs` has the rule.

use super::RedisSession;
use crate::base::Instant;
use crate::base::log::{self, WarnOnce};
use crate::election::model::{Answer, LeaseOperation};
use crate::election::store::primary::{evaluate_proof, needs_proof_since};
use crate::election::store::strict::{Evaluation, ReplicaWait};
use crate::redis::{CallError, CallRoute, Deadline, ErrorClass, Outcome, SentinelProof};

impl RedisSession {
    /// Lets the wins and renewals of a batch that began at `began_at` fail, unless its server proves to be the primary.
    pub(super) fn require_primary(
        &mut self,
        batch: &[LeaseOperation],
        results: Vec<Result<Answer, CallError>>,
        began_at: Instant,
        route: &mut CallRoute,
        deadline: &Deadline,
    ) -> Vec<Result<Answer, CallError>> {
        let now = Instant::now();
        let needs = batch.iter().zip(&results).filter_map(|(operation, result)| {
            needs_proof_since(result.as_ref().ok()?, operation.ttl, began_at, now)
        });
        let Some(since) = needs.max() else { return results };

        // The rest of the time is for the replicas, and for withdrawing a win.
        let proof = match self.connection.ask_sentinels(since, &deadline.share(2)) {
            SentinelProof::NotNeeded => return results,
            SentinelProof::NamedAt(at) => Ok(at),
            SentinelProof::Missing { replicas } => {
                self.prove_by_replicas(batch, replicas, route, deadline).map(|()| now)
            }
        };

        let evaluate = |(operation, result): (&LeaseOperation, Result<Answer, CallError>)| match result {
            Ok(answer) => evaluate_proof(operation, answer, &proof),
            Err(error) => Evaluation::done(Err(error)),
        };
        let mut evaluations = Vec::from_iter(batch.iter().zip(results).map(evaluate));
        self.send_follow_ups(&mut evaluations, route, deadline);
        evaluations.into_iter().map(|evaluation| evaluation.result).collect()
    }

    /// Fails unless this many replicas acknowledge the batch. If the server refuses to say, the lease counts without a proof, because
    /// an outage of the Sentinels would otherwise cost a healthy group its leader.
    fn prove_by_replicas(
        &mut self,
        batch: &[LeaseOperation],
        replicas: u32,
        route: &mut CallRoute,
        deadline: &Deadline,
    ) -> Result<(), CallError> {
        static REPORTED: WarnOnce = WarnOnce::new();
        let ttl = batch.iter().map(|operation| operation.ttl).max().unwrap_or_default();
        let group = batch[0].group.name();
        let cause = match self.wait_again(batch, ReplicaWait::new(replicas, ttl), route, deadline) {
            Some(Ok(count)) if count >= replicas => return Ok(()),
            Some(Ok(count)) => format!("only {count} of its {replicas} replicas have acknowledged the lease"),
            Some(Err(error)) if error.is_refused_for_good() => {
                if REPORTED.is_first(group) {
                    log::warn!(
                        "group {group:?}: too few Sentinels name this server as the primary, and its replicas cannot be asked \
                         ({error}), so a failover could give two leaders; give the Redis user +wait"
                    );
                }
                return Ok(());
            }
            Some(Err(error)) => format!("its replicas could not be asked: {error}"),
            None => "the connection to it was closed".to_owned(),
        };
        let message = format!(
            "the server may no longer be the primary: too few Sentinels have named it just now, and {cause}"
        );
        Err(CallError::new(Outcome::Unknown, ErrorClass::Transient, message))
    }
}
