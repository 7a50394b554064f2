//! The network, and the instances' I/O threads.

use super::super::chance::{Chance, Delivery};
use super::super::checker::Cause;
use super::super::instance::Request;
use super::super::plan::{Conditions, MS, Nanos, PacketFaults, nanos};
use super::super::server::{Ask, GoAsk};
use super::{Event, GO, Packet, SOON, World, passing};
use crate::election::model::{Action, Answer, FollowUpScript, LeaseOperation, LeaseScript, ScriptReply};
use crate::election::rules::machine::Input;
use crate::election::rules::succession::HEAD_START;
use crate::election::store::evaluation::{ReplicaWait, after_follow_up};
use crate::election::store::loss::{first_ages, is_undated};
use crate::election::store::strict::evaluate;
use crate::redis::{CallError, ClaimedAges, Outcome};

/// Marks the number of a second request, which follows from the answer to the first.
const FOLLOWS: u64 = 1 << 40;

impl<C: Chance> World<'_, C> {
    pub(super) fn depart(&mut self, who: usize, life: u64, op: u64) {
        let now = self.now;
        if !self.lives(who, life) {
            return;
        }
        let it = &mut self.instances[who];
        let Some(request) = it.request.filter(|request| request.op == op) else { return };
        let awake_at = it.awake_at;
        if now < awake_at {
            return self.push_at(awake_at, Event::Depart { who, life, op });
        }
        if it.local(now) >= request.until {
            return;
        }
        if self.plan.bug.is_some_and(|bug| bug.loses(it, request.action)) {
            return;
        }
        it.asks = it.view;
        if self.servers.nodes[it.view].server.outages > 0 {
            return self.answered(who, op, Err(passing(Outcome::NotSent)));
        }
        let batch = [it.operation(request.action)];
        self.transmit(who, op, batch[0].clone(), first_ages(&batch), ReplicaWait::for_batch(&batch));
    }

    /// Sends a call to the server that the instance takes for the primary.
    fn transmit(
        &mut self,
        who: usize,
        op: u64,
        call: LeaseOperation,
        ages: ClaimedAges,
        wait: Option<ReplicaWait>,
    ) {
        let now = self.now;
        let it = &self.instances[who];
        let (ttl, id, life, node) = (it.ttl(), it.id.clone(), it.life, it.asks);
        let (packet_faults, hole_out, hole_in) = (it.packet_faults, it.hole_out, it.hole_in);
        // The second request has its own delivery.
        let number = if it.concluded.is_some() { op | FOLLOWS } else { op };
        let packet_faults =
            if self.plan.conditions == Conditions::Calm { PacketFaults::default() } else { packet_faults };
        let Delivery { mut request, mut reply, copy } =
            self.chance.delivery(who, number, packet_faults, nanos(ttl));
        if matches!(call.script, LeaseScript::FollowUp(FollowUpScript::Announce { .. })) {
            request = request.map(|takes| takes + nanos(HEAD_START));
        }
        self.through(who, number, &mut request, hole_out.max(self.cut_until(who, node)));
        self.through(who, number, &mut reply, hole_in);
        let claim = Some(self.claim(who, node, ages));
        let packet = Packet { who, life, op, id, ttl, ask: Ask::Ours(call), claim, node, wait, reply };
        let boot = self.servers.nodes[node].server.boot;
        // After the last fault all deliveries are fast.
        let latest = self.plan.quiet_at.max(now + MS);
        if let Some(takes) = copy {
            let packet = Packet { reply: None, ..packet.clone() };
            self.push_at((now + takes).min(latest), Event::Arrive { packet, boot });
        }
        if let Some(takes) = request {
            self.push_at((now + takes).min(latest), Event::Arrive { packet, boot });
        }
    }

    /// A packet that is sent into a black hole is lost, or arrives after the fault.
    fn through(&mut self, who: usize, number: u64, way: &mut Option<Nanos>, hole: Nanos) {
        if self.now < hole {
            let (kept, waits) = (self.chance.survives(who, number), hole - self.now);
            *way = way.filter(|_| kept).map(|takes| waits + takes);
        }
    }

    /// When an instance reaches this server again.
    pub(super) fn cut_until(&self, who: usize, node: usize) -> Nanos {
        let faults = self.servers.between(who, node).map(|fault| &self.plan.faults[fault]);
        faults.map(|fault| fault.at + fault.lasts).max().unwrap_or(0)
    }

    pub(super) fn arrive(&mut self, packet: Packet, boot: u64) {
        let (now, node) = (self.now, packet.node);
        let server = &self.servers.nodes[node].server;
        if boot != server.boot {
            return;
        }
        if now < server.frozen_until {
            let thaw = server.frozen_until;
            return self.push_at(thaw, Event::Arrive { packet, boot });
        }
        self.checker.figures.commands += 1;
        self.servers.nodes[node].server.replicas = self.servers.listed_by(node);
        let cause = match packet.ask {
            Ask::Ours(LeaseOperation {
                script: LeaseScript::Release { .. } | LeaseScript::FollowUp(FollowUpScript::Withdraw { .. }),
                ..
            })
            | Ask::Go(GoAsk::Release) => Cause::Released,
            Ask::Ours(LeaseOperation { script: LeaseScript::Restore { .. }, .. }) => Cause::Restored,
            _ => Cause::Renewed,
        };
        let (mut result, bug) = (Ok(Answer::Vacant.into()), self.plan.bug);
        // First expire the lease, so that its end does not count as an effect of this request.
        self.expire_lease(node);
        self.serve(node, cause, |server, now| {
            let Packet { id, ttl, ask, claim, .. } = &packet;
            server.claim.clone_from(claim);
            result = match bug {
                Some(bug) => bug.execute(server, now, id, *ttl, ask),
                None => server.execute(now, id, *ttl, ask),
            };
        });
        self.note(|| match &packet.ask {
            Ask::Ours(call) => format!("server {node}: {} {:?} -> {result:?}", packet.who, call.script),
            Ask::Go(ask) => format!("server {node}: Go {ask:?} -> {result:?}"),
        });
        if let (Ask::Ours(call), Ok(ScriptReply { answer: Answer::Renewed { .. }, .. })) =
            (&packet.ask, &result)
            && bug.is_none()
        {
            self.note_renewed_checkpoint(node, call);
        }
        if let (Ask::Ours(call), Ok(ScriptReply { answer: Answer::Released, .. })) = (&packet.ask, &result)
            && let LeaseScript::Release { token, .. }
            | LeaseScript::FollowUp(FollowUpScript::Announce { token }) = &call.script
        {
            (0..self.instances.len())
                .for_each(|who| self.notify(who, node, Input::ReleaseNotified { token: *token }));
        }
        for (id, token) in self.servers.nodes[node].server.named.take() {
            if let Some(who) = self.instances.iter().position(|it| it.id == id) {
                self.notify(who, node, Input::NamedSuccessor { token });
            }
        }
        self.await_replicas(packet, result);
    }

    /// Sends the reply, once enough replicas have acknowledged the request.
    pub(super) fn send_reply(
        &mut self,
        packet: Packet,
        result: Result<ScriptReply, CallError>,
        acknowledged: u32,
    ) {
        let (who, node) = (packet.who, packet.node);
        let mut reply = packet.reply;
        if who != GO {
            self.through(who, packet.op, &mut reply, self.cut_until(who, node));
        }
        if let Some(takes) = reply {
            let boot = self.servers.nodes[node].server.boot;
            self.push(takes, Event::Reply { packet, result, acknowledged, boot });
        }
    }

    fn notify(&mut self, who: usize, node: usize, input: Input) {
        let it = &self.instances[who];
        let hears = it.view == node && self.now >= self.cut_until(who, node);
        if hears && self.now >= it.deaf_until && self.now >= it.hole_in && it.machine.is_some() {
            let (life, turns) = (it.life, it.turns);
            let takes = 2 * SOON + self.chance.lag(who, turns);
            self.push(takes, Event::Turn { who, life, input });
        }
    }

    pub(super) fn reply(
        &mut self,
        packet: Packet,
        result: Result<ScriptReply, CallError>,
        acknowledged: u32,
        boot: u64,
    ) {
        let Packet { who, life, op, node, .. } = packet;
        if !self.lives(who, life) || boot != self.servers.nodes[node].server.boot {
            return;
        }
        let it = &mut self.instances[who];
        if self.now < it.awake_at {
            let at = it.awake_at;
            return self.push_at(at, Event::Reply { packet, result, acknowledged, boot });
        }
        let Some(request) = it.request.filter(|request| request.op == op) else { return };
        if let Some(concluded) = it.concluded.take() {
            return self.answered(who, op, after_follow_up(concluded.result, result));
        }
        if is_undated(&result) {
            let call = it.operation(request.action);
            self.date_server(who, node);
            return self.transmit(who, op, call, ClaimedAges::Always, packet.wait);
        }
        if matches!(request.action, Action::Acquire { .. }) && result.is_ok() {
            self.volunteer_if_asked(who, node);
        }
        let it = &self.instances[who];
        let acknowledged = self.plan.bug.map_or(acknowledged, |bug| bug.acknowledged(&result, acknowledged));
        let operation = it.operation(request.action);
        let forget = self.plan.bug.and_then(|bug| bug.follow_up(&result));
        let rejected = result.as_ref().ok().and_then(|reply| self.check_win(&packet, &operation, reply));
        let mut concluded = rejected.unwrap_or_else(|| evaluate(&operation, result, &Ok(acknowledged)));
        if self.plan.has_sentinels
            && let Ok(answer) = concluded.result
        {
            concluded = self.ask_sentinels(who, node, &operation, answer);
        }
        if let (Action::Release { token }, Ok(Answer::HandedOver)) = (request.action, &concluded.result) {
            concluded.result = Ok(Answer::Released);
            concluded.follow_up = Some(operation.followed_by(FollowUpScript::Announce { token }));
        }
        if let Some(forget) = forget {
            concluded.follow_up = Some(operation.followed_by(forget));
        }
        match concluded.follow_up.take() {
            None => self.answered(who, op, concluded.result),
            Some(call) => {
                self.instances[who].concluded = Some(concluded);
                self.transmit(who, op, call, ClaimedAges::IfFresh, None);
            }
        }
    }

    pub(super) fn timeout(&mut self, who: usize, life: u64, op: u64) {
        let it = &self.instances[who];
        if !self.lives(who, life) {
            return;
        }
        if self.now < it.awake_at {
            return self.push_at(it.awake_at, Event::Timeout { who, life, op });
        }
        if it.request.is_some_and(|request| request.op == op && it.local(self.now) >= request.until) {
            self.fails(who);
        }
    }

    /// Fails the request under way, because its connection was lost.
    pub(super) fn fails(&mut self, who: usize) {
        let it = &mut self.instances[who];
        if let Some(socket) = &mut it.sighting {
            socket.boot = None;
        }
        let Some(Request { op, .. }) = it.request else { return };
        let unknown = passing(Outcome::Unknown);
        let result = match it.concluded.take() {
            Some(concluded) => after_follow_up(concluded.result, Err(unknown)),
            None => Err(unknown),
        };
        self.answered(who, op, result);
    }

    /// Ends this request, if the I/O thread still waits for it.
    fn answered(&mut self, who: usize, op: u64, result: Result<Answer, CallError>) {
        let it = &mut self.instances[who];
        let life = it.life;
        if it.request.take_if(|request| request.op == op).is_some() {
            let lag = self.chance.lag(who, op);
            self.push(lag, Event::Turn { who, life, input: Input::Answer { op, result } });
        }
    }
}
