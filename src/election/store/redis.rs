//! Leases in Redis or Valkey: each operation is a call of one script.

/// The script in this file of `scripts`.
macro_rules! script {
    ($file:literal) => {
        $crate::lua::lua!("election/store/redis/scripts/", $file)
    };
}

mod check;
mod eviction;
mod listener;
mod membership;
mod record;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

pub use check::Finding;
use eviction::EvictionCheck;
use listener::RedisListener;
use redis::{Cmd, Value};

use super::kept::IdleSessions;
use super::membership::MembershipSession;
use super::record::RecordSession;
use super::strict::{
    CountedReplicas, DataSetId, Evaluation, PARKED_PREFIX, ReplicaWait, ScriptCall, ScriptReply,
    StrictRenewal, StrictState, Strictness, after_follow_up,
};
use super::{
    Answer, HeldLease, KeptSessions, LeaseOperation, LeaseStore, Listener, Session, StrictHolder, sealed,
};
use crate::clock::Instant;
use crate::election::error::Error;
use crate::election::key::InstanceId;
use crate::election::succession::HEAD_START;
use crate::election::term::parse_token;
use crate::log;
#[cfg(feature = "tls")]
use crate::redis::TlsSettings as Encryption;
use crate::redis::{
    CallError, Connection, Credentials, Deadline, Endpoint, ErrorClass, Lookups, Outcome, Reply, Request,
    Resolver, Usage, Waker, shortened,
};

/// What an election needs of its connections.
static USAGE: Usage = Usage {
    // The longest of our own replies is an error's text.
    longest_reply: 64 << 10,
    rights: &[
        (
            "can't run this command",
            "the server does not say which one: the scripts need get, set, del, pttl, pexpire, hset, hdel, hmget and time, and info under strict",
        ),
        ("channel", "the user needs the channels &taskrunner:leader:*"),
        (" key", "the user needs the keys ~taskrunner:leader:* and ~{taskrunner:leader:*"),
    ],
};

/// A reply about the membership can list the names of all shards, once for each version in a deploy.
static MEMBERSHIP_USAGE: Usage = Usage { longest_reply: 256 << 20, ..USAGE };

/// Leases in Redis (from 6.2) or Valkey: on one server, in a cluster, or on the primary that Sentinels name.
///
/// It holds no connection: each elector opens its own. Clones have the same settings, and share what they learn about a
/// cluster.
///
/// # From a client of the redis crate
///
/// `RedisStore::try_from` takes a `redis::Client` or a `redis::ConnectionInfo`, and so do the builders of electors,
/// runners and clients. It copies the address, user, password, database, TLS and its `insecure` flag. The TCP settings,
/// protocol version and library name are not used. A client with its own certificates is an error, because the `redis`
/// crate keeps them private: pass them to `with_tls` instead.
///
/// ```
/// use taskrunner::election::RedisStore;
///
/// let client = redis::Client::open("redis://user:password@127.0.0.1:6379/2")?;
/// let store = RedisStore::try_from(&client)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Rights
///
/// On a server with ACLs, the user needs only these rights (set a password, too):
///
/// ```text
/// ACL SETUSER leases on ~taskrunner:leader:* ~{taskrunner:leader:* resetchannels &taskrunner:leader:*
///     -@all +eval +get +set +del +pttl +pexpire +hset +hdel +hmget +time +publish +subscribe
/// ```
///
/// and `+select` for a database other than 0, `+asking` in a cluster, `+info +wait` for
/// [strict](crate::election::Strict). If a right is missing, each operation that needs it fails with an error of kind
/// [`Permanent`](crate::election::ErrorKind::Permanent). Without `publish` and `subscribe` elections still work, but
/// followers notice a release only when the lease would have expired.
///
/// A user of a Sentinel needs only `-@all +sentinel|get-master-addr-by-name +sentinel|master`.
///
/// # Examples
///
/// ```
/// use taskrunner::election::RedisStore;
///
/// let store = RedisStore::open("redis://user:password@127.0.0.1:6379/0")?;
/// let store = RedisStore::open("unix:///run/redis.sock?db=0&user=user&pass=password")?;
/// let store = RedisStore::open("redis-cluster://user:password@10.0.0.1,10.0.0.2:7000")?;
/// let store = RedisStore::open("redis-sentinel://user:password@10.0.0.1,10.0.0.2/mymaster/0")?;
/// # Ok::<(), taskrunner::election::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct RedisStore {
    endpoint: Endpoint,
    /// The second part is for [`check_settings`](Self::check_settings).
    kept: Option<Arc<(KeptSessions, IdleSessions<RedisSession>)>>,
}

