//! A master and its replicas. Each replicates through a proxy of its own, so that it can be cut off. There is no
//! automatic failover: tests promote replicas themselves.

use std::thread;
use std::time::{Duration, Instant};

use super::{CAP, Proxy, Reply, Server, eventually};

/// The arguments of every server that has replicas or is one. A replica synchronises as soon as it connects to a
/// master, without a wait for others that could share the snapshot, and the snapshot is never written to disk.
pub const ARGS: [&str; 6] =
    ["--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "0", "--repl-backlog-size", "1mb"];

/// A master and its replicas. The roles are those at the start.
pub struct Replicas {
    pub master: Server,
    replicas: Vec<(Proxy, Server)>,
}

impl Replicas {
    /// Starts the servers, and waits until all replicas are in sync.
    pub fn start(count: usize) -> Self {
        let master = Server::with(&ARGS);
        let replicas = (0..count).map(|_| (Proxy::to(&master), Server::with(&ARGS))).collect();
        let it = Self { master, replicas };
        for index in 0..count {
            it.follow(index, &it.master);
        }
        wait_for_replicas(&it.master, count);
        it
    }

    pub fn replica(&self, index: usize) -> &Server {
        &self.replicas[index].1
    }

    /// Cuts the replica off from its master: nothing arrives in either direction, not even the end of the connection.
    pub fn cut(&self, index: usize) {
        self.replicas[index].0.hold();
    }

    /// Delays what the replica gets from its master.
    pub fn lag(&self, index: usize, delay: Duration) {
        self.replicas[index].0.delay_replies(delay);
    }

    /// Reconnects the two. What was held arrives first.
    pub fn heal(&self, index: usize) {
        self.replicas[index].0.pass();
    }

    /// Makes the replica a master.
    pub fn promote(&self, index: usize) {
        ok(self.replica(index), &["REPLICAOF", "NO", "ONE"]);
    }

    /// Makes it a replica of `master`, through its proxy, and does not wait until it is in sync.
    pub fn follow(&self, index: usize, master: &Server) {
        let (proxy, replica) = &self.replicas[index];
        proxy.retarget(master.address());
        // The proxy's address stays the same, so the replica would keep its old connection.
        proxy.reset_all();
        ok(replica, &["REPLICAOF", "127.0.0.1", &proxy.port().to_string()]);
    }
}

/// Waits until `count` replicas are in sync with the server.
#[track_caller]
pub fn wait_for_replicas(master: &Server, count: usize) {
    eventually(CAP, || match is_followed(master, count) {
        true => Ok(()),
        false => Err(replication(master)),
    });
}

/// Whether `count` replicas are in sync with the server. It lists a replica as online although it sends it nothing
/// before its first acknowledgement, up to a second later; so this asks for acknowledgements, too.
pub(super) fn is_followed(master: &Server, count: usize) -> bool {
    let info = replication(master);
    let online = info.lines().filter(|line| line.starts_with("slave") && line.contains("state=online"));
    online.count() == count && acknowledge(master, count)
}

/// Whether at least `count` replicas acknowledge all writes so far within a second.
pub fn acknowledge(master: &Server, count: usize) -> bool {
    let deadline = Instant::now() + Duration::from_secs(1);
    let written = offsets(master, "master_repl_offset:")[0];

    let mut admin = master.admin();
    // Since Redis 7.2, WAIT covers only what its own connection has sent to the replicas. A message changes no data.
    admin.command(&["PUBLISH", "acknowledge", ""]);
    let acknowledged = admin.command(&["WAIT", &count.to_string(), "1000"]);
    if !matches!(acknowledged, Reply::Int(replicas) if replicas >= count as i64) {
        return false;
    }

    // A cluster does not replicate messages, so there WAIT can return too early. Replicas also report once a second.
    while offsets(master, ",offset=").iter().filter(|offset| **offset >= written).count() < count {
        if Instant::now() > deadline {
            return false;
        }
        thread::sleep(Duration::from_millis(10));
    }
    true
}

/// The numbers that follow this text in the server's `INFO replication`.
fn offsets(server: &Server, label: &str) -> Vec<u64> {
    let number = |rest: &str| rest.split([',', '\r']).next()?.parse().ok();
    replication(server).split(label).skip(1).map(|rest| number(rest).expect("an offset")).collect()
}

/// The server's `INFO replication`.
pub(super) fn replication(server: &Server) -> String {
    match server.command(&["INFO", "replication"]) {
        Reply::Text(info) => info,
        other => panic!("no INFO: {other:?}"),
    }
}

/// Sends a command that must succeed.
#[track_caller]
pub fn ok(server: &Server, args: &[&str]) {
    // Some replies have details after the OK.
    assert!(server.command(args).text().starts_with("OK"), "{args:?}");
}
