//! Replicas that are added and removed, within the assumptions that the guide states for an extra replica.

use super::super::chance::Chance;
use super::super::plan::Nanos;
use super::{Event, World};

impl<C: Chance> World<'_, C> {
    /// Adds a replica, unless there are two primaries.
    pub(super) fn add_replica(&mut self, fault: usize, syncs_in: Nanos) {
        if self.servers.is_forked() {
            return;
        }
        self.struck[fault] = self.servers.add_replica();
        if let Some(node) = self.struck[fault] {
            self.checker.figures.replacements += 1;
            self.push(syncs_in.min(self.plan.faults[fault].lasts), Event::Synced { node });
        }
    }

    pub(super) fn synced(&mut self, node: usize) {
        if std::mem::take(&mut self.servers.nodes[node].is_idle) {
            self.begin_full_sync(node);
        }
        self.replicate(node);
    }

    /// Removes one of the replicas, if this fault has added one.
    pub(super) fn remove_replica(&mut self, fault: usize, choice: usize) {
        let replicas: Vec<usize> = self.servers.candidates();
        if self.struck[fault].take().is_some()
            && let Some(&node) = replicas.get(choice % replicas.len().max(1))
        {
            self.note(|| format!("server {node} is removed"));
            self.servers.remove_replica(node);
        }
    }

    /// Whether this replica may be promoted: it has the count of all replicas, or none is needed.
    pub(super) fn may_promote(&self, node: usize) -> bool {
        let counted = self.servers.nodes[node].server.keys.term.as_ref().and_then(|term| term.counted);
        !self.relies_on_count()
            || counted.is_some_and(|it| it.replicas as usize + 1 >= self.servers.present().count())
    }

    /// Whether the primary may lose its term key: it is the only primary, or no count is needed.
    pub(super) fn may_lose_count(&self) -> bool {
        !self.relies_on_count() || !self.servers.is_forked()
    }

    /// Whether there are servers enough for two primaries with a configured quorum each.
    pub(super) fn relies_on_count(&self) -> bool {
        let mut settings = self.plan.instances.iter().filter_map(|it| it.timing.strict);
        settings.any(|strict| 2 * (strict.quorum() as usize + 1) <= self.servers.present().count())
    }
}