impl RedisStore {
    /// Reads a URL. It does no I/O: electors report a server that is down, and try again.
    ///
    /// - `redis://[[user][:password]@]host[:port][/database]`, or `valkey://`
    /// - `unix:///path/to/socket[?db=number][&user=user][&pass=password]`, or `redis+unix://`, `valkey+unix://`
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
    /// `?ssl_cert_reqs=none` turns verification off and logs a warning. [The guide](crate::guide::redis#urls) lists all
    /// parameters.
    ///
    /// # Errors
    ///
    /// A [`Permanent`](crate::election::ErrorKind::Permanent) error if the URL is not one of these. It says what is
    /// wrong, but quotes nothing of the URL, which may contain a password.
    pub fn open(url: &str) -> Result<Self, Error> {
        Endpoint::parse(url).map(Self::new).map_err(Error::options)
    }

    /// Leases in the Redis Cluster of the nodes with these URLs. It does no I/O.
    ///
    /// Name enough nodes that one of them is always up. The store finds the others. User and password must be the same
    /// in all URLs, and are used for all nodes.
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
    /// The store asks all Sentinels before and after it connects. It uses the server that the newest configuration
    /// names, if that server says that it is a primary. A Sentinel that hangs causes one delay. After that it is
    /// skipped for ten seconds, if more than half of all Sentinels answer.
    ///
    /// User and password in the URLs are for the *Sentinels*, the database is for the servers. `rediss://` Sentinels
    /// mean TLS to the servers, too; `with_tls` turns it on for the servers alone.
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
        Self { endpoint, kept: None }
    }

    /// The same store, but one-off calls leave their connections open for the next.
    #[cfg(feature = "runner")]
    pub(crate) fn keeping_sessions(self) -> Self {
        Self { kept: Some(Arc::default()), ..self }
    }

    /// Looks up host names with this function, which gets the host and the port.
    ///
    /// It is called for each new connection, on a thread of its own, and never twice at once for one name and elector.
    /// If it fails or takes too long, the addresses of its last success are used. IP addresses are not looked up.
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
        Self::new(self.endpoint.with_resolver(Resolver::new(resolve)))
    }

    /// Encrypts the connections to servers with these settings, whether or not the URL asks for TLS. Sentinels need it
    /// in their URLs, and Unix sockets never have it.
    ///
    /// A server needs a certificate for its host name, which can come from a Sentinel or a cluster node. An attacker
    /// who can pose as one of them can name any host that has a certificate of a trusted authority. So trust only your
    /// own authority ([`Tls::with_ca`]), and use TLS for the Sentinels, too.
    ///
    /// Defaults to [`Tls::default`] for `rediss://` URLs.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn with_tls(self, tls: Tls) -> Self {
        Self::new(self.endpoint.with_tls(tls.0))
    }

    /// Logs in to the servers with the credentials that this function returns, not with the URL's user and password.
    /// Sentinels still get those of their URLs.
    ///
    /// It is called for each new connection, so the password can change while an elector runs. Change it here before
    /// you change it on the server, or at the same time. Existing connections stay logged in.
    ///
    /// It is called on a thread of its own, and never twice at once for one elector. If it fails, panics or takes too
    /// long, its last result is used. Its time counts towards the limit of the operation that connects, so cache a
    /// result that comes from another service.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::election::{Credentials, RedisStore};
    ///
    /// let store = RedisStore::open("redis://leases.internal")?.with_credentials(|| {
    ///     let password = std::fs::read_to_string("/run/secrets/leases")?;
    ///     Ok(Credentials::new(Some("leases"), password.trim_end()))
    /// });
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    #[must_use]
    pub fn with_credentials(
        self,
        source: impl Fn() -> io::Result<Credentials> + Send + Sync + 'static,
    ) -> Self {
        Self::new(self.endpoint.with_credentials(source))
    }

    /// The servers that the leases are on.
    #[cfg(feature = "runner")]
    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Whether keys are spread over several servers.
    #[cfg(feature = "runner")]
    pub(crate) fn is_cluster(&self) -> bool {
        self.endpoint.is_cluster()
    }
}

