//! What strict mode and the proof of a primary share: the wait for replicas, and the result of an answer that they
//! have judged. No I/O.

use std::time::Duration;

use crate::base::millis;
use crate::election::model::{Answer, FollowUpScript, LeaseOperation, ScriptReply};
use crate::redis::{CallError, Outcome, Wait};

/// A request waits for acknowledgements by replicas for at most this part of the ttl, an eighth.
const REPLICA_WAIT_PART: u32 = 8;
/// It never waits longer than this, so that a win without a quorum can be released within the same call limit.
const LONGEST_REPLICA_WAIT: Duration = Duration::from_secs(1);

/// How long a batch waits for its acknowledgements by replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaWait {
    /// How many replicas must acknowledge the batch.
    pub(crate) replicas: u32,
    /// In whole milliseconds. Never zero, because `WAIT` would take that for no limit.
    pub(crate) limit: Duration,
}

/// What a script's reply means for an operation.
#[derive(Clone, Debug)]
pub(crate) struct Evaluation {
    pub(crate) result: Result<Answer, CallError>,
    /// A second operation that this reply makes necessary. See [`after_follow_up`].
    pub(crate) follow_up: Option<LeaseOperation>,
}

impl ReplicaWait {
    /// The wait for a lease with this ttl.
    pub(crate) fn new(replicas: u32, ttl: Duration) -> Self {
        let limit = (ttl / REPLICA_WAIT_PART).min(LONGEST_REPLICA_WAIT);
        // `WAIT` takes whole milliseconds, and would wait forever with 0.
        Self { replicas, limit: Duration::from_millis(millis(limit).max(1)) }
    }
}

impl From<ReplicaWait> for Wait<'_> {
    fn from(wait: ReplicaWait) -> Self {
        Self::new(wait.replicas, wait.limit)
    }
}

impl Evaluation {
    /// A result that needs no follow-up.
    pub(crate) fn done(result: Result<Answer, CallError>) -> Self {
        Self { result, follow_up: None }
    }

    /// Evaluates an answer from a server that may not be the primary. A win or a renewal fails with `error`.
    pub(crate) fn unproven(operation: &LeaseOperation, answer: Answer, error: CallError) -> Self {
        match answer {
            // Nobody leads with this lease, so it must not keep others out. The followers are not notified,
            // because they would fare no better.
            Answer::Won { token, .. } => Self {
                result: Err(error),
                follow_up: Some(operation.followed_by(FollowUpScript::Withdraw { token })),
            },
            Answer::Renewed { .. } => Self::done(Err(error)),
            // These grant no leadership. A new answer must not join them unnoticed.
            Answer::Held(_)
            | Answer::Released
            | Answer::HandedOver
            | Answer::Vacant
            | Answer::Outdated
            | Answer::Recorded
            | Answer::Job(_) => Self::done(Ok(answer)),
        }
    }
}

/// The final result of an operation, given the `result` of its [`Evaluation`] and the `reply` to its follow-up.
///
/// The result shows which follow-up that was: an error is followed by `Withdraw`, and a parked lease by
/// `ConfirmDataSet`.
pub(crate) fn after_follow_up(
    result: Result<Answer, CallError>,
    reply: Result<ScriptReply, CallError>,
) -> Result<Answer, CallError> {
    match (result, reply) {
        // The lease stays parked until its data set can be confirmed. The user must know why nobody leads.
        (Ok(Answer::Held(_)), Err(error)) => Err(error.with_outcome(Outcome::Refused)),
        // After a win or a renewal, the next renewal repeats a follow-up that has failed.
        (Ok(answer), _) => Ok(answer),
        // The win was withdrawn, or its lease was gone already. So the outcome is no longer unknown:
        // this instance holds nothing.
        (Err(error), Ok(_)) => Err(error.with_outcome(Outcome::Refused)),
        // Withdrawing has failed, so this instance may still hold the lease.
        (Err(error), Err(_)) => Err(error),
    }
}
