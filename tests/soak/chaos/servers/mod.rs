//! The servers of a run, and what an operator does to them. They need Redis 7.0 or later.

mod cluster;
mod routine;
mod sentinel;
mod stale;
mod witness;

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use harness::replicas::ARGS;
use harness::{Admin, CAP, Reply, Server};

use self::witness::Witness;
use super::network::{HOST, Network, source};
use super::record::Recorder;
use super::setup::Deployment;
use super::{MS, SECOND};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Topology {
    Single,
    /// A primary with two replicas, and three Sentinels.
    Sentinel,
    /// Three primaries with two replicas each.
    Cluster,
}

impl Topology {
    pub(super) fn replicas(self) -> usize {
        if self == Self::Single { 0 } else { 2 }
    }

    /// The number of replica sets, each of which is a primary with its replicas.
    pub(super) fn sets(self) -> usize {
        if self == Self::Cluster { 3 } else { 1 }
    }

    pub(super) fn members(self, set: usize) -> Range<usize> {
        set * (self.replicas() + 1)..(set + 1) * (self.replicas() + 1)
    }

    pub(super) fn set_of(self, server: usize) -> usize {
        server / (self.replicas() + 1)
    }

    pub(super) fn servers(self) -> Range<usize> {
        0..self.members(self.sets() - 1).end
    }

    pub(super) fn sentinels(self) -> Range<usize> {
        self.servers().end..self.servers().end + if self == Self::Sentinel { 3 } else { 0 }
    }

    /// The node of the network at which an old primary returns. At other times, nothing runs there.
    fn stale_primary(self) -> Option<usize> {
        (self == Self::Sentinel).then_some(self.sentinels().end)
    }

    /// The number of nodes in the network.
    fn nodes(self) -> usize {
        self.stale_primary().map_or(self.sentinels().end, |last| last + 1)
    }
}

pub(super) struct Servers {
    pub(super) topology: Topology,
    pub(super) network: Network,
    nodes: Vec<Node>,
    /// By the name of their job or queue.
    slots: Mutex<BTreeMap<String, cluster::Slot>>,
    /// They are dropped after the nodes, since a frozen node would keep them waiting.
    witnesses: Vec<Witness>,
    recorder: Recorder,
    history: PathBuf,
}

struct Node {
    /// A fault holds this lock while the server is frozen or down.
    server: Mutex<Server>,
    socket: PathBuf,
}

/// The error says what a server has refused, or what is not ready yet.
type Outcome<T = ()> = Result<T, String>;

impl Servers {
    pub(super) fn start(topology: Topology, recorder: &Recorder, history: &Path) -> Self {
        let mut servers = Self {
            topology,
            network: Network::new(topology.nodes()),
            nodes: Vec::new(),
            slots: Mutex::default(),
            witnesses: Vec::new(),
            recorder: recorder.clone(),
            history: history.to_owned(),
        };
        for node in topology.servers() {
            let port = servers.port(node);
            let mut lines = format!(
                "replica-announce-ip {HOST}\nreplica-announce-port {port}\nauto-aof-rewrite-min-size 2mb\n"
            );
            if topology == Topology::Cluster {
                lines += &servers.cluster_settings(node);
            }
            // The kernel has all data before a client gets its reply, so a killed server loses nothing.
            servers.add(&lines, &[&["--appendonly", "yes", "--appendfsync", "no"], &ARGS[..]].concat());
        }
        match topology {
            Topology::Single => return servers,
            Topology::Sentinel => servers.start_sentinels(),
            Topology::Cluster => servers.join_cluster(),
        }
        servers.wait_until_healthy();
        let watch = |node: usize| Witness::start(topology, node, &servers.nodes[node].socket, recorder);
        servers.witnesses = topology.servers().map(watch).collect();
        servers
    }

    fn add(&mut self, lines: &str, args: &[&str]) {
        let node = self.nodes.len();
        let server = Server::configured(&format!("bind-source-addr {}\n{lines}", source(node)), args);
        self.network.connect(node, server.port());
        self.nodes.push(Node { socket: server.socket(), server: Mutex::new(server) });
    }

