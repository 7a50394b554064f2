//! Strict mode: the rules that prevent two leaders on servers that can lose acknowledged writes.
//!
//! Redis can lose its last writes in a failover, and without persistence it loses all writes in a restart. If a lease
//! is lost that way, another instance could win it while the first still leads. Strict mode has two rules against that.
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
//! **Parked leases.** Redis gives its data set a new id, the `master_replid`, when it restarts or is promoted, and the
//! term key records the id with which the group's last lease was acknowledged. An instance that finds another id does
//! not win the lease but *parks* it: its value is `hold/` and the instance's id, and nobody leads. Once enough replicas
//! have acknowledged the parked lease, the instance records the new id, and parks the lease again from now on. It stays
//! parked for the longest ttl of the group. After that the deadline of every earlier leader has passed, and any
//! instance can win.
//!
//! An old primary that was never demoted keeps its id, and can get its replicas back after they have acknowledged a lease
//! elsewhere. They then need a full sync, unless they were restored from a snapshot, so the number of full syncs is part of
//! the id. A replica can also return while a win waits for it, so that number is read again after the wait.
//!
//! A lease that vanishes before its expiry is parked, too, for the rest of its time.
//!
//! This file does no I/O. It decides what a reply means, and `redis/session/strict.rs` waits for the replicas.

use std::collections::HashMap;
use std::time::Duration;

use crate::base::{Instant, millis};
use crate::election::model::{
    Answer, DataSetId, FollowUpScript, Group, JobScript, LeaseOperation, LeaseScript, ScriptReply, Strictness,
};
use crate::redis::{CallError, ErrorClass, Outcome};

/// A request waits for acknowledgements by replicas for at most this part of the ttl, an eighth.
const REPLICA_WAIT_PART: u32 = 8;
/// It never waits longer than this, so that a win without a quorum can be released within the same call limit.
const LONGEST_REPLICA_WAIT: Duration = Duration::from_secs(1);

/// How strict mode treats an operation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StrictRule {
    /// It can grant leadership, so it waits for replicas.
    NeedsQuorum,
    /// It does not interrupt a term's sequence of renewals, unless it fails.
    OnlyReads,
    InterruptsRenewals,
}

impl StrictRule {
    fn of(script: &LeaseScript) -> Self {
        match script {
            LeaseScript::Acquire { .. } | LeaseScript::Renew { .. } => Self::NeedsQuorum,
            LeaseScript::Look | LeaseScript::Job(JobScript::CountStandbys) => Self::OnlyReads,
            LeaseScript::Release { .. }
            | LeaseScript::Restore { .. }
            | LeaseScript::Resign { .. }
            | LeaseScript::RaiseFloor { .. }
            | LeaseScript::Job(_)
            | LeaseScript::FollowUp(_) => Self::InterruptsRenewals,
        }
    }
}

/// How long a batch waits for its acknowledgements by replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaWait {
    /// How many replicas must acknowledge the batch.
    pub(crate) replicas: u32,
    /// In whole milliseconds. Never zero, because `WAIT` would take that for no limit.
    pub(crate) limit: Duration,
}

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

    /// The wait that one operation needs. `None` unless it is a strict acquire or renewal, and replicas are configured.
    fn for_operation(operation: &LeaseOperation) -> Option<Self> {
        let replicas = operation.strict?.quorum();
        if replicas == 0 || StrictRule::of(&operation.script) != StrictRule::NeedsQuorum {
            return None;
        }
        let limit = (operation.ttl / REPLICA_WAIT_PART).min(LONGEST_REPLICA_WAIT);
        // `WAIT` takes whole milliseconds, and would wait forever with 0.
        Some(Self { replicas, limit: Duration::from_millis(millis(limit).max(1)) })
    }
}

/// What one session remembers for strict mode. It leaves operations that are not strict, and their replies, as they are.
#[derive(Debug, Default)]
pub(crate) struct StrictState {
    /// By lease key.
    renewals: HashMap<String, AcknowledgedRenewals>,
}

/// The successive renewals of one term that replicas have acknowledged.
#[derive(Debug)]
struct AcknowledgedRenewals {
    token: u64,
    data_set: DataSetId,
    /// When the first of them was acknowledged.
    since: Instant,
}

/// What a script's reply means for an operation.
#[derive(Clone, Debug)]
pub(crate) struct Evaluation {
    pub(crate) result: Result<Answer, CallError>,
    /// A second operation that this reply makes necessary. See [`after_follow_up`].
    pub(crate) follow_up: Option<LeaseOperation>,
}

