//! Calls: sending a request to the right server, until each command has its reply.
//!
//! An exchange ([`connection`]) writes once and reads once, and [`resend::decide`] says what is sent again. The loop in
//! [`Connection::resend`] joins the two. Nothing else resends.
//!
//! If an idle socket turns out to be closed before anything was written, the exchange opens a new one.

pub(super) mod attempt;
pub(super) mod changes;
pub(super) mod confirm;
pub(super) mod connection;
pub(super) mod digests;
pub(super) mod request;
pub(super) mod resend;
mod seeds;
pub(super) mod size_limit;
#[cfg(feature = "runner")]
mod together;

use std::sync::Arc;
use std::time::Duration;

use redis::Cmd;

use self::attempt::{Attempt, Reply, Route, fewer_replicas};
use self::connection::{Connection, Sent};
use self::request::{Pipeline, Request, Wait};
use self::resend::{MAX_REDIRECTS, Next, Resends, Scope, decide};
use super::deadline::Deadline;
use super::endpoint::Topology;
use super::endpoint::cluster::Redirect;
use super::endpoint::server::Address;
use super::error::CallError;
use crate::base::Instant;

/// How long to wait after TRYAGAIN: the keys of the slot are being moved one by one.
const MOVING_PAUSE: Duration = Duration::from_millis(20);
/// If no node serves a slot, calls are resent only once for this long, which keeps the outage quiet.
const SEARCH_PAUSE: Duration = Duration::from_secs(10);

const HALF_MOVED: &str = "the cluster is moving the slot, and its keys stayed at two nodes for all the time allowed; if nobody \
    continues the move, finish it (MIGRATE the rest, then CLUSTER SETSLOT ... NODE at both nodes), or bring the keys \
    back and cancel it (CLUSTER SETSLOT ... STABLE)";

/// The result of a call.
#[derive(Default)]
pub(crate) struct Response {
    /// One for each command.
    pub(crate) replies: Vec<Reply>,
    /// The reply to `WAIT`, unless the server refused all commands.
    pub(crate) wait: Option<Reply>,
    pub(crate) route: CallRoute,
    /// Whether the guard has kept commands from being sent, because their generation has ended.
    #[cfg_attr(not(feature = "runner"), allow(dead_code, reason = "only the task queue sets the guard"))]
    pub(crate) is_outdated: bool,
}

/// How a call has reached its server. It serves only the calls that follow it directly.
#[derive(Default)]
pub(crate) struct CallRoute {
    /// `None` if that connection is not kept.
    kept: Option<Route>,
    /// Whether a cluster redirected only a part of the call.
    is_split: bool,
}

/// A request on its way. `None` on a cluster, where it is sent later.
#[cfg(feature = "runner")]
pub(crate) struct SentRequest(Option<Sent>);

impl Connection {
    /// [`call_and_wait`](Self::call_and_wait) without a wait.
    pub(crate) fn call(&mut self, request: &Request, deadline: &Deadline) -> Vec<Reply> {
        self.call_and_wait(request, None, deadline).replies
    }

    /// Executes the commands in their order, and returns a reply to each, by the deadline. A command whose outcome is unknown is
    /// never sent twice.
    ///
    /// `wait` is sent behind the commands: Redis' WAIT, which is about what came before it on the connection.
    pub(crate) fn call_and_wait(
        &mut self,
        request: &Request,
        wait: Option<&Cmd>,
        deadline: &Deadline,
    ) -> Response {
        self.complete(request, wait.map(Wait::from), self.route_for(request), None, deadline)
    }

    /// The first half of a [`call_and_wait`](Self::call_and_wait): sends the commands, and does not wait for the replies.
    #[cfg(feature = "runner")]
    pub(crate) fn begin(
        &mut self,
        request: &Request,
        wait: Option<&Cmd>,
        deadline: &Deadline,
    ) -> SentRequest {
        let is_cluster = self.connector.endpoint.is_cluster();
        let pipeline = Pipeline { request, pending: &request.positions(), wait: wait.map(Wait::from) };
        SentRequest((!is_cluster).then(|| self.send(&Route::default(), pipeline, deadline)))
    }

