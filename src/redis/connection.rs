//! Calls: a connection sends commands to the right server, and follows a cluster's redirects.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, Value};

use super::changes::ChangeGuard;
use super::cluster::{ClusterMap, Redirect};
use super::connect::{Connected, Connector};
use super::deadline::{Deadline, Waker};
use super::digests::refuses_digest;
use super::endpoint::{Endpoint, Topology};
use super::error::{CallError, ErrorClass, Misconfigured, Outcome, TOO_LARGE, failed};
use super::error_code::ErrorCode;
use super::lookup::Lookups;
use super::request::{Pipeline, Request};
use super::server::Address;
use super::server_error::{Usage, classify};
use super::size_limit::{self, LOWEST_LIMIT};
use super::stream::Stream;
use crate::base::{Instant, log};

/// How many redirects of one call are followed. One is usual, and two while a slot moves.
pub(crate) const MAX_REDIRECTS: u32 = 5;

/// How long to wait after TRYAGAIN: the keys of the slot are being moved one by one.
const MOVING_PAUSE: Duration = Duration::from_millis(20);

/// How many servers have a connection at once. Nodes that lie about others can cause no more.
const MAX_SERVERS: usize = 64;

const HALF_MOVED: &str = "the cluster is moving the slot, and its keys stayed at two nodes for all the time allowed; if nobody \
    continues the move, finish it (MIGRATE the rest, then CLUSTER SETSLOT ... NODE at both nodes), or bring the keys \
    back and cancel it (CLUSTER SETSLOT ... STABLE)";

/// The reply to one command. An error reply of the server is an `Err` here, and a [`Value::ServerError`] within this file.
pub(crate) type Reply = Result<Value, CallError>;

/// One thread's way to Redis. It keeps its connections from call to call, and opens new ones when it needs them.
#[derive(Debug)]
pub(crate) struct Connection {
    connector: Connector,
    /// By cluster node; without a cluster there is one for `None`.
    connected: HashMap<Option<Address>, Connected>,
    /// The node of a cluster that was asked last for a slot whose node was unknown.
    any_node: Option<Address>,
    /// How the last request reached its server, if that connection is kept.
    last_route: Option<Route>,
    /// Whether a cluster redirected only a part of the last call.
    was_split: bool,
    last_server: Option<Address>,
    waker: Waker,
    pub(crate) guard: ChangeGuard,
}

/// The server for the next attempt of a call.
#[derive(Clone, Debug, Default)]
struct Route {
    /// A node of a cluster; `None` for the only server, or for any node.
    node: Option<Address>,
    is_asking: bool,
    /// Whether a new connection would not do.
    needs_kept: bool,
    /// Whether scripts must be sent in full.
    needs_text: bool,
}

/// The redirects that one call has followed.
#[derive(Default)]
struct FollowedRedirects {
    in_a_row: u32,
    has_tried_elsewhere: bool,
}

impl FollowedRedirects {
    /// The route for the next attempt. `None` ends the call with the last node's error, and an `Err` adds a reason to that.
    fn follow(
        &mut self,
        redirect: Redirect,
        map: &ClusterMap,
        slot: u16,
        deadline: &Deadline,
    ) -> Result<Option<Route>, String> {
        let is_asking = matches!(redirect, Redirect::Ask(_));
        let node = match redirect {
            Redirect::Moved(node) | Redirect::Ask(node) => {
                if self.in_a_row == MAX_REDIRECTS {
                    return Err(format!(
                        "gave up after {MAX_REDIRECTS} redirects, the next one to {node}: the cluster's nodes do not agree on \
                         which of them has the slot"
                    ));
                }
                self.in_a_row += 1;
                Some(node)
            }
            Redirect::Later => {
                // Each of these costs a pause, so the deadline bounds them.
                self.in_a_row = 0;
                deadline.pause(MOVING_PAUSE).map_err(|_| HALF_MOVED)?;
                map.node_of(slot)
            }
            Redirect::Elsewhere if self.has_tried_elsewhere => return Ok(None),
            Redirect::Elsewhere => {
                self.has_tried_elsewhere = true;
                map.node_of(slot)
            }
        };
        Ok(Some(Route { node, is_asking, ..Route::default() }))
    }
}

