//! When Redis itself may have lost writes, and which jobs and queues that affects.

use std::collections::BTreeMap;

use harness::stalls::us;

use crate::chaos::SECOND;
use crate::chaos::record::{Event, Line, Span};
use crate::chaos::schedule::{Act, OnData, OnNetwork, OnServer};
use crate::chaos::servers::Topology;

/// What has happened to the servers in one round.
pub(super) struct Losses {
    pub(super) topology: Topology,
    /// For each job or queue of a cluster, the replica sets that have had it in this round, and from when.
    places: BTreeMap<String, Vec<(usize, Span)>>,
    failovers: Vec<Failover>,
    /// Each fault that has erased data, with its target. It lasts until replication has spread or repaired the loss.
    erasures: Vec<(String, Span)>,
    /// The faults that can keep an instance from learning of a failover, with its machine if they affect only one.
    partitions: Vec<(Option<String>, Span)>,
}

/// A promotion, or the restart of a primary.
#[derive(Clone, Copy)]
pub(super) struct Failover {
    set: usize,
    server: usize,
    /// The promotion came after this.
    pub(super) promoted: u64,
    /// The writes at risk: from the last that all servers had, until they agreed again.
    pub(super) writes: Span,
}

impl Losses {
    pub(super) fn new(topology: Topology) -> Self {
        let (failovers, erasures, partitions) = Default::default();
        Self { topology, places: BTreeMap::new(), failovers, erasures, partitions }
    }

    /// Begins the next round.
    pub(super) fn read(&mut self, lines: &[Line]) {
        (self.failovers, self.erasures, self.partitions) = Default::default();
        self.places.values_mut().for_each(|places| _ = places.drain(..places.len() - 1));
        let agreed = |of: usize| {
            lines.iter().filter_map(move |line| match line.event {
                Event::Replicated { set, before } if set == of => Some(Span { from: before, to: line.at }),
                _ => None,
            })
        };
        let agreed_after = |set, at| agreed(set).find(|it| it.from >= at).map_or(u64::MAX / 2, |it| it.to);
        for &Line { at, ref event, .. } in lines {
            match *event {
                Event::Primary { set, server, since } => {
                    let from = agreed(set).rfind(|it| it.to <= since).map_or(0, |it| it.from);
                    let writes = Span { from, to: agreed_after(set, at) };
                    self.failovers.push(Failover { set, server, promoted: since, writes });
                }
                Event::Placed { ref name, set } => {
                    self.places.insert(name.clone(), vec![(set, Span { from: 0, to: 0 })]);
                }
                Event::Moving { ref name, to } => {
                    let span = Span { from: at, to: u64::MAX / 2 };
                    self.places.entry(name.clone()).or_default().push((to, span));
                }
                Event::Moved { ref name } => {
                    if let Some((_, span)) = self.places.get_mut(name).and_then(|it| it.last_mut()) {
                        // The other nodes hear of it with the next gossip.
                        span.to = at + us(SECOND);
                    }
                }
                Event::Fault { act, ref target, since } => {
                    if act.erases_data() && act != Act::Data(OnData::DeleteTerm) {
                        let set = server(target)
                            .map(|it| self.topology.set_of(it))
                            .filter(|_| self.topology != Topology::Single);
                        let to = set.map_or(at, |set| agreed_after(set, at));
                        self.erasures.push((target.clone(), Span { from: since, to }));
                    }
                    let machine = match act {
                        Act::Network(OnNetwork::Reset | OnNetwork::Close) => continue,
                        Act::Network(_) => Some(target.clone()),
                        Act::Partition | Act::Blackout | Act::Sentinel(_) | Act::Server(OnServer::CutOff) => {
                            None
                        }
                        _ => continue,
                    };
                    self.partitions.push((machine, Span { from: since, to: at }));
                }
                _ => {}
            }
        }
    }

    /// When this instance may have been unable to learn of a failover.
    pub(super) fn partitions(&self, instance: &str) -> impl Iterator<Item = Span> {
        self.partitions
            .iter()
            .filter(|it| it.0.as_ref().is_none_or(|machine| instance.starts_with(machine)))
            .map(|it| it.1)
    }

    /// Whether the set has had keys of this job or queue. Any other name stands for keys all over the cluster.
    fn has_had(&self, set: usize, name: &str) -> bool {
        self.places.get(name).is_none_or(|places| places.iter().any(|place| place.0 == set))
    }

    pub(super) fn failovers(&self, name: &str) -> impl Iterator<Item = Failover> {
        self.failovers.iter().copied().filter(|it| self.has_had(it.set, name))
    }

    /// An emptied replica loses nothing, unless it is promoted before it has its data back.
    pub(super) fn erasures(&self, name: &str) -> impl Iterator<Item = Span> {
        let counts = move |(target, span): &&(String, Span)| match server(target) {
            None => target == name,
            Some(_) if self.topology == Topology::Single => true,
            Some(emptied) => self.failovers(name).any(|it| it.server == emptied && it.writes.meets(*span)),
        };
        self.erasures.iter().filter(counts).map(|it| it.1)
    }

    /// The moves of a slot during which its source or target has failed over, until both were over.
    pub(super) fn interrupted_moves(&self, name: &str) -> impl Iterator<Item = Span> {
        self.places.get(name).into_iter().flat_map(|places| places.windows(2)).filter_map(|pair| {
            let ((source, _), (target, span)) = (pair[0], pair[1]);
            let failovers = self.failovers.iter().filter(|it| [source, target].contains(&it.set));
            let to = failovers.filter(|it| it.writes.meets(span)).map(|it| it.writes.to).max()?;
            Some(Span { to: to.max(span.to), ..span })
        })
    }
}

/// The server that a fault's target names.
fn server(target: &str) -> Option<usize> {
    target.strip_prefix("node ")?.parse().ok()
}