impl LeaseStore for RedisStore {}

impl sealed::Open for RedisStore {
    fn open(&self) -> io::Result<Box<dyn Session>> {
        Ok(Box::new(RedisSession::new(self.endpoint.connection(&USAGE)?)))
    }

    fn open_with_listener(&self) -> io::Result<(Box<dyn Session>, Box<dyn Listener>)> {
        let (connection, subscription) = self.endpoint.connection_and_subscription(&USAGE)?;
        Ok((Box::new(RedisSession::new(connection)), Box::new(RedisListener::new(subscription))))
    }

    fn open_records(&self) -> io::Result<Box<dyn RecordSession>> {
        record::open(&self.endpoint)
    }

    fn open_membership(&self) -> io::Result<Box<dyn MembershipSession>> {
        Ok(Box::new(membership::RedisMembership(self.endpoint.connection(&MEMBERSHIP_USAGE)?)))
    }

    fn kept(&self) -> Option<&KeptSessions> {
        self.kept.as_ref().map(|kept| &kept.0)
    }

    fn spreads_groups(&self) -> bool {
        self.endpoint.is_cluster()
    }
}

#[derive(Debug)]
struct RedisSession {
    connection: Connection,
    strict_state: StrictState,
    eviction: EvictionCheck,
    /// The data set in which this session last parked a lease, and when.
    last_parked: Option<(DataSetId, Instant)>,
}

impl RedisSession {
    fn new(connection: Connection) -> Self {
        Self {
            connection,
            strict_state: StrictState::default(),
            eviction: EvictionCheck::default(),
            last_parked: None,
        }
    }

    /// Sends the follow-up calls, and updates the results.
    fn follow_up(&mut self, batch: &[LeaseOperation], evaluations: &mut [Evaluation], deadline: &Deadline) {
        let calls = batch.iter().zip(evaluations).filter_map(|(operation, evaluation)| {
            let call = evaluation.follow_up.take()?;
            Some((operation, call, &mut evaluation.result))
        });
        let calls: Vec<_> = calls.collect();
        let Some((first, ..)) = calls.first() else { return };
        calls.iter().for_each(|(operation, call, _)| self.warn_if_parked_again(operation, call));
        let mut request = Request::about(first.group.lease());
        calls.iter().for_each(|(operation, call, _)| request.add(&command(operation, call)));
        if calls.iter().any(|(_, call, _)| matches!(call, ScriptCall::Announce { .. })) {
            // If the deadline passes, the call says so.
            deadline.pause(HEAD_START).ok();
        }
        // Over a new connection they could reach another server, where they would be wrong.
        let Some(replies) = self.connection.call_again(&request, deadline) else { return };
        for ((operation, call, result), reply) in calls.into_iter().zip(replies) {
            // Without them others only wait for longer.
            if !reply.as_ref().is_err_and(|error| error.outcome() == Outcome::NotSent) {
                let reply = read_reply(operation, &call, reply);
                let reply = reply.unwrap_or_else(|| Err(self.connection.unexpected_reply()));
                *result = after_follow_up(result.clone(), reply);
            }
        }
    }

