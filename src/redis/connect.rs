//! From what the user named to a connection that is ready for commands.

pub(super) mod handshake;
pub(super) mod identify;
pub(super) mod login;
pub(super) mod lookup;
mod polls;
mod sentinel;

#[cfg(feature = "tls")]
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use self::handshake::Handshake;
use self::identify::{LONGEST_INFO, ServerQuestion, ServerWatch};
use self::login::LoginHandle;
#[cfg(feature = "tls")]
use self::lookup::Lookup;
use self::lookup::{Lookups, Names};
use super::call::digests::SentScripts;
use super::deadline::Deadline;
use super::endpoint::cluster::ClusterMap;
use super::endpoint::poller::Pollers;
use super::endpoint::server::{Address, Credentials, Server};
use super::endpoint::{Endpoint, Topology};
#[cfg(feature = "tls")]
use super::error::Misconfigured;
use super::error::{CallError, ErrorClass, Outcome, failed, more_useful};
use super::server_error::Usage;
use super::wire::stream::{Socket, Stream};
#[cfg(feature = "tls")]
use super::wire::tls::Verification;
use crate::base::Instant;
use crate::base::log;

/// In a search for any node of a cluster, each gets at least this part of the time left.
const SEARCH_PARTS: usize = 4;

/// Connecting to one node of a cluster gets this part of the time left. The rest is for asking another one.
const NODE_PARTS: usize = 2;

/// The longest reply that is read during the handshake, in bytes.
const LONGEST_GREETING: usize = 64 << 10;

/// How long an open connection is used before its host name is looked up again.
const NAME_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The time limit of that look-up, which a call has to wait for. A late result serves the next check.
const NAME_CHECK_LIMIT: Duration = Duration::from_millis(200);

/// The shortest time between two checks for another user on one connection. A permission can be missing for good.
const USER_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How often, at least, a connection checks for a new login during the lifetime of its own.
const CHECKS_PER_LIFETIME: u32 = 16;

/// Connects to the servers of an endpoint, again and again. Clones share the look-ups.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    pub(super) endpoint: Endpoint,
    pub(super) usage: &'static Usage,
    /// Which node of a cluster is tried next, if any one will do.
    pub(super) next_node: usize,
    /// Whether a new connection asks its server who it is, together with the login.
    pub(super) identifies_servers: bool,
    pub(super) shared: Arc<Shared>,
    /// Keeps the Sentinels polled, from the first attempt to connect.
    pollers: Option<Arc<Pollers>>,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) lookups: Lookups,
    names: Names,
    /// The names of open connections. These look-ups are routine, so one that still runs does not fail a stop.
    checked_names: Names,
    login: Option<LoginHandle>,
    /// The certificate authorities of the system, or what is wrong with them.
    #[cfg(feature = "tls")]
    authorities: Lookup<Result<(), String>>,
}

/// A server that is ready for commands.
#[derive(Debug)]
pub(super) struct Connected {
    pub(super) stream: Stream,
    pub(super) address: Address,
    /// How long its login took, which is usually one round trip.
    round_trip: Duration,
    /// When to check that the host name still points to this server. Never if there is no name.
    pub(super) check_name_at: Instant,
    /// Whether it was logged that the name's new address does not work.
    name_warning: log::WarningFlag,
    /// What it has logged in with.
    credentials: Option<Credentials>,
    /// When to check whether those have been replaced. Never if they have no lifetime.
    pub(super) check_login_at: Instant,
    /// Whether it was opened before the present call.
    pub(super) is_reused: bool,
    /// Whether the ACL has refused a command since the last check for another user.
    pub(super) was_denied: bool,
    /// The earliest time for the next such check.
    check_user_at: Instant,
    /// Whether the last such check ended before the credentials arrived.
    is_user_check_unfinished: bool,
    /// Whether it was logged that new credentials could not log in.
    login_warning: log::WarningFlag,
    pub(super) scripts: SentScripts,
    pub(super) watch: ServerWatch,
}

impl Connected {
    /// Logs once that this connection could not move to a new login, unless the move was cut short, as by a stop.
    pub(super) fn warn_of_login(&self, how: &str, error: &CallError, deadline: &Deadline) {
        if !deadline.is_operation_over() && self.login_warning.is_first() {
            log::warn!("could not log in {how}, so the old one stays in use: {error}");
        }
    }
}

