//! A cluster that an operator changes with `redis-cli`. Each operation returns once all nodes agree on its result.
//!
//! `redis-cli` cannot be told which slots to move, and takes minutes for all of them. So one pair of nodes keeps most empty slots,
//! and the others share the few that move.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, mem};

use harness::replicas::{ARGS, ok};
use harness::stalls::now_us;
use harness::{BULK_CAP, CAP, Process, Reply, Server, cluster, eventually};

use crate::chaos::instance::GROUP;
use crate::chaos::record::{Event, Recorder};
use crate::chaos::setup::Deployment;

/// How many pairs share the moving slots.
pub(super) const SHARING_PAIRS: usize = 3;
/// The pair that keeps all other slots.
pub(super) const KEEPER: usize = 0;
const OLDEST: usize = 1;

const SLOTS: usize = 16384;
/// The slots in use and some empty ones. Three or four pairs can share them evenly.
const MOVING_SLOTS: usize = 48;

/// How many keys of other programs share each slot in use. An almost empty slot would move between two of our calls.
const OTHER_KEYS: usize = 1000;
/// Redis refuses renewals during a move, so a lease's slot must move well within the ttl.
const OTHER_KEYS_BESIDE_LEASE: usize = 200;

/// No node changes its role by itself, even if the machine stalls.
const SETTINGS: &str = "cluster-enabled yes
cluster-node-timeout 3000
cluster-replica-no-failover yes
cluster-allow-replica-migration no
";

pub(super) struct Cluster {
    /// The keeper, and then the others from the oldest to the newest.
    pairs: Vec<Pair>,
    removed: Vec<Server>,
    slots_in_use: BTreeSet<i64>,
    /// How often one of those has moved to another pair.
    pub(super) moves: usize,
    recorder: Recorder,
    /// The commands of `redis-cli`, and their output.
    log: File,
}

struct Pair {
    primary: Server,
    replica: Server,
}

impl Cluster {
    pub(super) fn create(recorder: &Recorder, history: &Path) -> Self {
        let mut cluster = Self {
            pairs: vec![Pair::start()],
            removed: Vec::new(),
            slots_in_use: BTreeSet::new(),
            moves: 0,
            recorder: recorder.clone(),
            log: File::create(history.join("redis-cli.log")).expect("the history is writable"),
        };
        let Pair { primary, replica } = &cluster.pairs[KEEPER];
        cluster::join(&[(primary, primary.port())]);
        cluster.add_replica(replica, primary);
        for _ in 0..SHARING_PAIRS {
            cluster.add_pair();
        }
        cluster
    }

    /// Finds the slots that have keys now, adds the other programs' keys to them, and shares them out.
    pub(super) fn spread_slots_in_use(&mut self) {
        let keeper = &self.pairs[KEEPER].primary;
        let keys = keeper.command(&["KEYS", "*"]);
        // This one is missing whenever no task is delayed.
        let delayed = format!("taskrunner:{GROUP}:delayed_tasks");
        for key in keys.list().iter().map(Reply::text).chain([&*delayed]) {
            if self.slots_in_use.insert(keeper.command(&["CLUSTER", "KEYSLOT", key]).int()) {
                add_other_keys(keeper, key);
            }
        }
        assert!(self.slots_in_use.len() <= MOVING_SLOTS, "too many slots are in use");

        // The highest, because `redis-cli` moves a node's lowest slots first.
        let empty = (0..SLOTS as i64).rev().filter(|slot| !self.slots_in_use.contains(slot));
        let moving = self.slots_in_use.iter().copied().chain(empty).take(MOVING_SLOTS);
        for slot in moving {
            move_by_hand(slot, keeper, &self.pairs[OLDEST].primary);
        }
        self.wait_for_agreement();
        self.rebalance();
    }

    pub(super) fn add_pair(&mut self) {
        let pair = Pair::start();
        self.cli(&format!("--cluster add-node {} {}", pair.primary.address(), self.entry()));
        // A replica can only follow a primary that knows the cluster, and that all nodes know.
        wait_for_agreement(&Vec::from_iter(self.nodes().chain([&pair.primary])));
        self.add_replica(&pair.replica, &pair.primary);
        self.pairs.push(pair);
        self.wait_for_agreement();
    }

    fn add_replica(&self, replica: &Server, primary: &Server) {
        let nodes = format!("{} {}", replica.address(), primary.address());
        self.cli(&format!("--cluster add-node {nodes} --cluster-slave --cluster-master-id {}", id(primary)));
        wait_until_follows(replica, primary);
    }