    /// A parked lease is no error, but nobody leads while the data set's id keeps changing.
    fn warn_if_parked_again(&mut self, operation: &LeaseOperation, call: &ScriptCall) {
        let ScriptCall::ConfirmParked { data_set, strict } = call else { return };
        let now: Instant = Instant::now();
        let last: Option<(DataSetId, Instant)> = self.last_parked.replace((data_set.clone(), now));
        if last.is_some_and(|(last, at)| last != *data_set && now < at + strict.longest * 10) {
            log::warn!(
                "group {:?}: strict mode has parked the lease again, after another restart, failover or full sync; if a \
                 replica keeps restarting its sync, repair or detach it",
                operation.group.name()
            );
        }
    }

    /// Fails if the acknowledgements of the last call may come from a replica that has just left another primary.
    fn check_syncs(
        &mut self,
        lease: &str,
        data_set: &DataSetId,
        deadline: &Deadline,
    ) -> Result<(), CallError> {
        let stats: Option<Value> =
            self.connection.ask_again(lease, redis::cmd("INFO").arg("stats"), deadline).transpose()?;
        let cause: &str = match stats.and_then(|stats| redis::from_redis_value::<String>(stats).ok()) {
            Some(stats) if !data_set.is_outdated_by(&stats) => return Ok(()),
            Some(_) => "a replica began a full sync meanwhile",
            None => "the server could not be asked whether a replica began a full sync meanwhile",
        };
        Err(CallError::new(Outcome::Unknown, ErrorClass::Transient, cause))
    }
}

impl Session for RedisSession {
    /// One exchange with the server, which in strict mode waits for replicas. A handover and strict mode can need follow-up
    /// calls.
    fn execute(&mut self, batch: &[LeaseOperation], deadline: &Deadline) -> Vec<Result<Answer, CallError>> {
        let Some(first) = batch.first() else { return Vec::new() };
        let now = Instant::now();
        let calls: Vec<_> =
            batch.iter().map(|operation| self.strict_state.script_call(operation, now)).collect();
        let mut request = Request::about(first.group.lease());
        for (operation, call) in batch.iter().zip(&calls) {
            request.add(&self.eviction.extend(request.len(), call, command(operation, call)));
        }
        let wait = ReplicaWait::for_batch(batch);
        let wait_command = wait.as_ref().map(ReplicaWait::command);
        let (mut replies, wait_reply) =
            self.connection.call_and_wait(&request, wait_command.as_ref(), deadline);
        self.eviction.read(first.group.name(), &mut replies);

        let mut parsed: Vec<Result<ScriptReply, CallError>> = Vec::with_capacity(batch.len());
        let mut is_mixed_up = false;
        for ((operation, call), reply) in batch.iter().zip(&calls).zip(replies) {
            // After an unexpected reply nobody knows what the next ones are about.
            let reply =
                Some(reply).filter(|_| !is_mixed_up).and_then(|reply| read_reply(operation, call, reply));
            is_mixed_up |= reply.is_none();
            parsed.push(reply.unwrap_or_else(|| Err(self.connection.unexpected_reply())));
        }
        if is_mixed_up {
            self.connection.disconnect();
        }

        let mut acknowledged = wait_reply.map_or(Ok(0), |reply| reply.map(|reply| replica_count(&reply)));
        // The first WAIT was for the configured quorum. Only the replies tell whether the group counts more replicas.
        let awaited: u32 = wait.map_or(0, |wait| wait.replicas);
        let wait: Option<ReplicaWait> =
            wait.map(|wait| parsed.iter().flatten().fold(wait, ReplicaWait::raised_by));
        if let (Some(wait), Ok(count)) = (wait, &acknowledged)
            && (awaited..wait.replicas).contains(count)
            && let Some(reply) = self.connection.ask_again(first.group.lease(), &wait.command(), deadline)
        {
            acknowledged = reply.map(|reply| replica_count(&reply));
        }
        let is_win = |reply: &ScriptReply| matches!(reply.answer, Answer::Won { .. });
        let won_in: Option<&DataSetId> =
            parsed.iter().flatten().filter(|it| is_win(it)).find_map(|it| it.data_set.as_ref());
        let for_wins: Result<u32, CallError> = match (&acknowledged, won_in) {
            (&Ok(count @ 1..), Some(data_set)) => {
                self.check_syncs(first.group.lease(), data_set, deadline).map(|()| count)
            }
            _ => acknowledged.clone(),
        };
        let now = Instant::now();
        let evaluate = |(operation, reply): (_, Result<ScriptReply, CallError>)| {
            let count: &Result<u32, CallError> =
                if reply.as_ref().is_ok_and(is_win) { &for_wins } else { &acknowledged };
            self.strict_state.evaluate(operation, reply, count, now)
        };
        let mut evaluations: Vec<Evaluation> = batch.iter().zip(parsed).map(evaluate).collect();
        self.follow_up(batch, &mut evaluations, deadline);
        // A primary that was replaced may answer that a lease is lost, or have too few replicas. A new connection
        // checks whether the server is still the primary.
        let is_doubtful = |(call, evaluation): (&ScriptCall, &Evaluation)| match &evaluation.result {
            Ok(Answer::Held(_) | Answer::Vacant) => matches!(call, ScriptCall::Renew { .. }),
            Ok(_) => false,
            Err(error) => error.outcome() == Outcome::Unknown,
        };
        let lacks_replicas = wait.is_some_and(|wait| !acknowledged.is_ok_and(|count| count >= wait.replicas));
        if lacks_replicas || calls.iter().zip(&evaluations).any(is_doubtful) {
            self.connection.disconnect();
        }
        evaluations.into_iter().map(|evaluation| evaluation.result).collect()
    }