/// What came of sending commands to one server.
struct Attempt {
    /// The server, if one was reached.
    address: Option<Address>,
    /// For each command its reply, which may be an error reply, or why none came.
    results: Vec<Result<Value, CallError>>,
    wait: Option<Reply>,
}

impl Attempt {
    /// An attempt that has lost its login and cannot be repeated. The errors are transient, since the next call logs in.
    fn logged_out(address: Address, mut results: Vec<Result<Value, CallError>>, wait: Option<&Cmd>) -> Self {
        let message = format!("{address} refused it: NOAUTH the connection's login has ended");
        let error =
            CallError::new(Outcome::Refused, ErrorClass::Transient, message).with_code(ErrorCode::NoAuth);
        for result in results.iter_mut().filter(|result| is_logged_out(result)) {
            *result = Err(error.clone());
        }
        Self { address: Some(address), results, wait: wait.map(|_| Err(error)) }
    }
}

/// A request on its way: the connection over which it was sent, or why it was not. `None` on a cluster, where it is sent
/// later.
#[cfg(feature = "runner")]
pub(crate) struct SentRequest(Option<Result<Connected, SendError>>);

/// Why not all commands were sent.
struct SendError {
    /// The server, if one was reached.
    address: Option<Address>,
    /// How many commands were sent, wholly or in part.
    sent: usize,
    error: CallError,
}

impl SendError {
    fn new(sent: usize, error: io::Error, address: Address, deadline: &Deadline) -> Self {
        let error = failed(Outcome::Unknown, "sending to", &address, error, deadline);
        Self { address: Some(address), sent, error }
    }

    /// Fails each of `count` commands. Those that were sent may have been executed.
    fn into_attempt(self, count: usize) -> Attempt {
        let results = (0..count).map(|position| {
            let outcome = if position < self.sent { Outcome::Unknown } else { Outcome::NotSent };
            Err(self.error.clone().with_outcome(outcome))
        });
        Attempt { results: results.collect(), address: self.address, wait: None }
    }
}

/// No server was reached.
impl From<CallError> for SendError {
    fn from(error: CallError) -> Self {
        Self { address: None, sent: 0, error }
    }
}

impl Endpoint {
    /// A connection for one thread, which connects when it is used. Fails if the system refuses a descriptor.
    pub(crate) fn connection(&self, usage: &'static Usage) -> io::Result<Connection> {
        Connection::new(Connector::new(self.clone(), usage))
    }
}

impl Connection {
    /// Does not connect yet. Fails if the system refuses a descriptor.
    pub(super) fn new(connector: Connector) -> io::Result<Self> {
        Ok(Self::with_waker(connector, Waker::new()?))
    }

    /// Another connection for the same thread, which uses none of this one's sockets.
    pub(crate) fn another(&self) -> Self {
        Self::with_waker(self.connector.clone(), self.waker())
    }

    fn with_waker(connector: Connector, waker: Waker) -> Self {
        Self {
            connector,
            connected: HashMap::new(),
            any_node: None,
            last_route: None,
            was_split: false,
            last_server: None,
            waker,
            guard: ChangeGuard::default(),
        }
    }

    /// Wakes this connection's thread when a deadline is shortened.
    pub(crate) fn waker(&self) -> Waker {
        self.waker.clone()
    }

    /// Counts the look-ups that run for this connection.
    pub(crate) fn lookups(&self) -> Lookups {
        self.connector.shared.lookups.clone()
    }

    /// Connects now instead of at the first call. On a cluster this does nothing, since the node depends on the call.
    #[cfg(feature = "runner")]
    pub(crate) fn open(&mut self, deadline: &Deadline) -> Result<(), CallError> {
        if !self.connector.endpoint.is_cluster() {
            self.connected.insert(None, self.connector.connect(None, deadline)?);
            self.guard.note_socket(self.last_server.is_some());
        }
        Ok(())
    }

