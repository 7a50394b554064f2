//! Leases in Redis or Valkey: each operation is a call of one script.

/// The script in this file of `scripts`.
macro_rules! script {
    ($file:literal) => {
        $crate::lua::lua!("election/store/redis/scripts/", $file)
    };
}

pub(super) mod codec;
mod eviction;
mod forecast;
mod listener;
mod membership;
mod probe;
mod session;
#[cfg(test)]
mod tests;
#[cfg(feature = "tls")]
mod tls;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use listener::RedisListener;
pub(crate) use probe::Probe;
use session::RedisSession;
#[cfg(feature = "tls")]
pub use tls::Tls;

use super::kept::KeptSessions;
use super::membership::MembershipSession;
use super::{Backend, LeaseStore, Listener, Session, sealed};
use crate::base::{SetterCalls, log, set_twice};
use crate::election::model::{Error, MAX_CHECKPOINT_BYTES};
use crate::redis::{Credentials, Endpoint, Resolver, Usage};

/// What an election needs of its connections.
static USAGE: Usage = Usage {
    // The longest of our own replies has a checkpoint and its version.
    longest_reply: MAX_CHECKPOINT_BYTES + 1024,
    rights: &[
        (
            "can't run this command",
            "the server does not say which one: the scripts need get, set, del, pttl, pexpire, hset, hdel, hmget and time, and info under strict",
        ),
        ("channel", "the user needs the channels &taskrunner:leader:*"),
        (" key", "the user needs the keys ~taskrunner:leader:* and ~{taskrunner:leader:*"),
    ],
};

/// A reply has the lease's value, which under a lease prefix can be another program's.
static CUSTOM_KEY_USAGE: Usage = Usage { longest_reply: 4 << 20, ..USAGE };

/// A reply about the membership can list the names of all shards, once for each version in a deploy.
static MEMBERSHIP_USAGE: Usage = Usage { longest_reply: 256 << 20, ..USAGE };

/// Says how to reach Redis (from 6.2) or Valkey: one server, a cluster, or the primary that Sentinels name.
///
/// Every builder also takes a plain [URL](Self::open). Make a store when you need more than that, such as a password that
/// changes, your own certificates or a lease prefix.
///
/// It holds no connection: each elector opens its own. Clones have the same settings, and share what they learn about the
/// servers.
///
/// # Examples
///
/// ```no_run
/// use std::{fs, time::Duration};
/// use taskrunner::election::{Credentials, Elector, RedisStore};
///
/// let store = RedisStore::open("redis://127.0.0.1:6379")?.with_credentials(|| {
///     let password = fs::read_to_string("/run/secrets/redis")?;
///     Ok(Credentials::new(Some("leases"), password.trim_end()))
/// });
///
/// let elector = Elector::builder(store, "invoices").start()?;
/// let leadership = elector.wait_for_leadership(Duration::from_secs(10))?;
/// println!("leading with token {}", leadership.token());
/// elector.stop()?;
/// # Ok::<(), taskrunner::election::Error>(())
/// ```
///
/// For tests without a server, use a [`MemoryStore`](crate::election::MemoryStore).
///
/// # From a client of the redis crate
///
/// `RedisStore::try_from` takes a `redis::Client` or a `redis::ConnectionInfo`, and so do the builders of electors,
/// runners and clients. It copies the address, user, password, database, TLS and its `insecure` flag. The TCP settings,
/// protocol version and library name are not used. A client with its own certificates is an error, because the `redis`
/// crate keeps them private: pass them to `with_tls` instead.
///
/// The store opens its own connections, named `taskrunner`.
///
/// - A `redis::Client` accepts `rediss://` only with a TLS feature of its own crate. The system's root certificates are
///   used even with `tls-rustls-webpki-roots`.
/// - A client from `build_with_tls`, or with `set_danger_accept_invalid_hostnames`, is an error. Use the URL and
///   `with_tls`.
/// - For DNS resolvers and credential providers, use `with_resolver` and `with_credentials`.
/// - An elector's timeouts follow from its ttl. A runner or a client has the option `call_limit`.
/// - A `redis::Client` ignores `?db=3` in a `redis://` URL, so write the database as `/3`.
/// - For Sentinel and Cluster, use a URL. A `Client` from that crate's Sentinel support would not follow a failover.
///
/// ```
/// use taskrunner::election::RedisStore;
///
/// let client = redis::Client::open("redis://user:password@127.0.0.1:6379/2")?;
/// let store = RedisStore::try_from(&client)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Permissions
///
/// The guide has the [minimal ACL permissions](crate::guide::redis#minimal-acl-permissions), and says what
/// happens if one is missing.
///
/// # How an elector handles failures
///
/// - **A renewal fails.** Under `Demote`, it steps down, releases the lease once Redis answers, and rejoins
///   after `wait`. Under `Retry`, it reports nothing if a retry succeeds in time.
/// - **Redis has lost the lease.** The leader [puts it back](crate::guide::guarantees#redis-loses-the-lease), and keeps its term.
/// - **The lease has another holder.** It steps down immediately.
/// - **A follower cannot reach Redis.** It reports an error and retries, backing off up to `wait`.
/// - **A password, permission, database or key type is wrong.** It reports a `Permanent` error and retries
///   after `wait`.
/// - **The server becomes a replica, or a cluster node fails.** It [finds the new
///   primary](crate::guide::failover). If there is none, a replica is reported as `WrongNode`.
/// - **The notification connection drops.** It reconnects, and a leader verifies its lease. Meanwhile, a
///   handover can take as long as the lease had left.
/// - **Its own thread for decisions or for I/O panics.** The term ends, blocked calls return `Crashed`, and
///   all channels disconnect. Build a new elector.
#[derive(Clone, Debug)]
pub struct RedisStore {
    endpoint: Endpoint,
    kept: Option<Arc<KeptSessions>>,
    setters: SetterCalls,
}

