//! The instances, network and server of a sharded group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::super::chance::Seed;
use super::liveness::{CHECK_INTERVAL, Liveness};
use crate::base::Instant;
use crate::election::model::{
    Action, DataSetId, Group, Hold, InstanceId, LeaseOperation, Options, Reason, RenewErrorPolicy, Timing,
    look,
};
use crate::election::rules::machine::{
    Effect, ElectionActivity, Input, Machine, Moment, Participant, UserCodeState,
};
use crate::election::shards::balancer::{Balancer, ShardOrder};
use crate::election::store::membership::{MembershipRecord, MembershipReply, MembershipRequest};
use crate::election::store::{GroupKeys, ServerState};
use crate::redis::{CallError, ErrorClass, Outcome};

pub(super) const MS: Duration = Duration::from_millis(1);
pub(super) const TTL: Duration = Duration::from_secs(5);
const START: Instant = Instant::from_millis(0);

type Step = Box<dyn FnOnce(&mut Fleet)>;
type Change = Box<dyn FnOnce(&mut Balancer)>;

pub(super) struct Fleet {
    pub(super) now: Duration,
    pub(super) instances: Vec<ShardedInstance>,
    /// The shards whose work always fails, and after how long. Their terms are not counted.
    pub(super) failing: BTreeMap<&'static str, Duration>,
    /// The shard whose lease commands never arrive.
    pub(super) unacquirable: Option<&'static str>,
    /// The instances on which work fails, and after how long.
    pub(super) broken: Option<(Range<usize>, Duration)>,
    /// The shards whose work runs even there.
    pub(super) spared: Range<u64>,
    /// What the machines know of the work.
    pub(super) hold: Hold,
    /// The longest time for which a lease command waits to be sent, as behind a long pipeline.
    pub(super) lease_delay: Duration,
    pub(super) liveness: Liveness,
    pub(super) terms: usize,
    pub(super) lease_commands: usize,
    pub(super) heartbeats: usize,
    /// How many names and states have crossed the network.
    pub(super) texts: usize,
    timing: Timing,
    random: Seed,
    /// By time and number: each step, and the instance that takes it unless it is the server's.
    steps: BTreeMap<(Duration, u64), (Option<usize>, Step)>,
    last_number: u64,
    leases: BTreeMap<Arc<str>, GroupKeys>,
    tokens: BTreeMap<Arc<str>, u64>,
    record: MembershipRecord,
}

pub(super) struct ShardedInstance {
    pub(super) frozen_until: Duration,
    pub(super) slow_until: Duration,
    pub(super) leases_cut_until: Duration,
    pub(super) membership_cut_until: Duration,
    is_dead: bool,
    is_stopping: bool,
    is_candidate: bool,
    names: BTreeSet<Arc<str>>,
    id: InstanceId,
    max: Option<usize>,
    balancer: Balancer,
    elections: BTreeMap<Arc<str>, SimulatedElection>,
    /// The number of the round in flight. Changes wait for its end, as on the coordinator's thread.
    round: Option<u64>,
    changes: Vec<Change>,
    alarm: Instant,
}

impl ShardedInstance {
    fn faulty_until(&self) -> Duration {
        self.frozen_until.max(self.slow_until).max(self.leases_cut_until).max(self.membership_cut_until)
    }
}

struct SimulatedElection {
    number: u64,
    machine: Machine,
    alarm: Instant,
    /// The last term's deadline. Until then no other instance may start, unless the work has returned.
    deadline: Instant,
    token: u64,
    leads: bool,
    works: bool,
}

