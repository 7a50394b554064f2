//! Redis Cluster: which node has which slot, and where a node sends a command that it does not serve.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, MutexGuard};

use redis::ServerError;

use super::server::Address;
use crate::base::{PerProcess, log};

/// How many slots a cluster has.
const SLOTS: u16 = 16384;

/// How many nodes are remembered in addition to the seeds. Most clusters have fewer, and a node that lies must not fill the
/// memory.
const MAX_NAMED: usize = 64;

/// What is known about a cluster. All connections of one endpoint share it.
#[derive(Debug)]
pub(in crate::redis) struct ClusterMap {
    /// Those that the user named; at least one.
    pub(in crate::redis) seeds: Vec<Address>,
    learned: PerProcess<Mutex<Learned>>,
}

#[derive(Clone, Debug, Default)]
struct Learned {
    /// The nodes of the slots that were asked for.
    slots: HashMap<u16, Address>,
    /// How often each slot has left the node that was known to have it.
    moves: HashMap<u16, u64>,
    /// Nodes that redirects have named, the newest last.
    named: VecDeque<Address>,
}

impl ClusterMap {
    pub(in crate::redis) fn new(seeds: Vec<Address>) -> Self {
        Self { seeds, learned: PerProcess::default() }
    }

    pub(in crate::redis) fn moves(&self, slot: u16) -> u64 {
        self.learned().moves.get(&slot).copied().unwrap_or(0)
    }

    /// All known nodes. Each can say which one has a slot.
    pub(in crate::redis) fn nodes(&self) -> Vec<Address> {
        self.seeds.iter().chain(&self.learned().named).cloned().collect()
    }

    pub(in crate::redis) fn node_count(&self) -> usize {
        self.seeds.len() + self.learned().named.len()
    }

    /// The node that has the slot, if it is known.
    pub(in crate::redis) fn node_of(&self, slot: u16) -> Option<Address> {
        self.learned().slots.get(&slot).cloned()
    }

    pub(in crate::redis) fn learn(&self, slot: u16, node: &Address) {
        let mut learned = self.learned();
        let before = learned.slots.insert(slot, node.clone());
        let is_new = before.as_ref() != Some(node);
        if is_new && before.is_some() {
            *learned.moves.entry(slot).or_default() += 1;
        }
        if !self.seeds.contains(node) && !learned.named.contains(node) {
            learned.named.push_back(node.clone());
            if learned.named.len() > MAX_NAMED {
                learned.named.pop_front();
            }
        }
        // The program's logger may block, or use the same store.
        drop(learned);
        if is_new {
            log::debug!("slot {slot} is at the cluster node {node}");
        }
    }

    /// Forgets which slots a node has, for it may have lost them.
    pub(in crate::redis) fn forget_slots(&self, node: &Address) {
        let Learned { slots, moves, .. } = &mut *self.learned();
        for (slot, _) in slots.extract_if(|_, other| other == node) {
            *moves.entry(slot).or_default() += 1;
        }
    }

    /// Forgets a node that refuses us or does not belong to the cluster: its address may have been reused. Seeds stay.
    pub(in crate::redis) fn forget_node(&self, node: &Address) {
        self.forget_slots(node);
        self.learned().named.retain(|other| other != node);
    }

    /// A forked child starts with a copy, since the seeds may have left the cluster.
    fn learned(&self) -> MutexGuard<'_, Learned> {
        self.learned.lock_own_copy()
    }
}

/// Where to send a command that a node did not execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::redis) enum Redirect {
    /// To the node that has the slot.
    Moved(Address),
    /// To the node that is receiving the slot, this once and after ASKING.
    Ask(Address),
    /// To the same node a little later: the keys of the slot are at two nodes.
    Later,
    /// To any other node: this one does not work.
    Elsewhere,
    /// To the next known node: this one knows of none that has the slot, as after its removal from the cluster.
    NextNode,
}

impl Redirect {
    /// Reads the error that the node `from` answered to a command about a key of `slot`.
    pub(in crate::redis) fn parse(error: &ServerError, slot: u16, from: &Address) -> Option<Self> {
        match error.code() {
            "MOVED" => node(error.details()?, slot, from).map(Self::Moved),
            "ASK" => node(error.details()?, slot, from).map(Self::Ask),
            "TRYAGAIN" => Some(Self::Later),
            "CLUSTERDOWN" if error.details() == Some("Hash slot not served") => Some(Self::NextNode),
            "CLUSTERDOWN" | "LOADING" | "MASTERDOWN" | "READONLY" => Some(Self::Elsewhere),
            _ => None,
        }
    }
}

/// Reads `3999 127.0.0.1:6381`: a slot, which must be the expected one, and a node. Without a host it is another port of
/// the node that answered.
fn node(details: &str, slot: u16, from: &Address) -> Option<Address> {
    let (named, address) = details.split_once(' ')?;
    if named.parse() != Ok(slot) {
        return None;
    }
    // An IPv6 host has colons itself, with or without brackets around it.
    let (host, port) = address.rsplit_once(':')?;
    let host = match (host, from) {
        ("", Address::Tcp { host, .. }) => host,
        (host, _) => host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host),
    };
    Address::parse(host, port)
}

/// The slot of a key: the checksum of its hash tag, or without one of the whole key.
pub(crate) fn slot(key: &[u8]) -> u16 {
    crc16(hash_tag(key).unwrap_or(key)) % SLOTS
}

/// What is between the first opening brace and the next closing one, unless that is empty.
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let open = key.iter().position(|byte| *byte == b'{')?;
    let rest = &key[open + 1..];
    let close = rest.iter().position(|byte| *byte == b'}')?;
    (close > 0).then(|| &rest[..close])
}

