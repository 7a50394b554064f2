//! The open connections of one thread, and the *exchange*: it writes commands once, reads their replies, and never resends.

use std::collections::HashMap;
use std::io;

use redis::Value;

use super::attempt::{
    Attempt, RawReply, Reply, Route, is_denied, is_denied_unexecuted, is_logged_out, is_refused,
    is_wrong_node, precedes_close,
};
use super::changes::ChangeGuard;
use super::request::Pipeline;
use super::size_limit::{self, LOWEST_LIMIT};
use super::wait::{Acknowledgements, Wait, acknowledgements};
use crate::base::{Instant, log};
use crate::redis::connect::identify::ServerQuestion;
use crate::redis::connect::lookup::Lookups;
use crate::redis::connect::{Connected, Connector};
use crate::redis::deadline::{Deadline, Waker};
use crate::redis::endpoint::cluster::{ClusterMap, Redirect};
use crate::redis::endpoint::primary::proof::{SeenFollowers, SentinelProof};
use crate::redis::endpoint::server::Address;
use crate::redis::endpoint::{Endpoint, Topology};
use crate::redis::error::{CallError, ErrorClass, Misconfigured, Outcome, TOO_LARGE, failed};
use crate::redis::error_code::ErrorCode;
use crate::redis::identity::ClaimedAges;
use crate::redis::server_error::Usage;
use crate::redis::wire::stream::Stream;

/// How many servers have a connection at once. Nodes that lie about others can cause no more.
const MAX_SERVERS: usize = 64;

/// One thread's way to Redis. It keeps its connections from call to call, and opens new ones when it needs them.
///
/// It does not survive a fork. Whoever keeps one between a user's calls puts it into a [`PerProcess`](crate::base::PerProcess).
#[derive(Debug)]
pub(crate) struct Connection {
    pub(super) connector: Connector,
    /// By cluster node; without a cluster there is one for `None`.
    pub(super) connected: HashMap<Option<Address>, Connected>,
    /// The node of a cluster that was asked last for a slot whose node was unknown.
    any_node: Option<Address>,
    /// From when a call may ask all nodes for its slot again, after one has done so in vain.
    pub(super) next_search_at: Instant,
    pub(super) last_server: Option<Address>,
    waker: Waker,
    pub(crate) guard: ChangeGuard,
}

/// The connection over which commands were sent, or why they were not.
pub(super) type Sent = Result<Connected, SendError>;

/// Why not all commands were sent.
pub(super) struct SendError {
    /// The server, if one was reached.
    address: Option<Address>,
    /// How many commands were sent, wholly or in part.
    sent: usize,
    error: CallError,
    /// Whether the guard has refused to send.
    is_outdated: bool,
}

impl SendError {
    fn new(sent: usize, error: io::Error, address: Address, deadline: &Deadline) -> Self {
        let error = failed(Outcome::Unknown, "sending to", &address, error, deadline);
        Self { address: Some(address), sent, error, is_outdated: false }
    }

    /// Fails each of `count` commands. Those that were sent may have been executed.
    fn into_attempt(self, count: usize) -> Attempt {
        let results = (0..count).map(|position| {
            let outcome = if position < self.sent { Outcome::Unknown } else { Outcome::NotSent };
            Err(self.error.clone().with_outcome(outcome))
        });
        let results = Vec::from_iter(results);
        let Self { address, is_outdated, error, .. } = self;
        // A request without commands is sent only for its wait.
        let wait = (count == 0).then_some(Err(error));
        Attempt { address, results, wait, is_outdated, ..Attempt::default() }
    }
}