    /// Whether it has kept a socket from an earlier call.
    #[cfg(feature = "runner")]
    pub(crate) fn is_open(&self) -> bool {
        !self.connected.is_empty()
    }

    /// Lets the next call connect again.
    pub(crate) fn disconnect(&mut self) {
        self.connected.clear();
    }

    /// [`call_and_wait`](Self::call_and_wait) without a wait.
    pub(crate) fn call(&mut self, request: &Request, deadline: &Deadline) -> Vec<Reply> {
        self.call_and_wait(request, None, deadline).0
    }

    /// Executes the commands in their order, and returns a reply to each, by the deadline. A command whose outcome is unknown is
    /// never sent twice.
    ///
    /// `wait` is sent behind the commands: Redis' WAIT, which is about what came before it on the connection. Its reply is the
    /// second result, unless the server refused all others.
    ///
    /// This is usually a single exchange. Commands are sent again if a cluster redirects them, their digest is refused, or
    /// the server refuses all of them and a new login may help.
    pub(crate) fn call_and_wait(
        &mut self,
        request: &Request,
        wait: Option<&Cmd>,
        deadline: &Deadline,
    ) -> (Vec<Reply>, Option<Reply>) {
        if let Topology::Cluster(map) = &self.connector.endpoint.topology {
            return self.call_cluster(&Arc::clone(map), request, wait, deadline);
        }
        let pipeline = Pipeline { request, pending: &request.positions(), wait };
        let attempt = self.exchange(&Route::default(), pipeline, deadline);
        let mut attempt = self.follow_primary(attempt, pipeline, deadline);
        let wait_reply = attempt.wait.take();
        (self.replies(attempt), wait_reply)
    }

    /// Sends the commands to the node that has their slot. Those that it redirects are sent on, until all have a reply.
    fn call_cluster(
        &mut self,
        map: &ClusterMap,
        request: &Request,
        wait: Option<&Cmd>,
        deadline: &Deadline,
    ) -> (Vec<Reply>, Option<Reply>) {
        let slot = request.slot();
        let mut route = Route { node: map.node_of(slot), ..Route::default() };
        let mut redirects = FollowedRedirects::default();
        let mut pending = request.positions();
        let mut replies = vec![None; request.len()];
        let mut wait_reply = None;
        loop {
            self.was_split = pending.len() < request.len();
            let attempt = self.exchange(&route, Pipeline { request, pending: &pending, wait }, deadline);
            let redirect =
                if self.guard.has_refused { None } else { self.learn(map, &route, slot, &attempt) };

            let mut redirected = Vec::new();
            for (index, result) in pending.into_iter().zip(attempt.results) {
                if redirect.is_some() && is_redirected(slot, attempt.address.as_ref(), &result) {
                    redirected.push(index);
                }
                let reply = self.reply("it", attempt.address.as_ref(), result);
                replies[index] = Some(reply.map_err(|error| error.about_cluster_key(&request.key)));
            }
            wait_reply = fewer_replicas(wait_reply, attempt.wait);

            let Some(redirect) = redirect else { break };
            match redirects.follow(redirect, map, slot, deadline) {
                Ok(Some(next)) if deadline.remaining().is_some() => {
                    route = next;
                    pending = redirected;
                }
                Ok(_) => break,
                Err(why) => {
                    for index in redirected {
                        if let Some(Err(error)) = &mut replies[index] {
                            let new = CallError::new(error.outcome(), error.class(), &*why);
                            *error = new.with_source(error.clone());
                        }
                    }
                    break;
                }
            }
        }
        let replies = replies.into_iter().map(|reply| reply.expect("each command was sent somewhere"));
        (replies.collect(), wait_reply)
    }

