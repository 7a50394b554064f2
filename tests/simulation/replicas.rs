//! The servers of a world: the primary and its replicas.

use std::time::Duration;

use super::plan::{Nanos, Sides};
use super::server::{Server, ServerAge};
use crate::election::model::DataSetId;
use crate::election::store::GroupKeys;

/// The primary and its replicas.
#[derive(Debug)]
pub(super) struct Servers {
    pub(super) nodes: Vec<Node>,
    /// The present primary. An older one may not know that it was replaced.
    pub(super) primary: usize,
    /// The number of data sets so far.
    lineages: u32,
    /// The number of failovers so far.
    epoch: u32,
    /// Each fault that cuts servers and instances off, and which ones.
    cuts: Vec<(usize, Sides)>,
    /// Each fault that keeps an old primary from learning of its replacement, and that primary.
    untold: Vec<(usize, usize)>,
    /// How many earlier states of a primary are kept, for one that comes back with old data.
    memory: usize,
}

/// A server and its state in replication.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) server: Server,
    /// The server that it replicates.
    pub(super) follows: Option<usize>,
    /// The number of the failover that it knows of. It never follows a primary of an earlier one.
    epoch: u32,
    /// The number of its present replication link or reign. Data of earlier ones is ignored.
    pub(super) link: u64,
    /// When the last data on its way arrives. Data arrives in order.
    pub(super) busy_until: Nanos,
    /// The additional delay of its replication.
    pub(super) lag: Nanos,
    /// It was emptied and does not copy the primary's data yet.
    pub(super) is_idle: bool,
    /// It has gone back to an old primary, so the present one must send it everything again.
    pub(super) has_diverged: bool,
    /// It is shut down, or has not been added yet.
    pub(super) is_absent: bool,
    /// The number of its changes as a primary.
    pub(super) offset: u64,
    /// For each node, how many of these changes it has acknowledged.
    acknowledged: Vec<u64>,
    /// Earlier states, the newest first.
    history: Vec<GroupKeys>,
}

impl Servers {
    /// A primary with this number of replicas, and `spares` servers that can be added.
    pub(super) fn new(replicas: usize, spares: usize, memory: usize) -> Self {
        let node = |number| Node {
            server: Server::new(),
            follows: (number > 0).then_some(0),
            epoch: 0,
            link: 0,
            busy_until: 0,
            lag: 0,
            is_idle: false,
            has_diverged: false,
            is_absent: number > replicas,
            offset: 0,
            acknowledged: vec![0; replicas + spares + 1],
            history: Vec::new(),
        };
        let nodes = (0..=replicas + spares).map(node).collect();
        let mut servers =
            Self { nodes, primary: 0, lineages: 0, epoch: 0, cuts: Vec::new(), untold: Vec::new(), memory };
        for number in 0..=replicas + spares {
            servers.renew_id(number, ServerAge::Fixed(Duration::MAX));
            servers.nodes[number].server.is_replica = number > 0;
        }
        servers
    }

    pub(super) fn primary(&mut self) -> &mut Server {
        &mut self.nodes[self.primary].server
    }

    /// Gives the server's data set a new id.
    pub(super) fn renew_lineage(&mut self, node: usize) {
        self.lineages += 1;
        self.nodes[node].server.lineage = DataSetId::from(&*format!("set-{}", self.lineages));
    }

    /// Gives the server and its data set a new id.
    pub(super) fn renew_id(&mut self, node: usize, age: ServerAge) {
        self.renew_lineage(node);
        let server = &mut self.nodes[node].server;
        server.id = crate::redis::ServerId(server.lineage.as_str().into());
        server.age = age;
        server.losses = 0;
    }

    /// Makes a replica the primary.
    pub(super) fn promote(&mut self, node: usize, now: Nanos) {
        self.primary().replaced_at = Some(now);
        self.epoch += 1;
        self.primary = node;
        // A server does not tell when it was promoted.
        self.renew_id(node, ServerAge::Fixed(Duration::ZERO));
        let epoch = self.epoch;
        let it = &mut self.nodes[node];
        (it.follows, it.epoch, it.offset, it.is_idle) = (None, epoch, 0, false);
        it.server.is_replica = false;
        it.acknowledged.fill(0);
        it.link += 1;
    }

    /// Makes a node a replica of the primary. Returns false if it already is one, or if the order cannot reach it.
    pub(super) fn attach(&mut self, node: usize) -> bool {
        let (primary, epoch) = (self.primary, self.epoch);
        let may = node != primary && self.nodes[node].epoch < epoch && !self.is_cut(node, primary);
        if !may || self.untold.iter().any(|(_, it)| *it == node) {
            return false;
        }
        let it = &mut self.nodes[node];
        (it.follows, it.epoch, it.is_idle) = (Some(primary), epoch, false);
        it.server.is_replica = true;
        it.link += 1;
        self.nodes[primary].acknowledged[node] = 0;
        true
    }

