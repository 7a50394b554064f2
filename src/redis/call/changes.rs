//! Noticing that a key may have moved to another server, which can lack the latest writes.
//!
//! A server does not say which one it is without further permissions, and a proxy hides its address. But it cannot
//! change behind an open socket. So each new socket counts as a possible change, as does each move of a cluster's slot.

#![cfg_attr(not(feature = "runner"), allow(dead_code, reason = "only the task queue counts changes"))]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::redis::endpoint::cluster::{ClusterMap, slot};
use crate::redis::endpoint::{Endpoint, Topology};

/// A period in which some connections have reached the same servers.
pub(crate) type Generation = u64;

/// Counts the possible changes for the connections that share it.
#[derive(Debug)]
pub(crate) struct ServerChanges {
    generation: AtomicU64,
    interruptions: AtomicU64,
    cluster: Option<Arc<ClusterMap>>,
}

impl ServerChanges {
    pub(crate) fn new(endpoint: &Endpoint) -> Arc<Self> {
        let cluster = match &endpoint.topology {
            Topology::Cluster(map) => Some(Arc::clone(map)),
            Topology::Server | Topology::Sentinel(_) => None,
        };
        Arc::new(Self { generation: AtomicU64::new(0), interruptions: AtomicU64::new(0), cluster })
    }

    /// The generation in which commands about this key are sent.
    pub(crate) fn generation(&self, key: &str) -> Generation {
        self.generation.load(Ordering::SeqCst) + self.moves(key)
    }

    /// How often a socket was replaced, the key's slot has moved or a reply was lost. Additional sockets do not count.
    pub(crate) fn interruptions(&self, key: &str) -> u64 {
        self.interruptions.load(Ordering::SeqCst) + self.moves(key)
    }

    pub(crate) fn begin_generation(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn count_interruption(&self) {
        self.interruptions.fetch_add(1, Ordering::SeqCst);
    }

    fn moves(&self, key: &str) -> u64 {
        self.cluster.as_ref().map_or(0, |map| map.moves(slot(key.as_bytes())))
    }
}

/// What one connection knows of the changes.
#[derive(Debug, Default)]
pub(crate) struct ChangeGuard {
    pub(crate) changes: Option<Arc<ServerChanges>>,
    /// The only generation of this key in which commands may be sent.
    pub(crate) only_in: Option<(Arc<str>, Generation)>,
    last_seen: Generation,
}

impl ChangeGuard {
    pub(in crate::redis) fn note_socket(&mut self, is_replacement: bool) {
        if let Some(changes) = &self.changes {
            changes.begin_generation();
            is_replacement.then(|| changes.count_interruption());
            self.last_seen = changes.generation.load(Ordering::SeqCst);
        }
    }

    /// Whether another connection has begun a generation since the last call.
    pub(in crate::redis) fn is_behind(&mut self) -> bool {
        let now = self.changes.as_ref().map_or(0, |changes| changes.generation.load(Ordering::SeqCst));
        std::mem::replace(&mut self.last_seen, now) != now
    }

    pub(in crate::redis) fn refuses(&self) -> bool {
        let pinned = self.changes.as_ref().zip(self.only_in.as_ref());
        pinned.is_some_and(|(changes, (key, generation))| changes.generation(key) != *generation)
    }
}
