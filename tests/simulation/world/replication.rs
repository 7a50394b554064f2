//! Replication between the servers, and failovers.

use super::super::bugs::Bug;
use super::super::chance::Chance;
use super::super::plan::{FaultKind, MS, Nanos, OldPrimary};
use super::super::server::ServerAge;
use super::{Event, Packet, World};
use crate::election::model::{Answer, ScriptReply};
use crate::election::rules::machine::Input;
use crate::election::store::GroupKeys;
use crate::election::store::evaluation::ReplicaWait;
use crate::redis::CallError;

/// An executed request whose reply waits until replicas acknowledge it.
#[derive(Debug)]
pub(super) struct Waiting {
    number: u64,
    /// How many replicas must acknowledge it.
    replicas: u32,
    offset: u64,
    /// The connection that it came over, and the primary's reign at that time.
    boot: u64,
    link: u64,
    packet: Packet,
    result: Result<ScriptReply, CallError>,
}

impl<C: Chance> World<'_, C> {
    /// Sends a replica the primary's keys. They arrive after everything that was sent before.
    pub(super) fn replicate(&mut self, to: usize) {
        let it = &self.servers.nodes[to];
        let Some(from) = it.follows else { return };
        let primary = &self.servers.nodes[from];
        if it.is_idle || it.is_absent || primary.server.outages > 0 || self.servers.is_cut(from, to) {
            return;
        }
        let (offset, reign, keys) = (primary.offset, primary.link, primary.server.keys.clone());
        let at = self.now + self.lag_of(to, offset << 1);
        // After the last fault replication is fast.
        let latest = self.plan.quiet_at.max(self.now + MS);
        let it = &mut self.servers.nodes[to];
        it.busy_until = it.busy_until.max(at).min(latest);
        let (at, link) = (it.busy_until, it.link);
        self.push_at(at, Event::Replicate { to, link, from, reign, offset, keys });
    }

    /// How long something takes between a replica and its primary.
    fn lag_of(&mut self, replica: usize, number: u64) -> Nanos {
        let it = &self.servers.nodes[replica];
        let takes = self.chance.replication(replica, it.link << 32 | number) + it.lag;
        // After the last fault replication is fast.
        if self.now < self.plan.quiet_at { takes } else { takes.min(MS) }
    }

    pub(super) fn replicated(
        &mut self,
        to: usize,
        link: u64,
        (from, reign): (usize, u64),
        offset: u64,
        keys: GroupKeys,
    ) {
        let it = &mut self.servers.nodes[to];
        if it.link != link || it.server.outages > 0 {
            return;
        }
        it.server.keys = keys;
        let takes = self.lag_of(to, offset << 1 | 1);
        if !self.servers.is_cut(from, to) {
            self.push(takes, Event::Acknowledge { to: from, reign, by: to, offset });
        }
    }

    pub(super) fn acknowledged(&mut self, to: usize, reign: u64, by: usize, offset: u64) {
        let primary = &mut self.servers.nodes[to];
        if primary.link != reign {
            return;
        }
        let thaw = primary.server.frozen_until;
        if self.now < thaw {
            return self.push_at(thaw, Event::Acknowledge { to, reign, by, offset });
        }
        primary.acknowledge(by, offset);
        let nodes = &self.servers.nodes;
        let is_done =
            |it: &mut Waiting| it.packet.node == to && nodes[to].count(it.offset, to) >= it.replicas;
        let done: Vec<_> = self.waiting.extract_if(.., is_done).collect();
        done.into_iter().for_each(|it| self.waited(it));
    }

    /// Sends the reply to an executed request, or lets it wait for replicas.
    pub(super) fn await_replicas(&mut self, packet: Packet, result: Result<ScriptReply, CallError>) {
        let node = &self.servers.nodes[packet.node];
        let (offset, boot, link) = (node.offset, node.server.boot, node.link);
        let number = self.pushed;
        let Some(wait) = packet.wait.filter(|_| result.is_ok() && packet.reply.is_some()) else {
            return self.send_reply(packet, result, 0);
        };
        // A session sends a second WAIT for this.
        let wait: ReplicaWait = result.iter().fold(wait, ReplicaWait::raised_by);
        let waiting = Waiting { number, replicas: wait.replicas, offset, boot, link, packet, result };
        if node.count(offset, waiting.packet.node) >= wait.replicas {
            return self.waited(waiting);
        }
        self.waiting.push(waiting);
        self.push(wait.limit.as_nanos() as u64, Event::WaitEnds { number });
    }

    pub(super) fn wait_ends(&mut self, number: u64) {
        let Some(at) = self.waiting.iter().position(|it| it.number == number) else { return };
        let thaw = self.servers.nodes[self.waiting[at].packet.node].server.frozen_until;
        if self.now < thaw {
            return self.push_at(thaw, Event::WaitEnds { number });
        }
        let waiting = self.waiting.swap_remove(at);
        self.waited(waiting);
    }

    fn waited(&mut self, Waiting { boot, link, offset, packet, result, .. }: Waiting) {
        let node = &self.servers.nodes[packet.node];
        if node.server.boot == boot {
            // A primary that has become a replica ends the wait.
            // A session refuses a win if a full sync has begun meanwhile.
            let is_outdated = result.as_ref().is_ok_and(|reply| {
                matches!(reply.answer, Answer::Won { .. })
                    && reply.data_set.as_ref() != Some(&node.server.lineage)
            });
            let count = if node.link == link && !is_outdated { node.count(offset, packet.node) } else { 0 };
            self.note(|| format!("server {}: {count} replicas have what {} asked", packet.node, packet.who));
            self.send_reply(packet, result, count);
        }
    }

    /// Ends the connections of a server.
    pub(super) fn disconnect(&mut self, node: usize) {
        self.servers.nodes[node].server.boot += 1;
        for who in 0..self.instances.len() {
            let it = &self.instances[who];
            if it.request.is_some() && it.asks == node {
                self.fails(who);
            }
            if self.instances[who].view == node {
                self.tell(who, Input::NotificationsLost);
            }
        }
    }

    pub(super) fn go_down(&mut self, node: usize) {
        self.servers.nodes[node].server.outages += 1;
        self.disconnect(node);
    }

    /// Starts a server again, with the keys that it still has in a new data set.
    pub(super) fn come_up(&mut self, node: usize) {
        let it = &mut self.servers.nodes[node];
        it.server.outages -= 1;
        if it.server.outages > 0 {
            return;
        }
        it.link += 1;
        if it.follows.is_none() {
            it.forget_acknowledgements();
            self.servers.renew_id(node, ServerAge::Since(self.now));
            self.servers.replicas_of(node).into_iter().for_each(|replica| self.replicate(replica));
        } else {
            self.replicate(node);
        }
        for who in 0..self.instances.len() {
            if self.instances[who].view == node {
                self.tell(who, Input::NotificationsRestored);
            }
        }
    }

    /// Plans the replacement of the primary: when it happens, and when each server and instance learns of it.
    pub(super) fn fail_over(&mut self, fault: usize, old: OldPrimary) {
        let primary = self.servers.primary;
        self.struck[fault] = Some(primary);
        self.servers.keep_untold(fault, primary);
        if old.is_killed() {
            self.go_down(primary);
        }
        let time = self.plan.faults[fault].lasts;
        let after = match old {
            OldPrimary::Retired { .. } => 0,
            _ => self.chance.within(fault, PROMOTION, time / 2),
        };
        self.push(after, Event::Promote { fault });
        if let OldPrimary::Back(_) = old {
            let after = self.chance.within(fault, RETURN, time);
            self.push(after, Event::ComeBack { fault });
        }
    }

    pub(super) fn promote(&mut self, fault: usize) {
        let FaultKind::Failover { to, old, .. } = self.plan.faults[fault].kind else { return };
        let mut candidates: Vec<usize> = self.servers.candidates();
        candidates.retain(|node| self.may_promote(*node));
        // Another fault may have replaced it already.
        let is_due = self.struck[fault] == Some(self.servers.primary);
        let Some(&chosen) = candidates.get(to % candidates.len().max(1)).filter(|_| is_due) else { return };
        self.checker.figures.failovers += 1;
        self.checker.figures.counted_failovers += u64::from(self.relies_on_count());
        self.note(|| format!("server {chosen} becomes the primary"));
        let replaced = self.servers.primary;
        self.servers.promote(chosen, self.now);
        self.note_checkpoint_loss();
        self.expire_lease(chosen);
        self.note_prolonged_lease(replaced);
        let plan = &self.plan.faults[fault];
        let rest = (plan.at + plan.lasts).saturating_sub(self.now);
        for node in 0..self.servers.nodes.len() {
            let after = self.chance.within(fault, node, rest);
            self.push(after, Event::Attach { node });
        }
        let learnt_within = if let OldPrimary::Retired { left_within } = old { left_within } else { rest };
        for who in 0..self.instances.len() {
            let after = self.chance.within(fault, INSTANCES + who, learnt_within);
            self.push(after, Event::Learn { who });
        }
    }

    /// A primary that was killed and replaced comes back, and does not know that yet.
    pub(super) fn come_back(&mut self, fault: usize) {
        let (Some(node), FaultKind::Failover { old: OldPrimary::Back(steps), .. }) =
            (self.struck[fault].take(), &self.plan.faults[fault].kind)
        else {
            return;
        };
        if node != self.servers.primary || self.may_lose_count() {
            self.servers.nodes[node].server.keys = self.servers.nodes[node].past(*steps);
            self.note_checkpoint_loss();
        }
        self.note(|| format!("server {node} comes back"));
        self.come_up(node);
    }

    pub(super) fn attach(&mut self, node: usize) {
        if self.servers.attach(node) {
            let primary = self.servers.primary;
            self.note(|| format!("server {node} follows {primary}"));
            if std::mem::take(&mut self.servers.nodes[node].has_diverged) {
                self.begin_full_sync(node);
            }
            // Sentinels end the connections of a server that becomes a replica; the server itself does not.
            if !self.chance.survives(SERVERS + node, self.servers.nodes[node].link) {
                self.disconnect(node);
            }
            self.replicate(node);
        }
    }

    pub(super) fn return_replica(&mut self, node: usize) {
        if self.servers.send_back(node) {
            self.begin_full_sync(node);
            self.replicate(node);
        }
    }

    /// The number of a primary's full syncs is part of its data set's id.
    pub(super) fn begin_full_sync(&mut self, replica: usize) {
        if let Some(primary) = self.servers.nodes[replica].follows
            && self.plan.bug != Some(Bug::FullSyncIgnored)
        {
            self.note(|| format!("server {replica} begins a full sync from {primary}"));
            self.servers.renew_lineage(primary);
        }
    }

    /// An instance learns which server is the primary, unless a fault prevents that.
    pub(super) fn learn(&mut self, who: usize) {
        let primary = self.servers.primary;
        if self.instances[who].view != primary && self.cut_until(who, primary) <= self.now {
            self.instances[who].view = primary;
            self.note(|| format!("{who} turns to server {primary}"));
            self.tell(who, Input::NotificationsLost);
            self.tell(who, Input::NotificationsRestored);
        }
    }

    /// After a fault, the servers and instances that it cut off learn which server is the primary, unless another fault
    /// prevents that.
    pub(super) fn rejoin(&mut self) {
        if self.servers.is_failing_over() {
            return (0..self.servers.nodes.len()).for_each(|node| self.replicate(node));
        }
        for node in 0..self.servers.nodes.len() {
            self.attach(node);
            self.replicate(node);
        }
        (0..self.instances.len()).for_each(|who| self.learn(who));
    }
}

/// The number for which the moment of the promotion is drawn. Smaller numbers are servers.
const PROMOTION: usize = 100;
const RETURN: usize = 101;
const INSTANCES: usize = 110;
/// The numbers of instances begin here, after those of servers.
const SERVERS: usize = 50;