    /// The first half of a [`call`](Self::call): sends the commands, and does not wait for the replies.
    #[cfg(feature = "runner")]
    pub(crate) fn begin(&mut self, request: &Request, deadline: &Deadline) -> SentRequest {
        let is_cluster = self.connector.endpoint.is_cluster();
        let pipeline = Pipeline { request, pending: &request.positions(), wait: None };
        SentRequest((!is_cluster).then(|| self.send(&Route::default(), pipeline, deadline)))
    }

    /// The second half of a [`call`](Self::call): receives the replies.
    #[cfg(feature = "runner")]
    pub(crate) fn finish(&mut self, request: &Request, sent: SentRequest, deadline: &Deadline) -> Vec<Reply> {
        let Some(sent) = sent.0 else { return self.call(request, deadline) };
        let pipeline = Pipeline { request, pending: &request.positions(), wait: None };
        let attempt = self.receive(sent, &Route::default(), pipeline, deadline);
        let attempt = self.follow_primary(attempt, pipeline, deadline);
        self.replies(attempt)
    }

    /// Executes further commands over the connection of the last call, and only there: what they ask for would be wrong at
    /// another server. `None` if that connection is not kept.
    pub(crate) fn call_again(&mut self, request: &Request, deadline: &Deadline) -> Option<Vec<Reply>> {
        let route = self.last_route.take()?;
        let attempt =
            self.exchange(&route, Pipeline { request, pending: &request.positions(), wait: None }, deadline);
        Some(self.replies(attempt))
    }

    /// Sends a command that checks the last call, which was about `key`. `None` unless one connection has carried all of that
    /// call and is kept.
    pub(crate) fn ask_again(&mut self, key: &str, command: &Cmd, deadline: &Deadline) -> Option<Reply> {
        if self.was_split {
            return None;
        }
        self.call_again(&Request::one(key, command), deadline)?.pop()
    }

    /// The error for a reply that does not fit its command. It names the server that was called last.
    pub(crate) fn unexpected_reply(&self) -> CallError {
        let server = self.last_server.as_ref().map_or_else(|| "the server".to_owned(), Address::to_string);
        let message = format!("{server} sent an unexpected reply");
        CallError::new(Outcome::Unknown, ErrorClass::Transient, message)
    }

    /// Repeats a request once if its server has become a replica and so refused all of it. A new connection may reach the
    /// new primary, and then a planned failover fails no call.
    fn follow_primary(&mut self, refused: Attempt, pipeline: Pipeline<'_>, deadline: &Deadline) -> Attempt {
        if !refused.results.iter().all(|result| self.is_wrong_node(result)) {
            return refused;
        }
        let repeated = self.exchange(&Route::default(), pipeline, deadline);
        // If no primary was reached, the refusal says more than the failure to connect.
        if repeated.address.is_some() { repeated } else { refused }
    }

    fn is_wrong_node(&self, result: &Result<Value, CallError>) -> bool {
        let rights = self.connector.usage.rights;
        matches!(result, Ok(Value::ServerError(error)) if classify(error, rights).0 == ErrorClass::WrongNode)
    }

    /// Notes what an attempt says about a cluster. Returns where to send the commands that were not executed.
    fn learn(&mut self, map: &ClusterMap, route: &Route, slot: u16, attempt: &Attempt) -> Option<Redirect> {
        let mut next = None;
        for result in &attempt.results {
            let redirect = redirect(slot, attempt.address.as_ref(), result);
            match (&redirect, result) {
                (Some(Redirect::Moved(node)), _) => {
                    map.learn(slot, node);
                    // It had the slot, and may be used for nothing else.
                    if route.node.is_some() {
                        self.connected.remove(&attempt.address);
                    }
                }
                (Some(Redirect::Ask(_) | Redirect::Later), _) => {}
                (None, Err(error)) if error.is_too_large() => {}
                // It was not reached, does not work, or gave no reply: another node may know more.
                (Some(Redirect::Elsewhere), _) | (None, Err(_)) => {
                    self.connected.remove(&attempt.address);
                    if self.any_node == attempt.address {
                        self.any_node = None;
                    }
                    match (&route.node, result) {
                        (None, _) => {}
                        (Some(node), Err(error)) if error.class() == ErrorClass::Permanent => {
                            map.forget_node(node);
                        }
                        (Some(node), _) => map.forget_slots(node),
                    }
                }
                (None, Ok(Value::ServerError(_))) => {}
                // The node that happened to be asked has the slot.
                (None, Ok(_)) => {
                    if let (None, Some(address)) = (&route.node, &attempt.address) {
                        map.learn(slot, address);
                    }
                }
            }
            next = next.or(redirect);
        }
        next
    }

