//! Strict mode wraps a session's exchange: it waits for replicas, and sends the follow-ups. `store/strict.rs` has the rules.

use redis::{Cmd, Value, cmd};

use super::{RedisSession, Replies};
use crate::base::{Instant, log, millis};
use crate::election::model::{Answer, DataSetId, LeaseOperation, ScriptReply};
use crate::election::store::redis::codec::command;
use crate::election::store::strict::{Evaluation, ReplicaWait, StrictState, after_follow_up};
use crate::redis::{CallError, Deadline, ErrorClass, Outcome, Reply, Request};

#[derive(Debug, Default)]
pub(super) struct StrictMode {
    state: StrictState,
    /// The data set in which this session last parked a lease, and when.
    last_parked: Option<(DataSetId, Instant)>,
}

impl RedisSession {
    /// Executes a batch that has at least one strict operation.
    pub(super) fn exchange_with_quorum(
        &mut self,
        batch: &[LeaseOperation],
        deadline: &Deadline,
    ) -> Vec<Result<Answer, CallError>> {
        let (lease, now) = (batch[0].group.lease(), Instant::now());
        let prepared: Vec<_> = batch.iter().map(|it| self.strict.state.prepare(it, now)).collect();
        let configured = ReplicaWait::for_batch(batch);
        let (replies, wait_reply) = self.exchange(&prepared, configured.map(wait_command).as_ref(), deadline);
        let mut acknowledged = wait_reply.map_or(Ok(0), replica_count);

        // The first WAIT was for the configured quorum. Only the replies tell whether the group counts more replicas.
        let needed = configured.map(|wait| replies.iter().flatten().fold(wait, ReplicaWait::raised_by));
        if let (Some(configured), Some(needed), Ok(count)) = (configured, needed, &acknowledged)
            && (configured.replicas..needed.replicas).contains(count)
            && let Some(reply) = self.connection.ask_again(lease, &wait_command(needed), deadline)
        {
            acknowledged = replica_count(reply);
        }

        let for_wins = acknowledged
            .clone()
            .and_then(|count| self.confirm_wins(batch, &replies, count, deadline).map(|()| count));
        let (now, mut evaluations) = (Instant::now(), Vec::new());
        for (operation, reply) in batch.iter().zip(replies) {
            let count = if reply.as_ref().is_ok_and(is_win) { &for_wins } else { &acknowledged };
            evaluations.push(self.strict.state.evaluate(operation, reply, count, now));
        }
        self.follow_up(&mut evaluations, deadline);
        // A primary that was replaced has too few replicas. A new connection checks whether it is still the primary.
        if needed.is_some_and(|needed| !acknowledged.is_ok_and(|count| count >= needed.replicas)) {
            self.connection.disconnect();
        }
        evaluations.into_iter().map(|evaluation| evaluation.result).collect()
    }

    /// Shows readers the wins that have their quorum with this many acknowledgements. Fails if those may come from a replica
    /// that has just left another primary.
    fn confirm_wins(
        &mut self,
        batch: &[LeaseOperation],
        replies: &Replies,
        count: u32,
        deadline: &Deadline,
    ) -> Result<(), CallError> {
        let wins = batch.iter().zip(replies).filter_map(|(operation, reply)| {
            let win = reply.as_ref().ok().filter(|reply| is_win(reply))?;
            let quorum = operation.strict?.with_counted(win.counted).quorum();
            (1..=count).contains(&quorum).then_some((operation.group.term(), win.data_set.as_ref()?))
        });
        let (keys, data_sets): (Vec<_>, Vec<_>) = wins.unzip();
        let Some(data_set) = data_sets.first() else { return Ok(()) };
        let confirm = cmd("EVAL").arg(script!("confirm_wins.lua")).arg(keys.len()).arg(&keys).take();
        let stats = self.connection.ask_again(keys[0], &confirm, deadline).transpose()?;
        let cause = match stats.and_then(|stats| redis::from_redis_value::<String>(stats).ok()) {
            Some(stats) if !data_set.is_outdated_by(&stats) => return Ok(()),
            Some(_) => "a replica began a full sync meanwhile",
            None => "the server could not be asked whether a replica began a full sync meanwhile",
        };
        Err(CallError::new(Outcome::Unknown, ErrorClass::Transient, cause))
    }

    /// Sends the follow-ups, and updates the results.
    fn follow_up(&mut self, evaluations: &mut [Evaluation], deadline: &Deadline) {
        let (batch, results): (Vec<_>, Vec<_>) =
            evaluations.iter_mut().filter_map(|it| Some((it.follow_up.take()?, &mut it.result))).unzip();
        let Some(first) = batch.first() else { return };
        let mut request = Request::about(first.group.lease()).in_any_order();
        for operation in &batch {
            self.strict.warn_if_parked_again(operation);
            request.add(&command(operation, false));
        }
        // Over a new connection they could reach another server, where they would be wrong.
        let Some(replies) = self.connection.call_again(&request, deadline) else { return };
        for (result, reply) in results.into_iter().zip(self.read_replies(&batch, replies)) {
            // An unsent follow-up only delays other instances.
            if !reply.as_ref().is_err_and(|error| error.outcome() == Outcome::NotSent) {
                *result = after_follow_up(result.clone(), reply);
            }
        }
    }
}

impl StrictMode {
    /// A parked lease is no error, but nobody leads while the data set's id keeps changing.
    fn warn_if_parked_again(&mut self, follow_up: &LeaseOperation) {
        // Only the confirmation of a parked lease names a data set.
        let (Some(data_set), Some(strict)) = (&follow_up.data_set, follow_up.strict) else { return };
        let now = Instant::now();
        let last = self.last_parked.replace((data_set.clone(), now));
        if last.is_some_and(|(last, at)| last != *data_set && now < at + strict.longest * 10) {
            log::warn!(
                "group {:?}: strict mode has parked the lease again, after another restart, failover or full sync; if a \
                 replica keeps restarting its sync, repair it or shut it down",
                follow_up.group.name()
            );
        }
    }
}

fn is_win(reply: &ScriptReply) -> bool {
    matches!(reply.answer, Answer::Won { .. })
}

fn wait_command(wait: ReplicaWait) -> Cmd {
    cmd("WAIT").arg(wait.replicas).arg(millis(wait.limit)).take()
}

/// Reads the reply to `WAIT`: how many replicas have acknowledged the request.
fn replica_count(reply: Reply) -> Result<u32, CallError> {
    match reply? {
        Value::Int(count) => Ok(u32::try_from(count).unwrap_or(0)),
        _ => Ok(0),
    }
}