impl Connector {
    pub(super) fn new(endpoint: Endpoint, usage: &'static Usage) -> Self {
        let lookups = Lookups::default();
        let shared = Shared {
            names: Names::new(endpoint.resolver.clone(), &lookups),
            checked_names: Names::new(endpoint.resolver.clone(), &Lookups::default()),
            login: endpoint.login.as_ref().map(|login| LoginHandle::new(login, &lookups)),
            #[cfg(feature = "tls")]
            authorities: Lookup::new(&lookups),
            lookups,
        };
        Self {
            endpoint,
            usage,
            next_node: 0,
            identifies_servers: false,
            shared: Arc::new(shared),
            pollers: None,
        }
    }

    /// Connects to this node of a cluster; without one, to whatever server the endpoint leads to. Errors are always
    /// [`NotSent`](Outcome::NotSent).
    pub(super) fn connect(
        &mut self,
        node: Option<&Address>,
        deadline: &Deadline,
    ) -> Result<Connected, CallError> {
        match (node, self.endpoint.topology.clone()) {
            (Some(node), _) => {
                self.connect_to(node, NODE_PARTS, deadline).map_err(CallError::at_named_primary)
            }
            (None, Topology::Server) => self.connect_to(&self.endpoint.server.address, 1, deadline),
            (None, Topology::Cluster(map)) => self.connect_to_any(&map, deadline),
            (None, Topology::Sentinel(sentinels)) => self.connect_by_sentinels(&sentinels, deadline),
        }
    }

    /// A connection to replace this one, if its host name now points elsewhere. The name is looked up only when a check is
    /// due. Some names rotate through their addresses, so a working connection is not given up before there is another.
    pub(super) fn follow_name(&self, old: &mut Connected, deadline: &Deadline) -> Option<Connected> {
        let (Address::Tcp { host, port }, Some(peer)) = (&old.address, old.stream.peer()) else {
            return None;
        };
        if Instant::now() < old.check_name_at {
            return None;
        }
        old.check_name_at = Instant::now() + NAME_CHECK_INTERVAL;
        let deadline = deadline.share(2);
        let addresses = self.shared.checked_names.addresses(host, *port, &deadline.at_most(NAME_CHECK_LIMIT));
        if addresses.ok()?.contains(&peer) {
            return None;
        }

        match self.connect_to(&old.address, 1, &deadline) {
            Ok(new) => {
                log::debug!("{host} no longer points to {peer}; connected again");
                Some(new)
            }
            Err(error) => {
                if old.name_warning.is_first() {
                    log::warn!("{host} no longer points to {peer}, which stays in use for now: {error}");
                }
                None
            }
        }
    }

    /// A connection to replace this one, if the ACL has refused it something and the credentials now name another user.
    ///
    /// A server keeps the connections of a user that has lost its permissions. The old one may still serve other
    /// commands, so it is not given up before there is another.
    ///
    /// The wait for the credentials ends before `ask_by`.
    pub(super) fn follow_user(
        &mut self,
        old: &mut Connected,
        ask_by: &Deadline,
        deadline: &Deadline,
    ) -> Option<Connected> {
        if !self.has_other_user(old, ask_by) {
            return None;
        }
        self.log_in_again(old, "as the new user", deadline)
    }

    /// A connection to replace this one, if its login expires and there is a new one.
    pub(super) fn follow_login(&mut self, old: &mut Connected, deadline: &Deadline) -> Option<Connected> {
        let login = self.shared.login.as_ref()?;
        if Instant::now() < old.check_login_at {
            return None;
        }
        let is_replaced = login.has_replaced(old.credentials.as_ref()?, &deadline.share(4));
        let new = if is_replaced { self.log_in_again(old, "with the new password", deadline) } else { None };
        old.check_login_at = next_login_check(old.credentials.as_ref());
        new
    }

    /// Connects with the present credentials, in half of the time left. The rest is for the call itself.
    fn log_in_again(&mut self, old: &mut Connected, how: &str, deadline: &Deadline) -> Option<Connected> {
        let half = deadline.share(2);
        let result = if self.endpoint.is_cluster() {
            self.connect_to(&old.address, 1, &half)
        } else {
            self.connect(None, &half)
        };
        let has_fallen_back = |new: &Connected| {
            new.credentials
                .as_ref()
                .zip(old.credentials.as_ref())
                .is_some_and(|(new, old)| new.is_same_login(old))
        };
        match result {
            Ok(new) if has_fallen_back(&new) => {
                old.warn_of_login(how, &CallError::not_sent(format!("{} refused it", new.address)), deadline);
                None
            }
            Ok(new) => {
                log::debug!("the credentials have changed; logged in to {} {how}", new.address);
                Some(Connected { check_user_at: old.check_user_at, ..new })
            }
            Err(error) => {
                old.warn_of_login(how, &error, deadline);
                None
            }
        }
    }