    fn replies(&self, attempt: Attempt) -> Vec<Reply> {
        let address = attempt.address.as_ref();
        attempt.results.into_iter().map(|result| self.reply("it", address, result)).collect()
    }

    /// Makes an error of an error reply, and says that the server refused `what`.
    fn reply(&self, what: &str, address: Option<&Address>, result: Result<Value, CallError>) -> Reply {
        match (result?, address) {
            (Value::ServerError(error), Some(address)) => {
                let (class, text) = classify(&error, self.connector.usage.rights);
                Err(CallError::new(Outcome::Refused, class, format!("{address} refused {what}: {text}"))
                    .with_code(ErrorCode::of(&error)))
            }
            (value, _) => Ok(value),
        }
    }

    /// Sends the pending commands to one server, and receives the replies.
    fn exchange(&mut self, route: &Route, pipeline: Pipeline<'_>, deadline: &Deadline) -> Attempt {
        let sent = self.send(route, pipeline, deadline);
        self.receive(sent, route, pipeline, deadline)
    }

    /// Receives the replies to the pending commands, if they were sent.
    fn receive(
        &mut self,
        sent: Result<Connected, SendError>,
        route: &Route,
        pipeline: Pipeline<'_>,
        deadline: &Deadline,
    ) -> Attempt {
        let Pipeline { request, pending, wait } = pipeline;
        let mut connected = match sent {
            Ok(connected) => connected,
            Err(error) => return self.check_size(error.into_attempt(pending.len()), pipeline, deadline),
        };
        log::trace!("sent {} commands to {}", pending.len(), connected.address);
        self.last_server = Some(connected.address.clone());
        connected.stream.pack_lists_at(request.packed_depth);
        let results = receive_all(&mut connected, pending.len(), route.is_asking, deadline);
        connected.stream.pack_lists_at(None);
        if request.is_discarded_if_abandoned && results.last().is_some_and(Result::is_ok) {
            // All of it has arrived, so later requests and an ordinary close are not affected.
            connected.stream.discard_on_close(false);
        }

        // A proxy can end a login and keep the socket open. On a new connection, the same reply means a wrong setting.
        if connected.is_reused && results.iter().any(is_logged_out) {
            let address = connected.address.clone();
            drop(connected);
            log::debug!("{address} has ended the login; connecting again");
            if !route.needs_kept && results.iter().all(is_logged_out) {
                return self.exchange(route, pipeline, deadline);
            }
            return Attempt::logged_out(address, results, wait);
        }

        // If the ACL has refused everything, the credentials may name another user by now.
        connected.was_denied |= results.iter().any(is_denied);
        if !route.needs_kept
            && results.iter().all(is_denied_unexecuted)
            && let Some(new) = self.connector.follow_user(&mut connected, deadline, deadline)
        {
            self.guard.note_socket(true);
            self.keep(route, new);
            return self.exchange(route, pipeline, deadline);
        }

        let address = connected.address.clone();
        connected.scripts.note_results(&results);
        if let Some(Err(error)) = results.last() {
            // The connection is not put back, since what arrives later cannot be matched to a command.
            let wait = wait.map(|_| Err(error.clone()));
            let attempt = Attempt { address: Some(address), results, wait };
            return self.check_size(attempt, pipeline, deadline);
        }

        let mut wait_reply = None;
        let mut has_unread_reply = wait.is_some();
        // If nothing was done, waiting for the reply to WAIT would take the time that another node needs.
        if wait.is_some() && !results.iter().all(is_refused) {
            let reply = self.receive_wait(&mut connected, deadline);
            has_unread_reply = reply.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown);
            wait_reply = Some(reply);
        }

