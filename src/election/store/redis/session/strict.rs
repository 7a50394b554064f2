//! Strict mode wraps a session's exchange: it waits for replicas, and sends the follow-ups. `store/strict.rs` has the rules.
//!
//! A *follow-up* is a second operation that a reply makes necessary. A *data set* is the server's data between two
//! restarts, failovers or full syncs. In a new data set the lease is *parked*: nobody can win it until any lost lease
//! has expired. The *quorum* is the number of replicas that must acknowledge a write, and `WAIT` counts them.

use redis::{Value, cmd};

use super::{RedisSession, Replies, is_win};
use crate::base::{Instant, log};
use crate::election::model::{Answer, DataSetId, FollowUpScript, LeaseOperation, LeaseScript, ScriptReply};
use crate::election::store::evaluation::{Evaluation, ReplicaWait};
use crate::election::store::strict::evaluate;
use crate::redis::{Acknowledgements, CallError, CallRoute, Deadline, ErrorClass, Outcome};

/// What a session remembers for strict mode between calls.
#[derive(Debug, Default)]
pub(super) struct StrictMode {
    /// The data set in which this session last parked a lease, and when.
    last_parked: Option<(DataSetId, Instant)>,
}

impl RedisSession {
    /// Executes a batch that has at least one strict operation. A strict win or renewal fails unless enough replicas
    /// acknowledge it.
    pub(super) fn exchange_with_quorum(
        &mut self,
        batch: &[LeaseOperation],
        deadline: &Deadline,
    ) -> (Vec<Result<Answer, CallError>>, CallRoute) {
        // The wait that the configured replicas require. `None` if no operation needs a replica, and no `WAIT` is sent.
        let configured = ReplicaWait::for_batch(batch);
        let (replies, wait_reply, mut route) = self.exchange(batch, configured.map(Into::into), deadline);
        let mut acknowledged = wait_reply.unwrap_or(Ok(0));

        let mut has_quorum = true;
        if let Some(configured) = configured {
            // The replies can show that the server has more replicas than are configured, which raises the quorum.
            let needed = replies.iter().flatten().fold(configured, ReplicaWait::raised_by);
            let has_waited_for_too_few =
                reaches(&acknowledged, configured) && !reaches(&acknowledged, needed);
            if has_waited_for_too_few {
                acknowledged = self.wait_again(batch, needed, &mut route, deadline).unwrap_or(acknowledged);
            }
            has_quorum = reaches(&acknowledged, needed);
        }

        let mut evaluations = self.confirm_and_evaluate(batch, replies, &acknowledged, &mut route, deadline);
        for follow_up in evaluations.iter().filter_map(|evaluation| evaluation.follow_up.as_ref()) {
            self.strict.warn_if_parked_again(follow_up);
        }
        self.send_follow_ups(&mut evaluations, &mut route, deadline);
        // A primary that was replaced has too few replicas. A new connection checks whether it is still the primary.
        if !has_quorum {
            self.connection.disconnect();
        }
        (evaluations.into_iter().map(|evaluation| evaluation.result).collect(), route)
    }

    /// Decides each operation's result and follow-up. If replicas have acknowledged any wins, it first confirms those
    /// wins, which takes another round trip.
    fn confirm_and_evaluate(
        &mut self,
        batch: &[LeaseOperation],
        replies: Replies,
        acknowledged: &Acknowledgements,
        route: &mut CallRoute,
        deadline: &Deadline,
    ) -> Vec<Evaluation> {
        // Wins that cannot be confirmed fail as if `WAIT` had failed. The other operations are not affected.
        let mut acknowledged_for_wins = acknowledged.clone();
        if let Ok(count) = acknowledged
            && let Err(error) = self.confirm_wins(batch, &replies, *count, route, deadline)
        {
            acknowledged_for_wins = Err(error);
        }

        let mut evaluations = Vec::new();
        for (operation, reply) in batch.iter().zip(replies) {
            let count = if reply.as_ref().is_ok_and(is_win) { &acknowledged_for_wins } else { acknowledged };
            evaluations.push(evaluate(operation, reply, count));
        }
        evaluations
    }