    /// The second half, for the same `wait`: receives the replies.
    #[cfg(feature = "runner")]
    pub(crate) fn finish(
        &mut self,
        request: &Request,
        wait: Option<Wait<'_>>,
        sent: SentRequest,
        deadline: &Deadline,
    ) -> Response {
        self.complete(request, wait, self.route_for(request), sent.0, deadline)
    }

    /// Sends a command without a key to the node that `CLUSTER SLOTS` has named, and to no other. An empty host stands
    /// for that of the last call.
    pub(crate) fn call_node(&mut self, host: &str, port: i64, command: &Cmd, deadline: &Deadline) -> Reply {
        let host = match (host, &self.last_server) {
            ("", Some(Address::Tcp { host, .. })) => host,
            _ => host,
        };
        let node = Address::parse(host, &port.to_string()).ok_or_else(|| self.unexpected_reply())?;
        let route = Route { node: Some(node), ..Route::default() };
        let pipeline = Pipeline { request: &Request::one("", command), pending: &[0], wait: None };
        let mut attempt = self.exchange(&route, pipeline, deadline);
        self.reply("it", attempt.address.as_ref(), attempt.results.swap_remove(0))
    }

    /// Executes further commands over the connection of the last call, and only there: what they ask for would be wrong at
    /// another server. `None` if that connection is not kept.
    pub(crate) fn call_again(
        &mut self,
        last: &mut CallRoute,
        request: &Request,
        deadline: &Deadline,
    ) -> Option<Vec<Reply>> {
        let response = self.complete(request, None, last.kept.take()?, None, deadline);
        last.kept = response.route.kept;
        Some(response.replies)
    }

    /// Sends a command that checks the last call, which was about `key`. `None` unless one connection has carried all of that
    /// call and is kept.
    pub(crate) fn ask_again(
        &mut self,
        last: &mut CallRoute,
        key: &str,
        command: &Cmd,
        deadline: &Deadline,
    ) -> Option<Reply> {
        if last.is_split {
            return None;
        }
        self.call_again(last, &Request::one(key, command), deadline)?.pop()
    }

    /// Sends a request, unless it is `sent` already, and returns the response after any resends.
    fn complete(
        &mut self,
        request: &Request,
        wait: Option<Wait<'_>>,
        route: Route,
        sent: Option<Sent>,
        deadline: &Deadline,
    ) -> Response {
        let whole = Pipeline { request, pending: &request.positions(), wait };
        let sent = sent.unwrap_or_else(|| self.send(&route, whole, deadline));
        let attempt = self.receive(sent, &route, whole, deadline);
        self.resend(request, wait, route, attempt, deadline)
    }