    /// Whether the credentials name another user than that of a connection which was denied something.
    fn has_other_user(&self, old: &mut Connected, deadline: &Deadline) -> bool {
        let Some(login) = &self.shared.login else { return false };
        let user = old.credentials.as_ref().and_then(|credentials| credentials.user.as_deref());
        if old.is_user_check_unfinished && login.knows_other_user(user) {
            old.is_user_check_unfinished = false;
            return true;
        }
        if !old.was_denied || Instant::now() < old.check_user_at {
            return false;
        }
        old.was_denied = false;
        old.check_user_at = Instant::now() + USER_CHECK_INTERVAL;

        // The rest of the time is for logging in, and for the call itself.
        let limit = deadline.remaining().unwrap_or_default() / 5 * 4;
        let answer = login.asks_for_other_user(user, &deadline.at_most(limit));
        old.is_user_check_unfinished = answer.is_err();
        answer.unwrap_or(false)
    }

    fn handshake<'a>(&'a self, server: &'a Server, stream: Stream, deadline: &'a Deadline) -> Handshake<'a> {
        let servers = &self.endpoint.server;
        Handshake {
            stream,
            deadline,
            server,
            // A password that reaches the servers over TLS must not reach a Sentinel in plaintext.
            servers_login: servers.credentials.as_ref().filter(|_| server.tls || !servers.tls),
            is_cluster: self.endpoint.is_cluster(),
            may_be_proxy: matches!(&self.endpoint.topology, Topology::Cluster(map) if map.node_count() == 1),
            rights: self.usage.rights,
            role_warning: &self.endpoint.role_warning,
        }
    }

    /// Connects to a server and logs in. The server gets one of `parts` equal parts of the time left. Waiting for
    /// credentials may take all of it, since any other server would need them too.
    pub(super) fn connect_to(
        &self,
        address: &Address,
        parts: usize,
        deadline: &Deadline,
    ) -> Result<Connected, CallError> {
        let log_in = |credentials| self.log_in(address, credentials, &deadline.share(parts));
        match &self.shared.login {
            Some(login) => login.log_in(&deadline.share(2 * parts), deadline, |credentials| {
                log_in(Some(credentials.clone()))
            }),
            None => log_in(self.endpoint.server.credentials.clone()),
        }
    }

    fn log_in(
        &self,
        address: &Address,
        credentials: Option<Credentials>,
        deadline: &Deadline,
    ) -> Result<Connected, CallError> {
        let server = Server { address: address.clone(), credentials, ..self.endpoint.server.clone() };
        self.open(address, server.tls, deadline, |mut stream, deadline| {
            let began = Instant::now();
            let mut watch = ServerWatch::default();
            let mut questions = Vec::new();
            if self.identifies_servers {
                questions = watch.commands(ServerQuestion::Identity, "");
                stream.accept_replies_up_to(LONGEST_INFO);
            }
            let (mut stream, answers) = self.handshake(&server, stream, deadline).log_in(&questions)?;
            self.take_greeting(&mut watch, &answers);
            stream.accept_replies_up_to(self.usage.longest_reply);
            let check_name_at =
                if address.has_name() { Instant::now() + NAME_CHECK_INTERVAL } else { Instant::NEVER };
            Ok(Connected {
                stream,
                address: address.clone(),
                round_trip: began.elapsed(),
                check_name_at,
                name_warning: log::WarningFlag::default(),
                credentials: server.credentials.clone(),
                check_login_at: next_login_check(server.credentials.as_ref()),
                is_reused: false,
                was_denied: false,
                check_user_at: Instant::now(),
                is_user_check_unfinished: false,
                login_warning: log::WarningFlag::default(),
                scripts: SentScripts::new(&self.endpoint.digests),
                watch,
            })
        })
    }

    /// Tries the known nodes of a cluster in turn, beginning behind the last one.
    fn connect_to_any(&mut self, map: &ClusterMap, deadline: &Deadline) -> Result<Connected, CallError> {
        let nodes = map.nodes();
        let first = self.next_node;
        let mut failure = None;
        for untried in (1..=nodes.len()).rev() {
            let node = &nodes[self.next_node % nodes.len()];
            self.next_node = self.next_node.wrapping_add(1);
            match self.connect_to(node, untried.min(SEARCH_PARTS), deadline) {
                Ok(connected) => return Ok(connected),
                Err(error) => {
                    if error.class() == ErrorClass::Permanent {
                        map.forget_node(node);
                    }
                    if error.is_login_refused() {
                        return Err(error);
                    }
                    failure = more_useful(failure, error);
                    if deadline.remaining().is_none() {
                        break;
                    }
                }
            }
        }
        // Silent nodes leave little time for the later ones, so the next search begins with those.
        self.next_node = self.next_node.min(first.saturating_add(SEARCH_PARTS));
        Err(failure.unwrap_or_else(|| CallError::not_sent("no node of the cluster is known")))
    }

    /// Connects to the addresses of a server in turn, until `use_it` succeeds with one.
    pub(super) fn open<T>(
        &self,
        address: &Address,
        tls: bool,
        deadline: &Deadline,
        use_it: impl Fn(Stream, &Deadline) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        let (host, port) = match address {
            Address::Unix(path) => {
                let socket = Socket::connect_unix(path, deadline)
                    .map_err(|error| failed(Outcome::NotSent, "connecting to", address, error, deadline))?;
                return use_it(Stream::new(socket, LONGEST_GREETING), deadline);
            }
            Address::Tcp { host, port } => (host, *port),
        };
        let open_one = |ip, deadline: &Deadline| {
            let socket = Socket::connect_tcp(ip, deadline)
                .map_err(|error| failed(Outcome::NotSent, "connecting to", address, error, deadline))?;
            let stream = match tls {
                true => self.encrypt(socket, address, host, deadline)?,
                false => Stream::new(socket, LONGEST_GREETING),
            };
            use_it(stream, deadline)
        };

        let tried = self.shared.names.addresses(host, port, deadline)?;
        let error = match open_any(&tried, deadline, open_one) {
            Err(error) if !error.is_login_refused() => error,
            result => return result,
        };
        // Those may have been the last addresses, while a slow look-up is finding the new ones.
        match self.shared.names.late_addresses(host, port, deadline) {
            Some(new) if new != tried => open_any(&new, deadline, open_one),
            _ => Err(error),
        }
    }

    #[cfg(feature = "tls")]
    fn encrypt(
        &self,
        socket: Socket,
        address: &Address,
        host: &str,
        deadline: &Deadline,
    ) -> Result<Stream, CallError> {
        const DOING: &str = "the TLS handshake with";
        let tls = &self.endpoint.tls;
        tls.renew(deadline);
        let verification = self.endpoint.verification(address);
        if matches!(verification, Verification::On { .. }) && !tls.is_loaded() {
            let doing = "reading the certificate authorities of this system";
            let of_thread = tls.clone();
            let load = move || Ok(of_thread.load());
            let loaded = self.shared.authorities.run("tr-authorities", doing, load, deadline)?;
            loaded.map_err(|why| {
                failed(Outcome::NotSent, DOING, address, Misconfigured::error(why), deadline)
            })?;
        }
        let stream = tls.connect(socket, host, &verification).map_err(|error| {
            let kind = error.kind();
            let error = failed(Outcome::NotSent, DOING, address, error, deadline);
            let what = match kind {
                io::ErrorKind::TimedOut => {
                    "did not answer the TLS handshake; is this port plaintext? Then use redis://"
                }
                io::ErrorKind::UnexpectedEof => {
                    "closed the connection during the TLS handshake, as a proxy does while it has no server; \
                     if this port is plaintext, use redis://"
                }
                _ => return error,
            };
            CallError::not_sent(format!("{address} {what}")).with_source(error)
        })?;
        Ok(Stream::with_tls(stream, LONGEST_GREETING))
    }

    #[cfg(not(feature = "tls"))]
    fn encrypt(&self, _: Socket, address: &Address, _: &str, _: &Deadline) -> Result<Stream, CallError> {
        let message = format!("{address} needs TLS, which is a feature of this crate: `tls`");
        Err(CallError::new(Outcome::NotSent, ErrorClass::Permanent, message))
    }
}

fn next_login_check(credentials: Option<&Credentials>) -> Instant {
    match credentials.and_then(|credentials| credentials.lifetime) {
        Some(lifetime) => Instant::now() + (lifetime / CHECKS_PER_LIFETIME).min(USER_CHECK_INTERVAL),
        None => Instant::NEVER,
    }
}

/// Tries these addresses in turn, until one works or refuses the login.
fn open_any<T>(
    addresses: &[SocketAddr],
    deadline: &Deadline,
    open: impl Fn(SocketAddr, &Deadline) -> Result<T, CallError>,
) -> Result<T, CallError> {
    let mut failure = None;
    for (index, ip) in addresses.iter().enumerate() {
        // An equal share for the connection and its handshake: a server that accepts and then stays silent must
        // leave time for the next address.
        match open(*ip, &deadline.share(addresses.len() - index)) {
            Ok(done) => return Ok(done),
            Err(error) if error.is_login_refused() => return Err(error),
            Err(error) => failure = more_useful(failure, error),
        }
    }
    Err(failure.unwrap_or_else(|| CallError::not_sent("the server has no address")))
}
