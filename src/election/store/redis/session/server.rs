//! What a session asks about its server, around a batch. `store/loss.rs` has the rules.

use std::time::Duration;

use super::{Deferral, FirstExchange, RedisSession, Replies, is_acquire, is_win};
use crate::base::Instant;
use crate::base::log::{self, WarnOnce};
use crate::election::model::{Answer, HeldLease, LeaseOperation, LeaseScript};
use crate::election::store::evaluation::Evaluation;
use crate::election::store::loss::{is_undated, reject_win};
use crate::election::store::redis::eviction::warn_of_eviction;
use crate::redis::{
    Acknowledgements, CallError, CallRoute, ClaimedAges, Deadline, ErrorClass, Outcome, Response,
    ServerChange, ServerQuestion,
};

/// A win, and what may follow it: a check of the shared record, and a proof.
const ROUND_TRIPS_OF_A_WIN: u32 = 3;

impl RedisSession {
    /// What to ask the server in the same round trip.
    pub(super) fn question_after(&self, batch: &[LeaseOperation]) -> ServerQuestion {
        let has =
            |is_kind: fn(&LeaseScript) -> bool| batch.iter().any(|operation| is_kind(&operation.script));
        let may_win = batch.iter().any(is_acquire) && self.forecast.take();
        // A restore follows a loss, whose date other groups will need.
        if may_win || has(|script| matches!(script, LeaseScript::Restore { .. })) {
            ServerQuestion::Identity
        } else if has(|script| matches!(script, LeaseScript::Renew { .. })) && batch[0].strict.is_none() {
            ServerQuestion::Replicas
        } else {
            ServerQuestion::Nothing
        }
    }

    /// Withdraws the wins whose claim was wrong. It takes and returns what has happened to the server since that claim, if
    /// the server was asked.
    pub(super) fn check_wins(
        &mut self,
        batch: &[LeaseOperation],
        replies: &mut Replies,
        change: Option<ServerChange>,
        route: &mut CallRoute,
        deadline: &Deadline,
    ) -> Option<ServerChange> {
        if !replies.iter().flatten().any(is_win) {
            return change;
        }
        let mut change =
            change.map_or_else(|| self.connection.check_claim(route, batch[0].group.lease(), deadline), Ok);
        let hides_losses = self.connection.facts(route).is_some_and(|facts| facts.losses.is_none());
        if hides_losses && replies.iter().flatten().any(|reply| reply.is_new_group) {
            // Only the shared record would show a flush.
            change =
                change.and_then(|_| self.connection.share_sighting(route, &self.server_record, deadline));
        }

        let rejected = batch.iter().zip(replies).filter_map(|(operation, reply)| {
            let evaluation = reject_win(operation, reply.as_ref().ok()?, &change)?;
            Some((evaluation, reply))
        });
        let (mut evaluations, rejected): (Vec<_>, Vec<_>) = rejected.unzip();
        self.send_follow_ups(&mut evaluations, route, deadline);
        for (evaluation, reply) in evaluations.into_iter().zip(rejected) {
            *reply = evaluation.result.map(Into::into);
        }
        change.ok()
    }

    /// Dates the server's last change, and repeats the scripts that need to know it. Returns the reply to `replica_wait`,
    /// if that was sent again.
    ///
    /// With a distant server, all that may not fit into one call. Attempts then go on in the next one.
    pub(super) fn repeat_undated(
        &mut self,
        batch: &[LeaseOperation],
        replies: &mut Replies,
        first: FirstExchange<'_>,
        route: &mut CallRoute,
        deadline: &Deadline,
    ) -> Option<Acknowledgements> {
        let undated = batch.iter().zip(replies).filter(|(_, reply)| is_undated(reply));
        let (batch, undated): (Vec<_>, Vec<_>) =
            undated.map(|(operation, reply)| (operation.clone(), reply)).unzip();
        if batch.is_empty() {
            return None;
        }

        let (repeated, wait) = match self.date_and_repeat(&batch, first, route, deadline) {
            Ok(Some(response)) => {
                let mut repeated = self.read_exchange(&batch, response.replies, deadline);
                self.check_wins(&batch, &mut repeated, response.change, route, deadline);
                self.warn_if_parked_blindly(&batch, &repeated, route);
                (repeated, response.wait)
            }
            Ok(None) => {
                (vec![Ok(Answer::Held(HeldLease::reserved(Duration::ZERO)).into()); batch.len()], None)
            }
            Err(error) => (vec![Err(error); batch.len()], None),
        };
        for (reply, repeated) in undated.into_iter().zip(repeated) {
            *reply = repeated;
        }
        wait
    }