impl StrictState {
    /// The operation to send. A renewal may get a data set to record, which spares the next leader parking the lease.
    pub(crate) fn prepare(&self, operation: &LeaseOperation, now: Instant) -> LeaseOperation {
        let mut prepared = operation.clone();
        if let LeaseScript::Renew { token, data_set } = &mut prepared.script {
            *data_set = self.data_set_to_record(operation, *token, now);
        }
        prepared
    }

    /// For a renewal: the data set in which its term's renewals have been acknowledged for the longest ttl, if any.
    ///
    /// Recording a data set sooner would be unsafe, because another instance could still hold a lease from an earlier one.
    fn data_set_to_record(&self, operation: &LeaseOperation, token: u64, now: Instant) -> Option<DataSetId> {
        let longest_ttl = operation.strict?.longest;
        let renewals = self.renewals.get(operation.group.lease())?;
        (token == renewals.token && now >= renewals.since + longest_ttl).then(|| renewals.data_set.clone())
    }

    /// Executes an operation and any follow-up on a store in this process, so without waiting for replicas.
    ///
    /// `call` runs one operation on that store. `acknowledged` is how many replicas count as having acknowledged it.
    pub(crate) fn execute(
        &mut self,
        operation: &LeaseOperation,
        acknowledged: u32,
        now: Instant,
        mut call: impl FnMut(&LeaseOperation) -> Result<ScriptReply, CallError>,
    ) -> Result<Answer, CallError> {
        let reply = call(&self.prepare(operation, now));
        let Evaluation { result, follow_up } = self.evaluate(operation, reply, &Ok(acknowledged), now);
        match follow_up {
            Some(follow_up) => after_follow_up(result, call(&follow_up)),
            None => result,
        }
    }

    /// Decides an operation's result and follow-up from its reply, and tracks the renewals for
    /// [`prepare`](Self::prepare).
    ///
    /// `acknowledged` is how many replicas have acknowledged the request, or why `WAIT` has failed.
    pub(crate) fn evaluate(
        &mut self,
        operation: &LeaseOperation,
        reply: Result<ScriptReply, CallError>,
        acknowledged: &Result<u32, CallError>,
        now: Instant,
    ) -> Evaluation {
        let Some(strict) = operation.strict else { return Evaluation::unchanged(reply) };
        if StrictRule::of(&operation.script) == StrictRule::OnlyReads && reply.is_ok() {
            return Evaluation::unchanged(reply);
        }

        // Only an unbroken sequence of acknowledged renewals lets `prepare` add a data set. Removing it first makes
        // every other outcome below break the sequence: only `note_renewal` puts it back.
        let earlier_renewals = self.renewals.remove(operation.group.lease());
        let reply = match reply {
            Ok(reply) => reply,
            Err(error) => return Evaluation::done(Err(error)),
        };

        if let Some(error) = too_few_replicas(operation, strict.with_counted(reply.counted), acknowledged) {
            return Evaluation::without_quorum(operation, reply, error);
        }

        if matches!(reply.answer, Answer::Renewed { .. })
            && let Some(data_set) = &reply.data_set
        {
            self.note_renewal(operation, data_set, earlier_renewals, now);
        }
        Evaluation::with_quorum(operation, reply)
    }

    /// Remembers since when this term's renewals have been acknowledged in this data set. Another term or data set
    /// restarts that time.
    ///
    /// After the longest ttl, all leases from earlier data sets have expired. [`prepare`](Self::prepare) then lets a
    /// renewal record this data set, so that the next leader need not park the lease.
    fn note_renewal(
        &mut self,
        operation: &LeaseOperation,
        data_set: &DataSetId,
        earlier: Option<AcknowledgedRenewals>,
        now: Instant,
    ) {
        let LeaseScript::Renew { token, .. } = operation.script else { return };
        let renewals = match earlier {
            Some(earlier) if earlier.token == token && earlier.data_set == *data_set => earlier,
            _ => AcknowledgedRenewals { token, data_set: data_set.clone(), since: now },
        };
        self.renewals.insert(operation.group.lease().to_owned(), renewals);
    }
}

impl Evaluation {
    /// A result that needs no follow-up.
    fn done(result: Result<Answer, CallError>) -> Self {
        Self { result, follow_up: None }
    }

    /// A reply to which no rule of strict mode applies.
    fn unchanged(reply: Result<ScriptReply, CallError>) -> Self {
        Self::done(reply.map(|reply| reply.answer))
    }