/// CRC-16/XMODEM: the polynomial 0x1021, from zero, not reflected.
fn crc16(bytes: &[u8]) -> u16 {
    bytes.iter().fold(0, |crc, byte| {
        (0..8).fold(crc ^ (u16::from(*byte) << 8), |crc: u16, _| {
            (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 }
        })
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn node(host: &str, port: u16) -> Address {
        Address::Tcp { host: host.to_owned(), port }
    }

    #[test]
    fn a_node_that_names_ever_more_others_fills_no_memory() {
        let map = ClusterMap::new(vec![node("seed", 1)]);
        for number in 0..servers::rounds(1_000_000_u32, 1000) {
            map.learn((number % 7) as u16, &node(&number.to_string(), 1));
        }
        assert_eq!(map.nodes().len(), 1 + MAX_NAMED);
        assert_eq!(map.nodes()[0], node("seed", 1));
        assert_eq!(map.learned().slots.len(), 7);
    }

    #[test]
    fn all_slots_of_a_node_are_forgotten_together_and_it_may_still_be_asked() {
        let map = ClusterMap::new(vec![node("seed", 1)]);
        for (slot, host) in [(1, "a"), (2, "b"), (3, "a")] {
            map.learn(slot, &node(host, 1));
        }
        map.forget_slots(&node("a", 1));
        assert_eq!([1, 2, 3].map(|slot| map.node_of(slot)), [None, Some(node("b", 1)), None]);
        assert_eq!(map.nodes(), [node("seed", 1), node("a", 1), node("b", 1)]);
    }

    /// An idle subscription takes the lock now and then, so a program cannot choose a safe moment to fork.
    #[test]
    fn a_forked_child_does_not_wait_for_its_parents_lock() {
        let map = Arc::new(ClusterMap::new(vec![node("seed", 1)]));
        let _held = map.learned();
        let (inherited, (found, nodes)) = (Arc::clone(&map), crossbeam_channel::bounded(1));
        std::thread::spawn(move || {
            crate::base::pretend_to_be_forked();
            found.send(inherited.nodes())
        });
        assert_eq!(nodes.recv_timeout(servers::CAP), Ok(vec![node("seed", 1)]));
    }

    #[test]
    fn a_forked_child_knows_its_parents_nodes() {
        let map = ClusterMap::new(vec![node("seed", 1)]);
        map.learn(1, &node("a", 1));
        let child = std::thread::spawn(move || {
            crate::base::pretend_to_be_forked();
            map.nodes()
        });
        assert_eq!(child.join().expect("it does not panic"), [node("seed", 1), node("a", 1)]);
    }

    #[test]
    fn a_redirect_is_read_or_it_is_none() {
        let error = |text: &str| match redis::parse_redis_value(format!("-{text}\r\n").as_bytes()) {
            Ok(redis::Value::ServerError(error)) => error,
            other => panic!("{text:?} is no error reply: {other:?}"),
        };
        let from = node("answers", 7000);
        let moved = |host| Some(Redirect::Moved(node(host, 6381)));
        let ask = |host| Some(Redirect::Ask(node(host, 6381)));
        for (text, expected) in [
            ("MOVED 3999 127.0.0.1:6381", moved("127.0.0.1")),
            ("MOVED 3999 leases-1.internal:6381", moved("leases-1.internal")),
            ("MOVED 3999 :6381", moved("answers")),
            ("MOVED 3999 2001:db8::7:6381", moved("2001:db8::7")),
            ("MOVED 3999 [2001:db8::7]:6381", moved("2001:db8::7")),
            ("ASK 3999 127.0.0.1:6381", ask("127.0.0.1")),
            ("ASK 3999 :6381", ask("answers")),
            ("TRYAGAIN Multiple keys request during rehashing of slot", Some(Redirect::Later)),
            ("CLUSTERDOWN The cluster is down", Some(Redirect::Elsewhere)),
            ("LOADING Redis is loading the dataset in memory", Some(Redirect::Elsewhere)),
            // Another slot than the one that was asked for.
            ("MOVED 1 h:6381", None),
            ("MOVED 20383 h:6381", None),
            ("MOVED -1 h:6381", None),
            ("MOVED x h:6381", None),
            ("MOVED 3999 h:0", None),
            ("MOVED 3999 h:65536", None),
            ("MOVED 3999 h:+1", None),
            ("MOVED 3999 h:", None),
            ("MOVED 3999 h", None),
            // A node that does not know its name.
            ("MOVED 3999 ?:6381", None),
            ("MOVED 3999 a b:6381", None),
            ("MOVED 3999 a,b:6381", None),
            ("MOVED 3999", None),
            ("MOVED", None),
            ("ASK", None),
            ("NOPERM No permissions to access a key", None),
        ] {
            assert_eq!(Redirect::parse(&error(text), 3999, &from), expected, "{text}");
        }
        let long = format!("MOVED 3999 {}:6381", "h".repeat(300));
        assert_eq!(Redirect::parse(&error(&long), 3999, &from), None);
        let socket = Address::Unix("/run/s".into());
        assert_eq!(Redirect::parse(&error("MOVED 3999 :6381"), 3999, &socket), None);
    }

    /// The first is the check value that the algorithm's definition gives; the others were asked of a server
    /// by CLUSTER KEYSLOT.
    #[test]
    fn slots_are_those_of_a_server() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        for (key, expected) in [
            ("", 0),
            ("foo", 12182),
            ("foo{bar}", 5061),
            ("bar", 5061),
            ("{}bar", 6479),
            ("foo{}{bar}", 8363),
            ("foo{{bar}}zap", 4015),
            ("foo{bar}{zap}", 5061),
            ("foo{bar", 15278),
        ] {
            assert_eq!(slot(key.as_bytes()), expected, "{key:?}");
        }
    }
}