/// # Naming the servers
///
/// [`open`](Self::open) takes one URL for any kind of set-up. If you have a list of URLs, use [`cluster`](Self::cluster) or
/// [`sentinel`](Self::sentinel).
impl RedisStore {
    /// Reads a URL. It does no I/O: electors report a server that is down, and try again.
    ///
    /// - `redis://[[user][:password]@]host[:port][/database]`, or `valkey://`, `tcp://`
    /// - `unix:///path/to/socket[?db=number][&user=user][&pass=password]`, or `redis+unix://`, `valkey+unix://`,
    ///   `redis+socket://`
    /// - `redis-cluster://[[user][:password]@]host[:port][,host[:port]]...`, or `valkey-cluster://`: see
    ///   [`cluster`](Self::cluster)
    /// - `redis-sentinel://[[user][:password]@]host[:port][,host[:port]].../name[/database]`, or `valkey-sentinel://`:
    ///   see [`sentinel`](Self::sentinel). User and password are for the servers, and for Sentinels that answer
    ///   `NOAUTH`. `?sentinel_username=user&sentinel_password=password` gives the Sentinels a separate login
    ///
    /// User and password are percent-encoded. The port defaults to 6379 (Sentinels: 26379), and the database to 0.
    ///
    /// `rediss` or `valkeys` instead of `redis` or `valkey` means TLS, which needs the feature `tls`. Each server and
    /// Sentinel needs a certificate for the host name that the URL, a Sentinel or a cluster node gives for it. One that
    /// is announced by IP address may have a certificate for a host in the URL instead. `#insecure` or
    /// `?ssl_cert_reqs=none` turns verification off and logs a warning.
    ///
    /// | Parameter | Effect |
    /// |---|---|
    /// | `db=N` | selects the database, like `/N` |
    /// | `ephemeral=true` | for tests: on a new or flushed server, a group has a leader at once, even [while an old one still leads](crate::guide::guarantees#redis-loses-the-lease) |
    /// | `sentinel_username`, `sentinel_password` | a separate login for Sentinels |
    /// | `ssl_cert_reqs=none`, or `#insecure` at the end | turns certificate verification off |
    /// | `ssl_cert_reqs=required` or `optional` | none: verification is the default |
    /// | `protocol=resp2` or `resp3` | none: each connection uses RESP3 if the server supports it |
    /// | `family=0`, `4` or `6` | none: a host is tried at its IPv4 and IPv6 addresses |
    /// | `ssl` or `tls`, `true` or `false` | none, but it must agree with the scheme |
    /// | another client's timeouts, pool or decoding, such as `socket_timeout`, `pool_size` or `decode_responses` | none |
    ///
    /// Any other parameter is an error, since it may ask for TLS or for another database.
    ///
    /// A Sentinel never receives the servers' login in plaintext if the servers use TLS.
    ///
    /// If a host name fails to resolve, its last known addresses are used. TCP keepalive starts after 30 idle seconds,
    /// and detects a dropped connection within a minute.
    ///
    /// # Errors
    ///
    /// A [`Permanent`](crate::election::ErrorKind::Permanent) error if the URL is not one of these. It says what is
    /// wrong, but quotes nothing of the URL, which may contain a password.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::election::{ErrorKind, RedisStore};
    ///
    /// let server = RedisStore::open("redis://user:password@127.0.0.1:6379/0")?;
    /// let socket = RedisStore::open("unix:///run/redis.sock?db=0&user=user&pass=password")?;
    /// let cluster = RedisStore::open("redis-cluster://user:password@10.0.0.1,10.0.0.2:7000")?;
    /// let sentinels = RedisStore::open("redis-sentinel://user:password@10.0.0.1,10.0.0.2/mymaster/0")?;
    ///
    /// let error = RedisStore::open("redis://127.0.0.1?use_tls=1").unwrap_err();
    /// assert_eq!(error.kind(), ErrorKind::Permanent);
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    pub fn open(url: &str) -> Result<Self, Error> {
        Endpoint::parse(url).map(Self::new).map_err(Error::options)
    }

