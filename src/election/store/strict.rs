//! Strict mode: a quorum of replicas on top of the usual scripts, which prevents two leaders even on two
//! primaries.
//!
//! **Quorum.** A win or a renewal counts only if half of the replicas, rounded up, acknowledge it. With the primary
//! they are more than half of all servers, so no other primary can have as many.
//!
//! If one more replica is attached than configured, the term key records their number, and the quorum is half of that.
//! The record is replicated, so it holds on both sides of a later partition, where each primary sees fewer. As in Raft,
//! the count shrinks by one server at a time, and only with a quorum of the count before. `WAIT` does not say which
//! replicas have answered, and a removed replica looks like one that is cut off. So one that is missing for the longest
//! ttl counts as removed. The guide's page on strict mode says what that assumes.
//!
//! **Data sets.** Redis gives its data set a new id, the `master_replid`, when it restarts or is promoted. An
//! earlier primary may have a quorum until one has acknowledged a write in the new data set. So no attempt
//! wins in a data set that is not recorded.
//! Whoever first gets a quorum there *confirms* it, which records its id and parks the lease for the longest
//! ttl from then on.
//!
//! An old primary that was never demoted keeps its id, and can get its replicas back after they have acknowledged a lease
//! elsewhere. They then need a full sync, unless they were restored from a snapshot, so the number of full syncs is part of
//! the id. A replica can also return while a win waits for it, so that number is read again after the wait.
//!
//! This file does no I/O. It decides what a reply means, and `redis/session/strict.rs` waits for the replicas.

use super::evaluation::{Evaluation, ReplicaWait, after_follow_up};
use crate::election::model::{
    Answer, FollowUpScript, Group, LeaseOperation, LeaseScript, ScriptReply, Strictness,
};
use crate::redis::{CallError, ErrorClass, Outcome};

impl ReplicaWait {
    /// Raises this wait to half of the replicas that the reply counts, since more may be attached than are configured.
    pub(crate) fn raised_by(self, reply: &ScriptReply) -> Self {
        let quorum = reply.counted.map_or(0, |counted| counted.replicas.div_ceil(2));
        Self { replicas: self.replicas.max(quorum), ..self }
    }

    /// The wait after this batch: for its largest quorum, within its shortest limit. `None` if it needs no replica.
    pub(crate) fn for_batch(batch: &[LeaseOperation]) -> Option<Self> {
        let waits = batch.iter().filter_map(Self::for_operation);
        waits.reduce(|one, two| Self {
            replicas: one.replicas.max(two.replicas),
            limit: one.limit.min(two.limit),
        })
    }

    /// The wait that one operation needs. `None` unless it is strict, can grant leadership, and replicas are
    /// configured.
    fn for_operation(operation: &LeaseOperation) -> Option<Self> {
        let replicas = operation.strict?.quorum();
        let can_grant = matches!(
            operation.script,
            LeaseScript::Acquire { .. } | LeaseScript::Renew { .. } | LeaseScript::Restore { .. }
        );
        (replicas > 0 && can_grant).then(|| Self::new(replicas, operation.ttl))
    }
}

/// Executes an operation and any follow-up on a store in this process, so without waiting for replicas.
///
/// `call` runs one operation on that store. `acknowledged` is how many replicas count as having acknowledged it.
pub(crate) fn execute(
    operation: &LeaseOperation,
    acknowledged: u32,
    mut call: impl FnMut(&LeaseOperation) -> Result<ScriptReply, CallError>,
) -> Result<Answer, CallError> {
    let Evaluation { result, follow_up } = evaluate(operation, call(operation), &Ok(acknowledged));
    match follow_up {
        Some(follow_up) => after_follow_up(result, call(&follow_up)),
        None => result,
    }
}

/// Decides an operation's result and follow-up from its reply. It leaves the reply to one that is not strict
/// as it is.
///
/// `acknowledged` is how many replicas have acknowledged the request, or why `WAIT` has failed.
pub(crate) fn evaluate(
    operation: &LeaseOperation,
    reply: Result<ScriptReply, CallError>,
    acknowledged: &Result<u32, CallError>,
) -> Evaluation {
    let (strict, reply) = match (operation.strict, reply) {
        (Some(strict), Ok(reply)) => (strict, reply),
        (_, reply) => return Evaluation::done(reply.map(|reply| reply.answer)),
    };
    match too_few_replicas(operation, strict.with_counted(reply.counted), acknowledged) {
        None => Evaluation::with_quorum(operation, reply),
        // The error tells the user why nobody leads in a new data set. This instance has certainly won nothing.
        Some(error) if matches!(reply.answer, Answer::Held(_)) && reply.data_set.is_some() => {
            Evaluation::done(Err(error.with_outcome(Outcome::Refused)))
        }
        Some(error) => Evaluation::unproven(operation, reply.answer, error),
    }
}

