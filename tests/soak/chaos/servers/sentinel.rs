//! A primary, its replicas and their Sentinels.

use std::time::Duration;

use harness::{CAP, eventually};

use super::{Outcome, Servers, ensure};
use crate::chaos::network::HOST;

/// For how long a primary must be silent before a failover begins.
pub(super) const DOWN_AFTER_MS: u32 = 1500;

impl Servers {
    pub(super) fn start_sentinels(&mut self) {
        let primary = self.port(0);
        for replica in self.topology.servers().skip(1) {
            for command in [&["REPLICAOF", HOST, &primary][..], &["CONFIG", "REWRITE"]] {
                eventually(CAP, || self.ask(replica, command));
            }
        }
        // A Sentinel looks for new replicas only every ten seconds, so they must exist when it starts.
        eventually(CAP, || self.replication(0).and_then(|it| ensure(it.contains("connected_slaves:2"), &it)));
        for node in self.topology.sentinels() {
            let lines = format!(
                "sentinel resolve-hostnames yes\n\
                 sentinel announce-hostnames yes\n\
                 sentinel announce-ip {HOST}\n\
                 sentinel announce-port {}\n\
                 sentinel monitor main {HOST} {primary} 2\n\
                 sentinel down-after-milliseconds main {DOWN_AFTER_MS}\n\
                 sentinel failover-timeout main 3000\n\
                 sentinel parallel-syncs main 2\n",
                self.port(node)
            );
            self.add(&lines, &["--sentinel"]);
        }
    }

    pub(super) fn check_sentinels(&self, waited: Duration) -> Outcome {
        let mut named = Vec::new();
        for node in self.topology.sentinels() {
            let reply = self.ask(node, &["SENTINEL", "MASTER", "main"])?;
            let field = |name| reply.list().chunks(2).find(|it| it[0].text() == name).map(|it| it[1].text());
            let primary = self.topology.servers().find(|it| field("port") == Some(&self.port(*it)));
            let is_ready = [field("flags"), field("num-other-sentinels")] == [Some("master"), Some("2")];
            named.push((primary.expect("a Sentinel names one of the servers"), is_ready));
        }
        let primary = named[0].0;
        // Overlapping failovers can leave only replicas, all too old for a promotion.
        if waited > CAP && named.iter().all(|it| it.0 == primary) {
            self.ask(primary, &["REPLICAOF", "NO", "ONE"])?;
            self.ask(primary, &["CONFIG", "REWRITE"])?;
        }
        ensure(named.iter().all(|it| *it == (primary, true)), &format!("the Sentinels say {named:?}"))?;
        self.check_replicas(primary)
    }
}
