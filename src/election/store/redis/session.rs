//! Executes operations on a Redis server.
//!
//! A release first wakes only the *successor*, the follower that should lead next. The session notifies the other
//! followers after a short *head start*, so that their attempts do not slow the successor down.

mod follow_ups;
mod primary;
mod server;
mod strict;
mod volunteer;

use std::time::Duration;

use super::codec::{command, may_note_loss, read_reply, takes_claim};
use super::forecast::WinForecast;
use crate::base::Instant;
use crate::election::model::{Answer, FollowUpScript, LeaseOperation, LeaseScript, ScriptReply, keys};
use crate::election::rules::succession::HEAD_START;
use crate::election::store::Session;
use crate::election::store::loss::first_ages;
use crate::redis::{
    Acknowledgements, CallError, CallRoute, ClaimedAges, Connection, Deadline, Lookups, Outcome, Reply,
    Request, Response, Wait, Waker,
};

type Replies = Vec<Result<ScriptReply, CallError>>;

#[derive(Debug)]
pub(super) struct RedisSession {
    pub(super) connection: Connection,
    /// The key in which all processes record since when the server has been unchanged.
    server_record: String,
    pub(super) forecast: WinForecast,
    deferral: Option<Deferral>,
    has_read_policy: bool,
    strict: strict::StrictMode,
    volunteer: volunteer::Volunteer,
}

/// What a repeat has to know about the first exchange of its call.
#[derive(Clone, Copy)]
struct FirstExchange<'a> {
    /// Whether the server was asked who it is, after the scripts.
    has_asked: bool,
    /// One round trip, and more if it had to connect.
    took: Duration,
    /// Whether the call before has left its attempts to this one.
    is_continued: bool,
    replica_wait: Option<Wait<'a>>,
}

/// How far a call has come whose attempts had too little time to date the server's last change and use that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deferral {
    BeforeDating,
    DatedAt(Instant),
}

impl Session for RedisSession {
    fn execute(&mut self, batch: &[LeaseOperation], deadline: &Deadline) -> Vec<Result<Answer, CallError>> {
        let attempt = batch.iter().find(|operation| is_acquire(operation));
        let Some(Err(error)) =
            attempt.map(|attempt| self.expect_proof(&attempt.group, attempt.ttl, deadline))
        else {
            return self.execute_all(batch, deadline);
        };

        // Only the attempts are held back.
        let others = Vec::from_iter(batch.iter().filter(|operation| !is_acquire(operation)).cloned());
        let mut results = self.execute_all(&others, deadline).into_iter();
        let result_of = |operation| if is_acquire(operation) { None } else { results.next() };
        batch.iter().map(result_of).map(|result| result.unwrap_or_else(|| Err(error.clone()))).collect()
    }

    fn execute_confirmed(
        &mut self,
        batch: &[LeaseOperation],
        limit: Duration,
    ) -> Vec<Result<Answer, CallError>> {
        let commands = Vec::from_iter(batch.iter().map(command));
        let replies =
            self.connection.write_repeatable(batch[0].group.lease(), &Vec::from_iter(&commands), || limit);
        let results =
            Vec::from_iter(self.read_replies(batch, replies).into_iter().map(|reply| Ok(reply?.answer)));
        if results.iter().flatten().any(|answer| *answer == Answer::Outdated) {
            // This may be a former primary. A new connection looks for the present one.
            self.connection.disconnect();
        }
        results
    }

    fn waker(&self) -> Waker {
        self.connection.waker()
    }

    fn lookups(&self) -> Lookups {
        self.connection.lookups()
    }
}

impl RedisSession {
    pub(super) fn new(connection: Connection, lease_prefix: Option<&str>) -> Self {
        Self {
            connection,
            server_record: keys::server_record(lease_prefix),
            forecast: WinForecast::default(),
            deferral: None,
            has_read_policy: false,
            strict: strict::StrictMode::default(),
            volunteer: volunteer::Volunteer::default(),
        }
    }

