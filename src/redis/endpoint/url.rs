//! Reads the URLs of servers, clusters and Sentinels.

mod options;
#[cfg(test)]
mod tests;

use options::{UrlOptions, is_for_other_clients, parse_ephemeral};
use redis::IntoConnectionInfo;

use super::server::{Address, NO_UNIX_SOCKETS, Server};
use crate::base::os;

/// Where servers listen unless a URL says otherwise.
const PORT: u16 = 6379;
/// Where Sentinels do.
pub(in crate::redis) const SENTINEL_PORT: u16 = 26379;
/// The longest name that a host can have.
const LONGEST_HOST: usize = 253;

const QUOTES: [char; 7] = ['"', '\'', '`', '“', '”', '‘', '’'];

/// What a URL names.
#[derive(Clone, Debug)]
pub(in crate::redis) enum Url {
    Server(Server),
    /// At least one node of a cluster.
    Cluster(Vec<Server>),
    /// The primary that these Sentinels, at least one, know by this name.
    Sentinel {
        sentinels: Vec<Server>,
        primary: String,
        /// How to log in at the primary. Its address is that of a Sentinel.
        server: Server,
    },
}

impl Url {
    /// Reads a URL of any form. The error quotes none of it, because a password may be in the wrong place.
    pub(in crate::redis) fn parse(url: &str) -> Result<Self, String> {
        Self::read(url, PORT).map_err(invalid)
    }

    /// `port` is the default for a single server.
    fn read(url: &str, port: u16) -> Result<Self, &'static str> {
        let (scheme, rest) = split_scheme(url)?;
        if matches!(&*scheme, "unix" | "redis+unix" | "valkey+unix" | "redis+socket") {
            return socket(rest).map(Self::Server);
        }
        let (protocol, topology) =
            scheme.split_once(['-', '+']).map_or((&*scheme, None), |(a, b)| (a, Some(b)));
        let tls = match (protocol, topology) {
            ("redis" | "valkey", None | Some("cluster" | "sentinel")) => false,
            ("tcp", None) => false,
            ("rediss" | "valkeys", None | Some("cluster" | "sentinel")) => true,
            ("http" | "https", _) => {
                return Err("has an unknown scheme; use the service's Redis endpoint, not its REST endpoint");
            }
            _ => {
                return Err(
                    "has an unknown scheme; use redis, rediss, valkey, valkeys, unix, redis+unix, valkey+unix, redis-cluster or redis-sentinel",
                );
            }
        };
        if tls && cfg!(not(feature = "tls")) {
            return Err("asks for TLS, which needs the feature `tls` of this crate");
        }
        let parts = Parts::of(rest, tls)?;
        match topology {
            Some("sentinel") => Self::sentinel(parts),
            _ if parts.options.sentinel_login.is_some() => {
                Err("has a sentinel_password, which belongs in a redis-sentinel:// URL")
            }
            Some(_) => parts.servers(PORT).map(Self::Cluster),
            None if parts.hosts.contains(',') => {
                Err("names several hosts; a cluster's nodes have a redis-cluster:// URL")
            }
            None => parts.server(parts.hosts, port).map(Self::Server),
        }
    }

    fn sentinel(parts: Parts<'_>) -> Result<Self, &'static str> {
        let path = parts.path.strip_prefix('/').unwrap_or_default();
        // The database with its slash, or nothing.
        let (primary, database) = path.split_at(path.find('/').unwrap_or(path.len()));
        let is_invalid = |c: char| !c.is_ascii_alphanumeric() && !".-_".contains(c);
        if primary.is_empty() || primary.contains(is_invalid) {
            return Err(
                "must name the primary that the Sentinels watch, after the hosts and a slash, in letters, digits and .-_",
            );
        }
        let parts = Parts { path: database, ..parts };
        let mut sentinels = parts.servers(SENTINEL_PORT)?;
        // The login before the hosts is the servers'.
        let server = sentinels.first().cloned().ok_or("names no host")?;
        for sentinel in &mut sentinels {
            sentinel.credentials.clone_from(&parts.options.sentinel_login);
        }
        Ok(Self::Sentinel { sentinels, primary: primary.to_owned(), server })
    }
}

impl Server {
    /// Reads the URL of one server, whose port is `port` unless the URL says otherwise.
    pub(in crate::redis) fn parse(url: &str, port: u16) -> Result<Self, String> {
        match Url::read(url, port).map_err(invalid)? {
            Url::Server(server) => Ok(server),
            _ => {
                Err(invalid("must name one server here; pass a cluster or Sentinel URL to RedisStore::open"))
            }
        }
    }
}

/// The scheme in lower case and what follows its `://`. Errors name the usual slips of copying and pasting.
fn split_scheme(url: &str) -> Result<(String, &str), &'static str> {
    let url = url.trim_start_matches('\u{feff}').trim();
    match url.split_once("://") {
        _ if url.is_empty() => Err("is empty"),
        // The parser would ignore some of them, even in a password.
        _ if url.contains(char::is_control) => {
            Err("has a control character in it, which must be percent-encoded")
        }
        _ if url.starts_with(QUOTES) => Err("has quotes around it; remove them"),
        _ if url.starts_with(['$', '%', '{']) => Err("begins with a variable that was not expanded"),
        None if url.to_ascii_lowercase().contains(",password=") => Err(
            "is a .NET connection string; write HOST:PORT,password=KEY,ssl=True as rediss://:KEY@HOST:PORT",
        ),
        None => Err("has no scheme"),
        Some((scheme, _)) if scheme.contains([' ', '=', '<']) => {
            Err("has text before its scheme, such as a variable's name or a command; remove it")
        }
        Some((_, rest)) if rest.starts_with("redis://") || rest.starts_with("rediss://") => {
            Err("has two schemes")
        }
        Some((scheme, rest)) => Ok((scheme.to_ascii_lowercase(), rest)),
    }
}

