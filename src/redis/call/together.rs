//! Independent requests that share their round trips.
//!
//! Each is a [`Call`] of its own, whose replies alone decide what is sent again. Those that go to one server are written at once,
//! and all servers are asked at the same time. So a slow slot or node keeps no other request from being executed.

use std::mem;
use std::ops::ControlFlow;

use redis::Value;

use super::Response;
use super::attempt::{Attempt, Route};
use super::connection::{Connection, Sent};
use super::progress::Call;
use super::request::{Pipeline, Request};
use super::wait::Wait;
use crate::base::Instant;
use crate::base::os::Interest;
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::server::Address;

impl Connection {
    /// Executes requests together, and returns a response to each.
    ///
    /// They must not depend on each other, since one that is sent again runs after the others.
    pub(crate) fn call_together(&mut self, requests: &[&Request], deadline: &Deadline) -> Vec<Response> {
        self.call_together_and_wait(requests, None, deadline)
    }

    /// Also sends `wait`, if all requests go to one server. The first response has its replies, provided that they concern
    /// all requests.
    pub(super) fn call_together_and_wait(
        &mut self,
        requests: &[&Request],
        wait: Option<Wait<'_>>,
        deadline: &Deadline,
    ) -> Vec<Response> {
        if let [request] = requests {
            return vec![self.call_and_wait(request, wait, deadline)];
        }

        let calls = requests.iter().map(|request| Call::new(self, request, None, self.route_for(request)));
        let mut calls = SharedCalls {
            calls: calls.collect(),
            responses: requests.iter().map(|_| Response::default()).collect(),
            unsent: (0..requests.len()).collect(),
            in_flight: Vec::new(),
            paused: Vec::new(),
            wait,
            connection: self,
            deadline,
        };
        while !calls.are_done() {
            while calls.send_next() {}
            calls.wait_and_receive();
            calls.resume_paused();
        }
        calls.responses
    }
}

/// Calls on their way. Each is named by its index, and is unsent, in flight, paused or done.
struct SharedCalls<'a> {
    connection: &'a mut Connection,
    deadline: &'a Deadline,
    calls: Vec<Call<'a>>,
    responses: Vec<Response>,
    unsent: Vec<usize>,
    /// At most one for each server.
    in_flight: Vec<Exchange>,
    paused: Vec<PausedCall>,
    /// For an exchange that has all calls.
    wait: Option<Wait<'a>>,
}

/// The pending commands of several calls, which were sent by one route.
struct Exchange {
    members: Vec<usize>,
    route: Route,
    /// The server that they have reached.
    server: Option<Address>,
    joined: Request,
    pending: Vec<usize>,
    sent: Sent,
}

/// A call that waits for its slot to move.
struct PausedCall {
    index: usize,
    attempt: Attempt,
    until: Instant,
}

impl<'a> SharedCalls<'a> {
    fn are_done(&self) -> bool {
        self.unsent.is_empty() && self.in_flight.is_empty() && self.paused.is_empty()
    }

    /// Sends the calls that have the next route. Returns false if none can be sent now.
    fn send_next(&mut self) -> bool {
        let Some(route) = self.next_route() else { return false };
        let has_route = |index: &mut usize| self.calls[*index].route == route;
        let members = Vec::from_iter(self.unsent.extract_if(.., has_route));
        let (joined, pending) = Request::join(members.iter().map(|&index| self.calls[index].pipeline()));

        if route.node.is_none() {
            self.connection.prefer_connected_node();
        }
        // Connecting and writing can hang, and must leave the others time for their replies.
        let has_others = !self.unsent.is_empty() || !self.in_flight.is_empty();
        let deadline = if has_others { &self.deadline.share(2) } else { self.deadline };

        let pipeline = Pipeline { request: &joined, pending: &pending, wait: self.wait_for(&members) };
        let sent = self.connection.send(&route, pipeline, deadline);
        let server = sent.as_ref().ok().map(|connected| connected.address.clone());
        if sent.as_ref().is_ok_and(|connected| !connected.is_reused) {
            self.socket_replaced(server.as_ref());
        }
        self.in_flight.push(Exchange { members, route, server, joined, pending, sent });
        true
    }