impl Evaluation {
    /// Evaluates an operation that enough replicas have acknowledged. Its answer stands, but may need a follow-up.
    fn with_quorum(operation: &LeaseOperation, reply: ScriptReply) -> Self {
        let ScriptReply { answer, data_set, counted, .. } = reply;
        let new_data_set = data_set.filter(|_| !matches!(answer, Answer::Won { .. }));
        // A reply has `missing_since` once a replica has been missing for the longest ttl, and so counts as
        // removed.
        let missing_since = counted.and_then(|counted| counted.missing_since);
        let follow_up = match (new_data_set, missing_since) {
            (Some(data_set), _) => Some(FollowUpScript::ConfirmDataSet { data_set }),
            // Only an attempt that wins has certainly written something for the replicas to acknowledge.
            (None, Some(missing_since)) if !matches!(answer, Answer::Held(_)) => {
                Some(FollowUpScript::ForgetReplica { missing_since })
            }
            (None, _) => None,
        };
        Self { result: Ok(answer), follow_up: follow_up.map(|follow_up| operation.followed_by(follow_up)) }
    }
}

/// What to do if a group has lost the quorum of the replicas that it has counted.
pub(crate) fn recount_advice(group: &Group) -> String {
    let term = if group.has_custom_key() { format!("{:?}", group.term()) } else { group.term().to_owned() };
    format!(
        "restore the missing replicas; only if they are shut down for good, and so cannot have a leader of their own, \
         run HDEL {term} counted on the primary"
    )
}