    pub(super) fn rebalance(&mut self) {
        let weights = Vec::from_iter(self.pairs.iter().enumerate().map(|(index, pair)| {
            let slots =
                if index == KEEPER { SLOTS - MOVING_SLOTS } else { MOVING_SLOTS / (self.pairs.len() - 1) };
            format!("{}={slots}", id(&pair.primary))
        }));
        let options = format!("--cluster-use-empty-masters --cluster-weight {}", weights.join(" "));
        self.move_slots(&format!("--cluster rebalance {} {options}", self.entry()));
    }

    pub(super) fn reshard_oldest_to_newest(&mut self) {
        let (from, to) = (&self.pairs[OLDEST].primary, &self.pairs[self.pairs.len() - 1].primary);
        self.move_slots(&format!(
            "--cluster reshard {} --cluster-from {} --cluster-to {} --cluster-slots {} --cluster-yes",
            self.entry(),
            id(from),
            id(to),
            slots(from).into_iter().flatten().count()
        ));
    }

    fn move_slots(&mut self, arguments: &str) {
        let before = self.placement();
        self.cli(arguments);
        self.wait_for_agreement();
        self.moves += self.placement().difference(&before).count();
    }

    /// Each slot in use, with the port of its primary.
    fn placement(&self) -> BTreeSet<(i64, u16)> {
        let mut placement = BTreeSet::new();
        for Pair { primary, .. } in &self.pairs {
            for range in slots(primary) {
                placement.extend(self.slots_in_use.range(range).map(|slot| (*slot, primary.port())));
            }
        }
        placement
    }

    /// Fails over to the replica, adds a new one, and removes the former primary.
    pub(super) fn replace_primary(&mut self, pair: usize) {
        let Pair { primary, replica } = &self.pairs[pair];
        let since = now_us();
        self.cli(&format!("-e -h 127.0.0.1 -p {} CLUSTER FAILOVER", replica.port()));
        wait_until_follows(primary, replica);
        self.recorder.add(Event::Primary { set: pair, server: replica.port().into(), since });
        self.wait_for_agreement();

        // Not before the failover: on Redis 8, a second replica can go on following the former primary.
        let new = start_node();
        self.add_replica(&new, replica);
        wait_for_agreement(&Vec::from_iter(self.nodes().chain([&new])));

        let promoted = mem::replace(&mut self.pairs[pair].replica, new);
        let former = mem::replace(&mut self.pairs[pair].primary, promoted);
        self.remove(former);
        self.wait_for_agreement();
    }

    pub(super) fn remove_oldest_pair(&mut self) {
        let Pair { primary, replica } = self.pairs.remove(OLDEST);
        self.remove(replica);
        self.remove(primary);
        self.wait_for_agreement();
    }

    /// `del-node` leaves a node running. Every second one is then shut down.
    fn remove(&mut self, mut node: Server) {
        self.cli(&format!("--cluster del-node {} {}", self.entry(), id(&node)));
        if self.removed.len() % 2 == 1 {
            // As the guide asks, a write may first finish its wait for a removed replica.
            let is_waiting = |client: &str| client.contains("flags=b") && client.contains("cmd=wait");
            harness::wait_until(|| !node.command(&["CLIENT", "LIST"]).text().lines().any(is_waiting));
            node.kill();
        }
        self.removed.push(node);
    }

    /// Nothing is published there, so a subscription that stayed would miss every notification.
    pub(super) fn wait_until_nobody_listens_to_removed_nodes(&self) {
        for node in self.removed.iter().step_by(2) {
            eventually(CAP, || {
                let channels = node.command(&["PUBSUB", "CHANNELS"]);
                if channels.list().is_empty() { Ok(()) } else { Err(channels) }
            });
        }
    }

    fn nodes(&self) -> impl Iterator<Item = &Server> {
        self.pairs.iter().flat_map(|pair| [&pair.primary, &pair.replica])
    }

    /// The address from which `redis-cli` learns about the cluster.
    fn entry(&self) -> String {
        self.pairs[KEEPER].primary.address().to_string()
    }

    fn wait_for_agreement(&self) {
        wait_for_agreement(&Vec::from_iter(self.nodes()));
    }

    fn cli(&self, arguments: &str) {
        let log = || self.log.try_clone().expect("a file can be shared");
        writeln!(log(), "{} redis-cli {arguments}", now_us()).expect("the history is writable");
        let mut command = Command::new(cli_program());
        command.args(arguments.split(' ')).stdout(log()).stderr(log());
        let status = Process::spawn(&mut command).wait_within(BULK_CAP);
        assert!(status.success(), "redis-cli {arguments}: {status}; see redis-cli.log in the history");
    }
}