        let mut is_reusable = !has_unread_reply;
        if is_reusable && !route.is_asking {
            is_reusable = connected.scripts.send_probe(&mut connected.stream, &request.key, deadline).is_ok();
        }
        if is_reusable && !self.needs_new_connection(&results) {
            let node = self.keep(route, connected);
            self.last_route =
                Some(Route { node, is_asking: route.is_asking, needs_kept: true, needs_text: false });
        }
        let attempt = Attempt { address: Some(address), results, wait: wait_reply };
        if route.needs_text { attempt } else { self.repeat_refused_digests(attempt, pipeline, deadline) }
    }

    /// Receives the reply to WAIT, and notes if the ACL has refused it.
    fn receive_wait(&self, connected: &mut Connected, deadline: &Deadline) -> Reply {
        let address = &connected.address;
        let received = connected.stream.receive(deadline).map_err(|error| no_reply(error, address, deadline));
        let reply = self.reply("WAIT", Some(address), received);
        if let Err(error) = &reply
            && error.code().is_some_and(ErrorCode::is_denial)
        {
            connected.was_denied = true;
        }
        reply
    }

    /// Whether these replies show that the server is closing the connection, wants a login, or is the wrong one.
    fn needs_new_connection(&self, results: &[Result<Value, CallError>]) -> bool {
        let is_closing =
            matches!(results.last(), Some(Ok(Value::ServerError(error))) if size_limit::is_refusal(error));
        // Without a cluster, connecting again may find the right server: by another address, or by its role.
        let is_cluster = self.connector.endpoint.is_cluster();
        is_closing
            || results.iter().any(is_logged_out)
            || (!is_cluster && results.iter().any(|result| self.is_wrong_node(result)))
    }

    /// Sends the scripts in full whose digests were refused, over the same connection. The first `WAIT` says nothing
    /// about them, so it is sent again.
    fn repeat_refused_digests(
        &mut self,
        mut attempt: Attempt,
        pipeline: Pipeline<'_>,
        deadline: &Deadline,
    ) -> Attempt {
        let commands = pipeline.pending.iter().copied().zip(&mut attempt.results);
        let (refused, results): (Vec<_>, Vec<_>) =
            commands.filter(|(_, result)| result.as_ref().is_ok_and(refuses_digest)).unzip();
        if refused.is_empty() {
            return attempt;
        }
        let Some(route) = self.last_route.take() else { return attempt };

        let route = Route { needs_text: true, ..route };
        let repeated = self.exchange(&route, Pipeline { pending: &refused, ..pipeline }, deadline);
        for (result, new) in results.into_iter().zip(repeated.results) {
            *result = new;
        }
        Attempt { wait: fewer_replicas(attempt.wait, repeated.wait), ..attempt }
    }

    /// After a lost connection, marks the first large command without a reply as refused if the server cannot read it.
    fn check_size(&mut self, mut attempt: Attempt, pipeline: Pipeline<'_>, deadline: &Deadline) -> Attempt {
        let commands = pipeline.pending.iter().map(|position| pipeline.request.command(*position));
        let suspect = commands.zip(&mut attempt.results).find(|(command, result)| {
            command.len() > LOWEST_LIMIT
                && result.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown)
        });
        if let Some((command, result)) = suspect
            && deadline.remaining().is_some()
            && let Some(address) = &attempt.address
            && let Ok(probe) =
                self.connector.connect(self.connector.endpoint.is_cluster().then_some(address), deadline)
            && probe.address == *address
            && size_limit::refuses(probe.stream, command, deadline)
        {
            let message = format!("{address} refused it: {TOO_LARGE}");
            *result = Err(CallError::new(Outcome::Refused, ErrorClass::Permanent, message)
                .with_code(ErrorCode::TooLarge));
        }
        attempt
    }

    /// Sends commands over the kept connection to a server, or over a new one. The connection is kept no longer, unless the caller
    /// puts it back.
    fn send(
        &mut self,
        route: &Route,
        pipeline: Pipeline<'_>,
        deadline: &Deadline,
    ) -> Result<Connected, SendError> {
        self.last_route = None;
        self.guard.has_refused = false;
        if deadline.remaining().is_none() {
            return Err(CallError::not_sent("there was no time left to begin").into());
        }
        if self.connected.len() > MAX_SERVERS {
            self.connected.clear();
        }
        if self.guard.is_behind() {
            // The other connection may have found the host name pointing elsewhere.
            let named = self.connected.values_mut().filter(|kept| kept.address.has_name());
            for kept in named {
                kept.check_name_at = Instant::now();
            }
        }

        let node = route.node.as_ref().or(self.any_node.as_ref()).cloned();
        let mut is_replacement =
            self.last_server.is_some() && (!self.connector.endpoint.is_cluster() || node == self.last_server);
        if let Some(mut kept) = self.connected.remove(&node) {
            kept.is_reused = true;
            if !route.needs_kept
                && let Some(new) = self
                    .connector
                    .follow_name(&mut kept, deadline)
                    .or_else(|| self.connector.follow_user(&mut kept, &deadline.share(2), deadline))
                    .or_else(|| self.connector.follow_login(&mut kept, deadline))
            {
                kept = new;
                self.guard.note_socket(true);
            }
            if self.guard.refuses() {
                return Err(self.keep_unused(route, kept));
            }
            is_replacement = true;
            let sent = match kept.scripts.is_usable(&mut kept.stream, deadline) {
                true => write(&mut kept, route, pipeline, deadline),
                false => Err((0, io::ErrorKind::BrokenPipe.into())),
            };
            match sent {
                Ok(()) => return Ok(kept),
                // Nothing was sent, so another connection may be used.
                Err((0, error)) if error.kind() != io::ErrorKind::TimedOut && !Misconfigured::is(&error) => {
                    log::debug!("the idle connection to {} was closed; connecting again", kept.address);
                }
                Err((sent, error)) => return Err(SendError::new(sent, error, kept.address, deadline)),
            }
        }

        if route.needs_kept {
            return Err(CallError::not_sent("the connection was closed").into());
        }
        let mut connected = self.connector.connect(route.node.as_ref(), deadline)?;
        self.guard.note_socket(is_replacement);
        if self.guard.refuses() {
            return Err(self.keep_unused(route, connected));
        }
        match write(&mut connected, route, pipeline, deadline) {
            Ok(()) => Ok(connected),
            Err((sent, error)) => Err(SendError::new(sent, error, connected.address, deadline)),
        }
    }

    /// Keeps a connection for later calls, and returns its key in `connected`.
    fn keep(&mut self, route: &Route, connected: Connected) -> Option<Address> {
        let node = self.connector.endpoint.is_cluster().then(|| connected.address.clone());
        if route.node.is_none() {
            self.any_node.clone_from(&node);
        }
        self.connected.insert(node.clone(), connected);
        node
    }

    /// Keeps a connection on which the guard has refused to send, and returns the error for that call.
    fn keep_unused(&mut self, route: &Route, connected: Connected) -> SendError {
        self.last_server = Some(connected.address.clone());
        self.keep(route, connected);
        CallError::not_sent("the connections keep being replaced, so the server may have changed").into()
    }

    /// How many writes the kept connections have made.
    #[cfg(test)]
    pub(crate) fn writes(&mut self) -> Vec<usize> {
        self.connected.values_mut().map(|connected| connected.stream.writes()).collect()
    }
}