    /// After a request's first attempt, sends whatever [`decide`] says. That bounds each kind of resend, and nothing is sent
    /// after the deadline.
    fn resend(
        &mut self,
        request: &Request,
        wait: Option<Wait<'_>>,
        mut route: Route,
        mut attempt: Attempt,
        deadline: &Deadline,
    ) -> Response {
        let (scope, map) = match &self.connector.endpoint.topology {
            _ if route.needs_kept => (Scope::SameConnection, None),
            Topology::Cluster(map) => (Scope::Slot(request.slot()), Some(Arc::clone(map))),
            Topology::Server | Topology::Sentinel(_) => (Scope::Primary, None),
        };
        let mut response = Response::default();
        let searchable = map.as_ref().filter(|_| Instant::now() >= self.next_search_at);
        let mut resends = Resends::new(searchable.map_or(1, |map| map.node_count()));
        let mut refusal_of_replica = None;
        let mut pending = request.positions();

        let given_up = loop {
            let next = decide(&attempt, &pending, scope, &resends);
            resends.note(&next);
            let is_done_with_node = !matches!(next, Next::WithNewLogin | Next::InFull(..));
            if let (Scope::Slot(slot), Some(map)) = (scope, &map)
                && is_done_with_node
                && !attempt.is_outdated
            {
                self.learn(map, &route, slot, &attempt);
            }

            match next {
                Next::Return => break None,
                Next::GiveUp(node, positions) => break Some((too_many_redirects(&node), positions)),
                Next::WithNewLogin => {}
                Next::ToNewPrimary => refusal_of_replica = Some(attempt),
                Next::InFull(kept, positions) => {
                    // The first `WAIT` says nothing about these scripts, so it is sent again.
                    let scripts = Pipeline { request, pending: &positions, wait };
                    attempt = attempt.completed_by(self.exchange(&kept, scripts, deadline));
                    continue;
                }
                Next::Follow(redirect, positions) => {
                    if redirect == Redirect::Later && deadline.pause(MOVING_PAUSE).is_err() {
                        break Some((HALF_MOVED.to_owned(), positions));
                    }
                    if deadline.remaining().is_none() {
                        break None;
                    }
                    self.record(attempt, &pending, &mut response);
                    pending = positions;
                    route = self.route_after(redirect, request);
                }
            }
            let searched_from = self.connector.next_node;
            attempt = self.exchange(&route, Pipeline { request, pending: &pending, wait }, deadline);
            resends.note_search(self.connector.next_node.saturating_sub(searched_from));
        };

        if let Scope::Slot(slot) = scope
            && searchable.is_some()
            && attempt.results.iter().any(|result| attempt.redirect(slot, result) == Some(Redirect::NextNode))
        {
            self.next_search_at = Instant::now() + SEARCH_PAUSE;
        }

        response.is_outdated = attempt.is_outdated;
        response.route = CallRoute { kept: attempt.kept.take(), is_split: pending.len() < request.len() };
        // If no primary was reached, the refusal says more than the failure to connect.
        let last = refusal_of_replica.filter(|_| attempt.address.is_none()).unwrap_or(attempt);
        self.record(last, &pending, &mut response);
        if map.is_some() {
            explain_cluster_errors(&mut response.replies, &request.key, given_up);
        }
        response
    }

    /// The route to the server that has the request's keys, as far as that is known.
    fn route_for(&self, request: &Request) -> Route {
        let Topology::Cluster(map) = &self.connector.endpoint.topology else { return Route::default() };
        Route { node: map.node_of(request.slot()), ..Route::default() }
    }

    fn route_after(&self, redirect: Redirect, request: &Request) -> Route {
        match redirect {
            Redirect::Moved(node) => Route { node: Some(node), ..Route::default() },
            Redirect::Ask(node) => Route { node: Some(node), is_asking: true, ..Route::default() },
            Redirect::Later | Redirect::Elsewhere | Redirect::NextNode => self.route_for(request),
        }
    }

    /// Puts an attempt's replies at these positions. The first attempt has all of them, and later ones replace some.
    fn record(&self, attempt: Attempt, positions: &[usize], response: &mut Response) {
        let address = attempt.address.as_ref();
        let replies = attempt.results.into_iter().map(|result| self.reply("it", address, result));
        if response.replies.is_empty() {
            response.replies = replies.collect();
        } else {
            for (position, reply) in positions.iter().zip(replies) {
                response.replies[*position] = reply;
            }
        }
        response.wait = fewer_replicas(response.wait.take(), attempt.wait);
    }
}

fn too_many_redirects(node: &Address) -> String {
    format!(
        "gave up after {MAX_REDIRECTS} redirects, the next one to {node}: the cluster's nodes do not agree on \
         which of them has the slot"
    )
}

/// Adds the key to each error, and the reason for giving up to those at the given positions.
fn explain_cluster_errors(replies: &mut [Reply], key: &str, given_up: Option<(String, Vec<usize>)>) {
    let (why, positions) = given_up.unwrap_or_default();
    for (position, reply) in replies.iter_mut().enumerate() {
        let Err(error) = reply else { continue };
        *error = error.clone().about_cluster_key(key);
        if positions.binary_search(&position).is_ok() {
            *error = CallError::new(error.outcome(), error.class(), &*why).with_source(error.clone());
        }
    }
}