    /// Evaluates an operation that enough replicas have acknowledged. Its answer stands, but may need a follow-up.
    fn with_quorum(operation: &LeaseOperation, reply: ScriptReply) -> Self {
        let ScriptReply { answer, data_set, counted } = reply;
        let follow_up = match answer {
            // A reply has `missing_since` once a replica has been missing for the longest ttl, and so counts as
            // removed.
            Answer::Won { .. } | Answer::Renewed { .. } => counted
                .and_then(|counted| counted.missing_since)
                .map(|missing_since| operation.followed_by(FollowUpScript::ForgetReplica { missing_since })),
            // `Held` comes with a data set only if this attempt has parked the lease in a new one. The replicas now
            // have the parked lease, so that data set can be recorded.
            Answer::Held(_) => {
                data_set.map(|data_set| operation.followed_by(FollowUpScript::ConfirmParked { data_set }))
            }
            _ => None,
        };
        Self { result: Ok(answer), follow_up }
    }

    /// Evaluates an operation that too few replicas have acknowledged. It fails with `error` if it has won or renewed
    /// the lease, or parked it in a new data set.
    fn without_quorum(operation: &LeaseOperation, reply: ScriptReply, error: CallError) -> Self {
        match reply.answer {
            // Nobody leads with this lease, so it must not keep others out. The followers are not notified,
            // because they would not get more acknowledgements.
            Answer::Won { token, .. } => Self {
                result: Err(error),
                follow_up: Some(operation.followed_by(FollowUpScript::Withdraw { token })),
            },
            Answer::Renewed { .. } => Self::done(Err(error)),
            // This attempt has parked the lease in a new data set, and cannot confirm it without a quorum. The error
            // tells the user why nobody leads. It is `Refused`, because this instance has certainly won nothing.
            Answer::Held(_) if reply.data_set.is_some() => {
                Self::done(Err(error.with_outcome(Outcome::Refused)))
            }
            // These grant no leadership, so they need no quorum. A new answer must not join them unnoticed.
            Answer::Held(_)
            | Answer::Released
            | Answer::HandedOver
            | Answer::Vacant
            | Answer::Outdated
            | Answer::Recorded
            | Answer::Job(_) => Self::done(Ok(reply.answer)),
        }
    }
}