/// Where to send a command of a cluster that was not executed.
fn redirect(slot: u16, address: Option<&Address>, result: &Result<Value, CallError>) -> Option<Redirect> {
    match result {
        Ok(Value::ServerError(error)) => Redirect::parse(error, slot, address?),
        Err(error) if error.outcome() == Outcome::NotSent && !error.is_login_refused() => {
            Some(Redirect::Elsewhere)
        }
        _ => None,
    }
}

fn is_redirected(slot: u16, address: Option<&Address>, result: &Result<Value, CallError>) -> bool {
    redirect(slot, address, result).is_some()
}

/// Whether this is an error reply. A refused digest does not count, because its script is then sent in full.
fn is_refused(result: &Result<Value, CallError>) -> bool {
    matches!(result, Ok(reply @ Value::ServerError(_)) if !refuses_digest(reply))
}

fn is_logged_out(result: &Result<Value, CallError>) -> bool {
    matches!(result, Ok(Value::ServerError(error)) if error.code() == "NOAUTH")
}

fn is_denied(result: &Result<Value, CallError>) -> bool {
    matches!(result, Ok(Value::ServerError(error)) if ErrorCode::of(error).is_denial())
}

/// Whether the ACL has refused the command itself. A script that is refused one of its commands may have written before.
fn is_denied_unexecuted(result: &Result<Value, CallError>) -> bool {
    matches!(result, Ok(Value::ServerError(error)) if error.code() == "NOPERM")
}

