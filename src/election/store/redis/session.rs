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
        let is_acquire = |operation: &LeaseOperation| matches!(operation.action, Action::Acquire { .. });
        // The session's first acquire also reads the eviction policy.
        let policy_position = if self.has_read_policy { None } else { batch.iter().position(is_acquire) };

        let mut request = Request::about(first.group.lease()).in_any_order();
        for (position, operation) in batch.iter().enumerate() {
            request.add(&command(operation, policy_position == Some(position)));
        }
        let (mut replies, wait_reply) = self.connection.call_and_wait(&request, wait, deadline);

        if let Some(position) = policy_position
            && let Ok(reply) = &mut replies[position]
        {
            self.has_read_policy = true;
            take_policy(first.group.name(), reply);
        }
        (self.read_replies(batch, replies), wait_reply)
    }

    /// Parses one reply for each operation. An invalid reply fails its operation and all later ones.
    fn read_replies(&mut self, batch: &[LeaseOperation], replies: Vec<Reply>) -> Replies {
        let mut read: Replies =
            batch.iter().zip(replies).map_while(|(operation, reply)| read_reply(operation, reply)).collect();
        // The later replies can no longer be matched to their commands.
        if read.len() < batch.len() {
            read.resize(batch.len(), Err(self.connection.unexpected_reply()));
            self.connection.disconnect();
        }
        read
    }

    /// Notifies all followers of a release, after the successor's head start. If this fails, their next attempt tells them.
    fn announce(&mut self, announcement: &LeaseOperation, deadline: &Deadline) {
        deadline.pause(HEAD_START).ok();
        let request = Request::one(announcement.group.lease(), &command(announcement, false));
        self.connection.call_again(&request, deadline);
    }
}

/// Whether to reconnect after this result: its outcome is unknown, or a renewal has found its lease gone.
///
/// A primary that was replaced can cause either. A new connection checks whether the server is still the primary.
fn is_doubtful(operation: &LeaseOperation, result: &Result<Answer, CallError>) -> bool {
    match result {
        Ok(Answer::Held(_) | Answer::Vacant) => matches!(operation.action, Action::Renew { .. }),
        Ok(_) => false,
        Err(error) => error.outcome() == Outcome::Unknown,
    }
}
