//! What a session sends after a batch, over the same connection: a wait for replicas, and follow-ups.

use super::{RedisSession, Replies};
use crate::election::model::LeaseOperation;
use crate::election::store::evaluation::{Evaluation, ReplicaWait, after_follow_up};
use crate::election::store::redis::codec::command;
use crate::redis::{Acknowledgements, CallRoute, Deadline, Outcome, Request};

impl RedisSession {
    /// Sends a `WAIT` for a batch that was executed, which must not be empty.
    ///
    /// `WAIT` covers only the writes of its own connection. So this returns `None` unless one connection has
    /// carried the whole batch and is still open.
    pub(super) fn wait_again(
        &mut self,
        batch: &[LeaseOperation],
        wait: ReplicaWait,
        route: &mut CallRoute,
        deadline: &Deadline,
    ) -> Option<Acknowledgements> {
        self.connection.wait_again(route, batch[0].group.lease(), wait.into(), deadline)
    }

    /// Sends the follow-ups, which withdraw an unproven win, confirm a new data set, or stop counting
    /// a removed replica. Their replies update the results: after a withdrawal, say, the outcome is no longer
    /// unknown.
    pub(super) fn send_follow_ups(
        &mut self,
        evaluations: &mut [Evaluation],
        route: &mut CallRoute,
        deadline: &Deadline,
    ) {
        let mut follow_ups = Vec::new();
        let mut results = Vec::new();
        for evaluation in evaluations {
            if let Some(follow_up) = evaluation.follow_up.take() {
                follow_ups.push(follow_up);
                results.push(&mut evaluation.result);
            }
        }

        let Some(replies) = self.call_on_same_connection(&follow_ups, route, deadline) else { return };
        for (result, reply) in results.into_iter().zip(replies) {
            // An unsent follow-up has changed nothing on the server, so the first result still holds.
            let is_unsent = reply.as_ref().is_err_and(|error| error.outcome() == Outcome::NotSent);
            if !is_unsent {
                *result = after_follow_up(result.clone(), reply);
            }
        }
    }

    /// Calls the scripts over the last call's connection, since a new one could reach another server.
    /// `None` if that connection is closed, or the batch is empty.
    fn call_on_same_connection(
        &mut self,
        batch: &[LeaseOperation],
        route: &mut CallRoute,
        deadline: &Deadline,
    ) -> Option<Replies> {
        let mut request = Request::about(batch.first()?.group.lease()).in_any_order();
        for operation in batch {
            request.add(&command(operation));
        }
        let replies = self.connection.call_again(route, &request, deadline)?;
        Some(self.read_replies(batch, replies))
    }
}