/// No server was reached.
impl From<CallError> for SendError {
    fn from(error: CallError) -> Self {
        Self { address: None, sent: 0, error, is_outdated: false }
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
    pub(in crate::redis) fn new(connector: Connector) -> io::Result<Self> {
        Ok(Self::with_waker(connector, Waker::new()?))
    }

    /// Another connection for the same thread, which uses none of this one's sockets.
    pub(crate) fn another(&self) -> Self {
        Self::with_waker(self.connector.clone(), self.waker())
    }

    /// A replacement for an inherited connection. It has no waker, so it is only for calls that nobody cuts short.
    pub(crate) fn after_fork(&self) -> Self {
        let Connector { endpoint, usage, .. } = &self.connector;
        Self::with_waker(Connector::new(endpoint.clone(), usage), Waker::default())
    }

    fn with_waker(connector: Connector, waker: Waker) -> Self {
        Self {
            connector,
            connected: HashMap::new(),
            any_node: None,
            next_search_at: Instant::now(),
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

    /// Whether the URL says that the server's data is disposable.
    pub(crate) fn is_ephemeral(&self) -> bool {
        self.connector.endpoint.is_ephemeral()
    }

    /// Whether the Sentinels have named the server of the last call as the primary since then. Waits for them
    /// until the deadline.
    pub(crate) fn ask_sentinels(&self, since: Instant, deadline: &Deadline) -> SentinelProof {
        let Some(server) = &self.last_server else { return SentinelProof::NotNeeded };
        self.connector.ask_sentinels(server, since, deadline)
    }

    /// If too few Sentinels answer for a proof, returns how many replicas would give one instead. Never waits.
    pub(crate) fn replicas_for_proof(&self) -> Option<u32> {
        let Topology::Sentinel(sentinels) = &self.connector.endpoint.topology else { return None };
        match sentinels.proof(self.last_server.as_ref()?, Instant::NEVER) {
            SentinelProof::Missing(listed) if !sentinels.may_prove(Instant::from_nanos(0)) => {
                // Any tool may have left since the server was last asked.
                Some(listed.needed(self.followers().map(|seen| SeenFollowers { tools: 0, ..seen })))
            }
            _ => None,
        }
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

    /// Whether it has kept a socket for this route.
    #[cfg(feature = "runner")]
    pub(super) fn is_connected(&self, route: &Route) -> bool {
        let node =
            route.node.as_ref().or(self.any_node.as_ref()).filter(|_| self.connector.endpoint.is_cluster());
        self.connected.contains_key(&node.cloned())
    }

    /// Lets a call whose node is unknown use a kept socket. A new one could replace that before its writes are confirmed.
    #[cfg(feature = "runner")]
    pub(super) fn prefer_connected_node(&mut self) {
        if !self.connected.contains_key(&self.any_node) {
            self.any_node = self.connected.keys().next().cloned().flatten();
        }
    }

    /// Lets the next call connect again.
    pub(crate) fn disconnect(&mut self) {
        self.connected.clear();
    }

    /// The error for a reply that does not fit its command. It names the server that was called last.
    pub(crate) fn unexpected_reply(&self) -> CallError {
        let server = self.last_server.as_ref().map_or_else(|| "the server".to_owned(), Address::to_string);
        let message = format!("{server} sent an unexpected reply");
        CallError::new(Outcome::Unknown, ErrorClass::Transient, message)
    }

    /// Notes what an attempt says about a cluster.
    pub(super) fn learn(&mut self, map: &ClusterMap, route: &Route, slot: u16, attempt: &Attempt) {
        for result in &attempt.results {
            match (&attempt.redirect(slot, result), result) {
                (Some(Redirect::Moved(node)), _) => {
                    map.learn(slot, node);
                    // It had the slot, and may be used for nothing else.
                    if route.node.is_some() && !attempt.is_shared {
                        self.connected.remove(&attempt.address);
                    }
                }
                (Some(Redirect::Ask(_) | Redirect::Later), _) => {}
                (None, Err(error)) if error.is_too_large() => {}
                // It was not reached, does not work, or gave no reply: another node may know more.
                (Some(Redirect::Elsewhere | Redirect::NextNode), _) | (None, Err(_)) => {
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
        }
    }

    /// Makes an error of an error reply, and says that the server refused `what`.
    pub(super) fn reply(&self, what: &str, address: Option<&Address>, result: RawReply) -> Reply {
        match (result?, address) {
            (Value::ServerError(error), Some(address)) => {
                let (class, text) =
                    self.connector.usage.classify(&error, self.connector.endpoint.key_prefix());
                Err(CallError::new(Outcome::Refused, class, format!("{address} refused {what}: {text}"))
                    .with_code(ErrorCode::of(&error)))
            }
            (value, _) => Ok(value),
        }
    }

    /// Sends the pending commands to one server, and receives the replies.
    pub(super) fn exchange(&mut self, route: &Route, pipeline: Pipeline<'_>, deadline: &Deadline) -> Attempt {
        let sent = self.send(route, pipeline, deadline);
        self.receive(sent, route, pipeline, deadline)
    }

    /// Receives the replies to the pending commands, if they were sent.
    pub(super) fn receive(
        &mut self,
        sent: Sent,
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

        let address = connected.address.clone();
        // A proxy can end a login and keep the socket open. On a new connection, the same reply means a wrong setting.
        if connected.is_reused && results.iter().any(is_logged_out) {
            drop(connected);
            log::debug!("{address} has ended the login; connecting again");
            return Attempt::logged_out(address, results, wait.is_some());
        }

        // If the ACL has refused everything, the credentials may name another user by now.
        connected.was_denied |= results.iter().any(is_denied);
        if !route.needs_kept
            && results.iter().all(is_denied_unexecuted)
            && let Some(new) = self.connector.follow_user(&mut connected, deadline, deadline)
        {
            self.guard.note_socket(true);
            self.keep(route, new);
            return Attempt { has_new_user: true, ..Attempt::new(address, results, None) };
        }

        connected.scripts.note_results(&results);
        if let Some(Err(error)) = results.last() {
            // The connection is not put back, since what arrives later cannot be matched to a command.
            let wait = wait.map(|_| Err(error.clone()));
            return self.check_size(Attempt::new(address, results, wait), pipeline, deadline);
        }

        let was_asked = connected.watch.pending == ServerQuestion::Identity;
        if let Err(error) = self.connector.receive_answers(&mut connected, &request.key, deadline) {
            return Attempt::new(address, results, wait.map(|_| Err(error)));
        }
        let change = connected.watch.change().filter(|_| was_asked);

        let mut attempt = Attempt { change, ..Attempt::new(address, results, None) };
        let mut is_reusable = wait.is_none();
        // If nothing was done, waiting for the reply to WAIT would take the time that another node needs.
        let is_done = pending.is_empty() || !attempt.results.iter().all(is_refused);
        if let Some(wait) = wait.filter(|wait| is_done || wait.own_deadline.is_some()) {
            let (listing, acknowledged) = self.receive_wait(&mut connected, wait, deadline);
            // The reply may still arrive. Or a failover has ended the wait, and the server is closing the connection.
            let mut errors = listing
                .iter()
                .filter_map(|it| it.as_ref().err())
                .chain(acknowledged.iter().filter_map(|it| it.as_ref().err()));
            is_reusable = !errors.any(|error| {
                error.outcome() == Outcome::Unknown || error.code() == Some(ErrorCode::Unblocked)
            });
            if is_done {
                attempt.listing = listing;
                attempt.wait = acknowledged;
            }
        }

        if is_reusable && !route.is_asking {
            let deadline = wait.and_then(|wait| wait.own_deadline).unwrap_or(deadline);
            is_reusable = connected.scripts.send_probe(&mut connected.stream, &request.key, deadline).is_ok();
        }
        if is_reusable && !self.needs_new_connection(&attempt.results) {
            let node = self.keep(route, connected);
            attempt.kept =
                Some(Route { node, is_asking: route.is_asking, needs_kept: true, needs_text: false });
        }
        attempt
    }

    /// Receives the replies to `INFO` and `WAIT`, as far as those were sent. Notes if the ACL has refused the latter.
    fn receive_wait(
        &self,
        connected: &mut Connected,
        wait: Wait<'_>,
        deadline: &Deadline,
    ) -> (Option<Reply>, Option<Acknowledgements>) {
        let Connected { stream, address, was_denied, .. } = connected;
        let deadline = wait.own_deadline.unwrap_or(deadline);
        let read = |what: &str, received: io::Result<Value>| {
            let result = received.map_err(|error| no_reply(error, address, deadline));
            if is_logged_out(&result) {
                // That is no refusal of this command, and the socket is of no more use.
                let message = format!("{address} has ended the login before {what}");
                return Err(CallError::new(Outcome::Unknown, ErrorClass::Transient, message));
            }
            self.reply(what, Some(address), result)
        };

        let listing = wait.lists_replicas.then(|| read("INFO", stream.receive(deadline)));
        let acknowledged = (wait.replicas > 0).then(|| match &listing {
            // What arrives later cannot be matched to a command.
            Some(Err(error)) if error.outcome() == Outcome::Unknown => Err(error.clone()),
            _ => acknowledgements(read("WAIT", wait.receive(stream, deadline))),
        });
        if let Some(Err(error)) = &acknowledged {
            *was_denied |= error.code().is_some_and(ErrorCode::is_denial);
        }
        (listing, acknowledged)
    }

    /// Whether these replies show that the server is closing the connection, wants a login, or is the wrong one.
    fn needs_new_connection(&self, results: &[RawReply]) -> bool {
        let is_closing = results.last().is_some_and(precedes_close);
        // Without a cluster, connecting again may find the right server: by another address, or by its role.
        let is_cluster = self.connector.endpoint.is_cluster();
        is_closing || results.iter().any(is_logged_out) || (!is_cluster && results.iter().any(is_wrong_node))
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
    pub(super) fn send(&mut self, route: &Route, pipeline: Pipeline<'_>, deadline: &Deadline) -> Sent {
        if deadline.remaining().is_none() {
            return Err(CallError::not_sent("there was no time left to begin").into());
        }
        self.connector.identifies_servers |= pipeline.request.claimed_ages.is_some();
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
                true => {
                    self.prepare_claim(&mut kept, pipeline, deadline)?;
                    write(&self.connector, &mut kept, route, pipeline, deadline)
                }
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
        self.prepare_claim(&mut connected, pipeline, deadline)?;
        match write(&self.connector, &mut connected, route, pipeline, deadline) {
            Ok(()) => Ok(connected),
            Err((sent, error)) => Err(SendError::new(sent, error, connected.address, deadline)),
        }
    }

    /// Asks the server who it is, if the request makes a claim about it and the login has not shown that.
    fn prepare_claim(
        &self,
        connected: &mut Connected,
        Pipeline { request, .. }: Pipeline<'_>,
        deadline: &Deadline,
    ) -> Result<(), CallError> {
        if request.claimed_ages.is_none_or(|ages| matches!(ages, ClaimedAges::Never { .. }))
            || connected.watch.sighting.is_some()
        {
            return Ok(());
        }
        self.connector.identify(connected, &request.key, deadline)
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
        let error =
            CallError::not_sent("the connections keep being replaced, so the server may have changed");
        SendError { is_outdated: true, ..error.into() }
    }

    /// How many writes the kept connections have made.
    #[cfg(test)]
    pub(crate) fn writes(&mut self) -> Vec<usize> {
        self.connected.values_mut().map(|connected| connected.stream.writes()).collect()
    }
}

fn no_reply(error: io::Error, address: &Address, deadline: &Deadline) -> CallError {
    failed(Outcome::Unknown, "waiting for the reply of", address, error, deadline)
}

/// Sends commands over this connection. An error comes with the number of commands that were sent, wholly or in part.
fn write(
    connector: &Connector,
    connected: &mut Connected,
    route: &Route,
    pipeline: Pipeline<'_>,
    deadline: &Deadline,
) -> Result<(), (usize, io::Error)> {
    let Pipeline { request, .. } = pipeline;
    let watch = &mut connected.watch;
    let claim = request.claimed_ages.map(|ages| watch.claim(ages).to_string());
    watch.pending = connector.question(watch, request.question, claim.is_some());
    let questions = watch.commands(watch.pending, &request.key);

    let shorten = |text: &[u8]| if route.needs_text { None } else { connected.scripts.shorten(text) };
    let packed = pipeline.pack(route.is_asking, claim.as_deref(), &questions, shorten);
    if request.is_discarded_if_abandoned {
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
) -> Vec<RawReply> {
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