    fn waker(&self) -> Waker {
        self.connection.waker()
    }

    fn lookups(&self) -> Lookups {
        self.connection.lookups()
    }
}

const ACQUIRE: &str = script!("acquire.lua");
const ACQUIRE_STRICT: &str = script!("acquire_strict.lua");
const RENEW: &str = script!("renew.lua");
const RENEW_STRICT: &str = script!("renew_strict.lua");
const RELEASE: &str = script!("release.lua");
const ANNOUNCE: &str = script!("announce.lua");
const LOOK: &str = script!("look.lua");
const RESIGN: &str = script!("resign.lua");
const RECORD_FAILURE: &str = script!("record_failure.lua");
const CONFIRM_PARKED: &str = script!("confirm_parked.lua");
const FORGET_REPLICA: &str = script!("forget_replica.lua");
const CHECK: &str = script!("check.lua");

#[cfg(test)]
thread_local! {
    /// Lua code that this thread puts before each script. With it, a test plants a bug in the scripts.
    pub(crate) static PLANTED_BUG: std::cell::RefCell<String> = const { std::cell::RefCell::new(String::new()) };
}

/// The command that calls a script in the name of an operation's instance.
///
/// `EVAL` sends the whole script. So one round trip is enough even after a restart or a failover, when the server has
/// forgotten its scripts, and the user needs no right to load scripts.
pub(crate) fn command(operation: &LeaseOperation, call: &ScriptCall) -> Cmd {
    let script = match call {
        ScriptCall::Acquire { strict: None, .. } => ACQUIRE,
        ScriptCall::Acquire { .. } => ACQUIRE_STRICT,
        ScriptCall::Renew { strict: None, .. } => RENEW,
        ScriptCall::Renew { .. } => RENEW_STRICT,
        ScriptCall::Release { .. } => RELEASE,
        ScriptCall::Announce { .. } => ANNOUNCE,
        ScriptCall::Look => LOOK,
        ScriptCall::Resign => RESIGN,
        ScriptCall::RecordFailure { .. } => RECORD_FAILURE,
        ScriptCall::ConfirmParked { .. } => CONFIRM_PARKED,
        ScriptCall::ForgetReplica { .. } => FORGET_REPLICA,
    };
    #[cfg(test)]
    let script = PLANTED_BUG.with_borrow(|bug| format!("{bug}{script}"));
    let mut command = redis::cmd("EVAL");
    command.arg(script).arg(2).arg(operation.group.lease()).arg(operation.group.term());
    let (id, ttl) = (operation.id.as_str(), millis(operation.ttl));
    match call {
        ScriptCall::Acquire { attempt, floor, wait, rank, strict } => {
            command.arg(id).arg(ttl).arg(floor).arg(attempt);
            if let Some(strict) = strict {
                command.arg(millis(strict.longest)).arg(strict.replicas);
            }
            // The mark tells empty metadata from none.
            command
                .arg(rank.to_string())
                .arg(millis(*wait))
                .arg(operation.id.metadata().map_or_else(String::new, |text| format!("={text}")));
            command.arg(operation.group.name()).arg(operation.group.kind().as_str());
        }
        ScriptCall::Renew { token, strict } => {
            command.arg(id).arg(token).arg(ttl);
            if let Some(StrictRenewal { replicas, data_set }) = strict {
                command.arg(replicas).arg(data_set.as_ref().map_or("", DataSetId::as_str));
            }
        }
        ScriptCall::Release { token, notify } => {
            command.arg(id).arg(token).arg(u8::from(*notify)).arg(operation.end_reason().0);
        }
        ScriptCall::RecordFailure { token } => {
            command.arg(id).arg(token).arg(operation.end_reason());
        }
        ScriptCall::Announce { token } => _ = command.arg(token),
        ScriptCall::Resign => _ = command.arg(id),
        ScriptCall::Look => {}
        ScriptCall::ForgetReplica { missing_since, configured } => {
            command.arg(millis(*missing_since)).arg(configured);
        }
        ScriptCall::ConfirmParked { data_set, strict } => {
            command.arg(id).arg(data_set.as_str()).arg(millis(strict.longest)).arg(strict.replicas);
        }
    }
    command
}