/// The final result of an operation, given the `result` of its [`Evaluation`] and the `reply` to its follow-up.
///
/// The result shows which follow-up that was: a held lease is followed by `ConfirmParked`, a win or a renewal by
/// `ForgetReplica`, and an error by `Withdraw`.
pub(crate) fn after_follow_up(
    result: Result<Answer, CallError>,
    reply: Result<ScriptReply, CallError>,
) -> Result<Answer, CallError> {
    match (result, reply) {
        // Confirming has extended the parked lease, so the later answer has the right expiry.
        (Ok(Answer::Held(_)), Ok(ScriptReply { answer: answer @ Answer::Held(_), .. })) => Ok(answer),
        // The lease stays parked until it can be confirmed. The user must know why nobody leads.
        (Ok(Answer::Held(_)), Err(error)) => Err(error.with_outcome(Outcome::Refused)),
        // If forgetting a replica has failed, the next renewal tries again.
        (Ok(answer), _) => Ok(answer),
        // A win without a quorum was withdrawn, or its lease was gone already. So the outcome is no longer unknown:
        // this instance holds nothing.
        (Err(error), Ok(_)) => Err(error.with_outcome(Outcome::Refused)),
        // Withdrawing has failed, so this instance may still hold the lease.
        (Err(error), Err(_)) => Err(error),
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
    use super::*;
    use crate::election::model::{Action, HeldLease, InstanceId, Rank};

    const MS: Duration = Duration::from_millis(1);
    const START: Instant = Instant::from_millis(1_000);
    const ACQUIRE: Action = Action::Acquire {
        attempt: 1,
        floor: 0,
        wait: Duration::ZERO,
        rank: Rank::DEFAULT,
        after_outage: false,
    };
    const RENEW: Action = Action::Renew { token: 7 };

    fn operation(action: Action, replicas: impl Into<Option<u32>>, ttl: Duration) -> LeaseOperation {
        let strict = replicas.into().map(|replicas| Strictness { replicas, longest: 9_000 * MS });
        let group = Group::new("example").expect("a good name");
        LeaseOperation { group, id: InstanceId::from("me"), ttl, strict, script: action.into() }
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
        Ok(ScriptReply { answer, data_set, counted: None })
    }

    fn error() -> CallError {
        CallError::new(Outcome::Unknown, ErrorClass::Permanent, "the server refused WAIT")
    }

    #[test]
    fn a_win_or_a_renewal_without_a_quorum_fails_and_the_win_is_released() {
        let won = || Answer::Won { token: 7, ahead: Duration::ZERO };
        let renewed = || Answer::Renewed { left: MS, resign: false };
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
            let evaluation = StrictState::default().evaluate(&operation, reply, &acknowledged, START);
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
    fn a_renewal_names_the_data_set_once_that_has_acknowledged_the_term_for_the_longest_ttl() {
        let mut state = StrictState::default();
        let renew = |token| operation(Action::Renew { token }, 2, 5_000 * MS);
        let renewed = |data_set| reply(Answer::Renewed { left: MS, resign: false }, data_set);
        let at = |millis| START + MS * millis;
        let named = |state: &StrictState, token, millis| match state.prepare(&renew(token), at(millis)).script
        {
            LeaseScript::Renew { data_set, .. } => data_set,
            other => panic!("{other:?} is no renewal"),
        };
        assert_eq!(named(&state, 7, 0), None);
        state.evaluate(&renew(7), renewed("here"), &Ok(0), at(0));
        assert_eq!(named(&state, 7, 20_000), None, "no replica acknowledged it");
        state.evaluate(&renew(7), renewed("here"), &Ok(1), at(10_000));
        assert_eq!(named(&state, 7, 18_999), None, "a lease in an earlier data set may last");
        state.evaluate(&renew(7), renewed("here"), &Ok(1), at(15_000));
        assert_eq!(named(&state, 7, 19_000), Some("here".into()));
        assert_eq!(named(&state, 8, 19_000), None, "another term");
        state.evaluate(&operation(Action::Look, 2, MS), Ok(Answer::Vacant.into()), &Ok(0), at(19_000));
        assert_eq!(named(&state, 7, 19_000), Some("here".into()), "a look changes nothing");
        state.evaluate(&renew(7), renewed("there"), &Ok(1), at(20_000));
        assert_eq!(named(&state, 7, 28_999), None, "another data set");
        assert_eq!(named(&state, 7, 29_000), Some("there".into()));
        state.evaluate(&renew(7), Err(error()), &Ok(1), at(29_000));
        assert_eq!(named(&state, 7, 60_000), None, "the last renewal failed");
    }

    #[test]
    fn a_parked_lease_is_confirmed_once_enough_replicas_have_acknowledged_it() {
        let parked = |remaining| {
            let holder = InstanceId::from("hold/me");
            Answer::Held(HeldLease { holder, token: None, remaining: Some(remaining), strict: None })
        };
        let confirm = operation(ACQUIRE, 2, 5_000 * MS)
            .followed_by(FollowUpScript::ConfirmParked { data_set: "here".into() });
        for (data_set, acknowledged, follow_up) in [
            ("here", Ok(1), Some(confirm)),
            ("here", Ok(0), None),
            ("here", Err(error()), None),
            // The data set is recorded already.
            ("", Ok(1), None),
        ] {
            let operation = operation(ACQUIRE, 2, 5_000 * MS);
            let reply = reply(parked(5 * MS), data_set);
            let evaluation = StrictState::default().evaluate(&operation, reply, &acknowledged, START);
            assert_eq!(evaluation.follow_up, follow_up, "{data_set} {acknowledged:?}");
            match evaluation.result {
                Ok(answer) => assert_eq!(answer, parked(5 * MS), "{data_set} {acknowledged:?}"),
                Err(error) => {
                    assert!(follow_up.is_none() && data_set == "here", "{acknowledged:?}: {error}");
                }
            }
        }
        let parked_again = after_follow_up(Ok(parked(5 * MS)), Ok(parked(9_000 * MS).into()));
        assert_eq!(parked_again.expect("it is parked"), parked(9_000 * MS));
        let expired = after_follow_up(Ok(parked(5 * MS)), Ok(Answer::Vacant.into()));
        assert_eq!(expired.expect("it was parked"), parked(5 * MS));
        let failed = after_follow_up(Ok(parked(5 * MS)), Err(error())).expect_err("it is not confirmed");
        assert_eq!(failed.outcome(), Outcome::Refused);
    }

    #[test]
    fn a_failure_to_forget_a_replica_costs_no_term() {
        for answer in [Answer::Won { token: 7, ahead: MS }, Answer::Renewed { left: MS, resign: false }] {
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