    /// Confirms each win that has its quorum, by deleting the field `unconfirmed` from its term key. Only then do
    /// readers show the winner as the leader.
    ///
    /// The same round trip reads `INFO stats`, because a replica may have returned from another primary during `WAIT`.
    /// Its acknowledgement must not count. It needs a full sync to return, so this fails if one may have begun.
    fn confirm_wins(
        &mut self,
        batch: &[LeaseOperation],
        replies: &Replies,
        acknowledged: u32,
        route: &mut CallRoute,
        deadline: &Deadline,
    ) -> Result<(), CallError> {
        let mut term_keys = Vec::new();
        let mut first_data_set = None;
        for (operation, reply) in batch.iter().zip(replies) {
            if let Ok(reply) = reply
                && is_replicated_win(operation, reply, acknowledged)
                && let Some(data_set) = &reply.data_set
            {
                term_keys.push(operation.group.term());
                first_data_set.get_or_insert(data_set);
            }
        }
        // One data set stands for all wins, because `ask_again` answers only if one connection has carried the batch.
        let Some(data_set) = first_data_set else { return Ok(()) };

        let confirm =
            cmd("EVAL").arg(script!("confirm_wins.lua")).arg(term_keys.len()).arg(&term_keys).take();
        let stats = self.connection.ask_again(route, term_keys[0], &confirm, deadline).transpose()?;
        check_no_full_sync(data_set, stats)
    }
}

impl StrictMode {
    /// Warns if this session parks leases in two different data sets within ten ttls, because nobody leads while the
    /// data set keeps changing. Remembers each parking for the next call.
    fn warn_if_parked_again(&mut self, follow_up: &LeaseOperation) {
        let LeaseScript::FollowUp(FollowUpScript::ConfirmDataSet { data_set }) = &follow_up.script else {
            return;
        };
        let Some(strict) = follow_up.strict else { return };
        let now = Instant::now();
        let last = self.last_parked.replace((data_set.clone(), now));
        if let Some((last_data_set, parked_at)) = last
            && last_data_set != *data_set
            && now < parked_at + strict.longest * 10
        {
            log::warn!(
                "group {:?}: strict mode has parked the lease again, after another restart, failover or full sync; if a \
                 replica keeps restarting its sync, repair it or shut it down",
                follow_up.group.name()
            );
        }
    }
}

/// Fails if a replica has begun a full sync since a win, or if that is unknown. Such a replica may have come from
/// another primary and acknowledged a lease there, so its acknowledgement of the win must not count.
///
/// `data_set` includes the number of full syncs at the time of the win. `stats` is a later reply to `INFO stats`, or
/// `None` if the server could not be asked.
fn check_no_full_sync(data_set: &DataSetId, stats: Option<Value>) -> Result<(), CallError> {
    let stats = stats.and_then(|stats| redis::from_redis_value::<String>(stats).ok());
    let cause = match stats {
        Some(stats) if !data_set.is_outdated_by(&stats) => return Ok(()),
        Some(_) => "a replica began a full sync meanwhile",
        None => "the server could not be asked whether a replica began a full sync meanwhile",
    };
    Err(CallError::new(Outcome::Unknown, ErrorClass::Transient, cause))
}

/// Whether this is a win that needs replicas, and enough of them have acknowledged it.
fn is_replicated_win(operation: &LeaseOperation, reply: &ScriptReply, acknowledged: u32) -> bool {
    let Some(strict) = operation.strict else { return false };
    let quorum = strict.with_counted(reply.counted).quorum();
    is_win(reply) && quorum > 0 && acknowledged >= quorum
}

/// Whether as many replicas have acknowledged as this wait asks for.
fn reaches(acknowledged: &Acknowledgements, wait: ReplicaWait) -> bool {
    acknowledged.as_ref().is_ok_and(|count| *count >= wait.replicas)
}