/// Reads the reply to a script call. `None` if the script never replies that.
fn read_reply(
    operation: &LeaseOperation,
    call: &ScriptCall,
    reply: Reply,
) -> Option<Result<ScriptReply, CallError>> {
    match reply {
        Ok(reply) => parse_reply(operation, call, &reply).map(Ok),
        Err(error) => Some(Err(explain_wrong_type(operation, error))),
    }
}

/// If a key has the wrong type, says which one must be deleted.
fn explain_wrong_type(operation: &LeaseOperation, error: CallError) -> CallError {
    if !error.to_string().contains("WRONGTYPE") {
        return error;
    }
    let (lease, term) = (operation.group.lease(), operation.group.term());
    let message = format!(
        "the lease key {lease} must be a string and the term key {term} a hash; delete the one that has another type"
    );
    CallError::new(error.outcome(), error.class(), message).with_source(error)
}

/// Reads the reply to `WAIT`: how many replicas have acknowledged the request.
fn replica_count(reply: &Value) -> u32 {
    match reply {
        Value::Int(count) => u32::try_from(*count).unwrap_or(0),
        _ => 0,
    }
}

/// Parses the reply to a script call. `None` if the script never replies that.
fn parse_reply(operation: &LeaseOperation, call: &ScriptCall, reply: &Value) -> Option<ScriptReply> {
    let Value::Array(items) = reply else { return None };
    let (word, rest) = items.split_first()?;
    match (call, text(word)?, rest) {
        (ScriptCall::Acquire { floor, strict, .. }, "won", [token, time, data_set @ ..]) => {
            let (token, time) = (parse_token(text(token)?)?, parse_token(text(time)?)?);
            // Even if the server has lost its data, the script returns a larger token than this instance has seen.
            (token > *floor).then_some(())?;
            let ahead = Duration::from_micros(token.saturating_sub(time));
            with_data_set(Answer::Won { token, ahead }, data_set, strict.is_some())
        }
        (ScriptCall::Acquire { strict: Some(_), .. }, "parked", [holder, left, data_set @ ..]) => {
            let held = parse_lease(operation, holder, left)?;
            let is_own = held.holder.as_str().strip_prefix(PARKED_PREFIX) == Some(operation.id.as_str());
            is_own.then_some(())?;
            with_data_set(Answer::Held(held), data_set, !data_set.is_empty())
        }
        (
            ScriptCall::Acquire { .. } | ScriptCall::RecordFailure { .. } | ScriptCall::ForgetReplica { .. },
            "ghost",
            [],
        ) => Some(Answer::Outdated.into()),
        (ScriptCall::Renew { strict, .. }, word @ ("renewed" | "resign"), [left, data_set @ ..]) => {
            // If somebody removed the expiry, the lease has got one again.
            let left = parse_remaining(left)?.unwrap_or(operation.ttl);
            with_data_set(Answer::Renewed { left, resign: word == "resign" }, data_set, strict.is_some())
        }
        (ScriptCall::Release { .. }, "handed", []) => Some(Answer::HandedOver.into()),
        (ScriptCall::Release { .. } | ScriptCall::Announce { .. }, "released", []) => {
            Some(Answer::Released.into())
        }
        (ScriptCall::Release { .. }, "released", [error]) => {
            let (group, error) = (operation.group.name(), shortened(text(error)?));
            log::warn!(
                "group {group:?}: the lease was released, but PUBLISH failed, so followers notice it later: {error}"
            );
            Some(Answer::Released.into())
        }
        (ScriptCall::RecordFailure { .. } | ScriptCall::ForgetReplica { .. }, "recorded", []) => {
            Some(Answer::Recorded.into())
        }
        (ScriptCall::Acquire { .. }, "vacant", []) => None,
        (_, "vacant", []) => Some(Answer::Vacant.into()),
        (_, "held", [holder, left, token, rest @ ..]) => {
            let (strict, metadata) = match rest {
                [strict @ .., Value::Array(metadata)] => (strict, metadata.first().and_then(text)),
                strict => (strict, None),
            };
            let mut held = parse_lease(operation, holder, left)?;
            held.holder = held.holder.with_metadata(metadata);
            let strict = match strict {
                [] => None,
                [replicas, longest, ttl] => parse_strict_holder(replicas, longest, ttl),
                _ => return None,
            };
            // The token of a Go instance is empty. Anything else that is no token counts as missing, too.
            let token = text(token).and_then(parse_token);
            Some(Answer::Held(HeldLease { token, strict, ..held }).into())
        }
        _ => None,
    }
}

