//! A cluster, and the moves of its slots.

use std::thread;
use std::time::{Duration, Instant};

use harness::{CAP, Reply, eventually};

use super::{Outcome, Servers, ensure};
use crate::chaos::network::HOST;
use crate::chaos::record::Event;
use crate::chaos::{MS, SECOND, instance};

const SLOTS: usize = 16384;

/// The slot of a job or queue, and the replica set that should have it.
#[derive(Clone, Copy)]
pub(super) struct Slot {
    number: usize,
    set: usize,
}

impl Servers {
    pub(super) fn cluster_settings(&self, node: usize) -> String {
        // A replica may be promoted however old its data is, and never moves to another primary.
        format!(
            "cluster-enabled yes\n\
             cluster-node-timeout 1500\n\
             cluster-replica-validity-factor 0\n\
             cluster-allow-replica-migration no\n\
             cluster-require-full-coverage no\n\
             cluster-announce-ip 127.0.0.1\n\
             cluster-announce-hostname {HOST}\n\
             cluster-preferred-endpoint-type hostname\n\
             cluster-announce-port {}\n\
             cluster-announce-bus-port {}\n",
            self.port(node),
            self.network.node(node).bus.port()
        )
    }

    pub(super) fn join_cluster(&self) {
        let ok = |node, command: &[&str]| eventually(CAP, || self.cluster(node, command));
        let first_slot = |set: usize| self.first_slot(set);
        for node in self.topology.servers() {
            ok(node, &["SET-CONFIG-EPOCH", &(node + 1).to_string()]);
            for other in 0..node {
                let bus = self.network.node(other).bus.port().to_string();
                ok(node, &["MEET", "127.0.0.1", &self.port(other), &bus]);
            }
        }
        for set in 0..self.topology.sets() {
            let primary = self.primary(set);
            ok(
                primary,
                &["ADDSLOTSRANGE", &first_slot(set).to_string(), &(first_slot(set + 1) - 1).to_string()],
            );
            let id = ok(primary, &["MYID"]);
            self.topology.members(set).skip(1).for_each(|replica| _ = ok(replica, &["REPLICATE", id.text()]));
        }
        for (name, key) in instance::keys() {
            let number = ok(0, &["KEYSLOT", &key]).int() as usize;
            let set = (0..self.topology.sets()).rfind(|set| first_slot(*set) <= number).expect("a set");
            self.recorder.add(Event::Placed { name: name.clone(), set });
            self.slots.lock().expect("nothing has run yet").insert(name, Slot { number, set });
        }
    }

    fn first_slot(&self, set: usize) -> usize {
        set * SLOTS / self.topology.sets()
    }

    fn cluster(&self, node: usize, command: &[&str]) -> Outcome<Reply> {
        self.ask(node, &[&["CLUSTER"], command].concat())
    }

    /// Moves the slot of a job or queue to the next replica set, with this pause halfway. If other faults keep
    /// interrupting it, the move is finished after the round. Returns `None` if another slot is moving.
    pub(in crate::chaos) fn move_slot(&self, name: &str, pause: Duration) -> Option<()> {
        let mut slots = self.slots.try_lock().ok()?;
        let slot = slots.get_mut(name)?;
        if self.owner(self.primary(slot.set), slot.number) != Ok(slot.set) {
            return None;
        }
        slot.set = (slot.set + 1) % self.topology.sets();
        self.recorder.add(Event::Moving { name: name.to_owned(), to: slot.set });
        if !pause.is_zero() && self.migrate(*slot, true).is_ok() {
            thread::sleep(pause);
        }
        let began = Instant::now();
        while began.elapsed() < 5 * SECOND {
            if self.migrate(*slot, false).is_ok() {
                self.recorder.add(Event::Moved { name: name.to_owned() });
                break;
            }
            thread::sleep(200 * MS);
        }
        Some(())
    }

    /// Moves the slot's keys one by one, from whoever claims it, like `redis-cli --cluster fix`.
    fn migrate(&self, slot: Slot, stops_halfway: bool) -> Outcome {
        let sources = (0..self.topology.sets()).filter(|set| *set != slot.set).map(|set| self.primary(set));
        self.migrate_between(&Vec::from_iter(sources), self.primary(slot.set), slot.number, stops_halfway)
    }

