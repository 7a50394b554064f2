//! Asks the *seeds*, the nodes that a cluster's URL names, one by one.

use redis::{Cmd, Value};

use super::connection::Connection;
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::Topology;
use crate::redis::endpoint::server::Address;

/// Each seed gets at most this part of the time left, so that silent ones leave time for the others.
const SEED_PARTS: usize = 3;

impl Connection {
    /// Sends a command without a key to each seed, if there are several. Returns the address and the reply of each one that
    /// has executed it in time.
    pub(crate) fn ask_seeds(&mut self, command: &Cmd, deadline: &Deadline) -> Vec<(String, Value)> {
        let seeds = match &self.connector.endpoint.topology {
            Topology::Cluster(map) if map.seeds.len() > 1 => map.seeds.clone(),
            _ => return Vec::new(),
        };
        let ask = |seed: &Address| {
            let Address::Tcp { host, port } = seed else { return None };
            let reply = self.call_node(host, i64::from(*port), command, &deadline.share(SEED_PARTS));
            Some((seed.to_string(), reply.ok()?))
        };
        seeds.iter().filter_map(ask).collect()
    }
}
