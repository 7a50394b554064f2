//! Executes operations on a Redis server.

use redis::Value;

use super::codec::{command, read_reply, replica_count};
use super::eviction::EvictionCheck;
use crate::clock::Instant;
use crate::election::model::{Answer, DataSetId, LeaseOperation, ScriptReply};
use crate::election::store::Session;
use crate::election::store::strict::{Evaluation, ReplicaWait, ScriptCall, StrictState, after_follow_up};
use crate::election::succession::HEAD_START;
use crate::log;
use crate::redis::{CallError, Connection, Deadline, ErrorClass, Lookups, Outcome, Request, Waker};

#[derive(Debug)]
pub(super) struct RedisSession {
    pub(super) connection: Connection,
    strict_state: StrictState,
    eviction: EvictionCheck,
    /// The data set in which this session last parked a lease, and when.
    last_parked: Option<(DataSetId, Instant)>,
}

impl RedisSession {
    pub(super) fn new(connection: Connection) -> Self {
        Self {
            connection,
            strict_state: StrictState::default(),
            eviction: EvictionCheck::default(),
            last_parked: None,
        }
    }

    /// Sends the follow-up calls, and updates the results.
    fn follow_up(&mut self, batch: &[LeaseOperation], evaluations: &mut [Evaluation], deadline: &Deadline) {
        let calls = batch.iter().zip(evaluations).filter_map(|(operation, evaluation)| {
            let call = evaluation.follow_up.take()?;
            Some((operation, call, &mut evaluation.result))
        });
        let calls: Vec<_> = calls.collect();
        let Some((first, ..)) = calls.first() else { return };
        calls.iter().for_each(|(operation, call, _)| self.warn_if_parked_again(operation, call));
        let mut request = Request::about(first.group.lease());
        calls.iter().for_each(|(operation, call, _)| request.add(&command(operation, call)));
        if calls.iter().any(|(_, call, _)| matches!(call, ScriptCall::Announce { .. })) {
            // If the deadline passes, the call says so.
            deadline.pause(HEAD_START).ok();
        }
        // Over a new connection they could reach another server, where they would be wrong.
        let Some(replies) = self.connection.call_again(&request, deadline) else { return };
        for ((operation, call, result), reply) in calls.into_iter().zip(replies) {
            // Without them others only wait for longer.
            if !reply.as_ref().is_err_and(|error| error.outcome() == Outcome::NotSent) {
                let reply = read_reply(operation, &call, reply);
                let reply = reply.unwrap_or_else(|| Err(self.connection.unexpected_reply()));
                *result = after_follow_up(result.clone(), reply);
            }
        }
    }

    /// A parked lease is no error, but nobody leads while the data set's id keeps changing.
    fn warn_if_parked_again(&mut self, operation: &LeaseOperation, call: &ScriptCall) {
        let ScriptCall::ConfirmParked { data_set, strict } = call else { return };
        let now: Instant = Instant::now();
        let last: Option<(DataSetId, Instant)> = self.last_parked.replace((data_set.clone(), now));
        if last.is_some_and(|(last, at)| last != *data_set && now < at + strict.longest * 10) {
            log::warn!(
                "group {:?}: strict mode has parked the lease again, after another restart, failover or full sync; if a \
                 replica keeps restarting its sync, repair or detach it",
                operation.group.name()
            );
        }
    }

    /// Fails if the acknowledgements of the last call may come from a replica that has just left another primary.
    fn check_syncs(
        &mut self,
        lease: &str,
        data_set: &DataSetId,
        deadline: &Deadline,
    ) -> Result<(), CallError> {
        let stats: Option<Value> =
            self.connection.ask_again(lease, redis::cmd("INFO").arg("stats"), deadline).transpose()?;
        let cause: &str = match stats.and_then(|stats| redis::from_redis_value::<String>(stats).ok()) {
            Some(stats) if !data_set.is_outdated_by(&stats) => return Ok(()),
            Some(_) => "a replica began a full sync meanwhile",
            None => "the server could not be asked whether a replica began a full sync meanwhile",
        };
        Err(CallError::new(Outcome::Unknown, ErrorClass::Transient, cause))
    }
}