    /// Returns `None` if attempts have too little time left.
    fn date_and_repeat(
        &mut self,
        batch: &[LeaseOperation],
        first: FirstExchange<'_>,
        route: &mut CallRoute,
        deadline: &Deadline,
    ) -> Result<Option<Response>, CallError> {
        let lacks_time = |round_trips: u32| {
            batch.iter().all(is_acquire) && deadline.at().time_left() < first.took * round_trips
        };
        // A continued call goes on in any case, so that a server which is too distant gives an error.
        if !first.is_continued && lacks_time(if first.has_asked { 1 } else { 2 }) {
            self.deferral = Some(Deferral::BeforeDating);
            return Ok(None);
        }
        if !first.has_asked {
            self.connection.check_claim(route, batch[0].group.lease(), deadline)?;
        }
        self.connection.share_sighting(route, &self.server_record, deadline)?;
        if lacks_time(ROUND_TRIPS_OF_A_WIN) {
            self.deferral = Some(Deferral::DatedAt(Instant::now()));
            return Ok(None);
        }

        let request = self.request(batch, ClaimedAges::Always).then_asking(ServerQuestion::Identity);
        let response = self.connection.call_again_and_wait(route, &request, first.replica_wait, deadline);
        response.map(Some).ok_or_else(|| CallError::not_sent("the connection was closed"))
    }

    /// Updates the forecast, and warns of eviction after the session's first attempt.
    pub(super) fn note_attempts(&mut self, batch: &[LeaseOperation], replies: &Replies, route: &CallRoute) {
        for (operation, reply) in batch.iter().zip(replies).filter(|(operation, _)| is_acquire(operation)) {
            let has_leader =
                reply.as_ref().is_ok_and(|it| matches!(&it.answer, Answer::Held(held) if !held.is_parked()));
            if !has_leader {
                self.forecast.expect_win();
            }
            if !self.has_read_policy
                && let Some(facts) = self.connection.facts(route)
            {
                self.has_read_policy = true;
                warn_of_eviction(operation.group.name(), facts);
            }
        }
    }

    /// Lets the wins and renewals of a batch fail if a proxy or a host name has moved on to another primary. The next call
    /// connects to that one.
    pub(super) fn require_same_address(
        &mut self,
        batch: &[LeaseOperation],
        results: Vec<Result<Answer, CallError>>,
        route: &mut CallRoute,
        deadline: &Deadline,
    ) -> Vec<Result<Answer, CallError>> {
        let grants_lease = |answer: &Answer| matches!(answer, Answer::Won { .. } | Answer::Renewed { .. });
        // Strict mode has the replicas' word that this server is the primary.
        let needs_check = results.iter().flatten().any(grants_lease) && batch[0].strict.is_none();
        if !needs_check
            || !self.connection.has_address_moved(route, batch[0].group.lease(), &deadline.share(2))
        {
            return results;
        }

        let message = "the server has lost a replica, and its address now leads to another primary";
        log::info!("group {:?}: {message}", batch[0].group.name());
        let error = CallError::new(Outcome::Unknown, ErrorClass::Transient, message);
        let mut evaluations =
            Vec::from_iter(batch.iter().zip(results).map(|(operation, result)| match result {
                Ok(answer) => Evaluation::unproven(operation, answer, error.clone()),
                Err(error) => Evaluation::done(Err(error)),
            }));
        self.send_follow_ups(&mut evaluations, route, deadline);
        self.connection.disconnect();
        evaluations.into_iter().map(|evaluation| evaluation.result).collect()
    }

    /// Tells other processes of a change that this one has seen, so that their new groups need not wait. That takes a round
    /// trip once for each change, but never delays a term's beginning or a stop.
    pub(super) fn record_sighting(
        &mut self,
        batch: &[LeaseOperation],
        results: &[Result<Answer, CallError>],
        took: Duration,
        route: &mut CallRoute,
        deadline: &Deadline,
    ) {
        let is_routine = |(operation, result): (&LeaseOperation, &Result<Answer, CallError>)| match result {
            Ok(Answer::Held(_)) => is_acquire(operation),
            result => matches!(result, Ok(Answer::Renewed { .. })),
        };
        // A timeout would close a healthy socket, and the answers must not wait for all of the deadline.
        let has_time = deadline.at().time_left() > 4 * took;
        if has_time && !batch.is_empty() && batch.iter().zip(results).all(is_routine) {
            // The batch has succeeded, and the next one tries this again.
            self.connection.share_sighting(route, &self.server_record, &deadline.share(2)).ok();
        }
    }

    /// Names the cause if a lease is parked on a server that hides whether it has lost any.
    pub(super) fn warn_if_parked_blindly(
        &self,
        batch: &[LeaseOperation],
        replies: &Replies,
        route: &CallRoute,
    ) {
        static REPORTED: WarnOnce = WarnOnce::new();
        let is_parked =
            replies.iter().flatten().any(|it| matches!(&it.answer, Answer::Held(held) if held.is_parked()));
        let is_hidden = self.connection.facts(route).is_some_and(|facts| facts.id.is_none());
        if is_parked && is_hidden && REPORTED.is_first("") {
            log::warn!(
                "group {:?}: the server does not answer INFO, so a new group looks like one whose lease was lost, and a \
                 failover can go unnoticed; give the Redis user +info",
                batch[0].group.name()
            );
        }
    }
}
