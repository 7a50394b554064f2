//! Asks a server about its settings and this user's permissions. `checks` judges the answers.

use std::collections::HashMap;

use redis::{Cmd, FromRedisValue, Value, cmd};

use super::RedisStore;
use super::session::RedisSession;
use crate::election::model::{Error, Group, keys};
use crate::election::store::{LentSession, Listener, Session};
use crate::redis::{CallError, Deadline, ErrorCode, Outcome, Request};

const CHECK: &str = script!("check.lua");
const INFO: &str = script!("info.lua");

/// An election's session that sends other commands, too.
pub(crate) struct Probe(RedisSession);

impl Probe {
    /// A new connection and a listener, as an elector opens them.
    pub(crate) fn with_listener(store: &RedisStore) -> Result<(Self, impl Listener), Error> {
        let (session, listener) = store.session_with_listener().map_err(Error::session)?;
        Ok((Self(session), listener))
    }

    /// Takes one of the store's idle probes, or opens a new one.
    pub(crate) fn lend(store: &RedisStore) -> Result<LentSession<'_, Self>, Error> {
        let open = || Ok(Box::new(Self(store.session()?)));
        LentSession::new(store.kept.as_deref(), open)
    }

    pub(crate) fn session(&mut self) -> &mut impl Session {
        &mut self.0
    }

    /// The INFO of the server that has this key, which must not hold the user's data. Empty if the user may not read INFO.
    pub(crate) fn info(&mut self, key: &str, deadline: &Deadline) -> Result<String, CallError> {
        match self.call(key, cmd("EVAL").arg(INFO).arg(1).arg(key), deadline)? {
            Some(info) => Ok(info),
            None => self.info_outside_scripts(key, deadline),
        }
    }

    /// The same for a server that refuses INFO inside scripts. The last call must have been about this key.
    pub(crate) fn info_outside_scripts(
        &mut self,
        key: &str,
        deadline: &Deadline,
    ) -> Result<String, CallError> {
        match self.call(key, &cmd("INFO"), deadline) {
            Err(error) if error.outcome() == Outcome::Refused => Ok(String::new()),
            result => result,
        }
    }

    /// Reads strict mode's numbers of replicas as `(configured, counted)`. The second is recorded only if more replicas
    /// were attached than configured. Each is `None` if it is missing or cannot be read.
    pub(crate) fn replica_counts(
        &mut self,
        group: &Group,
        deadline: &Deadline,
    ) -> (Option<u32>, Option<u32>) {
        // The lease key only selects the server, which has the term key too.
        self.call(group.lease(), cmd("HMGET").arg(group.term()).arg("replicas").arg("counted"), deadline)
            .unwrap_or_default()
    }

    /// A field of a hash. `None` if it is missing or cannot be read.
    pub(crate) fn field(&mut self, key: &str, name: &str, deadline: &Deadline) -> Option<String> {
        let (value,) = self.call(key, cmd("HMGET").arg(key).arg(name), deadline).ok()?;
        value
    }

    /// Whether the last leader used strict mode, even if nobody leads now. `None` if that cannot be read.
    #[cfg(feature = "runner")]
    pub(crate) fn uses_strict_mode(&mut self, lease: &str, deadline: &Deadline) -> Option<bool> {
        let (replicas,): (Option<String>,) =
            self.call(lease, cmd("HMGET").arg(keys::term(lease)).arg("replicas"), deadline).ok()?;
        // A strict win writes this field, and any other win deletes it.
        Some(replicas.is_some())
    }

    /// Tries the commands that an election needs, to find missing ACL permissions. Returns each refused command with
    /// its error, and the text of INFO.
    pub(crate) fn try_rights(
        &mut self,
        group: &Group,
        deadline: &Deadline,
    ) -> Result<(Vec<(String, String)>, String), CallError> {
        let keys = keys::scratch(group.lease());
        self.call(group.lease(), cmd("EVAL").arg(CHECK).arg(keys.len()).arg(&keys), deadline)
    }

    /// Whether the server refuses a script whose keys are in two slots. That reveals a sharded proxy that claims to be
    /// a standalone server.
    pub(crate) fn refuses_two_slots(&mut self, group: &Group, deadline: &Deadline) -> bool {
        let keys = keys::in_two_slots(group.lease());
        let reply = self.call::<Value>(
            group.lease(),
            cmd("EVAL").arg("return 1").arg(keys.len()).arg(&keys),
            deadline,
        );
        reply.is_err_and(|error| error.code() == Some(ErrorCode::CrossSlot))
    }

    /// Fails if too few Sentinels and replicas answer for an instance to prove that this server is the primary.
    pub(crate) fn expect_proof(&mut self, group: &Group, deadline: &Deadline) -> Result<(), CallError> {
        self.0.expect_proof(group, deadline.at().time_left(), deadline)
    }

    /// Whether the server or the ACL refuses `WAIT`.
    pub(crate) fn refuses_wait(&mut self, group: &Group, deadline: &Deadline) -> bool {
        let reply = self.call::<Value>(group.lease(), cmd("WAIT").arg(0).arg(1), deadline);
        reply.is_err_and(|error| error.is_refused_for_good())
    }

    /// Whether the server would accept writes as a replica. False if it does not say.
    pub(crate) fn is_writable_as_replica(&mut self, group: &Group, deadline: &Deadline) -> bool {
        // A server may list the setting under either name, or both.
        let settings: HashMap<String, String> = self
            .call(group.lease(), cmd("CONFIG").arg("GET").arg("*-read-only"), deadline)
            .unwrap_or_default();
        let value = settings.get("replica-read-only").or_else(|| settings.get("slave-read-only"));
        value.is_some_and(|value| value == "no")
    }

    /// The address of each seed that answers, with its text of `CLUSTER NODES`. Empty unless a cluster has several seeds.
    pub(crate) fn nodes_by_seed(&mut self, deadline: &Deadline) -> Vec<(String, String)> {
        let replies = self.0.connection.ask_seeds(cmd("CLUSTER").arg("NODES"), deadline).into_iter();
        replies.filter_map(|(seed, reply)| Some((seed, String::from_redis_value(reply).ok()?))).collect()
    }

    /// Deletes keys, which may be in different slots. Returns those that still exist, each with the server's refusal.
    /// Fails if it cannot tell whether a key still exists.
    #[cfg(feature = "cli")]
    pub(crate) fn delete(
        &mut self,
        mut keys: Vec<String>,
        is_cluster: bool,
        until: crate::base::Instant,
    ) -> Result<Vec<(String, CallError)>, CallError> {
        let deadline = Deadline::new(until, &self.0.waker());
        // In a cluster a request goes to one node, so each slot gets its own. Elsewhere one request takes all keys.
        let slot = |key: &String| if is_cluster { crate::redis::slot(key.as_bytes()) } else { 0 };
        keys.sort_by_key(slot);

        // PTTL shows whether a key that could not be deleted exists at all.
        const NO_SUCH_KEY: i64 = -2;
        let mut replies = Vec::new();
        for keys in keys.chunk_by(|one, next| slot(one) == slot(next)) {
            let mut request = Request::about(&keys[0]);
            for key in keys {
                request.add(cmd("DEL").arg(key));
                request.add(cmd("PTTL").arg(key));
            }
            replies.extend(self.0.connection.call(&request, &deadline));
        }

        let mut leftovers = Vec::new();
        for (key, [deleted, time_left]) in keys.into_iter().zip(replies.as_chunks().0) {
            match (deleted, time_left) {
                // The key is gone, or has never existed.
                (Ok(_), _) | (_, Ok(Value::Int(NO_SUCH_KEY))) => {}
                // A user without access to the key cannot have created it, so it is no leftover of ours.
                (Err(error), _) if error.code() == Some(ErrorCode::NoKeyPermission) => {}
                (Err(error), Ok(_)) => leftovers.push((key, error.clone())),
                // Whether the key exists is unknown.
                (Err(error), Err(_)) => return Err(error.clone()),
            }
        }
        Ok(leftovers)
    }

    /// Sends one command to the server that has this key.
    fn call<T: FromRedisValue>(
        &mut self,
        key: &str,
        command: &Cmd,
        deadline: &Deadline,
    ) -> Result<T, CallError> {
        let mut replies = self.0.connection.call(&Request::one(key, command), deadline);
        let reply = replies.pop().expect("one reply for each command")?;
        T::from_redis_value(reply).map_err(|_| self.0.connection.unexpected_reply())
    }
}
