//! Questions about the server that has answered a call.

use std::sync::Arc;
use std::time::Duration;

use redis::{FromRedisValue, cmd};

use super::CallRoute;
use super::attempt::Reply;
use super::connection::Connection;
use super::request::Request;
use crate::base::{Instant, log, millis};
use crate::lua::lua;
use crate::redis::connect::Connected;
use crate::redis::connect::identify::ServerWatch;
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::Topology;
use crate::redis::endpoint::primary::proof::SeenFollowers;
use crate::redis::error::{CallError, Outcome};
use crate::redis::error_code::ErrorCode;
use crate::redis::identity::{Ages, ServerChange, ServerFacts, SharedRecord, Sighting};

/// On a cluster, each node's record has the first of this many numbered keys that the node serves.
const NODE_KEYS: usize = 64;
/// How many of them are tried in one round trip. An ACL that refuses them logs each.
const KEYS_AT_ONCE: usize = 8;

impl Request {
    /// Only asks the server that has this key who it is. The answer is [`Response::server`](super::Response::server).
    #[cfg(feature = "runner")]
    pub(crate) fn identify(key: &str) -> Self {
        // A cluster redirects a script, but not `INFO`.
        Self::one(key, cmd("EVAL").arg("return 1").arg(1).arg(key))
            .then_asking(crate::redis::ServerQuestion::Identity)
    }
}

impl Connection {
    /// What the server of a call has last said about itself. `None` if it was not asked, or the socket is closed.
    pub(crate) fn facts(&self, route: &CallRoute) -> Option<&ServerFacts> {
        Some(&self.sighting(route)?.facts)
    }

    /// What the primary has last said about its followers, under Sentinel. `None` if it does not say.
    pub(crate) fn followers(&self) -> Option<SeenFollowers> {
        let watch = &self.connected.get(&None)?.watch;
        Some(SeenFollowers { has_had_replica: self.connector.has_seen_replica(watch), tools: watch.tools? })
    }

    /// Asks the server of a call who it is now. Returns what has happened since that call's claim.
    pub(crate) fn check_claim(
        &mut self,
        route: &mut CallRoute,
        key: &str,
        deadline: &Deadline,
    ) -> Result<ServerChange, CallError> {
        let kept = route.kept.take().ok_or_else(closed)?;
        let mut socket = self.connected.remove(&kept.node).ok_or_else(closed)?;
        self.connector.identify(&mut socket, key, deadline)?;
        let change = socket.watch.change();
        self.connected.insert(kept.node.clone(), socket);
        route.kept = Some(kept);
        // The other part of the call has reached another server.
        Ok(change.filter(|_| !route.is_split).unwrap_or(ServerChange::NewId))
    }

    /// Joins this process's sighting with those of others, in the record with this key, unless that can add nothing.
    /// Returns what has happened since the call's claim. A user who may not use the key goes without it.
    pub(crate) fn share_sighting(
        &mut self,
        route: &mut CallRoute,
        key: &str,
        deadline: &Deadline,
    ) -> Result<ServerChange, CallError> {
        let sighting = self.sighting(route).ok_or_else(closed)?.clone();
        if !sighting.is_dated {
            let record = match self.is_ephemeral() {
                true => None,
                false => self.update_record(route, key, &sighting, deadline)?,
            };
            let dated = sighting.with_record(record, Instant::now());
            self.connector.endpoint.sightings.keep_dates(&dated);
            self.watch_mut(route)?.sighting = Some(dated);
        }
        self.socket(route).and_then(|socket| socket.watch.change()).ok_or_else(closed)
    }