    /// Makes a replica of the primary follow an old primary that it can reach. Returns whether there is one.
    pub(super) fn send_back(&mut self, node: usize) -> bool {
        let is_old = |old: &usize| {
            let it = &self.nodes[*old];
            *old != self.primary && it.follows.is_none() && it.server.outages == 0 && !self.is_cut(node, *old)
        };
        let old = self.present().find(is_old).filter(|_| self.nodes[node].follows == Some(self.primary));
        let Some(old) = old else { return false };
        self.nodes[old].acknowledged[node] = 0;
        let epoch = self.nodes[old].epoch;
        let it = &mut self.nodes[node];
        (it.follows, it.epoch, it.has_diverged) = (Some(old), epoch, true);
        it.link += 1;
        true
    }

    /// Adds an empty replica that does not sync yet, if a server is spare.
    pub(super) fn add_replica(&mut self) -> Option<usize> {
        let node: usize = self.nodes.iter().position(|it| it.is_absent)?;
        let it: &mut Node = &mut self.nodes[node];
        (it.follows, it.epoch, it.is_idle, it.is_absent) = (Some(self.primary), self.epoch, true, false);
        it.server.keys = GroupKeys::default();
        it.history.clear();
        Some(node)
    }

    /// Shuts a replica down for good.
    pub(super) fn remove_replica(&mut self, node: usize) {
        self.nodes[node].is_absent = true;
        self.nodes[node].link += 1;
    }

    /// The servers that exist.
    pub(super) fn present(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|node| !self.nodes[*node].is_absent)
    }

    /// How many replicas a primary lists. In the worst case, it drops those that it cannot reach at once.
    pub(super) fn listed_by(&self, primary: usize) -> u32 {
        let mut attached: Vec<usize> = self.replicas_of(primary);
        attached.retain(|node| self.nodes[*node].server.outages == 0 && !self.is_cut(primary, *node));
        attached.len() as u32
    }

    /// Keeps the node from learning of its replacement until the end of the fault.
    pub(super) fn keep_untold(&mut self, fault: usize, node: usize) {
        self.untold.push((fault, node));
    }

    /// Whether a primary is being replaced.
    pub(super) fn is_failing_over(&self) -> bool {
        !self.untold.is_empty()
    }

    pub(super) fn cut(&mut self, fault: usize, sides: Sides) {
        self.cuts.push((fault, sides));
    }

    /// The fault is over.
    pub(super) fn heal(&mut self, fault: usize) {
        self.cuts.retain(|(by, _)| *by != fault);
        self.untold.retain(|(by, _)| *by != fault);
    }

    /// Whether a fault separates two nodes.
    pub(super) fn is_cut(&self, one: usize, two: usize) -> bool {
        self.cuts.iter().any(|(_, sides)| sides.has_node(one) != sides.has_node(two))
    }

    /// The faults that keep an instance from a node.
    pub(super) fn between(&self, who: usize, node: usize) -> impl Iterator<Item = usize> {
        let cut = self.cuts.iter().filter(move |(_, sides)| sides.has_instance(who) != sides.has_node(node));
        cut.map(|(fault, _)| *fault)
    }

    /// The replicas that can be promoted.
    pub(super) fn candidates(&self) -> Vec<usize> {
        let is_able =
            |node: &usize| self.nodes[*node].follows.is_some() && self.nodes[*node].server.outages == 0;
        self.present().filter(is_able).collect()
    }

    pub(super) fn replicas_of(&self, primary: usize) -> Vec<usize> {
        self.present().filter(|node| self.nodes[*node].follows == Some(primary)).collect()
    }

    /// Whether a replica or a restart needs the primary's changes. Finding them is a large part of a world's time.
    pub(super) fn tracks_changes(&self) -> bool {
        self.nodes.len() > 1 || self.memory > 0
    }

    /// Notes a change on a primary, and its keys before that.
    pub(super) fn changed(&mut self, node: usize, before: GroupKeys) {
        let it = &mut self.nodes[node];
        it.offset += 1;
        it.history.insert(0, before);
        it.history.truncate(self.memory);
    }

    /// Whether more than one server believes that it is the primary.
    pub(super) fn is_forked(&self) -> bool {
        self.nodes.iter().filter(|node| node.follows.is_none()).count() > 1
    }
}

impl Node {
    /// The keys as they were this number of changes ago.
    pub(super) fn past(&self, steps: usize) -> GroupKeys {
        let past = self.history.get(steps.min(self.history.len().saturating_sub(1)));
        past.unwrap_or(&self.server.keys).clone()
    }

    pub(super) fn acknowledge(&mut self, by: usize, offset: u64) {
        let known = &mut self.acknowledged[by];
        *known = (*known).max(offset);
    }

    /// How many replicas have acknowledged this change.
    pub(super) fn count(&self, offset: u64, own: usize) -> u32 {
        let has = |(node, known): &(usize, &u64)| *node != own && **known >= offset;
        self.acknowledged.iter().enumerate().filter(has).count() as u32
    }

    /// After a restart it knows nothing of its replicas, and they copy everything again.
    pub(super) fn forget_acknowledgements(&mut self) {
        self.acknowledged.fill(0);
        self.offset += 1;
    }
}
