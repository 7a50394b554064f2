//! The network of a run. Every connection passes a proxy, so that any two hosts can be cut off from each other.
//!
//! A server announces the port of its proxy, which tells the other servers apart by their source addresses. An instance
//! has its own proxy for each server, and a resolver that leads it there.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use harness::{Flow, Proxy};

/// What servers call themselves. The system reads it as 127.0.0.1, while the crate takes it for a name to resolve.
pub(super) const HOST: &str = "127.1";

pub(super) const INSTANCES: usize = 3;

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum Host {
    Instance(usize),
    /// A server or a Sentinel.
    Node(usize),
}

/// The connections from one host to one port of a node.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) struct Link {
    pub(super) from: Host,
    pub(super) to: usize,
    /// Whether it leads to the port of the cluster bus.
    pub(super) is_bus: bool,
}

/// What happens to commands, and to replies.
pub(super) type Flows = (Flow, Flow);

pub(super) const HOLE: Flows = (Flow::Hold, Flow::Hold);

pub(super) struct Network {
    nodes: Vec<Proxies>,
    dead_end: Proxy,
    /// The faults in progress on each link.
    faults: Mutex<HashMap<Link, Vec<Flows>>>,
}

/// The proxies that lead to one node.
pub(super) struct Proxies {
    pub(super) data: Proxy,
    pub(super) bus: Proxy,
    instances: [Proxy; INSTANCES],
}

/// The address from which a node connects.
pub(super) fn source(node: usize) -> IpAddr {
    Ipv4Addr::new(127, 0, 0, 10 + node as u8).into()
}

impl Network {
    pub(super) fn new(nodes: usize) -> Self {
        let proxy = || Proxy::start((Ipv4Addr::LOCALHOST, 0).into());
        let node = |_| Proxies { data: proxy(), bus: proxy(), instances: [(); INSTANCES].map(|()| proxy()) };
        Self { nodes: (0..nodes).map(node).collect(), dead_end: proxy(), faults: Mutex::default() }
    }

    pub(super) fn node(&self, node: usize) -> &Proxies {
        &self.nodes[node]
    }

    /// A port that leads nowhere. Sentinels never forget a replica, and would reconfigure the next server on its real port.
    pub(super) fn dead_end(&self) -> u16 {
        self.dead_end.port()
    }

    /// Points a node's proxies at the port on which it listens.
    pub(super) fn connect(&self, node: usize, port: u16) {
        let Proxies { data, bus, instances } = &self.nodes[node];
        instances.iter().chain([data]).for_each(|proxy| proxy.retarget((Ipv4Addr::LOCALHOST, port).into()));
        bus.retarget((Ipv4Addr::LOCALHOST, port + 10_000).into());
    }

    /// Resets the instances' connections to a node, and leads their new ones to this port.
    pub(super) fn redirect_instances(&self, node: usize, port: u16) {
        for proxy in &self.nodes[node].instances {
            proxy.retarget((Ipv4Addr::LOCALHOST, port).into());
            proxy.reset_all();
        }
    }

    /// For each announced port, the one that this instance must use.
    pub(super) fn routes(&self, instance: usize) -> BTreeMap<u16, u16> {
        self.nodes.iter().map(|node| (node.data.port(), node.instances[instance].port())).collect()
    }

    pub(super) fn proxies_of(&self, instance: usize) -> impl Iterator<Item = &Proxy> {
        self.nodes.iter().map(move |node| &node.instances[instance])
    }

    pub(super) fn hosts(&self) -> impl Iterator<Item = Host> {
        (0..INSTANCES).map(Host::Instance).chain((0..self.nodes.len()).map(Host::Node))
    }

    /// Cuts these hosts off from all others for this long.
    pub(super) fn partition(&self, side: &[Host], lasts: Duration) {
        self.disturb(|link| side.contains(&link.from) != side.contains(&Host::Node(link.to)), HOLE, lasts);
    }

    /// Disturbs some links for this long.
    pub(super) fn disturb(&self, affects: impl Fn(&Link) -> bool, flows: Flows, lasts: Duration) {
        let ports = || (0..self.nodes.len()).flat_map(|to| [(to, false), (to, true)]);
        let links = self.hosts().flat_map(|from| ports().map(move |(to, is_bus)| Link { from, to, is_bus }));
        let links: Vec<Link> = links.filter(affects).collect();
        self.change(&links, |faults| faults.push(flows));
        thread::sleep(lasts);
        self.change(&links, |faults| _ = faults.extract_if(.., |it| *it == flows).next());
    }

    fn change(&self, links: &[Link], change: impl Fn(&mut Vec<Flows>)) {
        let mut all = self.faults.lock().expect("no fault has panicked");
        for link in links {
            let faults = all.entry(*link).or_default();
            let was_cut = faults.contains(&HOLE);
            change(faults);
            let flows =
                faults.iter().copied().max_by_key(|it| *it == HOLE).unwrap_or((Flow::Pass, Flow::Pass));
            let node = &self.nodes[link.to];
            match link.from {
                Host::Instance(_) if link.is_bus => {}
                Host::Instance(instance) => node.instances[instance].set(flows.0, flows.1),
                Host::Node(from) => {
                    let proxy = if link.is_bus { &node.bus } else { &node.data };
                    // Nodes send without a handshake, on connections that a real partition would have prevented.
                    if was_cut && flows != HOLE {
                        proxy.reset_from(source(from));
                    }
                    proxy.set_from(source(from), flows.0, flows.1);
                }
            }
        }
    }
}