    /// Leases in the Redis Cluster of the nodes with these URLs. It does no I/O.
    ///
    /// Name enough nodes that one of them is always up. The store learns of other nodes only from redirects, so name
    /// the replicas too if the cluster has a single primary. User and password must be the same
    /// in all URLs, and are used for all nodes. A rejected login is not retried on other nodes.
    ///
    /// A leader keeps its term through a resharding, which moves its two keys together or within moments. Redis refuses
    /// every script while they are on different nodes, so a migration that stops between them ends the term at its
    /// deadline. A free lease may not be acquired while its slot is migrating. Finish such a migration, or cancel it
    /// with `CLUSTER SETSLOT ... STABLE`.
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open); also without any URL, for a database other than 0, and for a Unix socket.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::election::RedisStore;
    ///
    /// let store = RedisStore::cluster(["redis://10.0.0.1:7000", "redis://10.0.0.2:7000"])?;
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    pub fn cluster(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, Error> {
        Endpoint::cluster(urls).map(Self::new).map_err(Error::options)
    }

    /// Leases on the primary that the Sentinels with these URLs watch under the name `primary`. It does no I/O.
    ///
    /// The store [learns](crate::guide::failover#sentinels-that-the-url-lacks) any other Sentinels, and asks all at once before it connects. It uses the server that
    /// [ranks best](crate::guide::failover#which-server-is-used), if that server says that it is a primary.
    ///
    /// A Sentinel that hangs causes one delay. After that it is skipped for ten seconds, if more than half of all
    /// Sentinels answer.
    ///
    /// User and password in the URLs are for the *Sentinels*, the database is for the servers. `rediss://` Sentinels
    /// mean TLS to the servers, too; `with_tls` turns it on for the servers alone.
    ///
    /// Each Sentinel can have its own login. Pass the servers' login to
    /// [`with_credentials`](Self::with_credentials).
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open); also without any URL, for different databases, and if only some of the URLs ask for
    /// TLS.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::election::RedisStore;
    ///
    /// let store = RedisStore::sentinel(["redis://10.0.0.1", "redis://10.0.0.2:26380"], "mymaster")?;
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    pub fn sentinel(urls: impl IntoIterator<Item = impl AsRef<str>>, primary: &str) -> Result<Self, Error> {
        Endpoint::sentinel(urls, primary).map(Self::new).map_err(Error::options)
    }

    pub(super) fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, kept: None, setters: SetterCalls::default() }
    }

    /// Changes the endpoint. Kept sessions belong to the old one, so they are dropped.
    fn with_endpoint(self, change: impl FnOnce(Endpoint) -> Endpoint) -> Self {
        Self { endpoint: change(self.endpoint), kept: None, setters: self.setters }
    }

    /// Counts a call of a setter for a closure, and warns of the second.
    fn noting_setter(mut self, setter: &'static str) -> Self {
        self.setters.note(setter);
        if self.setters.count(setter) == 2 {
            log::warn!("RedisStore: {}", set_twice(setter));
        }
        self
    }

    /// The same store, but one-off calls leave their connections open, so that a monitor need not reconnect for each
    /// call.
    #[cfg(feature = "runner")]
    pub(crate) fn keeping_sessions(self) -> Self {
        Self { kept: Some(Arc::default()), ..self }
    }
}

