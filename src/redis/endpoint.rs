//! Which servers a program uses.

pub(super) mod cluster;
pub(super) mod poller;
pub(super) mod primary;
pub(super) mod replicas;
pub(super) mod sentinel;
pub(super) mod server;
pub(super) mod sightings;
pub(super) mod url;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use self::cluster::ClusterMap;
use self::sentinel::Sentinels;
use self::server::{Address, Credentials, Server};
use self::url::{SENTINEL_PORT, Url, invalid};
use super::call::digests::ScriptDigests;
use super::connect::login::Login;
use super::connect::lookup::Resolver;
use super::deadline::Deadline;
#[cfg(feature = "tls")]
use super::wire::tls::{TlsSettings, Verification};
use crate::base::log;

/// How often each Sentinel is asked for the primary. Polling needs no permission beyond those for connecting, and cannot
/// miss an announcement as a subscription can.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Which servers a program uses. It holds no connection; clones share what is learned about the servers.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    /// How to log in. Its address counts only without a cluster and Sentinels.
    pub(super) server: Server,
    pub(super) topology: Topology,
    /// How often Sentinels are polled.
    pub(super) poll_interval: Duration,
    pub(super) resolver: Resolver,
    #[cfg(feature = "tls")]
    pub(super) tls: TlsSettings,
    #[cfg(feature = "tls")]
    opt_out_warning: Arc<log::WarningFlag>,
    /// Used instead of the URL's user and password.
    pub(super) login: Option<Arc<Login>>,
    /// Whether it was logged that a server does not say if it is a primary.
    pub(super) role_warning: Arc<log::WarningFlag>,
    pub(super) digests: Arc<ScriptDigests>,
    pub(super) replicas: Arc<replicas::ReplicaCounts>,
    pub(super) sightings: Arc<sightings::Sightings>,
    /// How all keys and channels begin, if the user has chosen that. Callers add it; only advice here uses it.
    key_prefix: Option<Arc<str>>,
}

#[derive(Clone, Debug)]
pub(super) enum Topology {
    Server,
    Cluster(Arc<ClusterMap>),
    /// The primary that these name.
    Sentinel(Arc<Sentinels>),
}