/// Of two replies to WAIT, the one with fewer replicas: each is about the commands that were executed before it.
fn fewer_replicas(one: Option<Reply>, two: Option<Reply>) -> Option<Reply> {
    match (one, two) {
        (Some(Ok(Value::Int(one))), Some(Ok(Value::Int(two)))) => Some(Ok(Value::Int(one.min(two)))),
        (Some(Err(error)), _) | (_, Some(Err(error))) => Some(Err(error)),
        (one, two) => two.or(one),
    }
}

fn no_reply(error: io::Error, address: &Address, deadline: &Deadline) -> CallError {
    failed(Outcome::Unknown, "waiting for the reply of", address, error, deadline)
}

/// Sends commands over this connection. An error comes with the number of commands that were sent, wholly or in part.
fn write(
    connected: &mut Connected,
    route: &Route,
    pipeline: Pipeline<'_>,
    deadline: &Deadline,
) -> Result<(), (usize, io::Error)> {
    let packed = pipeline
        .pack(route.is_asking, |text| if route.needs_text { None } else { connected.scripts.shorten(text) });
    if pipeline.request.is_discarded_if_abandoned {
        // This comes first, because the process may be killed at any time.
        connected.stream.discard_on_close(true);
    }
    let sent = connected.stream.send(&packed.bytes, deadline);
    sent.map_err(|(bytes, error)| (packed.starts.partition_point(|start| *start < bytes), error))
}

/// Receives this many replies. After an error there are no others: what arrives later cannot be matched to a command.
fn receive_all(
    connected: &mut Connected,
    count: usize,
    is_asking: bool,
    deadline: &Deadline,
) -> Vec<Result<Value, CallError>> {
    if let Err(error) = connected.scripts.receive_probe(&mut connected.stream, deadline) {
        return vec![Err(no_reply(error, &connected.address, deadline)); count];
    }
    let mut results = Vec::with_capacity(count);
    while results.len() < count {
        match receive(&mut connected.stream, is_asking, deadline) {
            Ok(value) => results.push(Ok(value)),
            Err(error) => results.resize(count, Err(no_reply(error, &connected.address, deadline))),
        }
    }
    results
}

/// The reply to a command, and to ASKING before it.
fn receive(stream: &mut Stream, is_asking: bool, deadline: &Deadline) -> io::Result<Value> {
    let asking = if is_asking { stream.receive(deadline)? } else { Value::Okay };
    let reply = stream.receive(deadline)?;
    Ok(match (asking, reply) {
        // A node that refuses ASKING redirects the command, which alone would not say why.
        (asking @ Value::ServerError(_), Value::ServerError(_)) => asking,
        (_, reply) => reply,
    })
}
