//! One master with replicas, by default two, and the sentinels that watch it.

use super::replicas::{ARGS, is_followed, ok, replication, wait_for_replicas};
use super::{CAP, Proxy, Server, eventually};

/// The name under which the sentinels know the master.
pub const MASTER: &str = "mymaster";

/// The servers and their sentinels.
pub struct Sentinels {
    servers: Vec<Server>,
    sentinels: Vec<Server>,
    /// The servers that cannot answer: killed or frozen.
    away: Vec<bool>,
}

impl Sentinels {
    /// Starts the servers and three sentinels.
    pub fn start() -> Self {
        Self::with(3)
    }

    /// Starts all of them, and waits until the sentinels know everybody. A master counts as down after 1.5 s without
    /// an answer, because sentinels on a busy machine may learn of a promotion only after a second.
    pub fn with(sentinels: usize) -> Self {
        Self::with_replicas(sentinels, 2)
    }

    /// Like [`with`](Self::with), for another number of replicas.
    pub fn with_replicas(sentinels: usize, replicas: usize) -> Self {
        let servers: Vec<_> = (0..=replicas).map(|_| Server::with(&ARGS)).collect();
        let port = servers[0].port().to_string();
        servers[1..].iter().for_each(|replica| ok(replica, &["REPLICAOF", "127.0.0.1", &port]));
        let mut it = Self { servers, sentinels: Vec::new(), away: vec![false; replicas + 1] };
        // A sentinel looks for new replicas only every ten seconds, so they must exist when it starts.
        wait_for_replicas(&it.servers[0], replicas);
        let lines = format!(
            "sentinel monitor {MASTER} 127.0.0.1 {port} 2\n\
             sentinel down-after-milliseconds {MASTER} 1500\n\
             sentinel failover-timeout {MASTER} 3000\n\
             sentinel parallel-syncs {MASTER} 2\n"
        );
        it.sentinels = (0..sentinels).map(|_| Server::configured(&lines, &["--sentinel"])).collect();
        it.wait_until_whole();
        it
    }

    /// The URL with the sentinels' addresses.
    pub fn url(&self) -> String {
        let addresses: Vec<_> = self.sentinels.iter().map(|it| it.address().to_string()).collect();
        format!("redis-sentinel://{}/{MASTER}?ephemeral=true", addresses.join(","))
    }

    pub fn sentinel(&self, index: usize) -> &Server {
        &self.sentinels[index]
    }

    pub fn server(&self, index: usize) -> &Server {
        &self.servers[index]
    }

    /// The server that most sentinels name as the master.
    pub fn master(&self) -> usize {
        eventually(CAP, || {
            let named: Vec<_> = self.sentinels.iter().map(master_of).collect();
            let votes = |server: &Server| named.iter().filter(|port| **port == server.port()).count();
            self.servers.iter().position(|server| votes(server) > named.len() / 2).ok_or(named)
        })
    }

    /// Kills the server (SIGKILL).
    pub fn kill(&mut self, index: usize) {
        self.away[index] = true;
        self.servers[index].kill();
    }

    /// Starts the server again, without data and as a master, which is what its configuration says.
    pub fn restart(&mut self, index: usize) {
        self.servers[index].restart();
        self.away[index] = false;
    }

    /// Stops the server (SIGSTOP).
    pub fn freeze(&mut self, index: usize) {
        self.away[index] = true;
        self.servers[index].freeze();
    }

    pub fn thaw(&mut self, index: usize) {
        self.servers[index].thaw();
        self.away[index] = false;
    }

    /// Waits until all of them run: every sentinel knows the others and names the same master, which has all replicas
    /// in sync. A master that comes back becomes a replica only after ten seconds.
    #[track_caller]
    pub fn wait_until_whole(&self) {
        assert!(!self.away.contains(&true), "a server is away");
        let replicas = self.servers.len() - 1;
        eventually(CAP, || {
            let master = &self.servers[self.master()];
            let known: Vec<_> = self.sentinels.iter().map(state).collect();
            let whole = known.iter().all(|it| *it == ("master".to_owned(), replicas, known.len() - 1));
            if whole && is_followed(master, replicas) { Ok(()) } else { Err((known, replication(master))) }
        });
    }
}

/// The URL of the sentinels behind these proxies.
pub fn url_through(proxies: &[Proxy]) -> String {
    let addresses: Vec<_> = proxies.iter().map(|it| it.address().to_string()).collect();
    format!("redis-sentinel://{}/{MASTER}?ephemeral=true", addresses.join(","))
}

/// The port of the master that the sentinel names.
fn master_of(sentinel: &Server) -> u16 {
    let reply = sentinel.command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER]);
    reply.list()[1].text().parse().expect("a port is a number")
}

/// The sentinel's view of the master: its flags, and the numbers of replicas and of other sentinels.
fn state(sentinel: &Server) -> (String, usize, usize) {
    let reply = sentinel.command(&["SENTINEL", "MASTER", MASTER]);
    let field = |name| {
        let mut pairs = reply.list().as_chunks::<2>().0.iter();
        let pair = pairs.find(|pair| pair[0].text() == name);
        pair.unwrap_or_else(|| panic!("no {name} in {reply:?}"))[1].text().to_owned()
    };
    let number = |name| field(name).parse().expect("a number");
    (field("flags"), number("num-slaves"), number("num-other-sentinels"))
}