    /// Whether a proxy or a host name now leads to another primary than that of the call. It opens a connection to find
    /// out, but only while the server misses a replica.
    pub(crate) fn has_address_moved(&mut self, route: &CallRoute, key: &str, deadline: &Deadline) -> bool {
        let (Topology::Server, Some(facts)) = (&self.connector.endpoint.topology, self.facts(route)) else {
            return false;
        };
        let id = facts.id.clone();
        let sightings = Arc::clone(&self.connector.endpoint.sightings);
        if sightings.with_replicas(id.as_ref(), |watch| watch.needs_check(Instant::now())) != Some(true) {
            return false;
        }

        let new = self.connector.connect(None, deadline).and_then(|mut new| {
            if new.watch.sighting.is_none() {
                self.connector.identify(&mut new, key, deadline)?;
            }
            Ok(new.watch.sighting.and_then(|sighting| sighting.facts.id))
        });
        match new {
            Ok(Some(new)) if id.as_ref().is_some_and(|id| id.process() != new.process()) => return true,
            Ok(_) => {}
            Err(error) => log::debug!("a replica has left, and the address could not be checked: {error}"),
        }
        sightings.with_replicas(id.as_ref(), |watch| watch.postpone_check(Instant::now()));
        false
    }

    /// Returns `None` if the server refuses the record.
    fn update_record(
        &mut self,
        route: &mut CallRoute,
        key: &str,
        sighting: &Sighting,
        deadline: &Deadline,
    ) -> Result<Option<SharedRecord>, CallError> {
        let Some(key) = self.key_on_node(route, key, deadline)? else { return Ok(None) };
        let ServerFacts { id, losses, .. } = &sighting.facts;
        let id = id.as_ref().map_or("", |id| &id.0);
        let losses = losses.as_ref().map(|losses| format!("{id} {}", losses.0)).unwrap_or_default();
        let ages = sighting.ages_at(Instant::now());

        let mut command = cmd("EVAL");
        command.arg(lua!("redis/call/sighting.lua")).arg(1).arg(&key);
        command.arg(id).arg(millis(ages.id)).arg(losses).arg(millis(ages.keys));
        let replies = self.call_again(route, &Request::one(&key, &command), deadline);
        match replies.and_then(|mut replies| replies.pop()).ok_or_else(closed)? {
            Ok(reply) => {
                let (id, keys, created, exists_for) =
                    FromRedisValue::from_redis_value(reply).map_err(|_| self.unexpected_reply())?;
                let [id, keys, exists_for] = [id, keys, exists_for].map(Duration::from_millis);
                Ok(Some(SharedRecord { ages: Ages { id, keys }, created, exists_for }))
            }
            Err(error) if error.outcome() == Outcome::Refused => {
                log::debug!("other processes cannot learn since when the server is unchanged: {error}");
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// The record's key on the call's server. `None` if a cluster's node serves none of the candidates.
    fn key_on_node(
        &mut self,
        route: &mut CallRoute,
        key: &str,
        deadline: &Deadline,
    ) -> Result<Option<String>, CallError> {
        if !self.connector.endpoint.is_cluster() {
            return Ok(Some(key.to_owned()));
        }
        if let Some(known) = &self.watch_mut(route)?.record_key {
            return Ok(known.clone());
        }

        let mut found = None;
        for candidates in
            Vec::from_iter((0..NODE_KEYS).map(|number| format!("{key}:{number}"))).chunks(KEYS_AT_ONCE)
        {
            let mut request = Request::about(key);
            for candidate in candidates {
                request.add(cmd("PTTL").arg(candidate));
            }
            let replies = self.call_again(route, &request, deadline).ok_or_else(closed)?;
            found = replies.iter().position(Result::is_ok).map(|position| candidates[position].clone());
            let is_elsewhere =
                |reply: &Reply| reply.as_ref().is_err_and(|it| it.code() == Some(ErrorCode::Moved));
            if found.is_some() || !replies.iter().any(is_elsewhere) {
                break;
            }
        }
        Ok(self.watch_mut(route)?.record_key.insert(found).clone())
    }

    fn watch_mut(&mut self, route: &CallRoute) -> Result<&mut ServerWatch, CallError> {
        let node = &route.kept.as_ref().ok_or_else(closed)?.node;
        Ok(&mut self.connected.get_mut(node).ok_or_else(closed)?.watch)
    }

    fn sighting(&self, route: &CallRoute) -> Option<&Sighting> {
        self.socket(route)?.watch.sighting.as_ref()
    }

    fn socket(&self, route: &CallRoute) -> Option<&Connected> {
        self.connected.get(&route.kept.as_ref()?.node)
    }
}

fn closed() -> CallError {
    CallError::not_sent("the connection was closed")
}