/// # Keys, name look-ups, TLS and logins
impl RedisStore {
    /// Keeps each group's lease in the key that is this prefix followed by the group's name. With `app:`, the group
    /// `leader` has the key `app:leader`. The prefix may be empty.
    ///
    /// Use it to [take over a lock that you already have](crate::guide::replacing_your_lock), or on a shared Redis. All
    /// other keys and channels of a group begin with its lease key, so the ACL `~app:* &app:*` is enough.
    ///
    /// **Another key is another group.** If you add or change the prefix of a running group, both groups have a leader.
    ///
    /// An elector fails to start if the key has over 1,024 bytes, has braces that are no valid hash tag, or has the form
    /// of one of taskrunner's own keys. The task queue refuses a store with a lease prefix.
    ///
    /// Defaults to no prefix: the key is then `taskrunner:leader:` followed by a hash of the name.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use taskrunner::election::{Elector, RedisStore};
    ///
    /// let store = RedisStore::open("redis://127.0.0.1")?.with_lease_prefix("app:");
    /// let elector = Elector::builder(store, "leader").start()?;
    /// assert_eq!(elector.key(), "app:leader");
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    #[must_use]
    pub fn with_lease_prefix(self, prefix: impl Into<String>) -> Self {
        self.with_endpoint(|endpoint| endpoint.with_key_prefix(prefix.into()))
    }

