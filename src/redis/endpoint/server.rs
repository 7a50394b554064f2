//! A server's address, and how to log in there.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use redis::{Cmd, ConnectionAddr, ConnectionInfo, cmd};

use crate::base::os;

/// Completes a sentence whose subject is the URL or the client.
pub(in crate::redis) const NO_UNIX_SOCKETS: &str =
    "names a Unix socket, which is not supported on this system; connect over TCP with redis://";

/// Without this minimum, a lifetime of zero would make every call fetch new credentials.
const SHORTEST_LIFETIME: Duration = Duration::from_millis(500);

/// Where a server is.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(in crate::redis) enum Address {
    Tcp { host: String, port: u16 },
    Unix(PathBuf),
}

impl Address {
    /// Whether its host has to be looked up.
    pub(in crate::redis) fn has_name(&self) -> bool {
        matches!(self, Self::Tcp { host, .. } if host.parse::<IpAddr>().is_err())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { host, port } if host.contains(':') => write!(f, "[{host}]:{port}"),
            Self::Tcp { host, port } => write!(f, "{host}:{port}"),
            Self::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

/// A user and a password for a server.
///
/// The password is never shown: not by `Debug`, in an error or in a log.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub(in crate::redis) user: Option<String>,
    pub(in crate::redis) password: String,
    pub(in crate::redis) lifetime: Option<Duration>,
}

impl Credentials {
    /// This user, or the server's default user, with this password.
    #[must_use]
    pub fn new(user: Option<&str>, password: &str) -> Self {
        Self { user: user.map(str::to_owned), password: password.to_owned(), lifetime: None }
    }

    /// Says that this login expires, so that the store caches it and replaces it in time.
    ///
    /// Pass the time that the login has left. It counts from when the function of
    /// [`with_credentials`](crate::election::RedisStore::with_credentials) was called, and is at least 500 ms.
    ///
    /// After half of the lifetime, a store that is in use calls the function again in the background. A stop does not wait
    /// for that call. Each connection then moves to the new login between two of its calls. If it cannot, it logs a
    /// warning, keeps the old login, and tries again. New connections also use the old login while the new one is refused.
    ///
    /// A connection cannot move while it waits for tasks, so keep a runner's `block` below a quarter of the lifetime.
    ///
    /// The function is also called again if it has failed, or if the server refuses the login or a permission. The pause
    /// between such calls doubles from 100 ms to 5 s, or to a minute for a permission. A proxy that refuses a login with
    /// an error of its own, rather than one of Redis, causes no such call.
    ///
    /// Defaults to no lifetime: the function is called for each new connection, and open connections keep their login.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::Credentials;
    ///
    /// let login = Credentials::new(Some("app"), "token").valid_for(Duration::from_secs(900));
    /// ```
    #[must_use]
    pub fn valid_for(self, lifetime: Duration) -> Self {
        Self { lifetime: Some(lifetime.max(SHORTEST_LIFETIME)), ..self }
    }

    /// Whether the two are the same to a server, whatever their lifetimes.
    pub(in crate::redis) fn is_same_login(&self, other: &Self) -> bool {
        self.user == other.user && self.password == other.password
    }

    /// Whether there is a user but no password. The user may then be a password, as in `redis://PASSWORD@HOST`.
    pub(in crate::redis) fn is_user_only(&self) -> bool {
        self.user.is_some() && self.password.is_empty()
    }

    /// The `AUTH` command. It names a user only if there is one, because an old server takes the password alone.
    pub(in crate::redis) fn auth(&self) -> Cmd {
        cmd("AUTH").arg(&self.user).arg(&self.password).take()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = if self.is_user_only() { Some("..") } else { self.user.as_deref() };
        f.debug_struct("Credentials").field("user", &user).finish_non_exhaustive()
    }
}

/// A server, and how to log in there.
#[derive(Clone, Debug)]
pub(in crate::redis) struct Server {
    pub(in crate::redis) address: Address,
    pub(in crate::redis) credentials: Option<Credentials>,
    pub(in crate::redis) database: u32,
    pub(in crate::redis) tls: bool,
    /// Whether the user opted out of certificate verification.
    pub(in crate::redis) insecure: bool,
    /// Whether the user has said that its data is disposable, as in a test.
    pub(in crate::redis) is_ephemeral: bool,
}

impl Server {
    /// Copies the `redis` crate's settings. The error completes a sentence whose subject is the URL or the client.
    pub(in crate::redis) fn from_info(info: &ConnectionInfo) -> Result<Self, &'static str> {
        let address = match info.addr() {
            ConnectionAddr::TcpTls { .. } if cfg!(not(feature = "tls")) => {
                return Err("asks for TLS, which needs the feature `tls` of this crate");
            }
            ConnectionAddr::TcpTls { tls_params: Some(_), .. } => {
                return Err(
                    "has its own certificates or host name check, which the redis crate keeps private; \
                     use RedisStore::open with the URL, and pass the certificates to RedisStore::with_tls",
                );
            }
            ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => match port {
                0 => return Err("names the port 0, on which no server listens"),
                _ if host.is_empty() => return Err("names no host"),
                // Messages show the host, so a URL in its place would reveal the password.
                _ if host.contains(['@', '/']) => return Err("has a URL where the host name should be"),
                _ => Address::Tcp { host: host.clone(), port: *port },
            },
            ConnectionAddr::Unix(_) if !os::HAS_UNIX_SOCKETS => return Err(NO_UNIX_SOCKETS),
            ConnectionAddr::Unix(path) if path.file_name().is_none() => return Err("names no socket path"),
            ConnectionAddr::Unix(path) if !os::is_valid_socket_path(path) => {
                return Err("names a socket path that is longer than the system allows");
            }
            ConnectionAddr::Unix(path) => Address::Unix(path.clone()),
            _ => return Err("names an address of a kind that is not supported"),
        };
        let settings = info.redis_settings();
        let user = settings.username();
        let password = settings.password();
        // A user without a password may log in with any; the empty one is what the command wants then.
        let credentials = (user.is_some() || password.is_some())
            .then(|| Credentials::new(user, password.unwrap_or_default()));
        // Servers read it as an i32.
        let database = u32::try_from(settings.db())
            .ok()
            .filter(|database| i32::try_from(*database).is_ok())
            .ok_or("has a database number that is negative or too large")?;
        let tls = matches!(info.addr(), ConnectionAddr::TcpTls { .. });
        let insecure = matches!(info.addr(), ConnectionAddr::TcpTls { insecure: true, .. });
        Ok(Self { address, credentials, database, tls, insecure, is_ephemeral: false })
    }
}