    fn execute_all(
        &mut self,
        batch: &[LeaseOperation],
        deadline: &Deadline,
    ) -> Vec<Result<Answer, CallError>> {
        let began_at = Instant::now();
        self.prepare_proof(batch, began_at, deadline);
        let (mut results, mut route) = if batch.iter().all(|operation| operation.strict.is_none()) {
            let replica_wait = None;
            let (replies, _, route) = self.exchange(batch, replica_wait, deadline);
            (replies.into_iter().map(|reply| Ok(reply?.answer)).collect(), route)
        } else {
            self.exchange_with_quorum(batch, deadline)
        };

        self.finish_handover(batch, &mut results, &mut route, deadline);

        let suspects_failover = batch
            .iter()
            .zip(&results)
            .any(|(operation, result)| suggests_replaced_primary(operation, result));
        // A missing proof is no reason to reconnect, which needs a Sentinel too.
        let results = self.require_primary(batch, results, began_at, &mut route, deadline);
        let results = self.require_same_address(batch, results, &mut route, deadline);
        self.record_sighting(batch, &results, began_at.elapsed(), &mut route, deadline);
        if let [operation] = batch
            && is_acquire(operation)
            && matches!(results[..], [Ok(Answer::Held(_))])
        {
            // The next attempt may be a handover, which should not have to carry its script.
            self.connection.expect_repeat(&route, operation.group.lease(), deadline);
        }
        if suspects_failover {
            // The next call reconnects, which checks whether the server is still the primary.
            self.connection.disconnect();
        }
        results
    }

    /// Calls the batch's scripts in one round trip. `replica_wait` is a `WAIT` that strict mode sends after them.
    /// Returns the scripts' replies, the reply to that `WAIT`, and the route for calls that belong to this one.
    fn exchange(
        &mut self,
        batch: &[LeaseOperation],
        replica_wait: Option<Wait<'_>>,
        deadline: &Deadline,
    ) -> (Replies, Option<Acknowledgements>, CallRoute) {
        if batch.is_empty() {
            return (Vec::new(), None, CallRoute::default());
        }
        let deferral = self.deferral.take_if(|_| batch.iter().any(is_acquire));
        let ages = match deferral {
            // After a pause, the server has to be asked again.
            Some(Deferral::DatedAt(at)) if at.elapsed() < deadline.at().time_left() => ClaimedAges::Always,
            _ => first_ages(batch),
        };
        let request = self.request(batch, ages).then_asking(self.question_after(batch));
        let sent_at = Instant::now();
        let Response { replies, mut wait, change, mut route, .. } =
            self.connection.call_and_wait(&request, replica_wait, deadline);
        let took = sent_at.elapsed();
        if replies.iter().any(Result::is_ok) {
            self.volunteer.note_call(took);
        }

        let mut replies = self.read_exchange(batch, replies, deadline);
        if ages == ClaimedAges::Always {
            self.warn_if_parked_blindly(batch, &replies, &route);
        }
        let change = self.check_wins(batch, &mut replies, change, &mut route, deadline);
        let first = FirstExchange {
            has_asked: change.is_some(),
            took,
            is_continued: deferral.is_some(),
            replica_wait,
        };
        if let Some(later_wait) = self.repeat_undated(batch, &mut replies, first, &mut route, deadline) {
            // It covers the earlier scripts too, since they went over the same socket.
            wait = wait.filter(Result::is_err).or(Some(later_wait));
        }
        self.note_attempts(batch, &replies, &route);
        (replies, wait, route)
    }

