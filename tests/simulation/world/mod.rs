//! A world in virtual time: instances, a network, a server and the faults of a plan, one event after the other.

mod checkpoints;
mod clean_up;
mod commands;
mod faults;
mod go;
mod jobs;
mod lease;
mod lockouts;
mod maintenance;
mod network;
mod outages;
mod register;
mod replication;
mod sentinels;
mod sightings;
mod threads;

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::time::Duration;

pub(super) use self::sightings::SocketSighting;
use super::chance::Chance;
use super::checker::{Checker, Figures};
use super::instance::Instance;
use super::plan::{Nanos, Plan, millis};
use super::replicas::Servers;
use super::server::Ask;
use crate::election::model::{InstanceId, ScriptReply};
use crate::election::rules::machine::Input;
use crate::election::store::GroupKeys;
use crate::election::store::evaluation::ReplicaWait;
use crate::redis::{CallError, ErrorClass, Outcome};
use checkpoints::Checkpoints;
use go::Go;
use lockouts::LockedOutJob;
use register::Register;
use replication::Waiting;

/// The number of the Go instance in events.
const GO: usize = 99;
/// How long it takes to notice that a connection was refused or reset.
const SOON: Nanos = 100_000;

/// A planned event.
#[derive(Clone, Debug)]
enum Event {
    /// The driver's thread takes an input.
    Turn {
        who: usize,
        life: u64,
        input: Input,
    },
    /// The driver's thread takes the first of the instance's `switches`.
    Switch {
        who: usize,
        life: u64,
    },
    /// The time has come that the machine asked to be called at.
    Alarm {
        who: usize,
        life: u64,
        alarm: u64,
    },
    /// The I/O thread sends a request.
    Depart {
        who: usize,
        life: u64,
        op: u64,
    },
    /// A request arrives at the server.
    Arrive {
        packet: Packet,
        boot: u64,
    },
    /// A reply arrives at the instance.
    Reply {
        packet: Packet,
        result: Result<ScriptReply, CallError>,
        acknowledged: u32,
        boot: u64,
    },
    /// The primary's keys arrive at a replica.
    Replicate {
        to: usize,
        link: u64,
        from: usize,
        reign: u64,
        offset: u64,
        keys: GroupKeys,
    },
    /// A replica's acknowledgement arrives at the primary.
    Acknowledge {
        to: usize,
        reign: u64,
        by: usize,
        offset: u64,
    },
    /// The time limit for acknowledgements is over.
    WaitEnds {
        number: u64,
    },
    /// A replica takes the primary's place.
    Promote {
        fault: usize,
    },
    /// A server learns which primary to replicate.
    Attach {
        node: usize,
    },
    /// A new replica has copied its primary.
    Synced {
        node: usize,
    },
    /// An instance learns which server is the primary.
    Learn {
        who: usize,
    },
    /// A primary that was killed, and replaced meanwhile, comes back as one.
    ComeBack {
        fault: usize,
    },
    /// The I/O thread's deadline for a request is over.
    Timeout {
        who: usize,
        life: u64,
        op: u64,
    },
    /// The leader work returns.
    Returned {
        who: usize,
        life: u64,
        token: u64,
    },
    /// A reader drops the demotion of this term.
    ReaderIsDone {
        who: usize,
        life: u64,
        token: u64,
    },
    /// The slow start of a service returns.
    ServiceStarted {
        who: usize,
        life: u64,
        token: u64,
    },
    /// A job that was locked out tries to connect again.
    JobConnects(LockedOutJob),
    /// The lease may have expired.
    LeaseEnds {
        node: usize,
    },
    /// The Go instance sends its next request.
    GoTurn {
        life: u64,
    },
    /// An instance in a crash loop ends.
    Exit {
        who: usize,
        stops: bool,
    },
    /// Its supervisor starts it again.
    Restart {
        who: usize,
    },
    Begin(usize),
    End(usize),
    /// A new process replaces one that an extra fault has killed.
    Start {
        who: usize,
        life: u64,
    },
}

/// A request under way.
#[derive(Clone, Debug)]
struct Packet {
    who: usize,
    life: u64,
    op: u64,
    id: InstanceId,
    ttl: Duration,
    ask: Ask,
    claim: Option<crate::redis::ServerClaim>,
    /// The server that it is sent to.
    node: usize,
    /// The acknowledgements that the reply waits for.
    wait: Option<ReplicaWait>,
    /// How long the reply takes. `None` if it is lost or nobody waits for it.
    reply: Option<Nanos>,
}

