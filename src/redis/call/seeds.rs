//! Asks the *seeds*, the nodes that a cluster's URL names, one by one.

use std::time::Duration;

use redis::{Cmd, Value};

use super::connection::Connection;
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::Topology;
use crate::redis::endpoint::server::Address;

/// A silent seed must leave time for the others.
const SEED_LIMIT: Duration = Duration::from_millis(800);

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
            let reply = self.call_node(host, i64::from(*port), command, &deadline.at_most(SEED_LIMIT));
            Some((seed.to_string(), reply.ok()?))
        };
        seeds.iter().filter_map(ask).collect()
    }
}
