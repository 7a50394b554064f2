//! The fence in front of all that the leader writes: each script first checks on the server that the term has not
//! ended.
//!
//! On one server the script checks the election's lease. On a cluster the lease can be on another node. There each term's
//! *token*, which grows from term to term, is recorded beside the keys that it writes, and the script refuses a lower one.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use redis::{Cmd, FromRedisValue, Value};

use super::Session;
use super::keys::{QueueKeys, beside};
use super::queue::QueueStore;
use super::reply::decode;
use super::script::{FenceCheck, Script};
use crate::base::Instant;
use crate::election::{Group, InstanceId, Leadership};
use crate::runner::error::{Error, ErrorKind};

/// Why a chore was not done.
#[derive(Debug)]
pub(crate) enum ChoreError {
    /// The term has ended, and nothing was changed.
    NotLeader,
    Failed(Error),
}

impl From<Error> for ChoreError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Lets the leader write to one queue, for as long as its term lasts.
pub(crate) struct ChoreFence<'a> {
    keys: &'a QueueKeys,
    pub(super) leadership: &'a Leadership,
    pub(super) group: &'a Group,
    pub(super) id: &'a InstanceId,
    pub(crate) token: String,
    /// After the fence has refused the term for the first time: when the term would have ended without another renewal.
    refused_until: Rc<Cell<Option<Instant>>>,
    /// When the instance records may be read again, after their cluster node did not answer.
    pub(super) read_records_at: Cell<Instant>,
}

impl<'a> ChoreFence<'a> {
    pub(crate) fn new(
        store: &'a QueueStore,
        leadership: &'a Leadership,
        group: &'a Group,
        id: &'a InstanceId,
    ) -> Self {
        let token = leadership.token().to_string();
        Self {
            keys: &store.keys,
            leadership,
            group,
            id,
            token,
            refused_until: Rc::default(),
            read_records_at: Cell::new(Instant::now()),
        }
    }

    /// The same term, for another queue of the group.
    pub(crate) fn for_queue<'b>(&'b self, store: &'b QueueStore) -> ChoreFence<'b> {
        // Such a fence lasts for one pass, so by itself it would never see a refusal persist.
        let refused_until = Rc::clone(&self.refused_until);
        ChoreFence { refused_until, ..ChoreFence::new(store, self.leadership, self.group, self.id) }
    }

    /// How long the term lasts without another renewal. Zero if it has ended.
    pub(crate) fn remaining(&self) -> Duration {
        self.leadership.remaining()
    }

    /// The time limit for a call that has no fence, and therefore has to end within the term.
    pub(super) fn unfenced_limit(&self, session: &Session<'_>) -> Result<Duration, ChoreError> {
        let limit = session.call_limit().min(self.remaining());
        if limit.is_zero() { Err(ChoreError::NotLeader) } else { Ok(limit) }
    }

    /// The command that runs a script on these keys, with the fence in front. The first key decides on the cluster
    /// slot.
    pub(crate) fn eval(&self, script: Script, keys: &[&str]) -> Cmd {
        let highest_token_key = self.token_key(keys[0]);
        let (lease, term, token) = (self.group.lease(), self.group.term(), self.token.as_str());
        let fence = match self.keys.is_cluster {
            true => FenceCheck::Token { key: &highest_token_key, token },
            false => FenceCheck::Lease { lease, term, id: self.id.as_str(), token },
        };
        script.eval_behind(fence, keys)
    }

    /// Sends a command from [`eval`](Self::eval) to the node of `key`. `action` is for the error, see [`Error::call`].
    ///
    /// A refusal by the fence is [`ChoreError::NotLeader`], unless the term goes on and so the recorded token is wrong.
    pub(crate) fn send(
        &self,
        session: &mut Session<'_>,
        key: &str,
        eval: &Cmd,
        action: impl FnOnce() -> String,
    ) -> Result<Value, ChoreError> {
        // On one server the script checks this exactly. On a cluster the local check keeps the moment short in which a
        // new leader has not written its token yet.
        if !self.leadership.is_valid() {
            return Err(ChoreError::NotLeader);
        }
        self.send_while_protected(session, key, eval, action)
    }

    /// Like [`send`](Self::send), for the last step of a move. It is also sent after the term, while a stop keeps the lease.
    pub(super) fn send_while_protected(
        &self,
        session: &mut Session<'_>,
        key: &str,
        eval: &Cmd,
        action: impl FnOnce() -> String,
    ) -> Result<Value, ChoreError> {
        if !self.leadership.is_valid() && !self.leadership.is_protected() {
            return Err(ChoreError::NotLeader);
        }
        match session.send(key, eval) {
            Ok(Value::SimpleString(text)) if text == "NOTLEADER" => match self.is_refused_wrongly() {
                true => Err(self.step_down_or_report(session, key, &action())),
                false => Err(ChoreError::NotLeader),
            },
            Ok(value) => Ok(value),
            Err(error) => Err(Error::call(action(), error).into()),
        }
    }

    /// Like [`send`](Self::send), and decodes the reply.
    pub(crate) fn query<T: FromRedisValue>(
        &self,
        session: &mut Session<'_>,
        key: &str,
        eval: &Cmd,
        action: impl Fn() -> String,
    ) -> Result<T, ChoreError> {
        let reply = self.send(session, key, eval, &action)?;
        Ok(decode(reply).map_err(|error| Error::call(action(), error))?)
    }

    /// The key that records the highest token that has written to `key`, on a cluster.
    ///
    /// Groups can share a stream and its dead letters, but their tokens are unrelated. So the group that the stream is named
    /// after uses the plain suffix `token`, and any other group appends its name.
    fn token_key(&self, key: &str) -> String {
        let QueueKeys { stream, dead_letters, group, .. } = self.keys;
        let is_named_after_group = stream.rsplit_once(':').is_some_and(|(prefix, _)| prefix == group);
        if !is_named_after_group && (key == stream || key == dead_letters) {
            beside(key, format!("token:{group}"))
        } else {
            beside(key, "token")
        }
    }

    /// Whether, on a cluster, the fence keeps refusing a term that is still valid. Called after each refusal.
    ///
    /// The first call records when the term would end without a renewal. A term that outlasts that time was renewed, so
    /// there is no later leader, and the key with the highest token is wrong.
    fn is_refused_wrongly(&self) -> bool {
        let now = Instant::now();
        let remaining = self.remaining();
        let until = self.refused_until.get().unwrap_or(now + remaining);
        self.refused_until.set(Some(until));
        self.keys.is_cluster && now > until && !remaining.is_zero()
    }

    /// Ends the term, so that the next one gets a larger token than the recorded one. If that is too large, or cannot be
    /// read, the operator has to delete it.
    fn step_down_or_report(&self, session: &mut Session<'_>, key: &str, action: &str) -> ChoreError {
        let reply = session.send(key, redis::cmd("GET").arg(self.token_key(key)));
        if let Ok(highest) = reply.and_then(decode)
            && self.leadership.check_token(highest).is_err()
            && !self.leadership.is_valid()
        {
            return ChoreError::NotLeader;
        }

        let what = format!(
            "could not {action}: the token in the key {:?} is greater than the leader's token {}, perhaps because a clock was \
             wrong; delete that key",
            self.token_key(key),
            self.token,
        );
        Error::new(ErrorKind::Permanent, what).into()
    }
}
