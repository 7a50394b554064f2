//! Executes operations on a Redis server.

mod strict;

use redis::Cmd;

use super::codec::{command, read_reply};
use super::eviction::take_policy;
use crate::election::model::{Action, Answer, LeaseOperation, ScriptReply};
use crate::election::rules::succession::HEAD_START;
use crate::election::store::Session;
use crate::redis::{CallError, Connection, Deadline, Lookups, Outcome, Reply, Request, Waker};

type Replies = Vec<Result<ScriptReply, CallError>>;

#[derive(Debug)]
pub(super) struct RedisSession {
    pub(super) connection: Connection,
    /// The first acquire also reads the eviction policy, so that this costs no round trip.
    has_read_policy: bool,
    strict: strict::StrictMode,
}

impl Session for RedisSession {
    fn execute(&mut self, batch: &[LeaseOperation], deadline: &Deadline) -> Vec<Result<Answer, CallError>> {
        let mut results = if batch.iter().all(|operation| operation.strict.is_none()) {
            let (replies, _) = self.exchange(batch, None, deadline);
            replies.into_iter().map(|reply| Ok(reply?.answer)).collect()
        } else {
            self.exchange_with_quorum(batch, deadline)
        };
        // A batch has at most one handover, because shards name no successor.
        for (operation, result) in batch.iter().zip(&mut results) {
            if let (Action::Release { token }, Ok(Answer::HandedOver)) = (operation.action, &result) {
                self.announce(&operation.followed_by(Action::Announce { token }), deadline);
                *result = Ok(Answer::Released);
            }
        }
        if batch.iter().zip(&results).any(|(operation, result)| is_doubtful(operation, result)) {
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
    pub(super) fn new(connection: Connection) -> Self {
        Self { connection, has_read_policy: false, strict: strict::StrictMode::default() }
    }

    /// Calls the scripts in one round trip. A `WAIT` can follow them, whose reply is the second result.
    fn exchange(
        &mut self,
        batch: &[LeaseOperation],
        wait: Option<&Cmd>,
        deadline: &Deadline,
    ) -> (Replies, Option<Reply>) {
        let Some(first) = batch.first() else { return (Vec::new(), None) };
        let first_acquire = batch.iter().position(|it| matches!(it.action, Action::Acquire { .. }));
        let reads_policy = first_acquire.filter(|_| !self.has_read_policy);
        let mut request = Request::about(first.group.lease()).in_any_order();
        for (position, operation) in batch.iter().enumerate() {
            request.add(&command(operation, reads_policy == Some(position)));
        }
        let (mut replies, wait_reply) = self.connection.call_and_wait(&request, wait, deadline);
        if let Some(Ok(reply)) = reads_policy.map(|position| &mut replies[position]) {
            self.has_read_policy = true;
            take_policy(first.group.name(), reply);
        }
        (self.read_replies(batch, replies), wait_reply)
    }

    fn read_replies(&mut self, batch: &[LeaseOperation], replies: Vec<Reply>) -> Replies {
        let mut read: Replies =
            batch.iter().zip(replies).map_while(|(operation, reply)| read_reply(operation, reply)).collect();
        // After an unexpected reply nobody knows what the next ones are about.
        if read.len() < batch.len() {
            read.resize(batch.len(), Err(self.connection.unexpected_reply()));
            self.connection.disconnect();
        }
        read
    }

    /// If this fails, the followers learn of the successor with their next attempt.
    fn announce(&mut self, announcement: &LeaseOperation, deadline: &Deadline) {
        deadline.pause(HEAD_START).ok();
        let request = Request::one(announcement.group.lease(), &command(announcement, false));
        self.connection.call_again(&request, deadline);
    }
}

/// A primary that was replaced may answer that a lease is lost. A new connection checks whether it is still the primary.
fn is_doubtful(operation: &LeaseOperation, result: &Result<Answer, CallError>) -> bool {
    match result {
        Ok(Answer::Held(_) | Answer::Vacant) => matches!(operation.action, Action::Renew { .. }),
        Ok(_) => false,
        Err(error) => error.outcome() == Outcome::Unknown,
    }
}