    /// The port that a node announces.
    fn port(&self, node: usize) -> String {
        self.network.node(node).data.port().to_string()
    }

    /// The node's process, unless another fault has it.
    pub(super) fn claim(&self, node: usize) -> Option<MutexGuard<'_, Server>> {
        self.nodes[node].server.try_lock().ok()
    }

    /// Sends a command past the network and its faults.
    pub(super) fn ask(&self, node: usize, command: &[&str]) -> Outcome<Reply> {
        // A frozen server must not execute the command much later.
        self.ask_after(node, "PING", command)
    }

    fn ask_after(&self, node: usize, first: &str, command: &[&str]) -> Outcome<Reply> {
        let reply = Admin::unix(&self.nodes[node].socket, 2 * SECOND).and_then(|mut admin| {
            admin.try_command(&[first])?;
            admin.try_command(command)
        });
        match reply {
            Ok(Reply::Error(error)) => Err(format!("node {node} refused {command:?}: {error}")),
            reply => reply.map_err(|error| format!("node {node}: {error}")),
        }
    }

    fn replication(&self, node: usize) -> Outcome<String> {
        Ok(self.ask(node, &["INFO", "replication"])?.text().to_owned())
    }

    /// The server of the set that became a primary last, of those that still claim that role.
    pub(super) fn primary(&self, set: usize) -> usize {
        let since = |node: &usize| self.witnesses.get(*node).map(Witness::primary_since);
        self.topology.members(set).rev().max_by_key(since).expect("a set has servers")
    }

    /// Starts a planned failover, by this Sentinel or to this node of a cluster.
    pub(super) fn fail_over(&self, node: usize) -> Outcome<Reply> {
        match self.topology {
            Topology::Cluster => self.ask(node, &["CLUSTER", "FAILOVER"]),
            _ => self.ask(node, &["SENTINEL", "FAILOVER", "main"]),
        }
    }

    /// Waits until all nodes agree on the primaries, and all replicas follow them.
    pub(super) fn wait_until_healthy(&self) {
        let began = Instant::now();
        while let Err(defect) = self.check(began.elapsed()) {
            assert!(began.elapsed() < 4 * CAP, "Redis itself has not recovered: {defect}");
            thread::sleep(200 * MS);
        }
    }

    fn check(&self, waited: Duration) -> Outcome {
        match self.topology {
            Topology::Single => Ok(()),
            Topology::Sentinel => self.check_sentinels(waited),
            Topology::Cluster => self.check_cluster(waited),
        }
    }

    fn check_replicas(&self, primary: usize) -> Outcome {
        let info = self.replication(primary)?;
        let in_sync = witness::replica_offsets(&info).filter(|offset| *offset > 0).count();
        ensure(info.contains("role:master") && in_sync == self.topology.replicas(), &info)
    }
}

impl Deployment for Servers {
    fn url(&self) -> String {
        let list = |nodes: Range<usize>| Vec::from_iter(nodes.map(|it| format!("{HOST}:{}", self.port(it))));
        match self.topology {
            // The URL parser would turn the other name into an address.
            Topology::Single => format!("redis://localhost:{}", self.port(0)),
            Topology::Sentinel => {
                format!("redis-sentinel://{}/main", list(self.topology.sentinels()).join(","))
            }
            Topology::Cluster => format!("redis-cluster://{}", list(self.topology.servers()).join(",")),
        }
    }

    fn replicas(&self) -> u32 {
        self.topology.replicas() as u32
    }

    fn routes(&self, machine: usize) -> BTreeMap<u16, u16> {
        self.network.routes(machine)
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for (number, node) in self.nodes.iter_mut().enumerate() {
            let server = node.server.get_mut().unwrap_or_else(PoisonError::into_inner);
            let log = server.dir().join("server.log");
            // The logs go to the history, and not to the output of a failing test.
            fs::copy(&log, self.history.join(format!("node-{number}.log"))).and(fs::remove_file(log)).ok();
        }
    }
}

fn ensure(holds: bool, otherwise: &str) -> Outcome {
    holds.then_some(()).ok_or_else(|| otherwise.to_owned())
}