impl Fleet {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Seed::new(seed);
        let renew_error = *random.pick(&[RenewErrorPolicy::Demote, RenewErrorPolicy::Retry]);
        let mut fleet = Self {
            now: Duration::ZERO,
            instances: Vec::new(),
            failing: BTreeMap::new(),
            unacquirable: None,
            broken: None,
            spared: 0..0,
            hold: if random.below(2) == 0 { Hold::Callbacks } else { Hold::LeaderWork },
            lease_delay: Duration::ZERO,
            liveness: Liveness::default(),
            terms: 0,
            lease_commands: 0,
            heartbeats: 0,
            texts: 0,
            timing: Options { ttl: TTL, renew_error, ..Options::default() }.check().expect("valid options"),
            random,
            steps: BTreeMap::new(),
            last_number: 0,
            leases: BTreeMap::new(),
            tokens: BTreeMap::new(),
            record: MembershipRecord::default(),
        };
        fleet.check_liveness();
        fleet
    }

    pub(super) fn start(&mut self, names: Range<u64>, max: Option<usize>) -> usize {
        let who = self.instances.len();
        // Ids do not sort by age.
        let id = InstanceId::from(&*format!("{}-{who}", who * 3 % 7));
        self.instances.push(ShardedInstance {
            frozen_until: Duration::ZERO,
            slow_until: Duration::ZERO,
            leases_cut_until: Duration::ZERO,
            membership_cut_until: Duration::ZERO,
            is_dead: false,
            is_stopping: false,
            is_candidate: true,
            names: BTreeSet::new(),
            balancer: Balancer::new(&id, self.timing, max, START + self.now),
            id,
            max,
            elections: BTreeMap::new(),
            round: None,
            changes: Vec::new(),
            alarm: Instant::NEVER,
        });
        names.for_each(|name| self.add(who, name));
        who
    }

    pub(super) fn add(&mut self, who: usize, name: u64) {
        let name: Arc<str> = name.to_string().into();
        self.instances[who].names.insert(Arc::clone(&name));
        self.command(who, move |it| it.add(&name));
    }

    pub(super) fn remove(&mut self, who: usize, name: u64) {
        let name: Arc<str> = name.to_string().into();
        self.instances[who].names.remove(&name);
        self.command(who, move |it| it.remove(&name));
    }

    pub(super) fn set_candidate(&mut self, who: usize, is_candidate: bool) {
        self.instances[who].is_candidate = is_candidate;
        self.command(who, move |it| it.set_candidate(is_candidate));
    }

    /// Hands all shards over, and then leaves the group.
    pub(super) fn stop(&mut self, who: usize) {
        self.set_candidate(who, false);
        self.instances[who].is_stopping = true;
    }

    pub(super) fn kill(&mut self, who: usize) {
        self.liveness.note_fault(self.now);
        self.instances[who].is_dead = true;
        self.instances[who].elections.clear();
    }

    /// Makes all running work fail, on each instance at another moment within `spread`.
    pub(super) fn fail_all_work(&mut self, spread: Duration) {
        for who in 0..self.instances.len() {
            let at = START + self.now + spread.mul_f64(self.random.share());
            let running = self.instances[who].elections.iter().filter(|(_, it)| it.leads);
            let terms: Vec<_> =
                running.map(|(name, it)| ((who, Arc::clone(name), it.number), it.token)).collect();
            terms.iter().for_each(|(address, token)| {
                self.end_work_at(at, address, *token, Input::JobFailed { token: *token });
            });
        }
    }

    pub(super) fn lose_membership(&mut self) {
        self.liveness.note_fault(self.now);
        self.record = MembershipRecord::default();
    }

    pub(super) fn command(&mut self, who: usize, change: impl FnOnce(&mut Balancer) + 'static) {
        self.instances[who].changes.push(Box::new(change));
        self.after(Duration::ZERO, Some(who), |_| {});
    }

    pub(super) fn held(&self, who: usize) -> usize {
        self.instances[who].elections.values().filter(|it| it.leads && START + self.now < it.deadline).count()
    }

    /// The instances that report that their work keeps failing.
    pub(super) fn reported(&self) -> Vec<usize> {
        (0..self.instances.len()).filter(|who| self.instances[*who].balancer.is_failing()).collect()
    }

    /// Of the live instances, sorted.
    pub(super) fn shares(&self) -> Vec<usize> {
        let live = (0..self.instances.len()).filter(|who| !self.instances[*who].is_dead);
        let mut shares: Vec<_> = live.map(|who| self.held(who)).collect();
        shares.sort_unstable();
        shares
    }

    pub(super) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while let Some(first) = self.steps.first_entry().filter(|first| first.key().0 <= end) {
            let ((at, number), (who, step)) = first.remove_entry();
            self.now = at;
            match who.map(|who| (who, &self.instances[who])) {
                None => step(self),
                Some((_, instance)) if instance.is_dead => {}
                Some((_, it)) if at < it.frozen_until => {
                    self.steps.insert((it.frozen_until, number), (who, step));
                }
                Some((who, _)) => {
                    step(self);
                    self.coordinate(who);
                }
            }
        }
        self.now = end;
    }

    fn check_liveness(&mut self) {
        let now = START + self.now;
        let live = || self.instances.iter().filter(|it| !it.is_dead);
        let is_faulty = |it: &ShardedInstance| self.now < it.faulty_until();
        let is_running = |name: &Arc<str>| {
            live().filter_map(|it| it.elections.get(name)).any(|it| it.works && now < it.deadline)
        };
        let is_leased = |name: &Arc<str>| {
            self.leases
                .get(name)
                .and_then(|keys| keys.lease.as_ref())
                .is_some_and(|lease| lease.expires.is_none_or(|end| self.now < end))
        };
        let mut waiting = BTreeMap::new();
        for instance in live().filter(|it| it.is_candidate && !is_faulty(it)) {
            let has_room = instance
                .max
                .is_none_or(|max| instance.elections.values().filter(|it| it.works).count() < max);
            let is_willing = |name: &Arc<str>| {
                let activity = instance.elections.get(name).map(|it| it.machine.activity(now));
                matches!(activity, None | Some(ElectionActivity::Idle | ElectionActivity::Contending))
            };
            let can_run = |name: &str| self.unacquirable != Some(name) && !self.failing.contains_key(name);
            let free = instance.names.iter().filter(|name| has_room && can_run(name) && !is_running(name));
            let free = free.filter(|name| is_willing(name));
            waiting.extend(free.map(|name| ((Arc::clone(name), instance.id.to_string()), is_leased(name))));
        }
        // A fault can begin and end between two checks.
        if let Some(until) = live().map(ShardedInstance::faulty_until).max().filter(|until| !until.is_zero())
        {
            self.liveness.note_fault(until.min(self.now));
        }
        self.liveness.check(self.now, waiting);
        self.after(CHECK_INTERVAL, None, Self::check_liveness);
    }

    fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn after(&mut self, delay: Duration, who: Option<usize>, step: impl FnOnce(&mut Self) + 'static) {
        let key = (self.now.saturating_add(delay), self.number());
        self.steps.insert(key, (who, Box::new(step)));
    }

    fn at(&mut self, at: Instant, who: usize, step: impl FnOnce(&mut Self) + 'static) {
        self.after(at.saturating_duration_since(START + self.now), Some(who), step);
    }

    /// Crosses the network of instance `of`. A slow one reorders messages, and delivers some after their timeout.
    fn transmit(&mut self, of: usize, to: Option<usize>, step: impl FnOnce(&mut Self) + 'static) {
        let longest = if self.now < self.instances[of].slow_until { TTL } else { 2 * MS };
        let delay = MS / 10 + longest.mul_f64(self.random.share().powi(3));
        self.after(delay, to, step);
    }

    fn moment(&mut self) -> Moment {
        Moment { at: START + self.now, dice: self.random.share() }
    }

    fn coordinate(&mut self, who: usize) {
        if self.instances[who].round.is_some() {
            return;
        }
        loop {
            let instance = &mut self.instances[who];
            instance.changes.drain(..).for_each(|change| change(&mut instance.balancer));
            if !self.carry_out_orders(who) {
                break;
            }
        }
        let instance = &mut self.instances[who];
        if instance.is_stopping && instance.balancer.is_idle() {
            instance.is_dead = true;
            let request = instance.balancer.leave();
            return self.transmit(who, None, move |fleet| _ = fleet.exchange(&request));
        }
        let due = instance.balancer.next_round();
        if due <= START + self.now {
            self.start_round(who);
        } else if std::mem::replace(&mut self.instances[who].alarm, due) != due {
            self.at(due, who, |_| {});
        }
    }

    fn carry_out_orders(&mut self, who: usize) -> bool {
        let orders = self.instances[who].balancer.take_orders();
        for (name, order) in &orders {
            match order {
                ShardOrder::Start => {
                    let shard = Participant::Shard { uptime: self.now };
                    let machine =
                        Machine::new(self.instances[who].id.clone(), self.timing, shard, self.moment());
                    let (number, alarm) = (self.number(), Instant::NEVER);
                    let election = SimulatedElection {
                        number,
                        machine,
                        alarm,
                        deadline: START,
                        token: 0,
                        leads: false,
                        works: false,
                    };
                    let earlier = self.instances[who].elections.insert(Arc::clone(name), election);
                    assert!(earlier.is_none(), "two elections for shard {name}");
                }
                ShardOrder::SetCandidate(_) | ShardOrder::Rebalance => {
                    let is_candidate = *order == ShardOrder::SetCandidate(true);
                    let number = self.instances[who].elections[name].number;
                    self.handle(&(who, Arc::clone(name), number), Input::SetCandidate(is_candidate));
                }
                ShardOrder::Stop => self.stop_election(who, name),
            }
        }
        !orders.is_empty()
    }

    /// Stops a removed shard's election as the driver does, so that its last report is `Idle`. Otherwise, if the shard
    /// is added again, the balancer could keep a stale report from the old election.
    fn stop_election(&mut self, who: usize, name: &Arc<str>) {
        let election = &self.instances[who].elections[name];
        assert!(!election.works && election.machine.holds_no_lease(), "shard {name} is still in use");
        self.handle(&(who, Arc::clone(name), election.number), Input::Stop);

        let election = self.instances[who].elections.remove(name).expect("it was started");
        assert_eq!(election.machine.activity(START + self.now), ElectionActivity::Idle, "shard {name}");
    }

    fn start_round(&mut self, who: usize) {
        let round = Some(self.number());
        self.instances[who].round = round;
        let request = self.instances[who].balancer.request(START + self.now);
        let answer = move |fleet: &mut Self, reply| {
            let instance = &mut fleet.instances[who];
            if instance.round == round {
                instance.round = None;
                instance.balancer.answered(START + fleet.now, reply);
                fleet.carry_out_orders(who);
            }
        };
        self.after(self.timing.call_limit, Some(who), move |fleet| answer(fleet, None));
        if self.now < self.instances[who].membership_cut_until {
            return;
        }
        self.transmit(who, None, move |fleet| {
            let reply = fleet.exchange(&request);
            fleet.heartbeats += 1;
            if let MembershipReply::Members(_, texts) = &reply {
                fleet.texts += request.texts.len() + texts.len();
            }
            fleet.transmit(who, Some(who), move |fleet| answer(fleet, Some(reply)));
        });
    }

    fn exchange(&mut self, request: &MembershipRequest) -> MembershipReply {
        let (reply, has_changed) = self.record.exchange(request, self.now);
        for other in (0..self.instances.len()).filter(|_| has_changed) {
            self.transmit(other, Some(other), move |fleet| fleet.command(other, Balancer::notify));
        }
        reply
    }

    fn election(&mut self, (who, name, number): &Address) -> Option<&mut SimulatedElection> {
        self.instances[*who].elections.get_mut(name).filter(|it| it.number == *number)
    }

    fn input_at(&mut self, at: Instant, address: &Address, input: Input) {
        let address = address.clone();
        self.at(at, address.0, move |fleet| fleet.handle(&address, input));
    }

    /// Lets the work of this term return, and tells the machine so with this input.
    fn end_work_at(&mut self, at: Instant, address: &Address, token: u64, input: Input) {
        let address = address.clone();
        self.at(at, address.0, move |fleet| {
            if let Some(election) = fleet.election(&address) {
                election.works &= token != election.token;
            }
            fleet.handle(&address, input);
        });
    }

    fn handle(&mut self, address: &Address, input: Input) {
        let (now, hold, mut effects) = (self.moment(), self.hold, Vec::new());
        let Some(election) = self.election(address) else { return };
        let job = UserCodeState {
            alive_at: now.at,
            idle_since: None,
            hold: election.works.then_some(hold),
            starting_until: None,
            knows_progress: false,
        };
        election.machine.handle(now, job, input, &mut effects);
        let (alarm, activity) = (election.machine.wake_at(), election.machine.activity(now.at));
        if std::mem::replace(&mut election.alarm, alarm) != alarm && alarm != Instant::NEVER {
            self.input_at(alarm, address, Input::Tick);
        }
        let name = Arc::clone(&address.1);
        self.instances[address.0].changes.push(Box::new(move |it| it.observe(&name, activity)));
        for effect in effects {
            let is_spared = address.1.parse().is_ok_and(|name| self.spared.contains(&name));
            let broken = self.broken.clone().filter(|(who, _)| who.contains(&address.0) && !is_spared);
            let fails_after = self.failing.get(&*address.1).copied().or(broken.map(|(_, after)| after));
            let election = self.election(address).expect("it has just run");
            match effect {
                Effect::Send { op, action, until } => {
                    let (address, delay) = (address.clone(), self.lease_delay.mul_f64(self.random.share()));
                    self.after(delay, Some(address.0), move |fleet| fleet.send(address, op, action, until));
                }
                Effect::Promoted { token, deadline, .. } => {
                    assert!(!election.works, "{address:?} runs its work twice");
                    (election.token, election.deadline) = (token, deadline);
                    (election.leads, election.works) = (true, true);
                    self.check_promotion(address, token);
                    match fails_after {
                        Some(delay) => {
                            self.end_work_at(now.at + delay, address, token, Input::JobFailed { token });
                        }
                        None => self.terms += 1,
                    }
                }
                Effect::Renewed { deadline, .. } => election.deadline = deadline,
                Effect::Demoted { token, reason } => {
                    election.leads = false;
                    let is_slow = self.now < self.instances[address.0].slow_until;
                    let ends_in = if is_slow { 2 * TTL } else { 100 * MS }.mul_f64(now.dice);
                    if reason != Reason::WorkFailed {
                        self.end_work_at(now.at + ends_in, address, token, Input::Tick);
                    }
                }
                _ => {}
            }
        }
    }

    fn check_promotion(&mut self, (who, name, _): &Address, token: u64) {
        let elections = self.instances.iter().filter_map(|instance| instance.elections.get(name));
        let holders = elections.filter(|it| it.works && START + self.now < it.deadline).count();
        assert_eq!(holders, 1, "at {:?}: the holders of shard {name}", self.now);
        assert!(self.tokens.insert(Arc::clone(name), token) < Some(token), "shard {name} reuses a token");
        let working = self.instances[*who].elections.values().filter(|it| it.works).count();
        assert!(
            self.instances[*who].max.is_none_or(|max| working <= max),
            "instance {who} exceeds its maximum"
        );
    }

    fn send(&mut self, address: Address, op: u64, action: Action, until: Instant) {
        let timeout = CallError::new(Outcome::Unknown, ErrorClass::Transient, "timed out");
        self.input_at(until, &address, Input::Answer { op, result: Err(timeout) });
        let who = address.0;
        if self.now < self.instances[who].leases_cut_until || self.unacquirable == Some(&*address.1) {
            return;
        }
        self.transmit(who, None, move |fleet| {
            fleet.lease_commands += 1;
            let (now, keys) = (fleet.now, fleet.leases.entry(Arc::clone(&address.1)).or_default());
            keys.expire(|end| end <= now);
            let server = ServerState {
                now,
                time_us: now.as_micros() as u64,
                claim: &crate::redis::ServerClaim::never_changed(),
                data_set: &DataSetId::default(),
                replicas: 0,
                wake: None,
            };
            let id = fleet.instances[who].id.clone();
            let operation = LeaseOperation { id, ttl: TTL, script: action.into(), ..look(&SHARD) };
            let result = keys.execute(&operation, server).map(|reply| reply.answer);
            fleet.transmit(who, Some(who), move |fleet| fleet.handle(&address, Input::Answer { op, result }));
        });
    }
}

/// The keys of each shard are separate here, so its name does not matter.
static SHARD: LazyLock<Group> = LazyLock::new(|| Group::new("simulated").expect("a good name").shard("any"));

/// An instance, a shard, and the number of its election.
type Address = (usize, Arc<str>, u64);
