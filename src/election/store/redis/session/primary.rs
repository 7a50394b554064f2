//! Gets the proof that a lease's server is the primary, from the Sentinels or else from the replicas.
//! `store/primary.rs` has the rule.

use std::time::Duration;

use super::RedisSession;
use crate::base::Instant;
use crate::base::log::{self, WarnOnce};
use crate::election::model::{Answer, Group, LeaseOperation, LeaseScript};
use crate::election::store::evaluation::{Evaluation, ReplicaWait};
use crate::election::store::primary::{evaluate_proof, needs_proof_since, oldest_proof};
use crate::redis::{Acknowledgements, CallError, CallRoute, Deadline, ErrorClass, Outcome, SentinelProof};

impl RedisSession {
    /// Fails if a win could get no proof now. Such a win would keep the lease from instances that can lead, and
    /// readers would take it for a term. This sends nothing while most Sentinels answer.
    pub(crate) fn expect_proof(
        &mut self,
        group: &Group,
        ttl: Duration,
        deadline: &Deadline,
    ) -> Result<(), CallError> {
        let Some(replicas) = self.connection.replicas_for_proof() else { return Ok(()) };
        let acknowledged =
            self.connection.wait(group.lease(), ReplicaWait::new(replicas, ttl).into(), deadline);
        judge_replicas(group, replicas, acknowledged).map_err(|error| error.with_outcome(Outcome::NotSent))
    }

    /// Asks the Sentinels before a renewal if their last answers are too old, so that both round trips overlap.
    pub(super) fn prepare_proof(&self, batch: &[LeaseOperation], now: Instant, deadline: &Deadline) {
        if let Some(renewal) = batch.iter().find(|it| matches!(it.script, LeaseScript::Renew { .. })) {
            self.connection.ask_sentinels(oldest_proof(renewal.ttl, now), &deadline.at_most(Duration::ZERO));
        }
    }

    /// Lets the wins and renewals of a batch fail, unless its server proves to be the primary.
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

        // Sentinels that hang must leave time for the replicas. Distant ones may still answer after that.
        let proof = match self.connection.ask_sentinels(since, &deadline.share(2)) {
            SentinelProof::NotNeeded => return results,
            SentinelProof::NamedAt(at) => Ok(at),
            SentinelProof::Missing(listed) => {
                let is_asked = listed.may_be_fewer()
                    && self.connection.check_claim(route, batch[0].group.lease(), deadline).is_ok();
                let replicas = listed.needed(self.connection.followers().filter(|_| is_asked));
                if replicas == 0 {
                    return results;
                }
                let ttl = batch.iter().map(|operation| operation.ttl).max().unwrap_or_default();
                let acknowledged = self.wait_again(batch, ReplicaWait::new(replicas, ttl), route, deadline);
                judge_replicas(&batch[0].group, replicas, acknowledged).map(|()| now).or_else(|error| {
                    match self.connection.ask_sentinels(since, &deadline.share(2)) {
                        SentinelProof::NamedAt(at) => Ok(at),
                        _ => Err(error),
                    }
                })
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
}

/// Fails unless the `needed` replicas have acknowledged. If the server refuses to say, the lease counts without a
/// proof, because an outage of the Sentinels would otherwise cost a healthy group its leader.
fn judge_replicas(
    group: &Group,
    needed: u32,
    acknowledged: Option<Acknowledgements>,
) -> Result<(), CallError> {
    static REPORTED: WarnOnce = WarnOnce::new();
    let group = group.name();
    let cause = match acknowledged {
        Some(Ok(count)) if count >= needed => return Ok(()),
        Some(Ok(0)) => "no replica has answered".to_owned(),
        Some(Ok(count)) => format!("only {count} of its {needed} replicas have answered"),
        Some(Err(error)) if error.is_refused_for_good() => {
            if REPORTED.is_first(group) {
                log::warn!(
                    "group {group:?}: too few Sentinels name this server as the primary, and its replicas cannot be \
                     asked ({error}), so a failover could give two leaders; give the Redis user +wait"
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