    /// The calls of a batch's scripts. It must not be empty.
    fn request(&self, batch: &[LeaseOperation], ages: ClaimedAges) -> Request {
        // A request uses the keys of one hash slot, so the first lease stands for all. Allowing any order lets every
        // script be sent as its digest: one that the server does not know is repeated after the others.
        let mut request = Request::about(batch[0].group.lease()).in_any_order();
        if batch.iter().any(is_acquire) {
            // A late attempt could win a lease that nobody uses. A shard's release in the same batch is discarded too, but
            // it is repeated, and its lease expires anyway.
            request = request.discard_if_abandoned();
        }
        for operation in batch {
            let mut call = command(operation);
            if may_note_loss(operation) && self.connection.is_ephemeral() {
                call.arg("ephemeral");
            }
            match takes_claim(operation) {
                true => request.add_with_claim(&mut call, ages),
                false => request.add(&call),
            }
        }
        request
    }

    /// Parses the replies to a batch, and first answers any request for a volunteer that they carry.
    fn read_exchange(
        &mut self,
        batch: &[LeaseOperation],
        mut replies: Vec<Reply>,
        deadline: &Deadline,
    ) -> Replies {
        for (operation, reply) in batch.iter().zip(&mut replies) {
            if is_acquire(operation)
                && let Ok(reply) = reply
            {
                self.volunteer.unwrap_and_answer(operation, reply, &self.connection, deadline);
            }
        }
        self.read_replies(batch, replies)
    }

    /// Parses one reply for each operation. An invalid reply fails its operation and all later ones, and closes the
    /// connection.
    fn read_replies(&mut self, batch: &[LeaseOperation], replies: Vec<Reply>) -> Replies {
        let mut read: Replies =
            batch.iter().zip(replies).map_while(|(operation, reply)| read_reply(operation, reply)).collect();
        // `read_reply` passes errors on, and returns `None` only for an invalid reply. The replies after that one can
        // no longer be matched to their commands.
        if read.len() < batch.len() {
            read.resize(batch.len(), Err(self.connection.unexpected_reply()));
            self.connection.disconnect();
        }
        read
    }

    /// Completes a release that has woken only its successor (`HandedOver`): sleeps for the head start, notifies the
    /// other followers, and changes the answer to `Released`.
    fn finish_handover(
        &mut self,
        batch: &[LeaseOperation],
        results: &mut [Result<Answer, CallError>],
        route: &mut CallRoute,
        deadline: &Deadline,
    ) {
        // This sleeps at most once: only shards release several leases in a batch, and they name no successor.
        for (operation, result) in batch.iter().zip(results) {
            if let (&LeaseScript::Release { token, .. }, Ok(Answer::HandedOver)) =
                (&operation.script, &result)
            {
                let announcement = operation.followed_by(FollowUpScript::Announce { token });
                self.announce_after_head_start(&announcement, route, deadline);
                *result = Ok(Answer::Released);
            }
        }
    }

    /// Sleeps for the successor's head start, and then notifies all followers of a release.
    ///
    /// Errors are ignored: the lease is released anyway, and the followers notice that with their next attempt.
    fn announce_after_head_start(
        &mut self,
        announcement: &LeaseOperation,
        route: &mut CallRoute,
        deadline: &Deadline,
    ) {
        deadline.pause(HEAD_START).ok();
        let request = Request::one(announcement.group.lease(), &command(announcement));
        self.connection.call_again(route, &request, deadline);
    }
}

fn is_win(reply: &ScriptReply) -> bool {
    matches!(reply.answer, Answer::Won { .. })
}

fn is_acquire(operation: &LeaseOperation) -> bool {
    matches!(operation.script, LeaseScript::Acquire { .. })
}

/// Whether a failover could explain this result: its outcome is unknown, or a renewal has found its lease gone.
fn suggests_replaced_primary(operation: &LeaseOperation, result: &Result<Answer, CallError>) -> bool {
    match result {
        Ok(Answer::Held(_) | Answer::Vacant) => matches!(operation.script, LeaseScript::Renew { .. }),
        Ok(_) => false,
        Err(error) => error.outcome() == Outcome::Unknown,
    }
}