impl Session for RedisSession {
    /// One exchange with the server, which in strict mode waits for replicas. A handover and strict mode can need follow-up
    /// calls.
    fn execute(&mut self, batch: &[LeaseOperation], deadline: &Deadline) -> Vec<Result<Answer, CallError>> {
        let Some(first) = batch.first() else { return Vec::new() };
        let now = Instant::now();
        let calls: Vec<_> =
            batch.iter().map(|operation| self.strict_state.script_call(operation, now)).collect();
        let mut request = Request::about(first.group.lease());
        for (operation, call) in batch.iter().zip(&calls) {
            request.add(&self.eviction.extend(request.len(), call, command(operation, call)));
        }
        let wait = ReplicaWait::for_batch(batch);
        let wait_command = wait.as_ref().map(ReplicaWait::command);
        let (mut replies, wait_reply) =
            self.connection.call_and_wait(&request, wait_command.as_ref(), deadline);
        self.eviction.read(first.group.name(), &mut replies);

        let mut parsed: Vec<Result<ScriptReply, CallError>> = Vec::with_capacity(batch.len());
        let mut is_mixed_up = false;
        for ((operation, call), reply) in batch.iter().zip(&calls).zip(replies) {
            // After an unexpected reply nobody knows what the next ones are about.
            let reply =
                Some(reply).filter(|_| !is_mixed_up).and_then(|reply| read_reply(operation, call, reply));
            is_mixed_up |= reply.is_none();
            parsed.push(reply.unwrap_or_else(|| Err(self.connection.unexpected_reply())));
        }
        if is_mixed_up {
            self.connection.disconnect();
        }

        let mut acknowledged = wait_reply.map_or(Ok(0), |reply| reply.map(|reply| replica_count(&reply)));
        // The first WAIT was for the configured quorum. Only the replies tell whether the group counts more replicas.
        let awaited: u32 = wait.map_or(0, |wait| wait.replicas);
        let wait: Option<ReplicaWait> =
            wait.map(|wait| parsed.iter().flatten().fold(wait, ReplicaWait::raised_by));
        if let (Some(wait), Ok(count)) = (wait, &acknowledged)
            && (awaited..wait.replicas).contains(count)
            && let Some(reply) = self.connection.ask_again(first.group.lease(), &wait.command(), deadline)
        {
            acknowledged = reply.map(|reply| replica_count(&reply));
        }
        let is_win = |reply: &ScriptReply| matches!(reply.answer, Answer::Won { .. });
        let won_in: Option<&DataSetId> =
            parsed.iter().flatten().filter(|it| is_win(it)).find_map(|it| it.data_set.as_ref());
        let for_wins: Result<u32, CallError> = match (&acknowledged, won_in) {
            (&Ok(count @ 1..), Some(data_set)) => {
                self.check_syncs(first.group.lease(), data_set, deadline).map(|()| count)
            }
            _ => acknowledged.clone(),
        };
        let now = Instant::now();
        let evaluate = |(operation, reply): (_, Result<ScriptReply, CallError>)| {
            let count: &Result<u32, CallError> =
                if reply.as_ref().is_ok_and(is_win) { &for_wins } else { &acknowledged };
            self.strict_state.evaluate(operation, reply, count, now)
        };
        let mut evaluations: Vec<Evaluation> = batch.iter().zip(parsed).map(evaluate).collect();
        self.follow_up(batch, &mut evaluations, deadline);
        // A primary that was replaced may answer that a lease is lost, or have too few replicas. A new connection
        // checks whether the server is still the primary.
        let is_doubtful = |(call, evaluation): (&ScriptCall, &Evaluation)| match &evaluation.result {
            Ok(Answer::Held(_) | Answer::Vacant) => matches!(call, ScriptCall::Renew { .. }),
            Ok(_) => false,
            Err(error) => error.outcome() == Outcome::Unknown,
        };
        let lacks_replicas = wait.is_some_and(|wait| !acknowledged.is_ok_and(|count| count >= wait.replicas));
        if lacks_replicas || calls.iter().zip(&evaluations).any(is_doubtful) {
            self.connection.disconnect();
        }
        evaluations.into_iter().map(|evaluation| evaluation.result).collect()
    }

    fn waker(&self) -> Waker {
        self.connection.waker()
    }

    fn lookups(&self) -> Lookups {
        self.connection.lookups()
    }
}
