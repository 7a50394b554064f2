//! One call from attempt to attempt: it does what [`decide`] says, and gathers the replies.

use std::mem;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use super::attempt::{Attempt, Reply, Route, is_refused};
use super::connection::Connection;
use super::request::{Pipeline, Request};
use super::resend::{MAX_REDIRECTS, Next, Resends, Scope, decide};
use super::wait::{Wait, fewer_replicas};
use super::{CallRoute, Response};
use crate::base::Instant;
use crate::redis::connect::identify::ServerQuestion;
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::Topology;
use crate::redis::endpoint::cluster::{ClusterMap, Redirect};
use crate::redis::endpoint::server::Address;
use crate::redis::error::CallError;

/// How long to wait after TRYAGAIN: the keys of the slot are being moved one by one.
const MOVING_PAUSE: Duration = Duration::from_millis(20);
/// If no node serves a slot, calls are resent only once for this long, which keeps the outage quiet.
const SEARCH_PAUSE: Duration = Duration::from_secs(10);

const HALF_MOVED: &str = "the cluster is moving the slot, and its keys stayed at two nodes for all the time allowed; if nobody \
    continues the move, finish it (MIGRATE the rest, then CLUSTER SETSLOT ... NODE at both nodes), or bring the keys \
    back and cancel it (CLUSTER SETSLOT ... STABLE)";

/// A request whose replies are not final yet.
pub(super) struct Call<'a> {
    request: &'a Request,
    wait: Option<Wait<'a>>,
    /// Where the next attempt goes.
    pub(super) route: Route,
    /// The positions of the commands that it sends.
    pending: Vec<usize>,
    scope: Scope,
    map: Option<Arc<ClusterMap>>,
    /// Whether it may ask all nodes for its slot.
    may_search: bool,
    /// Where the connector's search for a node stood before the last resend.
    searched_from: Option<usize>,
    resends: Resends,
    refusal_of_replica: Option<Attempt>,
    has_executed: bool,
    response: Response,
}

/// Why a call has stopped following a cluster's redirects, and for the commands at which positions.
#[derive(Default)]
struct GivenUp {
    why: String,
    positions: Vec<usize>,
}

impl<'a> Call<'a> {
    pub(super) fn new(
        connection: &Connection,
        request: &'a Request,
        wait: Option<Wait<'a>>,
        route: Route,
    ) -> Self {
        let (scope, map) = match &connection.connector.endpoint.topology {
            _ if route.needs_kept => (Scope::SameConnection, None),
            Topology::Cluster(map) => (Scope::Slot(request.slot()), Some(Arc::clone(map))),
            Topology::Server | Topology::Sentinel(_) => (Scope::Primary, None),
        };
        let searchable = map.as_ref().filter(|_| Instant::now() >= connection.next_search_at);
        Self {
            request,
            wait,
            route,
            pending: request.positions(),
            scope,
            may_search: searchable.is_some(),
            searched_from: None,
            resends: Resends::new(searchable.map_or(1, |map| map.node_count())),
            map,
            refusal_of_replica: None,
            has_executed: false,
            response: Response::default(),
        }
    }