    fn migrate_between(&self, sources: &[usize], target: usize, slot: usize, stops_halfway: bool) -> Outcome {
        let number = &*slot.to_string();
        // A key that times out on its way would end up on both nodes.
        let server = self.claim(target).ok_or("the target is frozen or down")?;
        let (id, port) = (self.cluster(target, &["MYID"])?, server.port().to_string());
        for &source in sources {
            if self.owning_node(source, slot)? != Some(source) {
                continue;
            }
            if self.owning_node(target, slot)? != Some(target) {
                let source = self.cluster(source, &["MYID"])?;
                // After a failover, the target may know no owner, and would refuse the keys.
                self.cluster(target, &["SETSLOT", number, "NODE", source.text()])?;
                self.cluster(target, &["SETSLOT", number, "IMPORTING", source.text()])?;
            }
            self.cluster(source, &["SETSLOT", number, "MIGRATING", id.text()])?;
            loop {
                let keys = self.cluster(source, &["GETKEYSINSLOT", number, "1000"])?;
                for key in keys.list().iter().step_by(if stops_halfway { 2 } else { 1 }) {
                    self.ask(source, &["MIGRATE", "127.0.0.1", &port, key.text(), "0", "5000", "REPLACE"])?;
                }
                if stops_halfway || keys.list().is_empty() {
                    break;
                }
            }
        }
        if !stops_halfway {
            // The target first, so that the slot always has an owner.
            self.cluster(target, &["SETSLOT", number, "NODE", id.text()])?;
            self.cluster(target, &["BUMPEPOCH"])?;
            for &source in sources {
                self.cluster(source, &["SETSLOT", number, "NODE", id.text()])?;
            }
        }
        Ok(())
    }

    /// An interrupted move can leave the slot open or leave outdated keys behind, which would disturb a later round.
    fn clean_up(&self, slot: Slot, node: usize) -> Outcome {
        let (number, set) = (&*slot.number.to_string(), self.topology.set_of(node));
        if set != slot.set {
            for key in self.cluster(node, &["GETKEYSINSLOT", number, "1000"])?.list() {
                let owner = self.cluster(self.primary(slot.set), &["MYID"])?;
                self.cluster(self.primary(set), &["SETSLOT", number, "IMPORTING", owner.text()])?;
                // The key may be only on a replica, and a DEL that finds nothing is not replicated.
                self.ask_after(self.primary(set), "ASKING", &["SET", key.text(), ""])?;
                self.ask_after(self.primary(set), "ASKING", &["DEL", key.text()])?;
            }
        }
        self.cluster(self.primary(set), &["SETSLOT", number, "STABLE"]).map(drop)
    }

    /// The replica set that has the slot, according to this node.
    fn owner(&self, node: usize, slot: usize) -> Outcome<usize> {
        Ok(self.owning_node(node, slot)?.map_or(usize::MAX, |owner| self.topology.set_of(owner)))
    }

    fn owning_node(&self, node: usize, slot: usize) -> Outcome<Option<usize>> {
        let ranges = self.cluster(node, &["SLOTS"])?;
        let mut ranges = ranges.list().iter().map(Reply::list);
        let range = ranges.find(|it| (it[0].int()..=it[1].int()).contains(&(slot as i64)));
        let port = range.map(|range| range[2].list()[1].int().to_string());
        Ok(self.topology.servers().find(|it| Some(self.port(*it)) == port))
    }

    /// Overlapping failovers can leave a replica that follows another replica. During a move, they can even leave the old
    /// primary with the moved slot, and the new one with the others.
    fn repair(&self, set: usize) -> Outcome {
        let primary =
            self.owning_node(self.primary(set), self.first_slot(set))?.ok_or("a slot has no owner")?;
        let id = self.cluster(primary, &["MYID"])?;
        for node in self.topology.members(set).filter(|node| *node != primary) {
            for slot in self.slots.lock().expect("no fault has panicked").values() {
                if self.owning_node(node, slot.number)? == Some(node) {
                    self.migrate_between(&[node], primary, slot.number, false)?;
                }
            }
            if !self.replication(node)?.contains(&format!("master_port:{}", self.port(primary))) {
                // A former primary can have outdated keys. A replica refuses this.
                self.ask(node, &["FLUSHALL"]).ok();
                self.cluster(node, &["REPLICATE", id.text()])?;
            }
        }
        Ok(())
    }

    pub(super) fn check_cluster(&self, waited: Duration) -> Outcome {
        for set in 0..self.topology.sets() {
            if waited > CAP / 3 && self.check_replicas(self.primary(set)).is_err() {
                self.repair(set)?;
            }
            self.check_replicas(self.primary(set))?;
        }
        for node in self.topology.servers() {
            let (info, nodes) = (self.cluster(node, &["INFO"])?, self.cluster(node, &["NODES"])?);
            let (info, nodes) = (info.text(), nodes.text());
            ensure(info.contains("cluster_state:ok") && info.contains("cluster_size:3"), info)?;
            ensure(!nodes.contains("fail") && nodes.matches("slave").count() == 6, nodes)?;
        }
        for (name, slot) in &*self.slots.lock().expect("no fault has panicked") {
            for node in self.topology.servers() {
                if self.owner(node, slot.number)? != slot.set {
                    self.migrate(*slot, false)?;
                    self.recorder.add(Event::Moved { name: name.clone() });
                    return Err(format!("node {node} has the slot of {name} elsewhere"));
                }
            }
            self.topology.servers().try_for_each(|node| self.clean_up(*slot, node))?;
        }
        Ok(())
    }
}
