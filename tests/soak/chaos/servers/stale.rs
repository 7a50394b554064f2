//! An old primary that returns at a new address with its first configuration, and with a Sentinel of its own.

use harness::{CAP, Server, eventually};

use super::Servers;
use super::sentinel::DOWN_AFTER_MS;
use crate::chaos::network::HOST;

/// Sentinel's default, which outlasts any stall of a run.
const DEFAULT_DOWN_AFTER_MS: u32 = 30_000;

impl Servers {
    /// While `meanwhile` runs, the instances find a stale Sentinel at the address of this one. It names a lone primary in
    /// epoch 0. Returns `None` before the first failover, since that epoch is not old yet.
    pub(in crate::chaos) fn with_stale_primary(
        &self,
        sentinel: usize,
        meanwhile: impl FnOnce(),
    ) -> Option<()> {
        let replaced = self.claim(sentinel)?;
        let state = self.ask(sentinel, &["SENTINEL", "MASTER", "main"]).ok()?;
        if state.list().chunks(2).any(|field| field[0].text() == "config-epoch" && field[1].text() == "0") {
            return None;
        }

        let node = self.topology.stale_primary()?;
        let stale_primary = Server::start();
        self.network.connect(node, stale_primary.port());
        let lines = format!(
            "sentinel resolve-hostnames yes\n\
             sentinel announce-hostnames yes\n\
             sentinel monitor main {HOST} {} 2\n",
            self.port(node)
        );
        let stale_sentinel = Server::configured(&lines, &["--sentinel"]);

        // Another failover would excuse the lost tasks and the second leader.
        self.set_down_after(DEFAULT_DOWN_AFTER_MS);
        self.network.redirect_instances(sentinel, stale_sentinel.port());
        meanwhile();

        self.network.redirect_instances(sentinel, replaced.port());
        // Another test's server may get the stale primary's port.
        self.network.redirect_instances(node, self.network.dead_end());
        self.set_down_after(DOWN_AFTER_MS);
        Some(())
    }

    fn set_down_after(&self, ms: u32) {
        let command = ["SENTINEL", "SET", "main", "down-after-milliseconds", &ms.to_string()];
        for sentinel in self.topology.sentinels() {
            eventually(CAP, || self.ask(sentinel, &command));
        }
    }
}
