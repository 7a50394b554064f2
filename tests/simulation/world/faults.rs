//! The beginning and the end of each planned fault.

use std::time::Duration;

use super::super::chance::Chance;
use super::super::checker::Cause;
use super::super::plan::{FaultKind, MS, Nanos, PacketFaults, Sides, millis};
use super::{Event, SOON, World};
use crate::election::rules::machine::Input;
use crate::election::store::GroupKeys;

impl<C: Chance> World<'_, C> {
    pub(super) fn fault_begins(&mut self, fault: usize) {
        let now = self.now;
        let fault_ends = now + self.plan.faults[fault].lasts;
        let kind = self.plan.faults[fault].kind.clone();
        let lasts = fault_ends - now;
        let primary = self.servers.primary;
        self.checker.figures.faults += 1;
        self.note(|| format!("fault: {kind:?} for {:.3} ms", millis(lasts)));
        self.push_at(fault_ends, Event::End(fault));
        match kind {
            FaultKind::Pause(who) => self.pause(who, lasts),
            FaultKind::Stall(who) => {
                let it = &mut self.instances[who];
                it.driver_at = it.driver_at.max(fault_ends);
                it.stopping = None;
            }
            FaultKind::Crash(who) => self.killed(who),
            FaultKind::CrashLoop { .. } => {}
            FaultKind::Return(node) => self.return_replica(node),
            FaultKind::Stop(who) => {
                let it = &mut self.instances[who];
                let able = it.machine.is_some() && now >= it.awake_at.max(it.driver_at);
                it.stopping = able.then_some(now);
                self.tell(who, Input::Stop);
            }
            FaultKind::StepDown(who) => {
                self.tell(who, Input::StepDown { pause: Duration::from_nanos(lasts) });
            }
            FaultKind::StepDownFailed(who) => {
                self.tell(who, Input::StepDownFailed { pause: Duration::from_nanos(lasts) });
            }
            FaultKind::Drain { who, start_takes } => {
                if let Some(takes) = start_takes {
                    self.delay_start(who, takes);
                }
                self.tell_in_order(who, Input::SetCandidate(false));
            }
            FaultKind::StuckCallback(who) => self.tell_in_order(who, Input::SetBlocked(true)),
            FaultKind::PanickingCleanUp(who) => {
                self.instances[who].clean_ups_panic_until = fault_ends;
                self.tell(who, Input::StepDown { pause: Duration::ZERO });
            }
            FaultKind::DoubtfulLease(who) => self.tell(who, Input::RenewNow),
            FaultKind::WorkEnds(who) => {
                let it = &self.instances[who];
                if let Some(work) = it.work.filter(|work| !work.is_leaving && work.idle_since().is_none()) {
                    self.returned(who, it.life, work.token);
                }
            }
            FaultKind::JobsReturn(who) => {
                let it = &mut self.instances[who];
                it.jobs_return_until = it.jobs_return_until.max(fault_ends);
                self.let_job_return(who);
            }
            FaultKind::BrokenJobs { who, hangs, is_permanent } => {
                self.break_jobs(who, hangs, if is_permanent { Nanos::MAX } else { fault_ends });
            }
            FaultKind::Lockout(who) => self.lock_out(who, fault_ends),
            FaultKind::PacketFaults(who, packet_faults) => self.instances[who].packet_faults = packet_faults,
            FaultKind::HoleOut(who) => {
                let it = &mut self.instances[who];
                it.hole_out = it.hole_out.max(fault_ends);
            }
            FaultKind::HoleIn(who) => {
                let it = &mut self.instances[who];
                it.hole_in = it.hole_in.max(fault_ends);
            }
            FaultKind::Reset(who) => self.reset(who),
            FaultKind::Deaf(who) => {
                let it = &mut self.instances[who];
                it.deaf_until = it.deaf_until.max(fault_ends);
                self.tell(who, Input::NotificationsLost);
            }
            FaultKind::ForgedWake(who) => {
                let token = (1 << 52) + now;
                self.tell(who, Input::ReleaseNotified { token });
            }
            FaultKind::Freeze => {
                let server = self.servers.primary();
                server.frozen_until = server.frozen_until.max(fault_ends);
            }
            FaultKind::Restart => {
                self.struck[fault] = Some(primary);
                self.go_down(primary);
            }
            FaultKind::Refuse(class) => {
                self.struck[fault] = Some(primary);
                self.servers.primary().refuses = Some(class);
            }
            FaultKind::GoCrash => self.go_dies(),
            FaultKind::GoStop => self.go_stops(),
            FaultKind::LoseData | FaultKind::Rewind(_) | FaultKind::Flush | FaultKind::DeleteTerm
                if !self.may_lose_count() => {}
            FaultKind::LoseData => {
                self.struck[fault] = Some(primary);
                self.go_down(primary);
                self.lose(primary, |keys| *keys = GroupKeys::default());
            }
            FaultKind::Rewind(steps) => {
                self.struck[fault] = Some(primary);
                self.go_down(primary);
                let past = self.servers.nodes[primary].past(steps);
                self.lose(primary, |keys| *keys = past);
            }
            FaultKind::Flush => self.lose(primary, |keys| *keys = GroupKeys::default()),
            FaultKind::DeleteLease => {
                self.serve(primary, Cause::Outside, |server, _| server.keys.lease = None);
            }
            FaultKind::DeleteTerm => {
                self.lose(primary, |keys| {
                    *keys = GroupKeys { lease: keys.lease.take(), ..GroupKeys::default() }
                });
            }
            FaultKind::Overwrite => {
                self.serve(primary, Cause::Outside, |server, now| server.overwrite(now, lasts));
            }
            FaultKind::Move { behind } => {
                self.checker.clock_back = true;
                self.go_down(primary);
                self.lose(primary, |keys| *keys = GroupKeys::default());
                self.servers.primary().jump(-(behind as i64));
                self.come_up(primary);
            }
            FaultKind::Jump(by) => {
                self.checker.clock_back |= by < 0;
                self.serve(primary, Cause::Outside, |server, now| {
                    server.jump(by);
                    server.expire(now);
                });
                if let Some(at) = self.servers.primary().lease_ends() {
                    self.push_at(at.max(now), Event::LeaseEnds { node: primary });
                }
            }
            FaultKind::Failover { old, cut, .. } => {
                if let Some(sides) = cut {
                    // The old primary is among those that are cut off.
                    self.servers.cut(fault, Sides { nodes: sides.nodes | 1 << primary, ..sides });
                }
                self.fail_over(fault, old);
            }
            FaultKind::Split(sides) => self.servers.cut(fault, sides),
            FaultKind::Slow(node, lag) => self.servers.nodes[node].lag = lag,
            FaultKind::Empty(node) => {
                let it = &mut self.servers.nodes[node];
                if it.follows.is_some() {
                    it.is_idle = true;
                    it.link += 1;
                    it.server.keys = GroupKeys::default();
                }
            }
            FaultKind::Replace { syncs_in, .. } => self.add_replica(fault, syncs_in),
            FaultKind::Stray(who, node) => self.instances[who].view = node,
        }
    }

    pub(super) fn fault_ends(&mut self, fault: usize) {
        match self.plan.faults[fault].kind {
            FaultKind::Crash(who) => {
                if self.plan.has_planned_failovers() {
                    self.instances[who].view = self.servers.primary;
                }
                self.start_process(who);
            }
            FaultKind::Stop(who) => {
                self.check_stop(who);
                self.start_process(who);
            }
            FaultKind::Drain { who, .. } => self.tell_in_order(who, Input::SetCandidate(true)),
            FaultKind::StuckCallback(who) => self.tell_in_order(who, Input::SetBlocked(false)),
            FaultKind::BrokenJobs { who, .. } => self.repair_jobs(who),
            FaultKind::PacketFaults(who, _) => self.instances[who].packet_faults = PacketFaults::default(),
            FaultKind::Deaf(who) => self.tell(who, Input::NotificationsRestored),
            FaultKind::HoleOut(who) => self.tell(who, Input::OutageEnded),
            FaultKind::Restart | FaultKind::LoseData | FaultKind::Rewind(_) => {
                if let Some(node) = self.struck[fault].take() {
                    self.come_up(node);
                    self.rejoin();
                }
            }
            FaultKind::Refuse(_) => {
                if let Some(node) = self.struck[fault].take() {
                    self.servers.nodes[node].server.refuses = None;
                }
            }
            FaultKind::Failover { old, .. } => {
                self.servers.heal(fault);
                if let Some(node) = self.struck[fault].take()
                    && old.is_killed()
                {
                    self.come_up(node);
                }
                self.rejoin();
            }
            FaultKind::Split(_) => {
                self.servers.heal(fault);
                self.rejoin();
            }
            FaultKind::Slow(node, _) => self.servers.nodes[node].lag = 0,
            FaultKind::Empty(node) => self.synced(node),
            FaultKind::Replace { removes, .. } => self.remove_replica(fault, removes),
            FaultKind::Stray(who, _) => self.learn(who),
            FaultKind::GoCrash | FaultKind::GoStop => self.go_comes(),
            _ => {}
        }
    }

    /// Plans the exit of an instance that was just promoted, if it is in a crash loop.
    pub(super) fn plan_exit(&mut self, promoted: usize) {
        for fault in &self.plan.faults {
            if let FaultKind::CrashLoop { who, stops } = fault.kind
                && who == promoted
                && (fault.at..fault.at + fault.lasts).contains(&self.now)
            {
                self.push(1500 * MS, Event::Exit { who, stops });
            }
        }
    }

    pub(super) fn exit(&mut self, who: usize, stops: bool) {
        if stops {
            self.tell(who, Input::Stop);
        } else {
            self.killed(who);
        }
        self.push(100 * MS, Event::Restart { who });
    }

    /// Gives an instance an input from outside.
    pub(super) fn tell(&mut self, who: usize, input: Input) {
        let life = self.instances[who].life;
        let lag = self.chance.lag(who, self.instances[who].turns);
        self.push(lag, Event::Turn { who, life, input });
    }

    /// As [`tell`](Self::tell), for the inputs that switch something on and off, and so must not overtake each other.
    pub(super) fn tell_in_order(&mut self, who: usize, input: Input) {
        let it = &mut self.instances[who];
        it.switches.push_back(input);
        let life = it.life;
        self.push(SOON, Event::Switch { who, life });
    }

    pub(super) fn reset(&mut self, who: usize) {
        self.fails(who);
        self.tell(who, Input::NotificationsLost);
        let life = self.instances[who].life;
        self.push(4 * SOON, Event::Turn { who, life, input: Input::NotificationsRestored });
    }

    /// The server loses data.
    fn lose(&mut self, node: usize, what: impl FnOnce(&mut GroupKeys)) {
        self.checker.term_lost = true;
        self.servers.nodes[node].server.losses += 1;
        self.serve(node, Cause::Outside, |server, _| what(&mut server.keys));
        self.note_checkpoint_loss();
    }
}