    /// The route of an unsent call whose server has no exchange in flight. Open connections come first.
    fn next_route(&self) -> Option<Route> {
        let is_free = |route: &&Route| match &route.node {
            Some(node) => self.in_flight.iter().all(|exchange| exchange.server.as_ref() != Some(node)),
            // Any idle socket will do, whereas a new one might reach a node that is busy.
            None => self.in_flight.is_empty() || self.connection.is_open(),
        };
        let routes = self.unsent.iter().map(|&index| &self.calls[index].route).filter(is_free);
        routes.min_by_key(|route| (route.node.is_none(), !self.connection.is_connected(route))).cloned()
    }

    /// Receives from the server that answers first, unless a pause ends before that.
    fn wait_and_receive(&mut self) {
        let Some(position) = self.first_to_answer() else { return };
        let Exchange { members, route, server, joined, pending, sent } = self.in_flight.swap_remove(position);
        // A call whose node was unknown may have opened a second socket to this one, of which only the last is kept.
        if server.is_some()
            && self.connection.is_connected(&Route { node: server.clone(), ..Route::default() })
        {
            self.socket_replaced(server.as_ref());
        }
        let pipeline = Pipeline { request: &joined, pending: &pending, wait: self.wait_for(&members) };
        let mut joint_attempt = self.connection.receive(sent, &route, pipeline, self.deadline);
        if joint_attempt.has_new_user {
            self.socket_replaced(server.as_ref());
        }

        // Only an error can cause a resend, which the wait would not cover.
        let is_final =
            joint_attempt.results.iter().all(|result| !matches!(result, Ok(Value::ServerError(_)) | Err(_)));
        for index in members {
            let attempt = joint_attempt.take_first(self.calls[index].pipeline().pending.len());
            match self.calls[index].pause_after(&attempt) {
                Some(pause) => self.paused.push(PausedCall { index, attempt, until: Instant::now() + pause }),
                None => self.advance(index, attempt),
            }
        }
        if is_final && pipeline.wait.is_some() {
            self.responses[0].wait = joint_attempt.wait;
            self.responses[0].listing = joint_attempt.listing;
        }
    }

    fn wait_for(&self, members: &[usize]) -> Option<Wait<'a>> {
        self.wait.filter(|_| members.len() == self.calls.len())
    }

    /// Waits until an exchange has a result, and returns its position. After the deadline, each has one.
    fn first_to_answer(&mut self) -> Option<usize> {
        let resume_at = self.paused.iter().map(|paused| paused.until).min();
        if self.in_flight.len() == 1 && resume_at.is_none() {
            return Some(0);
        }

        let mut sockets = Vec::new();
        for (position, exchange) in self.in_flight.iter_mut().enumerate() {
            let Ok(connected) = &mut exchange.sent else { return Some(position) };
            sockets.push((connected.stream.descriptor(), Interest::Read));
        }
        let pause = resume_at.unwrap_or(Instant::NEVER).time_left();
        match self.deadline.first_ready(sockets.iter().copied(), pause) {
            Ok(position) => position,
            Err(_) => (!sockets.is_empty()).then_some(0),
        }
    }

    fn resume_paused(&mut self) {
        let is_late = self.deadline.remaining().is_none();
        for paused in mem::take(&mut self.paused) {
            if is_late || paused.until <= Instant::now() {
                self.advance(paused.index, paused.attempt);
            } else {
                self.paused.push(paused);
            }
        }
    }

    fn advance(&mut self, index: usize, attempt: Attempt) {
        match self.calls[index].advance(self.connection, attempt, self.deadline) {
            ControlFlow::Break(response) => self.responses[index] = response,
            ControlFlow::Continue(()) => self.unsent.push(index),
        }
    }

    /// A node has a new socket, on which `WAIT` would not cover the writes of the calls that are done.
    fn socket_replaced(&mut self, node: Option<&Address>) {
        for response in &mut self.responses {
            response.route.kept.take_if(|kept| kept.node.as_ref() == node);
        }
    }
}