impl Deployment for Cluster {
    fn url(&self) -> String {
        let addresses = Vec::from_iter(self.nodes().map(|node| node.address().to_string()));
        format!("redis-cluster://{}", addresses.join(","))
    }

    fn replicas(&self) -> u32 {
        1
    }

    fn routes(&self, _: usize) -> BTreeMap<u16, u16> {
        // The nodes announce addresses.
        BTreeMap::new()
    }
}

impl Pair {
    fn start() -> Self {
        Self { primary: start_node(), replica: start_node() }
    }
}

fn start_node() -> Server {
    Server::configured(SETTINGS, &ARGS)
}

fn add_other_keys(primary: &Server, beside: &str) {
    let tag = beside.split(['{', '}']).nth(1).unwrap_or(beside);
    let count = if tag.starts_with("taskrunner:leader:") { OTHER_KEYS_BESIDE_LEASE } else { OTHER_KEYS };
    let keys = Vec::from_iter((0..count).map(|number| format!("other:{{{tag}}}:{number}")));
    let mut command = vec!["MSET"];
    command.extend(keys.iter().flat_map(|key| [key.as_str(), "value"]));
    ok(primary, &command);
}

/// Moves all keys of a slot at once. This is part of the set-up, and counts as no move.
fn move_by_hand(slot: i64, from: &Server, to: &Server) {
    let (slot, port) = (slot.to_string(), to.port().to_string());
    ok(to, &["CLUSTER", "SETSLOT", &slot, "IMPORTING", &id(from)]);
    ok(from, &["CLUSTER", "SETSLOT", &slot, "MIGRATING", &id(to)]);
    let keys = from.command(&["CLUSTER", "GETKEYSINSLOT", &slot, "1000000"]);
    if !keys.list().is_empty() {
        let mut command = vec!["MIGRATE", "127.0.0.1", &port, "", "0", "5000", "KEYS"];
        command.extend(keys.list().iter().map(Reply::text));
        ok(from, &command);
    }
    for node in [to, from] {
        ok(node, &["CLUSTER", "SETSLOT", &slot, "NODE", &id(to)]);
    }
}

fn wait_until_follows(replica: &Server, primary: &Server) {
    let expected = format!("master_port:{}\r\nmaster_link_status:up", primary.port());
    eventually(CAP, || {
        let info = replica.command(&["INFO", "replication"]);
        if info.text().contains(&expected) { Ok(()) } else { Err(info) }
    });
}

/// The `redis-cli` that came with the server, or else the one on the `PATH`.
fn cli_program() -> PathBuf {
    let server = env::var_os("REDIS_SERVER").and_then(|path| fs::canonicalize(path).ok()).unwrap_or_default();
    let beside_server = ["redis-cli", "valkey-cli"].map(|name| server.with_file_name(name));
    beside_server.into_iter().find(|path| path.is_file()).unwrap_or_else(|| "redis-cli".into())
}

fn id(node: &Server) -> String {
    node.command(&["CLUSTER", "MYID"]).text().to_owned()
}

fn slots(primary: &Server) -> Vec<RangeInclusive<i64>> {
    let reply = primary.command(&["CLUSTER", "SLOTS"]);
    let own =
        reply.list().iter().filter(|range| range.list()[2].list()[1].int() == i64::from(primary.port()));
    own.map(|range| range.list()[0].int()..=range.list()[1].int()).collect()
}

/// Waits until these nodes work, know only each other, and agree on their roles and slots.
fn wait_for_agreement(nodes: &[&Server]) {
    eventually(CAP, || {
        let views = BTreeSet::from_iter(nodes.iter().copied().map(view));
        let all_work =
            nodes.iter().all(|node| node.command(&["CLUSTER", "INFO"]).text().contains("cluster_state:ok"));
        let agree = views.len() == 1 && views.iter().all(|view| view.len() == nodes.len());
        if all_work && agree { Ok(()) } else { Err(views) }
    });
}

/// The id, the primary and the slots of each node that this one knows.
fn view(node: &Server) -> BTreeSet<String> {
    let describe = |line: &str| {
        let fields = Vec::from_iter(line.split(' '));
        format!("{} {} {}", fields[0], fields[3], fields[8..].join(" "))
    };
    node.command(&["CLUSTER", "NODES"]).text().lines().map(describe).collect()
}