/// Parses the lease's value and its PTTL.
fn parse_lease(operation: &LeaseOperation, holder: &Value, left: &Value) -> Option<HeldLease> {
    let Value::BulkString(holder) = holder else { return None };
    let own_id = operation.id.as_str().as_bytes();
    // Any value is possible here, and a long one is shortened. Only the own id must stay complete.
    let holder = match holder.strip_prefix(PARKED_PREFIX.as_bytes()) {
        _ if holder == own_id => operation.id.clone(),
        Some(id) if id == own_id => InstanceId::from(&*format!("{PARKED_PREFIX}{}", operation.id)),
        _ => InstanceId::from(&*shortened(&String::from_utf8_lossy(holder))),
    };
    Some(HeldLease { holder, token: None, remaining: parse_remaining(left)?, strict: None })
}

/// Parses the holder's strict settings. `None` if they are missing or not numbers.
fn parse_strict_holder(replicas: &Value, longest: &Value, ttl: &Value) -> Option<StrictHolder> {
    let duration = |millis: &Value| text(millis)?.parse().ok().map(Duration::from_millis);
    let settings: Strictness =
        Strictness { replicas: text(replicas)?.parse().ok()?, longest: duration(longest)? };
    Some(StrictHolder { settings, ttl: duration(ttl)? })
}