struct Scheduled {
    at: Nanos,
    number: u64,
    event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

/// A world under way.
pub(super) struct World<'a, C> {
    plan: &'a Plan,
    chance: &'a mut C,
    now: Nanos,
    queue: BinaryHeap<Reverse<Scheduled>>,
    pushed: u64,
    servers: Servers,
    /// The requests whose replies wait for replicas.
    waiting: Vec<Waiting>,
    /// For each fault under way, the server that it concerns.
    struck: Vec<Option<usize>>,
    instances: Vec<Instance>,
    go: Option<Go>,
    /// When standbys have answered a leader that was locked out.
    volunteered_at: Vec<Nanos>,
    register: Register,
    checkpoints: Checkpoints,
    checker: Checker,
    /// A line for each event, if they are recorded.
    trace: Option<Vec<String>>,
}

/// The result of a world.
pub(super) struct RunResult {
    pub(super) broken: Option<String>,
    pub(super) figures: Figures,
    /// The instance that leads in the end.
    pub(super) leader: Option<usize>,
    pub(super) trace: Vec<String>,
}

/// Runs a world to its end, or to the first broken promise.
pub(super) fn run(plan: &Plan, chance: &mut impl Chance, traced: bool) -> RunResult {
    let instances: Vec<_> = plan.instances.iter().cloned().map(Instance::new).collect();
    let first = &plan.instances[0].timing;
    let go = plan.go.then(|| Go::new(first.ttl, first.wait));
    let mut world = World {
        plan,
        chance,
        now: 0,
        queue: BinaryHeap::new(),
        pushed: 0,
        servers: Servers::new(plan.replicas, plan.spares(), if plan.looks_back() { 8 } else { 0 }),
        waiting: Vec::new(),
        struck: vec![None; plan.faults.len()],
        instances,
        go,
        volunteered_at: Vec::new(),
        register: Register::default(),
        checkpoints: Checkpoints::default(),
        checker: Checker::new(plan),
        trace: traced.then(Vec::new),
    };
    world.begin();
    if world.runs_to(plan.pauses_end_at()) {
        world.recover();
    }
    RunResult {
        leader: world.instances.iter().position(|it| it.is_leader(world.now)),
        broken: world.checker.broken,
        figures: world.checker.figures,
        trace: world.trace.unwrap_or_default(),
    }
}