/// The error if too few replicas have acknowledged an operation, or `None` if it has its quorum.
///
/// `effective` includes any extra replicas that the group has counted, while `operation.strict` has only the configured
/// ones.
fn too_few_replicas(
    operation: &LeaseOperation,
    effective: Strictness,
    acknowledged: &Result<u32, CallError>,
) -> Option<CallError> {
    let quorum = effective.quorum();
    let (class, cause) = match acknowledged {
        Ok(count) if *count >= quorum => return None,
        Ok(count) => (ErrorClass::Transient, format!("only {count} did in time")),
        Err(error) if quorum > 0 => (error.class(), error.to_string()),
        // This operation needs no replica, so the failure of its batch's `WAIT` does not matter.
        Err(_) => return None,
    };
    let replicas = effective.replicas;
    let lease = operation.group.lease();
    let mut message = format!(
        "strict mode needs {quorum} of the {replicas} replicas to acknowledge the lease {lease}: {cause}"
    );

    // The configured quorum was reached, so only the extra replicas that the group has counted are in the way.
    if let (Some(configured), Ok(count)) = (operation.strict, acknowledged)
        && *count >= configured.quorum()
    {
        message = format!("{message}; {}", recount_advice(&operation.group));
    }
    Some(CallError::new(Outcome::Unknown, class, message))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::election::model::{Action, DataSetId, HeldLease, InstanceId, Rank};

    const MS: Duration = Duration::from_millis(1);
    const ACQUIRE: Action = Action::Acquire {
        attempt: 1,
        floor: 0,
        wait: Duration::ZERO,
        rank: Rank::DEFAULT,
        after_outage: false,
        seen_ttl: Duration::ZERO,
        late_after: None,
    };
    const RENEW: Action = Action::Renew { token: 7 };

    fn operation(action: Action, replicas: impl Into<Option<u32>>, ttl: Duration) -> LeaseOperation {
        let strict = replicas.into().map(|replicas| Strictness { replicas, longest: 9_000 * MS });
        let group = Group::new("example").expect("a good name");
        LeaseOperation {
            group,
            id: InstanceId::from("me"),
            ttl,
            strict,
            script: action.into(),
            progress: Default::default(),
        }
    }

    #[test]
    fn a_batch_waits_for_the_largest_quorum_and_for_an_eighth_of_the_shortest_ttl() {
        let wait =
            |batch: &[LeaseOperation]| ReplicaWait::for_batch(batch).map(|wait| (wait.replicas, wait.limit));
        let acquire = |replicas: u32, millis: u32| operation(ACQUIRE, replicas, MS * millis);
        assert_eq!(wait(&[acquire(2, 5_000)]), Some((1, 625 * MS)));
        assert_eq!(wait(&[acquire(2, 60_000)]), Some((1, 1_000 * MS)), "never longer than a second");
        assert_eq!(wait(&[acquire(1, 100)]), Some((1, 12 * MS)), "whole milliseconds");
        assert_eq!(wait(&[acquire(1, 1)]), Some((1, MS)), "WAIT n 0 has no limit");
        assert_eq!(wait(&[acquire(1, 5_000), acquire(5, 1_000), acquire(0, 100)]), Some((3, 125 * MS)));
        let others =
            [Action::Look, Action::Release { token: 7 }].map(|action| operation(action, 2, 5_000 * MS));
        assert_eq!(wait(&others), None);
        assert_eq!(wait(&[acquire(0, 5_000), operation(ACQUIRE, None, 5_000 * MS)]), None);
    }

    /// A reply that names this data set, or none if the name is empty.
    fn reply(answer: Answer, data_set: &str) -> Result<ScriptReply, CallError> {
        let data_set = Some(data_set).filter(|name| !name.is_empty()).map(DataSetId::from);
        Ok(ScriptReply { data_set, ..ScriptReply::from(answer) })
    }

    fn error() -> CallError {
        CallError::new(Outcome::Unknown, ErrorClass::Permanent, "the server refused WAIT")
    }

    #[test]
    fn a_win_or_a_renewal_without_a_quorum_fails_and_the_win_is_released() {
        let won = || Answer::Won { token: 7, ahead: Duration::ZERO };
        let renewed = || Answer::Renewed { left: MS, resign: false, proved_at: None, parked_at: None };
        for (action, answer, replicas, acknowledged, succeeds) in [
            (ACQUIRE, won(), 3, Ok(2), true),
            (ACQUIRE, won(), 3, Ok(1), false),
            (ACQUIRE, won(), 2, Ok(1), true),
            (ACQUIRE, won(), 1, Ok(0), false),
            (ACQUIRE, won(), 0, Ok(0), true),
            (ACQUIRE, won(), 1, Err(error()), false),
            (RENEW, renewed(), 3, Ok(1), false),
            (RENEW, renewed(), 1, Ok(1), true),
            (RENEW, renewed(), 1, Err(error()), false),
        ] {
            let operation = operation(action, replicas, 5_000 * MS);
            let reply = reply(answer.clone(), "here");
            let evaluation = evaluate(&operation, reply, &acknowledged);
            let is_released =
                evaluation.follow_up == Some(operation.followed_by(FollowUpScript::Withdraw { token: 7 }));
            assert_eq!(is_released, !succeeds && action == ACQUIRE, "{action:?} {acknowledged:?}");
            match evaluation.result {
                Ok(result) => assert!(succeeds && result == answer, "{action:?} {acknowledged:?}"),
                Err(failed) => {
                    assert!(!succeeds, "{action:?} {acknowledged:?}");
                    let class = acknowledged.err().map_or(ErrorClass::Transient, |error| error.class());
                    assert_eq!((failed.outcome(), failed.class()), (Outcome::Unknown, class));
                }
            }
        }
    }

    #[test]
    fn a_new_data_set_is_confirmed_once_enough_replicas_have_acknowledged_it() {
        let parked = Answer::Held(HeldLease::lost(5 * MS));
        let renewed = Answer::Renewed { left: MS, resign: false, proved_at: None, parked_at: None };
        for (action, answer) in [(ACQUIRE, &parked), (RENEW, &renewed)] {
            let operation = operation(action, 2, 5_000 * MS);
            let confirm = operation.followed_by(FollowUpScript::ConfirmDataSet { data_set: "here".into() });
            for (data_set, acknowledged, follow_up) in [
                ("here", Ok(1), Some(confirm)),
                ("here", Ok(0), None),
                ("here", Err(error()), None),
                // The data set is recorded already.
                ("", Ok(1), None),
            ] {
                let evaluation = evaluate(&operation, reply(answer.clone(), data_set), &acknowledged);
                assert_eq!(evaluation.follow_up, follow_up, "{data_set} {acknowledged:?}");
                assert_eq!(evaluation.result.ok().as_ref(), matches!(acknowledged, Ok(1)).then_some(answer));
            }
        }
        let failed = after_follow_up(Ok(parked), Err(error())).expect_err("it is not confirmed");
        assert_eq!(failed.outcome(), Outcome::Refused);
    }

    #[test]
    fn a_failure_to_forget_a_replica_costs_no_term() {
        for answer in [
            Answer::Won { token: 7, ahead: MS },
            Answer::Renewed { left: MS, resign: false, proved_at: None, parked_at: None },
        ] {
            assert_eq!(after_follow_up(Ok(answer.clone()), Err(error())).expect("it had its quorum"), answer);
        }
    }

    #[test]
    fn after_a_win_was_released_the_outcome_is_known() {
        let outcome = |reply| after_follow_up(Err(error()), reply).expect_err("it has no quorum").outcome();
        assert_eq!(outcome(Ok(Answer::Released.into())), Outcome::Refused);
        assert_eq!(outcome(Ok(Answer::Vacant.into())), Outcome::Refused);
        assert_eq!(outcome(Err(error())), Outcome::Unknown);
    }
}