/// Adds the data set at the end of a reply to its answer, with the replicas counted there. `None` if the reply is invalid.
fn with_data_set(answer: Answer, rest: &[Value], is_expected: bool) -> Option<ScriptReply> {
    let (id, counted): (&Value, Option<CountedReplicas>) = match rest {
        [] if !is_expected => return Some(answer.into()),
        [Value::Array(items)] if is_expected => (items.first()?, Some(parse_counted(&items[1..])?)),
        [id] if is_expected => (id, None),
        _ => return None,
    };
    Some(ScriptReply { answer, data_set: Some(DataSetId::from(text(id)?)), counted })
}

fn parse_counted(items: &[Value]) -> Option<CountedReplicas> {
    let [Value::Int(replicas), rest @ ..] = items else { return None };
    let missing_since: Option<Duration> = match rest {
        [] => None,
        [Value::Int(millis)] => Some(Duration::from_millis(u64::try_from(*millis).ok()?)),
        _ => return None,
    };
    Some(CountedReplicas { replicas: u32::try_from(*replicas).ok()?, missing_since })
}

fn text(value: &Value) -> Option<&str> {
    match value {
        Value::BulkString(bytes) => std::str::from_utf8(bytes).ok(),
        _ => None,
    }
}

/// Parses the reply to `PTTL`: milliseconds, or -1 for a key without expiry. The outer `None` means that it is invalid.
fn parse_remaining(value: &Value) -> Option<Option<Duration>> {
    match value {
        Value::Int(-1) => Some(None),
        Value::Int(millis) => Some(Some(Duration::from_millis(u64::try_from(*millis).ok()?))),
        _ => None,
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// TLS settings: which certificate authorities to trust, and which client certificate to send.
///
/// Defaults to the certificate authorities that the system trusts, and no client certificate. TLS 1.3 and 1.2 are
/// supported, and each connection checks the server's certificate unless the URL opts out.
///
/// # Examples
///
/// ```no_run
/// use taskrunner::election::{RedisStore, Tls};
///
/// let tls = Tls::default()
///     .with_ca(std::fs::read("ca.pem")?)?
///     .with_client_certificate(std::fs::read("client.pem")?, std::fs::read("client.key")?)?;
/// let store = RedisStore::open("rediss://leases.internal")?.with_tls(tls);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[cfg(feature = "tls")]
#[derive(Clone, Debug, Default)]
pub struct Tls(Encryption);

#[cfg(feature = "tls")]
impl Tls {
    /// Trusts the certificate authorities in this PEM text instead of those of the system.
    ///
    /// A server's own certificate pins that server: exactly this certificate is accepted under any host name, until it
    /// expires. Further calls add more certificates. This overrides `#insecure` in the URL.
    ///
    /// # Errors
    ///
    /// A [`Permanent`](crate::election::ErrorKind::Permanent) error if the text has no certificate, or one that cannot
    /// be read.
    pub fn with_ca(self, pem: impl AsRef<[u8]>) -> Result<Self, Error> {
        self.0.with_ca(pem.as_ref()).map(Self).map_err(Error::options)
    }

    /// Sends this certificate to servers that ask for one. The arguments are its chain and its private key, as PEM
    /// text.
    ///
    /// # Errors
    ///
    /// A [`Permanent`](crate::election::ErrorKind::Permanent) error if one of them is missing or cannot be read (a key
    /// with a password cannot), or if they do not belong together. It quotes nothing of the key.
    pub fn with_client_certificate(
        self,
        certificate_pem: impl AsRef<[u8]>,
        key_pem: impl AsRef<[u8]>,
    ) -> Result<Self, Error> {
        let tls = self.0.with_client_certificate(certificate_pem.as_ref(), key_pem.as_ref());
        tls.map(Self).map_err(Error::options)
    }
}