/// The parts of a URL that names one host or several.
struct Parts<'a> {
    tls: bool,
    /// User and password with the `@` after them, or nothing.
    login: &'a str,
    hosts: &'a str,
    /// From the first slash to the options, or nothing.
    path: &'a str,
    options: UrlOptions,
}

impl<'a> Parts<'a> {
    /// Splits what follows the scheme.
    fn of(rest: &'a str, tls: bool) -> Result<Self, &'static str> {
        let (authority, tail) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        // Guessing where the password ends could send a part of it to a name server.
        if tail.contains('@') {
            return Err(
                "cannot be parsed; percent-encode the password: / as %2F, ? as %3F, # as %23, @ as %40",
            );
        }
        let (login, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
        let (path, options) = tail.split_at(tail.find(['?', '#']).unwrap_or(tail.len()));
        if hosts.contains(QUOTES) || path.contains(QUOTES) {
            return Err("has stray quotes; remove them");
        }
        if hosts.contains('=') {
            return Err(
                "has a setting among its hosts; the password goes before them, and parameters after a ?",
            );
        }
        Ok(Self { tls, login, hosts, path, options: UrlOptions::parse(options, tls)? })
    }

    /// One server for each host, with the same login.
    fn servers(&self, default_port: u16) -> Result<Vec<Server>, &'static str> {
        self.hosts.split(',').map(|host| self.server(host.trim(), default_port)).collect()
    }

    fn server(&self, host: &str, default_port: u16) -> Result<Server, &'static str> {
        let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
        if [host, name].iter().any(|it| it.parse::<std::net::Ipv6Addr>().is_ok()) {
            return Err("has an IPv6 address without brackets; write it like [::1]:6379");
        }
        if [host, name].iter().any(|it| matches!(*it, "0.0.0.0" | "[::]")) {
            return Err("names a wildcard address, which is only for listening; this machine is 127.0.0.1");
        }
        if name.is_empty() {
            return Err("names no host");
        }
        // Always redis://, because the crate refuses rediss:// without a TLS feature of its own.
        let mut server = read_with_crate(&format!("redis://{}{host}{}", self.login, self.path))?;
        if let Address::Tcp { port, .. } = &mut server.address
            && !names_port(host)
        {
            *port = default_port;
        }
        let database = self.options.database.unwrap_or(server.database);
        if database != server.database && !self.path.trim_matches('/').is_empty() {
            return Err("names two different databases");
        }
        Ok(Server {
            database,
            tls: self.tls,
            insecure: self.options.insecure,
            is_ephemeral: self.options.is_ephemeral,
            ..server
        })
    }
}

/// Reads what follows the scheme in the URL of a Unix socket.
fn socket(rest: &str) -> Result<Server, &'static str> {
    let is_known = |pair: &str| {
        let name = pair.split('=').next().unwrap_or_default();
        matches!(name, "db" | "ephemeral" | "user" | "pass" | "protocol") || is_for_other_clients(name)
    };
    let mut parameters = rest.split_once('?').into_iter().flat_map(|(_, query)| query.split('&'));
    if !os::HAS_UNIX_SOCKETS {
        Err(NO_UNIX_SOCKETS)
    } else if rest.contains('#') {
        Err("has a fragment, which means nothing here; write # as %23")
    } else if rest.is_empty() || rest.starts_with('?') {
        Err("names no socket path")
    } else if !rest.starts_with('/') {
        Err("names a host where a socket's path should begin: write three slashes after unix:")
    } else if !parameters.clone().all(is_known) {
        Err("has an unknown parameter; supported are db, ephemeral, user, pass and protocol")
    } else {
        let is_ephemeral =
            parameters.find_map(|pair| pair.strip_prefix("ephemeral=")).map_or(Ok(false), parse_ephemeral)?;
        Ok(Server { is_ephemeral, ..read_with_crate(&format!("unix://{rest}"))? })
    }
}

fn read_with_crate(url: &str) -> Result<Server, &'static str> {
    // The crate's error may quote the URL, so it is dropped.
    let info = url.into_connection_info().map_err(|_| {
        "cannot be parsed; the port (up to 65535) and the database must be numbers, and special characters in user and password percent-encoded"
    })?;
    Server::from_info(&info)
}

/// Whether a port follows the host. An IPv6 host has colons itself, in brackets.
fn names_port(host: &str) -> bool {
    host.rsplit(']').next().is_some_and(|rest| rest.split_once(':').is_some_and(|(_, port)| !port.is_empty()))
}

impl Address {
    /// The address that a server told us, if it can be one.
    pub(in crate::redis) fn parse(host: &str, port: &str) -> Option<Self> {
        let is_good = |c: char| c.is_ascii_alphanumeric() || ".-_:%".contains(c);
        let is_host = (1..=LONGEST_HOST).contains(&host.len()) && host.chars().all(is_good);
        let port = Some(port).filter(|port| port.bytes().all(|byte| byte.is_ascii_digit()))?;
        let port = port.parse().ok().filter(|port| *port != 0)?;
        is_host.then(|| Self::Tcp { host: host.to_owned(), port })
    }
}

/// The error for a URL. It never repeats any of it.
pub(in crate::redis) fn invalid(what: &str) -> String {
    let socket = if os::HAS_UNIX_SOCKETS { "unix:///path/to/redis.sock?db=0, " } else { "" };
    format!(
        "the Redis URL {what}; a valid URL looks like redis://user:password@host:6379/0, \
         {socket}redis-cluster://user:password@host1:6379,host2:6379 or \
         redis-sentinel://user:password@host1:26379,host2:26379/mymaster/0"
    )
}