impl<C: Chance> World<'_, C> {
    fn begin(&mut self) {
        for (node, ahead) in self.servers.nodes.iter_mut().zip(&self.plan.clocks) {
            node.server.jump(*ahead as i64);
        }
        for who in 0..self.instances.len() {
            self.start_process(who);
        }
        if self.go.is_some() {
            self.push(SOON, Event::GoTurn { life: 0 });
        }
        for (fault, at) in self.plan.faults.iter().map(|fault| fault.at).enumerate() {
            self.push_at(at, Event::Begin(fault));
        }
    }

    /// Runs until `end`. Returns false if a promise was broken, or if the search has seen this state before.
    fn runs_to(&mut self, end: Nanos) -> bool {
        while self.queue.peek().is_some_and(|next| next.0.at <= end) {
            let Some(Reverse(next)) = self.queue.pop() else { break };
            self.now = next.at;
            self.chance.at(next.at);
            if self.servers.is_forked() {
                self.checker.forked_at = next.at;
            }
            self.happen(next.event);
            if self.checker.broken.is_some() || !self.goes_on() {
                return false;
            }
        }
        self.now = end;
        true
    }

    /// Checks the group after the last fault, after any final lockout, and after each leader that is deposed.
    fn recover(&mut self) {
        let mut delay = self.excess_of_lease();
        let mut final_lockout = self.plan.final_lockout;
        while self.settles_after(self.now + delay + self.plan.patience()) {
            self.conclude();
            delay = match final_lockout.take() {
                Some(others) => self.lock_out_for_good(others),
                None if self.deposes() => 0,
                None => return,
            };
        }
    }

    /// At the end somebody must lead.
    fn conclude(&mut self) {
        let now = self.now;
        let leads = self.instances.iter().any(|it| it.is_leader(now));
        let go_leads = self.go.as_ref().is_some_and(|go| go.alive && go.leads);
        self.checker.holds(now, leads || go_leads, || "nobody leads, long after the last fault".to_owned());
        self.check_job_runs();
        self.check_leader_can_write();
        self.conclude_final_lockout();
    }

    /// In a group with a Go instance, each instance must get its turn: kills the leader, so that another one has to follow.
    /// Returns false if none is left, or if a promise was broken.
    fn deposes(&mut self) -> bool {
        let now = self.now;
        if self.go.is_none() || self.checker.broken.is_some() {
            return false;
        }
        match (0..self.instances.len()).find(|who| self.instances[*who].is_leader(now)) {
            Some(who) => self.killed(who),
            None => self.go_dies(),
        }
        let is_left = self.instances.iter().any(|it| it.machine.is_some());
        is_left || self.go.as_ref().is_some_and(|go| go.alive)
    }

    fn goes_on(&mut self) -> bool {
        let Self { chance, instances, servers, waiting, queue, checker, now, .. } = self;
        chance.goes_on(&|out| {
            // Writing to a hash does not fail.
            _ = write!(out, "{now} {servers:?}{waiting:?}");
            for it in instances.iter() {
                let tokens = [it.proof.map(|proof| proof.token), it.work.map(|work| work.token)];
                _ = write!(
                    out,
                    "{it:?}{:?}",
                    tokens.map(|token| token.and_then(|token| checker.ended(token)))
                );
            }
            let mut events: Vec<_> = queue.iter().map(|Reverse(it)| (it.at, it.number, &it.event)).collect();
            events.sort_by_key(|(at, number, _)| (*at, *number));
            events.iter().for_each(|(at, _, event)| _ = write!(out, "{at}{event:?}"));
        })
    }

    fn push(&mut self, after: Nanos, event: Event) {
        self.push_at(self.now.saturating_add(after), event);
    }

    fn push_at(&mut self, at: Nanos, event: Event) {
        self.pushed += 1;
        self.queue.push(Reverse(Scheduled { at, number: self.pushed, event }));
    }

    fn note(&mut self, what: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>12.6} {}", millis(self.now), what()));
        }
    }

    fn lives(&self, who: usize, life: u64) -> bool {
        self.instances[who].life == life && self.instances[who].machine.is_some()
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Turn { who, life, input } => {
                if self.lives(who, life)
                    && !self.postpone(who, |by| Event::Turn { who, life, input: later(&input, by) })
                {
                    self.turn(who, input);
                }
            }
            Event::Switch { who, life } => {
                if self.lives(who, life)
                    && !self.postpone(who, |_| Event::Switch { who, life })
                    && let Some(input) = self.instances[who].switches.pop_front()
                {
                    self.turn(who, input);
                }
            }
            Event::Alarm { who, life, alarm } => {
                if self.lives(who, life)
                    && self.instances[who].alarm == alarm
                    && !self.postpone(who, |_| Event::Alarm { who, life, alarm })
                {
                    self.turn(who, Input::Tick);
                }
            }
            Event::Depart { who, life, op } => self.depart(who, life, op),
            Event::Arrive { packet, boot } => self.arrive(packet, boot),
            Event::Reply { packet: Packet { who: GO, life, .. }, result, .. } => {
                self.go_answered(life, &result);
            }
            Event::Reply { packet, result, acknowledged, boot } => {
                self.reply(packet, result, acknowledged, boot);
            }
            Event::Replicate { to, link, from, reign, offset, keys } => {
                self.replicated(to, link, (from, reign), offset, keys);
            }
            Event::Acknowledge { to, reign, by, offset } => self.acknowledged(to, reign, by, offset),
            Event::WaitEnds { number } => self.wait_ends(number),
            Event::Promote { fault } => self.promote(fault),
            Event::Attach { node } => self.attach(node),
            Event::Synced { node } => self.synced(node),
            Event::Learn { who } => self.learn(who),
            Event::ComeBack { fault } => self.come_back(fault),
            Event::Timeout { who, life, op } => self.timeout(who, life, op),
            Event::Returned { who, life, token } => self.returned(who, life, token),
            Event::ReaderIsDone { who, life, token } => self.reader_is_done(who, life, token),
            Event::ServiceStarted { who, life, token } => self.service_started(who, life, token),
            Event::JobConnects(job) => self.job_connects(job),
            Event::LeaseEnds { node } => self.expire_lease(node),
            Event::GoTurn { life } => self.go_turn(life),
            Event::Exit { who, stops } => self.exit(who, stops),
            Event::Restart { who } => self.start_process(who),
            Event::Begin(fault) => self.fault_begins(fault),
            Event::End(fault) => self.fault_ends(fault),
            Event::Start { who, life } => {
                if self.instances[who].life == life {
                    self.start_process(who);
                }
            }
        }
    }
}

/// The same input, delayed by `by` nanoseconds. A step down still ends when it was planned to.
fn later(input: &Input, by: Nanos) -> Input {
    match input {
        Input::StepDown { pause } => {
            Input::StepDown { pause: pause.saturating_sub(Duration::from_nanos(by)) }
        }
        Input::StepDownFailed { pause } => {
            Input::StepDownFailed { pause: pause.saturating_sub(Duration::from_nanos(by)) }
        }
        other => other.clone(),
    }
}

fn passing(outcome: Outcome) -> CallError {
    CallError::new(outcome, ErrorClass::Transient, "no answer")
}