impl Endpoint {
    /// Reads a URL. The error says what is wrong with it and repeats none of it, for it may hold a password.
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        match Url::parse(url)? {
            Url::Server(server) => Ok(Self::new(server, Topology::Server)),
            Url::Cluster(nodes) => Self::of_nodes(nodes),
            Url::Sentinel { sentinels, primary, server } => {
                Ok(Self::new(server, Topology::Sentinel(Arc::new(Sentinels::new(sentinels, primary)))))
            }
        }
    }

    /// The server that a client of the `redis` crate connects to.
    pub(crate) fn from_info(info: &redis::ConnectionInfo) -> Result<Self, String> {
        let mut server = Server::from_info(info).map_err(|what| format!("the Redis client {what}"))?;
        // That client logs in only if it has a password, whatever user it names.
        server.credentials.take_if(|_| info.redis_settings().password().is_none());
        Ok(Self::new(server, Topology::Server))
    }

    /// The cluster that the nodes with these URLs belong to.
    pub(crate) fn cluster(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, String> {
        let mut nodes = Vec::new();
        for url in urls {
            match Url::parse(url.as_ref())? {
                Url::Server(server) => nodes.push(server),
                Url::Cluster(servers) => nodes.extend(servers),
                Url::Sentinel { .. } => return Err(invalid("names Sentinels instead of a cluster's node")),
            }
        }
        Self::of_nodes(nodes)
    }

    /// The primary that the Sentinels with these URLs watch under the name `primary`.
    pub(crate) fn sentinel(
        urls: impl IntoIterator<Item = impl AsRef<str>>,
        primary: &str,
    ) -> Result<Self, String> {
        let sentinels: Vec<_> = urls
            .into_iter()
            .map(|url| Server::parse(url.as_ref(), SENTINEL_PORT))
            .collect::<Result<_, _>>()?;
        let Some(first) = sentinels.first().cloned() else {
            return Err("no URL of a Sentinel was given; at least one is needed".to_owned());
        };
        if sentinels.iter().any(|sentinel| sentinel.tls != first.tls) {
            return Err("some of the Sentinels' URLs ask for TLS and some do not".to_owned());
        }
        if sentinels.iter().any(|sentinel| sentinel.database != first.database) {
            return Err("the URLs of the Sentinels name different databases of their servers".to_owned());
        }
        if sentinels.iter().any(|sentinel| sentinel.insecure != first.insecure) {
            return Err("only some of the Sentinels' URLs turn certificate verification off".to_owned());
        }
        if primary.is_empty() {
            return Err("the name of the primary that the Sentinels watch is empty".to_owned());
        }
        let server = Server { credentials: None, ..first };
        Ok(Self::new(server, Topology::Sentinel(Arc::new(Sentinels::new(sentinels, primary.to_owned())))))
    }

    fn of_nodes(nodes: Vec<Server>) -> Result<Self, String> {
        let Some(first) = nodes.first().cloned() else {
            return Err("no URL of a cluster's node was given; at least one is needed".to_owned());
        };
        if nodes.iter().any(|node| node.credentials != first.credentials) {
            return Err("the URLs of the cluster's nodes name different users or passwords".to_owned());
        }
        if nodes.iter().any(|node| node.tls != first.tls) {
            return Err("some of the cluster nodes' URLs ask for TLS and some do not".to_owned());
        }
        if nodes.iter().any(|node| node.insecure != first.insecure) {
            return Err("only some of the cluster nodes' URLs turn certificate verification off".to_owned());
        }
        if nodes.iter().any(|node| node.database != 0) {
            return Err(invalid("names a database; a cluster has number 0 only"));
        }
        if nodes.iter().any(|node| matches!(node.address, Address::Unix(_))) {
            return Err(invalid(
                "names a Unix socket; the nodes of a cluster name each other by host and port",
            ));
        }
        let seeds = nodes.into_iter().map(|node| node.address).collect();
        Ok(Self::new(first, Topology::Cluster(Arc::new(ClusterMap::new(seeds)))))
    }

    fn new(server: Server, topology: Topology) -> Self {
        Self {
            server,
            topology,
            poll_interval: POLL_INTERVAL,
            resolver: Resolver::default(),
            #[cfg(feature = "tls")]
            tls: TlsSettings::default(),
            #[cfg(feature = "tls")]
            opt_out_warning: Arc::default(),
            login: None,
            role_warning: Arc::default(),
            digests: Arc::default(),
            replicas: Arc::default(),
            sightings: Arc::default(),
            key_prefix: None,
        }
    }

    pub(crate) fn with_key_prefix(self, prefix: String) -> Self {
        Self { key_prefix: Some(prefix.into()), ..self }
    }

    pub(crate) fn key_prefix(&self) -> Option<&str> {
        self.key_prefix.as_deref()
    }

    pub(crate) fn with_resolver(self, resolver: Resolver) -> Self {
        Self { resolver, ..self }.with_own_pollers()
    }

    /// Stops sharing pollers with earlier clones, which reach the Sentinels with other settings.
    fn with_own_pollers(mut self) -> Self {
        if let Topology::Sentinel(sentinels) = &mut self.topology {
            *sentinels = Arc::new(Sentinels::new(sentinels.servers.clone(), sentinels.primary.clone()));
        }
        self
    }

    /// Encrypts the connections to servers, whether or not the URL asks for it; those to Sentinels only if it does.
    #[cfg(feature = "tls")]
    pub(crate) fn with_tls(mut self, tls: TlsSettings) -> Self {
        self.tls = tls;
        self.server.tls = true;
        self.opt_out_warning = Arc::default();
        self.with_own_pollers()
    }

    /// How to check the certificate of this server. Trusted certificates override the URL's opt-out, which is logged once.
    #[cfg(feature = "tls")]
    pub(super) fn verification(&self, address: &Address) -> Verification<'_> {
        let is_off = self.server.insecure && !self.tls.has_authorities();
        if self.server.insecure && self.opt_out_warning.is_first() {
            match is_off {
                true => log::warn!(
                    "certificate verification is off for {address}, so anyone on the network path can pose as the \
                     server; to verify it, pass its certificate to --tls-ca or Tls::with_ca"
                ),
                false => log::warn!(
                    "the certificate of {address} is verified although the URL opts out, because trusted certificates were given"
                ),
            }
        }
        if is_off {
            return Verification::Off;
        }
        let named = match &self.topology {
            Topology::Server => vec![&self.server.address],
            Topology::Cluster(map) => map.seeds.iter().collect(),
            Topology::Sentinel(sentinels) => sentinels.servers.iter().map(|it| &it.address).collect(),
        };
        let hosts = named.into_iter().filter_map(|address| match address {
            Address::Tcp { host, .. } => Some(host.as_str()),
            Address::Unix(_) => None,
        });
        Verification::On { url_hosts: hosts.collect() }
    }

    /// Logs in at the servers with what this function returns; at Sentinels still with the URL's credentials.
    pub(crate) fn with_credentials(
        self,
        source: impl Fn() -> io::Result<Credentials> + Send + Sync + 'static,
    ) -> Self {
        Self { login: Some(Arc::new(Login::new(source))), ..self }
    }

    /// A text that is equal for endpoints that name the same database in the same way. It contains no credentials.
    pub(crate) fn location(&self) -> String {
        let Server { address, database, .. } = &self.server;
        match &self.topology {
            Topology::Sentinel(sentinels) => format!("{address}/{}/{database}", sentinels.primary),
            Topology::Server | Topology::Cluster(_) => format!("{address}/{database}"),
        }
    }

    /// What is wrong with the Sentinels. Distant ones get until the deadline to answer, so the caller must keep its connection.
    pub(crate) fn sentinel_warnings(&self, deadline: &Deadline) -> Vec<String> {
        match &self.topology {
            Topology::Sentinel(sentinels) => sentinels.warnings(deadline),
            Topology::Server | Topology::Cluster(_) => Vec::new(),
        }
    }

    pub(crate) fn has_sentinels(&self) -> bool {
        matches!(self.topology, Topology::Sentinel(_))
    }

    /// What to do if no majority of the Sentinels decides which server is the primary. They must have been asked. Those that
    /// the URL lacks get until the deadline to answer, so the caller must keep its connection.
    pub(crate) fn advice_for_few_sentinels(&self, deadline: &Deadline) -> Option<&'static str> {
        let Topology::Sentinel(sentinels) = &self.topology else { return None };
        sentinels.missing_majority(deadline)
    }

    /// Whether there are Sentinels, and their ACL hides the number of replicas. They must have been asked.
    pub(crate) fn hides_replicas(&self) -> bool {
        matches!(&self.topology, Topology::Sentinel(sentinels) if sentinels.hide_replicas())
    }

    /// Whether a write may have been waiting for a replica at this time or later.
    #[cfg(feature = "runner")]
    pub(crate) fn has_awaited_replicas_since(&self, time: crate::base::Instant) -> bool {
        self.replicas.were_awaited_since(time)
    }

    /// Whether the URL says that the server's data is disposable.
    pub(crate) fn is_ephemeral(&self) -> bool {
        self.server.is_ephemeral
    }

    /// Whether keys are spread over several servers.
    pub(crate) fn is_cluster(&self) -> bool {
        matches!(self.topology, Topology::Cluster(_))
    }
}