    /// What the next attempt sends.
    pub(super) fn pipeline(&self) -> Pipeline<'_> {
        Pipeline { request: self.request, pending: &self.pending, wait: self.wait }
    }

    /// How long the caller must wait before it [advances](Self::advance) the call with this attempt.
    pub(super) fn pause_after(&self, attempt: &Attempt) -> Option<Duration> {
        // Only a cluster moves slots.
        self.map.as_ref()?;
        let next = decide(attempt, &self.pending, self.scope, &self.resends);
        matches!(next, Next::Follow(Redirect::Later, _)).then_some(MOVING_PAUSE)
    }

    /// Takes the result of an attempt. Returns the response, or prepares the next attempt.
    pub(super) fn advance(
        &mut self,
        connection: &mut Connection,
        mut attempt: Attempt,
        deadline: &Deadline,
    ) -> ControlFlow<Response> {
        if let Some(from) = self.searched_from {
            self.resends.note_search(connection.connector.next_node.saturating_sub(from));
        }

        let given_up = loop {
            match self.next_after(connection, &attempt) {
                Next::Return => break GivenUp::default(),
                Next::GiveUp(node, positions) => break GivenUp { why: too_many_redirects(&node), positions },
                Next::Follow(redirect, positions) if deadline.remaining().is_none() => match redirect {
                    Redirect::Later => break GivenUp { why: HALF_MOVED.to_owned(), positions },
                    _ => break GivenUp::default(),
                },
                Next::InFull(kept, positions) => {
                    // The first `WAIT` says nothing about these scripts, so it is sent again.
                    let scripts = Pipeline { pending: &positions, ..self.pipeline() };
                    attempt = attempt.completed_by(connection.exchange(&kept, scripts, deadline));
                    continue;
                }
                Next::WithNewLogin => {}
                Next::ToNewPrimary => self.refusal_of_replica = Some(attempt),
                Next::Follow(redirect, positions) => {
                    self.record(connection, attempt);
                    self.pending = positions;
                    self.route = connection.route_after(redirect, self.request);
                }
            }
            self.searched_from = Some(connection.connector.next_node);
            return ControlFlow::Continue(());
        };
        ControlFlow::Break(self.finish(connection, attempt, &given_up))
    }

    /// Decides what follows an attempt, and notes what that says about a cluster.
    fn next_after(&mut self, connection: &mut Connection, attempt: &Attempt) -> Next {
        let next = decide(attempt, &self.pending, self.scope, &self.resends);
        self.resends.note(&next);

        let is_done_with_node = !matches!(next, Next::WithNewLogin | Next::InFull(..));
        if let (Scope::Slot(slot), Some(map)) = (self.scope, &self.map)
            && is_done_with_node
            && !attempt.is_outdated
        {
            connection.learn(map, &self.route, slot, attempt);
        }
        next
    }

    fn finish(&mut self, connection: &mut Connection, mut attempt: Attempt, given_up: &GivenUp) -> Response {
        if let Scope::Slot(slot) = self.scope
            && self.may_search
            && attempt.results.iter().any(|result| attempt.redirect(slot, result) == Some(Redirect::NextNode))
        {
            connection.next_search_at = Instant::now() + SEARCH_PAUSE;
        }

        let is_split = self.pending.len() < self.request.len();
        self.response.is_outdated = attempt.is_outdated;
        let last_node = attempt.address.clone();
        self.response.route = CallRoute { kept: attempt.kept.take(), last_node, is_split };
        if self.request.question != ServerQuestion::Nothing {
            self.response.server = connection.facts(&self.response.route).cloned();
        }

        // If no primary was reached, the refusal says more than the failure to connect.
        let last = self.refusal_of_replica.take().filter(|_| attempt.address.is_none()).unwrap_or(attempt);
        self.record(connection, last);
        if self.map.is_some() {
            explain_cluster_errors(&mut self.response.replies, &self.request.key, given_up);
        }
        mem::take(&mut self.response)
    }

    /// Keeps an attempt's replies. The first attempt has all of them, and later ones replace some.
    fn record(&mut self, connection: &Connection, attempt: Attempt) {
        let response = &mut self.response;
        let address = attempt.address.as_ref();
        // An attempt without an answer counts only if it has executed something.
        let has_executed = attempt.results.iter().any(|result| result.is_ok() && !is_refused(result));
        if has_executed {
            let earlier =
                if mem::replace(&mut self.has_executed, true) { response.change } else { attempt.change };
            response.change = earlier.zip(attempt.change).map(|(earlier, change)| earlier.max(change));
        }
        let replies = attempt.results.into_iter().map(|result| connection.reply("it", address, result));
        if response.replies.is_empty() {
            response.replies = replies.collect();
        } else {
            for (position, reply) in self.pending.iter().zip(replies) {
                response.replies[*position] = reply;
            }
        }
        response.wait = fewer_replicas(response.wait.take(), attempt.wait);
        response.listing = attempt.listing;
    }
}

fn too_many_redirects(node: &Address) -> String {
    format!(
        "gave up after {MAX_REDIRECTS} redirects, the next one to {node}: the cluster's nodes do not agree on \
         which of them has the slot"
    )
}

/// Adds the key to each error, and the reason for giving up to those that it concerns.
fn explain_cluster_errors(replies: &mut [Reply], key: &str, given_up: &GivenUp) {
    for (position, reply) in replies.iter_mut().enumerate() {
        let Err(error) = reply else { continue };
        *error = error.clone().about_cluster_key(key);
        if given_up.positions.binary_search(&position).is_ok() {
            *error =
                CallError::new(error.outcome(), error.class(), &*given_up.why).with_source(error.clone());
        }
    }
}
