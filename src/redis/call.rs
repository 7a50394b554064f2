//! Calls: sending a request to the right server, until each command has its reply.
//!
//! An exchange ([`connection`]) writes once and reads once, and [`resend::decide`] says what is sent again. A [`Call`] joins
//! the two. It resends only what has not been executed.
//!
//! A *confirmed* write also waits until the replicas have it ([`confirm`]). Only [`repeat`] sends one again that may have been
//! executed, and only as far as its caller allows.
//!
//! If an idle socket turns out to be closed before anything was written, the exchange opens a new one.

pub(super) mod attempt;
pub(super) mod changes;
pub(super) mod confirm;
pub(super) mod connection;
pub(super) mod digests;
mod progress;
pub(super) mod repeat;
pub(super) mod request;
pub(super) mod resend;
mod seeds;
mod server;
pub(super) mod size_limit;
#[cfg(feature = "runner")]
mod together;
pub(super) mod wait;

use std::ops::ControlFlow;

use redis::Cmd;

use self::attempt::{Reply, Route};
use self::connection::{Connection, Sent};
use self::progress::Call;
use self::request::{Pipeline, Request};
use self::wait::{Acknowledgements, Wait, acknowledgements};
use super::deadline::Deadline;
use super::endpoint::Topology;
use super::endpoint::cluster::Redirect;
use super::endpoint::server::Address;
use super::identity::{ServerChange, ServerFacts};

/// The result of a call.
#[derive(Default)]
pub(crate) struct Response {
    /// One for each command.
    pub(crate) replies: Vec<Reply>,
    /// The reply to `WAIT`, unless the server refused all commands.
    pub(crate) wait: Option<Acknowledgements>,
    /// The reply to `INFO replication`, if the wait has asked for it.
    listing: Option<Reply>,
    /// What has happened to the server since the request's claim. `None` unless it was asked after each command.
    pub(crate) change: Option<ServerChange>,
    /// What the server has last said about itself, if the request has asked that.
    pub(crate) server: Option<ServerFacts>,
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
    /// The server of the last attempt, if one was reached.
    last_node: Option<Address>,
    /// Whether a cluster redirected only a part of the call.
    is_split: bool,
}

impl Connection {
    /// [`call_and_wait`](Self::call_and_wait) without a wait.
    pub(crate) fn call(&mut self, request: &Request, deadline: &Deadline) -> Vec<Reply> {
        self.call_and_wait(request, None, deadline).replies
    }

    /// Executes the commands in their order, and returns a reply to each, by the deadline. A command whose outcome is unknown is
    /// never sent twice.
    ///
    /// `wait` is sent behind the commands, and concerns all that came before it on the connection.
    pub(crate) fn call_and_wait(
        &mut self,
        request: &Request,
        wait: Option<Wait<'_>>,
        deadline: &Deadline,
    ) -> Response {
        self.complete(request, wait, self.route_for(request), None, deadline)
    }

    /// The first half of a call: sends the commands, and does not wait for the replies. On a cluster it sends nothing.
    /// [`complete`](Self::complete) is the second half.
    fn begin(&mut self, request: &Request, wait: Option<Wait<'_>>, deadline: &Deadline) -> Option<Sent> {
        let pipeline = Pipeline { request, pending: &request.positions(), wait };
        (!self.connector.endpoint.is_cluster()).then(|| self.send(&Route::default(), pipeline, deadline))
    }

    #[cfg(test)]
    pub(super) fn call_in_halves(&mut self, request: &Request, deadline: &Deadline) -> Response {
        let sent = self.begin(request, None, deadline);
        self.complete(request, None, self.route_for(request), sent, deadline)
    }

    /// Waits for the replicas of the server that has this key, over any connection.
    pub(crate) fn wait(
        &mut self,
        key: &str,
        wait: Wait<'_>,
        deadline: &Deadline,
    ) -> Option<Acknowledgements> {
        self.call(&Request::about(key).with(wait.commands()), deadline).pop().map(acknowledgements)
    }

    /// Waits for the replicas to have the last call, which was about `key`. `None` unless one connection has carried all of
    /// that call and is kept.
    pub(crate) fn wait_again(
        &mut self,
        last: &mut CallRoute,
        key: &str,
        wait: Wait<'_>,
        deadline: &Deadline,
    ) -> Option<Acknowledgements> {
        if last.is_split {
            return None;
        }
        self.call_again_and_wait(last, &Request::about(key), Some(wait), deadline)?.wait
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
        Some(self.call_again_and_wait(last, request, None, deadline)?.replies)
    }

    /// [`call_again`](Self::call_again) with a wait.
    pub(crate) fn call_again_and_wait(
        &mut self,
        last: &mut CallRoute,
        request: &Request,
        wait: Option<Wait<'_>>,
        deadline: &Deadline,
    ) -> Option<Response> {
        let mut response = self.complete(request, wait, last.kept.take()?, None, deadline);
        last.kept = response.route.kept.take();
        Some(response)
    }

    /// Finds out now whether the server of the last call takes digests, so that its next script can be short. This does not wait.
    pub(crate) fn expect_repeat(&mut self, last: &CallRoute, key: &str, deadline: &Deadline) {
        // Without time left, the probe would fail and close a healthy socket.
        let may_probe = |kept: &&Route| !kept.is_asking && deadline.remaining().is_some();
        let Some(kept) = last.kept.as_ref().filter(may_probe) else { return };
        let Some(socket) = self.connected.get_mut(&kept.node) else { return };
        socket.scripts.expect_repeat();
        if socket.scripts.send_probe(&mut socket.stream, key, deadline).is_err() {
            self.connected.remove(&kept.node);
        }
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
        mut sent: Option<Sent>,
        deadline: &Deadline,
    ) -> Response {
        let mut call = Call::new(self, request, wait, route);
        loop {
            let sent = sent.take().unwrap_or_else(|| self.send(&call.route, call.pipeline(), deadline));
            let attempt = self.receive(sent, &call.route, call.pipeline(), deadline);
            if let Some(pause) = call.pause_after(&attempt) {
                // The call notices by itself if the deadline has come first.
                deadline.pause(pause).ok();
            }
            if let ControlFlow::Break(response) = call.advance(self, attempt, deadline) {
                return response;
            }
        }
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
}