    /// Looks up host names with this function, which gets the host and the port.
    ///
    /// It is called for each new connection, on a thread of its own. A connection never repeats a look-up that is still
    /// running, but several connections can look up a name at once. IP addresses are not looked up.
    ///
    /// If it fails or takes too long, the addresses of its last success are used. The store and its clones share them while
    /// an elector, client or runner that uses them is alive. Because the name may have moved, a new connection gives its
    /// first look-up the whole time limit. If that times out, only its next attempt uses the shared addresses.
    ///
    /// Defaults to the system's `getaddrinfo`.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::election::RedisStore;
    ///
    /// let store = RedisStore::open("redis://leases.internal")?
    ///     .with_resolver(|_host, port| Ok(vec![([10, 0, 0, 7], port).into()]));
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    #[must_use]
    pub fn with_resolver(
        self,
        resolve: impl Fn(&str, u16) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Self {
        self.noting_setter("with_resolver")
            .with_endpoint(|endpoint| endpoint.with_resolver(Resolver::new(resolve)))
    }

    /// Encrypts the connections to servers with these settings, whether or not the URL asks for TLS. Sentinels need it
    /// in their URLs, and Unix sockets never have it.
    ///
    /// A server needs a certificate for its host name, which can come from a Sentinel or a cluster node. An attacker
    /// who can pose as one of them can name any host that has a certificate of a trusted authority. So trust only your
    /// own authority ([`Tls::with_ca`]), and use TLS for the Sentinels, too.
    ///
    /// Defaults to [`Tls::default`] for `rediss://` URLs.
    ///
    /// # Examples
    ///
    /// See [`Tls`].
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn with_tls(self, tls: Tls) -> Self {
        self.with_endpoint(|endpoint| endpoint.with_tls(tls.0))
    }

    /// Logs in to the servers with the credentials that this function returns, not with the URL's user and password.
    /// Sentinels still get those of their URLs.
    ///
    /// It is called for each new connection, so the password can change while an elector runs. Change it here before
    /// you change it on the server, or at the same time. Existing connections stay logged in. A login that expires needs
    /// [`Credentials::valid_for`], which changes when the function is called.
    ///
    /// It is also called when the server refuses a permission, at most every 5 s for each connection. If it then names
    /// another user, the connection is replaced. So you can switch to a new user, and then reset or delete the old one.
    ///
    /// It is called on a thread of its own. All connections of the store and its clones share a running call and the last
    /// good result. If it fails, panics or is slow, that result is used; the first error after a success is logged. If the
    /// server refuses that result, the connection waits for the running call. If that call fails, the error is transient.
    ///
    /// Its time counts towards the limit of the operation that connects. If it asks another service, use `valid_for`
    /// as in [this example](crate::guide::redis#short-lived-tokens), and give the request a timeout. A call that hangs
    /// keeps its thread, and each term of `every` can add another.
    ///
    /// It is never called twice at once for one elector, unless that has a job of `every`. A store's calls
    /// overlap only if one has taken over 2 s. If you stop everything that uses the store during such a call,
    /// the store forgets its last result.
    ///
    /// Defaults to the user and password in the URL.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::election::{Credentials, RedisStore};
    ///
    /// let store = RedisStore::open("redis://leases.internal")?.with_credentials(|| {
    ///     let password = std::fs::read_to_string("/run/secrets/leases")?;
    ///     match password.trim_end() {
    ///         // The file is being rewritten.
    ///         "" => Err(std::io::Error::other("the password file is empty")),
    ///         password => Ok(Credentials::new(Some("leases"), password)),
    ///     }
    /// });
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    #[must_use]
    pub fn with_credentials(
        self,
        source: impl Fn() -> io::Result<Credentials> + Send + Sync + 'static,
    ) -> Self {
        self.noting_setter("with_credentials").with_endpoint(|endpoint| endpoint.with_credentials(source))
    }

    /// The servers that the leases are on.
    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    pub(crate) fn lease_prefix(&self) -> Option<&str> {
        self.endpoint.key_prefix()
    }

    fn usage(&self) -> &'static Usage {
        if self.lease_prefix().is_some() { &CUSTOM_KEY_USAGE } else { &USAGE }
    }

    fn session(&self) -> io::Result<RedisSession> {
        Ok(RedisSession::new(self.endpoint.connection(self.usage())?, self.lease_prefix()))
    }

    fn session_with_listener(&self) -> io::Result<(RedisSession, RedisListener)> {
        let (connection, subscription) = self.endpoint.connection_and_subscription(self.usage())?;
        let session = RedisSession::new(connection, self.lease_prefix());
        let listener = RedisListener::new(subscription, session.forecast.clone());
        Ok((session, listener))
    }

    /// Whether keys are spread over several servers.
    pub(crate) fn is_cluster(&self) -> bool {
        self.endpoint.is_cluster()
    }
}

impl LeaseStore for RedisStore {}

impl sealed::Open for RedisStore {
    fn open(&self) -> io::Result<Box<dyn Session>> {
        Ok(Box::new(self.session()?))
    }

    fn open_with_listener(&self) -> io::Result<(Box<dyn Session>, Box<dyn Listener>)> {
        let (session, listener) = self.session_with_listener()?;
        Ok((Box::new(session), Box::new(listener)))
    }

    fn backend(&self) -> Backend<'_> {
        Backend::Redis(self)
    }

    fn open_membership(&self) -> io::Result<Box<dyn MembershipSession>> {
        Ok(Box::new(membership::RedisMembership(self.endpoint.connection(&MEMBERSHIP_USAGE)?)))
    }

    fn kept(&self) -> Option<&KeptSessions> {
        self.kept.as_deref()
    }
}
