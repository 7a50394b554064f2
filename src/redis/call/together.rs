//! Independent requests that share a round trip.
//!
//! They are written at once, and from then on each is a call of its own: its replies alone decide what is sent again.

use super::Response;
use super::connection::Connection;
use super::request::{Pipeline, Request};
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::{Endpoint, Topology};

impl Connection {
    /// Executes requests [for one server](Endpoint::group_by_server) in one round trip, and returns a response to each.
    ///
    /// They must not depend on each other, since one that is sent again runs after the others.
    pub(crate) fn call_together(&mut self, requests: &[&Request], deadline: &Deadline) -> Vec<Response> {
        if let [request] = requests {
            return vec![self.call_and_wait(request, None, deadline)];
        }
        let Some(first) = requests.first() else { return Vec::new() };

        let route = self.route_for(first);
        let joined = Request::join(requests);
        let pipeline = Pipeline { request: &joined, pending: &joined.positions(), wait: None };
        let mut attempt = self.exchange(&route, pipeline, deadline);

        let complete = |request: &&Request| {
            self.resend(request, None, route.clone(), attempt.take_first(request.len()), deadline)
        };
        requests.iter().map(complete).collect()
    }
}

impl Endpoint {
    /// The positions of these requests, grouped by the server that has their keys.
    ///
    /// A request whose node is unknown stays alone. It will probably be redirected, which must use up no other's time.
    pub(crate) fn group_by_server(&self, requests: &[Request]) -> Vec<Vec<usize>> {
        let mut groups = Vec::<(_, Vec<usize>)>::new();
        for (position, request) in requests.iter().enumerate() {
            let node = match &self.topology {
                Topology::Cluster(map) => map.node_of(request.slot()),
                Topology::Server | Topology::Sentinel(_) => None,
            };
            let is_known = node.is_some() || !self.is_cluster();
            match groups.iter_mut().find(|(other, _)| is_known && *other == node) {
                Some((_, positions)) => positions.push(position),
                None => groups.push((node, vec![position])),
            }
        }
        // A node becomes unknown when it fails, so those requests come last.
        groups.sort_by_key(|(node, _)| node.is_none());
        groups.into_iter().map(|(_, positions)| positions).collect()
    }
}
