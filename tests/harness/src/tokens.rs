//! An imitation of a hosted Redis whose passwords are short-lived tokens.

use std::sync::atomic::{AtomicU32, Ordering};

use taskrunner::election::{Credentials, RedisStore};

use super::Server;
use super::cluster::join;
use super::replicas::ok;

/// Every token begins with this.
pub const TOKEN_PREFIX: &str = "hunter2-";

#[derive(Clone, Copy, Debug)]
pub enum Topology {
    Server,
    Sentinel,
    Cluster,
}

pub const TOPOLOGIES: [Topology; 3] = [Topology::Server, Topology::Sentinel, Topology::Cluster];

/// Servers that accept one token at a time for the user `app`. Tokens are numbered from 0.
pub struct TokenServers {
    pub primaries: Vec<Server>,
    _sentinel: Option<Server>,
    url: String,
    valid: AtomicU32,
}

/// The login with the token of this number.
pub fn token(number: u32) -> Credentials {
    Credentials::new(Some("app"), &format!("{TOKEN_PREFIX}{number}"))
}

impl TokenServers {
    pub fn start(topology: Topology) -> Self {
        let (url, primaries, sentinel) = match topology {
            Topology::Server => {
                let server = Server::start();
                (server.url(), vec![server], None)
            }
            Topology::Sentinel => {
                let primary = Server::start();
                let lines = format!("sentinel monitor m 127.0.0.1 {} 1\n", primary.port());
                let sentinel = Server::configured(&lines, &["--sentinel"]);
                (
                    format!("redis-sentinel://{}/m?ephemeral=true", sentinel.address()),
                    vec![primary],
                    Some(sentinel),
                )
            }
            Topology::Cluster => {
                let nodes = [(); 2].map(|()| Server::with(&["--cluster-enabled", "yes"]));
                join(&nodes.each_ref().map(|node| (node, node.port())));
                (
                    format!("redis-cluster://{},{}?ephemeral=true", nodes[0].address(), nodes[1].address()),
                    nodes.into(),
                    None,
                )
            }
        };
        let password = format!(">{TOKEN_PREFIX}0");
        for server in &primaries {
            ok(server, &["ACL", "SETUSER", "app", "on", &password, "allkeys", "allchannels", "+@all"]);
        }
        Self { primaries, _sentinel: sentinel, url, valid: AtomicU32::new(0) }
    }

    /// A new store, without credentials.
    pub fn store(&self) -> RedisStore {
        RedisStore::open(&self.url).expect("a good URL")
    }

    /// Accepts only the next token from now on, and closes the user's connections.
    pub fn expire_token(&self) {
        let password = format!(">{TOKEN_PREFIX}{}", self.valid.fetch_add(1, Ordering::SeqCst) + 1);
        for server in &self.primaries {
            ok(server, &["ACL", "SETUSER", "app", "resetpass", &password]);
            server.command(&["CLIENT", "KILL", "USER", "app"]);
        }
    }

    /// Whether any server has refused a login or a command.
    pub fn has_refused(&self) -> bool {
        self.primaries.iter().any(|server| !server.command(&["ACL", "LOG"]).list().is_empty())
    }
}
