//! The plan of a world: its instances and its faults. All of it follows from a seed.

use std::fmt;
use std::time::Duration;

use super::bugs::Bug;
use super::chance::Seed;
use crate::election::model::{Options, RenewErrorPolicy, Strict, Timing};
use crate::redis::ErrorClass;

/// Virtual nanoseconds since the world began.
pub(super) type Nanos = u64;

pub(super) const MS: Nanos = 1_000_000;
/// How long the guide lets a better standby delay a takeover.
pub(super) const LONGEST_RESERVATION: Duration = Duration::from_millis(550);

/// The plan of a world.
#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) conditions: Conditions,
    pub(super) instances: Vec<Settings>,
    /// The instances whose program calls `check_token`, one bit for each.
    pub(super) checks_token: u8,
    /// Whether an instance of the Go version is in the group.
    pub(super) go: bool,
    /// How many replicas the primary has.
    pub(super) replicas: usize,
    /// Whether the instances use Sentinels, which prove that a server is the primary.
    pub(super) has_sentinels: bool,
    /// How far each server's clock is ahead. Empty if they agree.
    pub(super) clocks: Vec<Nanos>,
    pub(super) faults: Vec<Fault>,
    /// Whether the last leader is then locked out for good, and which other instances are, one bit for each.
    pub(super) final_lockout: Option<u8>,
    /// When the last fault is over.
    pub(super) quiet_at: Nanos,
    /// A mistake that the code makes in this world.
    pub(super) bug: Option<Bug>,
}

/// The kinds of faults in a world.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(super) enum Conditions {
    /// Only crashes and stops, on a good network. Takeovers must be fast.
    Calm,
    /// Everything that the promises cover.
    #[default]
    Within,
    /// Also faults that the promises exclude: lost data, deleted keys, a jumping wall clock.
    Outside,
    /// Everything that the promises cover, and lost data after failovers, restarts and deletions. In strict mode there must
    /// still be one leader.
    Failover,
    /// Default options, while the primary loses data: in restarts with and without a snapshot, flushes,
    /// evictions, and failovers to a replica that lags. Under Sentinel there are also partitions, and old
    /// primaries. There must still be one leader.
    Loss,
    /// Default options and long jobs, while Redis hangs, restarts or is flushed, one outage at a time. An instance may
    /// be deployed after each. That must cost no more than [`world::outages`](super::world) allows.
    Outages,
}

impl Conditions {
    pub(super) const ALL: [Self; 6] =
        [Self::Calm, Self::Within, Self::Outside, Self::Failover, Self::Loss, Self::Outages];

    /// Whether a server can come back with old data, or be replaced by one that has it.
    pub(super) fn has_old_data(self) -> bool {
        matches!(self, Self::Failover | Self::Loss | Self::Outages)
    }
}

/// One instance.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) timing: Timing,
    /// How much faster than the server's its clock runs, in millionths.
    pub(super) ppm: i64,
    /// The time of its clock when the world begins.
    pub(super) origin: Nanos,
    pub(super) works: bool,
    /// Whether `on_demote` stops that work, so that the machine does not know that a job runs.
    pub(super) ends_in_callback: bool,
    /// Whether it reads the three channels.
    pub(super) has_reader: bool,
    pub(super) priority: i64,
}

/// Something that goes wrong, and for how long.
#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) at: Nanos,
    pub(super) lasts: Nanos,
    pub(super) kind: FaultKind,
}

/// What goes wrong. The first number is the instance's.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum FaultKind {
    /// The process stands still, or the whole machine: SIGSTOP, a suspend.
    Pause(usize),
    /// Only the driver's thread gets no processor.
    Stall(usize),
    /// The process is killed. A new one starts at the end.
    Crash(usize),
    /// It is stopped cleanly. A new one starts at the end.
    Stop(usize),
    /// Soon after each promotion it stops or is killed, and a supervisor restarts it.
    CrashLoop { who: usize, stops: bool },
    /// It steps down, and does not contend until the end.
    StepDown(usize),
    /// The same, because its job has failed.
    StepDownFailed(usize),
    /// It is no candidate until the end. Its leader work is a service whose start takes this much longer, if any.
    Drain { who: usize, start_takes: Option<Nanos> },
    /// The callback of one of its other shards is stuck.
    StuckCallback(usize),
    /// It steps down without a pause. Until the end, each of its clean-ups that holds a guard panics.
    PanickingCleanUp(usize),
    /// Its job finds a sign that its lease is gone.
    DoubtfulLease(usize),
    /// Its leader work fails, or its callbacks' job ends unnoticed.
    WorkEnds(usize),
    /// Its jobs return without an error: the running one, and each that starts before the end.
    JobsReturn(usize),
    /// Its jobs fail, or hang under a heartbeat. A permanent fault outlasts all others.
    BrokenJobs { who: usize, hangs: bool, is_permanent: bool },
    /// Its election works, but it can open no connection for its job, or as a volunteer.
    Lockout(usize),
    /// Requests and replies are lost, late or doubled.
    PacketFaults(usize, PacketFaults),
    /// What it sends arrives after the end, if at all.
    HoleOut(usize),
    /// What is sent to it arrives after the end, if at all.
    HoleIn(usize),
    /// Its connection is reset.
    Reset(usize),
    /// It receives no release notifications.
    Deaf(usize),
    /// It receives a release notification that nobody sent.
    ForgedWake(usize),
    /// The server stands still, and goes on with what has arrived.
    Freeze,
    /// The server is gone, and comes back with its data.
    Restart,
    /// The server refuses everything.
    Refuse(ErrorClass),
    /// The Go instance is killed. A new one starts at the end.
    GoCrash,
    /// The Go instance is stopped cleanly. A new one starts at the end.
    GoStop,
    /// The server is gone, and comes back empty.
    LoseData,
    /// The lease key is deleted.
    DeleteLease,
    /// The term key is evicted.
    DeleteTerm,
    /// Somebody else writes the lease key, with an expiry at the end.
    Overwrite,
    /// The server's wall clock jumps by this number of nanoseconds.
    Jump(i64),
    /// An empty server takes its place, whose clock is behind.
    Move { behind: Nanos },
    /// A replica is promoted. Meanwhile these servers and instances are cut off, together with the old primary.
    Failover { to: usize, old: OldPrimary, cut: Option<Sides> },
    /// These are cut off from all others.
    Split(Sides),
    /// Data arrives at this replica later by this time.
    Slow(usize, Nanos),
    /// A replica is emptied, and copies its primary again at the end.
    Empty(usize),
    /// A replica is added, and takes this long to sync. At the end one of the replicas is removed.
    Replace { syncs_in: Nanos, removes: usize },
    /// A replica goes back to a primary that was replaced and does not know it, with a full sync.
    Return(usize),
    /// The primary is emptied.
    Flush,
    /// The primary is gone, and comes back with its data from this number of changes ago.
    Rewind(usize),
    /// The instance takes this server for the primary.
    Stray(usize, usize),
}

/// What happens to the primary that is replaced. At the end it is a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OldPrimary {
    /// It was killed.
    Gone,
    /// It was killed, and comes back before that as a primary, with its data from this number of changes ago.
    Back(usize),
    /// It goes on, and does not learn of its replacement.
    Alive,
    /// It goes on, in a planned failover. Running instances leave it within this time, and new ones avoid it.
    Retired { left_within: Nanos },
}

impl OldPrimary {
    pub(super) fn is_killed(self) -> bool {
        matches!(self, Self::Gone | Self::Back(_))
    }
}

/// The servers and instances that are cut off from the others, one bit for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sides {
    pub(super) nodes: u8,
    pub(super) instances: u8,
}

impl Sides {
    pub(super) fn has_node(&self, node: usize) -> bool {
        self.nodes >> node & 1 == 1
    }

    pub(super) fn has_instance(&self, who: usize) -> bool {
        self.instances >> who & 1 == 1
    }
}

/// How bad an instance's network is, in parts of a thousand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PacketFaults {
    pub(super) lost: u64,
    pub(super) late: u64,
    pub(super) doubled: u64,
}

impl Plan {
    /// The plan of this seed.
    pub(super) fn draw(seed: u64, conditions: Conditions) -> Self {
        let mut seeds = Seed::new(seed);
        let dice = &mut seeds;
        if conditions == Conditions::Outages {
            return Self { seed, ..Self::draw_outages(dice) };
        }
        let ttl = *dice.pick(&[100, 300, 1_000, 1_000, 5_000, 5_000, 30_000]);
        let fails_over = conditions == Conditions::Failover;
        let replicas = if conditions.has_old_data() { *dice.pick(&[0, 1, 1, 2, 2, 2, 3, 3]) } else { 0 };
        let most = ttl * if fails_over { *dice.pick(&[1, 1, 3]) } else { 1 };
        let is_strict = fails_over && dice.below(8) > 0;
        let strict =
            is_strict.then(|| Strict::replicas(replicas as u32).longest_ttl(Duration::from_millis(most)));
        let timing = draw_timing(dice, ttl, strict);
        let count = 1 + dice.below(4) as usize;
        let priorities = *dice.pick(&[1, 3]);
        let instances: Vec<_> = (0..count)
            .map(|_| Settings {
                // Most groups have one timing, but no promise depends on that.
                timing: match dice.below(if fails_over { 2 } else { 4 }) {
                    0 => {
                        let ttl = *dice.pick(&[ttl, most]);
                        draw_timing(dice, ttl, strict)
                    }
                    _ => timing,
                },
                ppm: dice.below(20_001) as i64 - 10_000,
                origin: dice.below(1 << 50),
                works: dice.below(3) > 0,
                ends_in_callback: dice.below(2) == 0,
                has_reader: dice.below(2) == 0,
                priority: dice.below(priorities) as i64,
            })
            .collect();
        let go = matches!(conditions, Conditions::Within | Conditions::Outside) && dice.below(4) == 0;
        let span = (0..instances.len()).map(|who| longest(&instances[who].timing)).max().unwrap_or(0);
        let has_sentinels = conditions == Conditions::Loss && replicas > 0 && dice.below(2) == 0;
        let mut faults = Vec::new();
        let (mut at, strikes) = (0, 10 + dice.below(50));
        for _ in 0..strikes {
            at += match conditions {
                Conditions::Calm => span + dice.below(2 * span),
                // Often several at once.
                _ => dice.below(span) * dice.below(2),
            };
            let fault = match conditions {
                Conditions::Failover if dice.below(2) == 0 => draw_loss(dice, &instances, replicas),
                Conditions::Loss if has_sentinels && dice.below(3) == 0 => {
                    draw_loss(dice, &instances, replicas)
                }
                Conditions::Loss if !has_sentinels && dice.below(3) == 0 => {
                    // Two failovers at once would bring an old primary back.
                    let is_failover = |fault: &&Fault| matches!(fault.kind, FaultKind::Failover { .. });
                    let may_fail_over = faults.iter().filter(is_failover).all(|it| it.at + it.lasts < at);
                    draw_loss_on_one_primary(dice, &instances, replicas, may_fail_over)
                }
                _ => draw_fault(dice, conditions, &instances, go),
            };
            let (kind, lasts) = fault;
            faults.push(Fault { at, lasts, kind });
        }
        let mut plan: Self =
            Self { seed, conditions, instances, go, replicas, has_sentinels, faults, ..Self::default() };
        if is_strict && replicas > 0 && dice.below(2) == 0 {
            plan.add_maintenance(dice, span);
        } else if is_strict {
            plan.add_returns(dice);
        }
        if replicas > 0 && dice.below(2) == 0 {
            let most = *dice.pick(&[ttl / 100, ttl, 24 * ttl]) * MS;
            plan.clocks = (0..=replicas + plan.spares()).map(|_| dice.below(most)).collect();
        }
        // A lockout takes as long whatever the ttl, so it costs many renewals of a short lease. Fewer such worlds get one.
        if conditions != Conditions::Calm && dice.below(15_000) < ttl.min(5_000) {
            plan.add_lockouts(dice);
        }
        let some = dice.below(16) as u8;
        plan.checks_token = *dice.pick(&[0, some, 0b1111]);
        if conditions == Conditions::Outside && dice.below(2) == 0 {
            plan.add_move(dice);
        }
        plan.settled()
    }

    /// The plan of a world in [`Conditions::Outages`].
    fn draw_outages(dice: &mut Seed) -> Self {
        let timing = Options::default().check().expect("the defaults keep to the rules");
        let ttl = nanos(timing.ttl);
        let instances = Vec::from_iter((0..2 + dice.below(3)).map(|_| Settings {
            timing,
            ppm: dice.below(20_001) as i64 - 10_000,
            origin: dice.below(1 << 50),
            works: true,
            ends_in_callback: false,
            has_reader: false,
            priority: 0,
        }));

        let mut faults = Vec::new();
        for round in 1..=10 {
            // The longest job has ended by then, and the next term is older than any snapshot.
            let at = round * 16 * ttl + dice.below(ttl);
            let steps = dice.below(8) as usize;
            let outages =
                [FaultKind::Freeze, FaultKind::Restart, FaultKind::LoseData, FaultKind::Rewind(steps)];
            let (kind, lasts) = match dice.below(5) {
                0 => (FaultKind::Flush, 0),
                _ => (dice.pick(&outages).clone(), draw_length(dice, ttl)),
            };
            faults.push(Fault { at, lasts, kind });

            // A stop has time for one call after the outage, and another instance remains.
            let at = at + lasts + ttl / 10 + dice.below(ttl);
            let kind = FaultKind::Stop(dice.below(instances.len() as u64) as usize);
            faults.push(Fault { at, lasts: 3 * ttl, kind });
        }
        let conditions = Conditions::Outages;
        Self { conditions, instances, checks_token: 0b1111, faults, ..Self::default() }.settled()
    }

    /// Moves the server during the last fault. Some instances restart meanwhile, and so forget the tokens that they have seen.
    fn add_move(&mut self, dice: &mut Seed) {
        let at = self.faults.last().map_or(0, |fault| fault.at);
        self.faults.push(Fault { at, lasts: 0, kind: FaultKind::Move { behind: 3_600_000 * MS } });
        for who in 0..self.instances.len() {
            if dice.below(2) == 0 {
                self.faults.push(Fault { at, lasts: 0, kind: FaultKind::Crash(who) });
            }
        }
    }

    /// Locks instances out during the other faults, and after them.
    fn add_lockouts(&mut self, dice: &mut Seed) {
        let end = self.faults.last().map_or(0, |fault| fault.at);
        for who in 0..self.instances.len() {
            if dice.below(2) == 0 {
                let at = dice.below(end / 2);
                self.faults.push(Fault { at, lasts: dice.below(end), kind: FaultKind::Lockout(who) });
            }
        }
        self.faults.sort_by_key(|fault| fault.at);

        // An instance whose jobs stay broken would volunteer in vain.
        let stays_broken =
            |fault: &Fault| matches!(fault.kind, FaultKind::BrokenJobs { is_permanent: true, .. });
        if !self.faults.iter().any(stays_broken) {
            self.final_lockout = Some(dice.below(16) as u8);
        }
    }

    /// The largest difference between two servers' clocks.
    pub(super) fn clock_spread(&self) -> Nanos {
        self.clocks.iter().max().unwrap_or(&0) - self.clocks.iter().min().unwrap_or(&0)
    }

    /// How wrong a duration can be that the servers' clocks have measured.
    pub(super) fn clock_error(&self) -> Nanos {
        let jumps = self.faults.iter().map(|fault| match fault.kind {
            FaultKind::Jump(by) => by.unsigned_abs(),
            _ => 0,
        });
        self.clock_spread() + jumps.sum::<Nanos>()
    }

    /// Sends a replica back to the old primary during some failovers.
    fn add_returns(&mut self, dice: &mut Seed) {
        for Fault { at, lasts, kind } in self.faults.clone() {
            if matches!(kind, FaultKind::Failover { .. }) && dice.below(3) == 0 {
                let kind = FaultKind::Return(dice.below(self.replicas as u64 + 1) as usize);
                self.faults.push(Fault { at: at + dice.below(lasts + 1), lasts: 0, kind });
            }
        }
        self.faults.sort_by_key(|fault| fault.at);
    }

    /// Replaces replicas during the other faults, and gives instances the differing settings of a rolling deploy.
    fn add_maintenance(&mut self, dice: &mut Seed, span: Nanos) {
        for strict in self.instances.iter_mut().filter_map(|it| it.timing.strict.as_mut()) {
            strict.replicas += *dice.pick(&[0, 0, 0, 1]);
            strict.longest *= *dice.pick(&[1, 1, 1, 2]);
        }
        for fault in &mut self.faults {
            if let FaultKind::Split(sides) | FaultKind::Failover { cut: Some(sides), .. } = &mut fault.kind {
                sides.nodes |= (dice.below(2) as u8) << (self.replicas + 1);
                // Some outlast the time after which a missing replica is forgotten.
                fault.lasts *= *dice.pick(&[1, 1, 4]);
            }
        }
        let (mut at, end): (Nanos, Nanos) = (0, self.faults.last().map_or(0, |fault| fault.at));
        while at < end {
            let kind: FaultKind =
                FaultKind::Replace { syncs_in: dice.below(span), removes: dice.below(12) as usize };
            let lasts: Nanos = dice.below(12 * span);
            self.faults.push(Fault { at, lasts, kind });
            at += lasts + dice.below(3 * span);
        }
        self.faults.sort_by_key(|fault| fault.at);
    }

    /// How many replicas can be added at a time.
    pub(super) fn spares(&self) -> usize {
        usize::from(self.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Replace { .. })))
    }

    /// The same without this fault.
    pub(super) fn without(&self, fault: usize) -> Self {
        let mut plan = self.clone();
        plan.faults.remove(fault);
        plan.settled()
    }

    /// The same, with this fault of half its length.
    pub(super) fn halved(&self, fault: usize) -> Self {
        let mut plan = self.clone();
        plan.faults[fault].lasts /= 2;
        plan.settled()
    }

    /// The same, with half of the time between this fault and the one before it.
    pub(super) fn sooner(&self, fault: usize) -> Self {
        let mut plan = self.clone();
        let before = fault.checked_sub(1).map_or(0, |before| plan.faults[before].at);
        let by = (plan.faults[fault].at - before) / 2;
        plan.faults[fault..].iter_mut().for_each(|fault| fault.at -= by);
        plan.settled()
    }

    fn settled(mut self) -> Self {
        let last = self.faults.iter().map(|fault| fault.at + fault.lasts).max().unwrap_or(0);
        // If the server's clock is set back, a lease lasts that much longer.
        let back = self.faults.iter().map(|fault| match fault.kind {
            FaultKind::Jump(by) => by.min(0).unsigned_abs(),
            _ => 0,
        });
        self.quiet_at = last + back.sum::<Nanos>();
        self
    }

    /// Whether this world is about planned failovers, in which there must be one leader even without strict mode.
    pub(super) fn has_planned_failovers(&self) -> bool {
        self.faults
            .iter()
            .any(|it| matches!(it.kind, FaultKind::Failover { old: OldPrimary::Retired { .. }, .. }))
    }

    /// Whether a server comes back with what it had earlier.
    pub(super) fn looks_back(&self) -> bool {
        let looks = |kind: &FaultKind| {
            matches!(kind, FaultKind::Rewind(_) | FaultKind::Failover { old: OldPrimary::Back(_), .. })
        };
        self.faults.iter().any(|fault| looks(&fault.kind))
    }

    /// When the last fault is over, and so is each pause that a fault has caused.
    pub(super) fn pauses_end_at(&self) -> Nanos {
        let pauses = self.faults.iter().map(|fault| match fault.kind {
            // The pause starts when the work has ended, which other faults can delay.
            FaultKind::StepDown(_) | FaultKind::StepDownFailed(_) => fault.lasts,
            _ => 0,
        });
        // A clean-up that has panicked ends with the next report of an overrun.
        let clean_ups = self.faults.iter().map(|fault| match fault.kind {
            FaultKind::PanickingCleanUp(who) => {
                let timing = &self.instances[who].timing;
                fault.at + fault.lasts + nanos(timing.grace_period.max(timing.wait))
            }
            _ => 0,
        });
        clean_ups.fold(self.quiet_at, Nanos::max) + pauses.max().unwrap_or(0)
    }

    /// How long after the last fault somebody must lead: ttl + wait, one call and the delays of the threads. In strict mode
    /// there is also one hold, which can follow a failed one. Otherwise a possible loss parks the lease for a ttl. An instance
    /// whose jobs stay broken adds its heartbeat and a ttl. One whose jobs have returned adds its heartbeat, and a pause
    /// that can be a second however short `wait` is.
    pub(super) fn patience(&self) -> Nanos {
        let longest = |of: fn(&Timing) -> Duration| self.instances.iter().map(|it| of(&it.timing)).max();
        let (ttl, wait) = (longest(|timing| timing.ttl), longest(|timing| timing.wait));
        let jitter = longest(|timing| timing.jitter);
        let hold = longest(|timing| timing.strict.map_or(Duration::ZERO, |strict| strict.longest));
        let (ttl, hold) = (ttl.unwrap_or_default(), hold.unwrap_or_default());
        let may_lose_lease = !matches!(self.conditions, Conditions::Calm | Conditions::Within)
            || self.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Restart));
        let parked = if may_lose_lease { hold.max(ttl) } else { hold };
        let sum = ttl.max(hold) + parked + wait.unwrap_or_default() + 3 * jitter.unwrap_or_default();
        let failed_term = self.faults.iter().find_map(|fault| match fault.kind {
            FaultKind::BrokenJobs { who, is_permanent: true, .. } => {
                Some(self.instances[who].timing.max_silence.unwrap_or_default() + ttl)
            }
            _ => None,
        });
        let idle_terms = self.faults.iter().filter_map(|fault| match fault.kind {
            FaultKind::JobsReturn(who) => {
                Some(self.instances[who].timing.max_silence.unwrap_or_default() + Duration::from_secs(1))
            }
            _ => None,
        });
        let without_job = failed_term.unwrap_or_default() + idle_terms.max().unwrap_or_default();
        // Clocks that are slow by a hundredth wait that much longer.
        nanos(sum + LONGEST_RESERVATION + without_job) / 100 * 101 + 50 * MS
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, conditions, go, replicas, has_sentinels, .. } = self;
        writeln!(
            f,
            "seed {seed}, {conditions:?}, go: {go}, replicas: {replicas}, Sentinels: {has_sentinels}"
        )?;
        writeln!(f, "  clocks ahead: {:?} ns, final lockout: {:?}", self.clocks, self.final_lockout)?;
        writeln!(f, "  check their token: {:04b}", self.checks_token)?;
        for (who, it) in self.instances.iter().enumerate() {
            let Settings { timing, ppm, works, ends_in_callback, has_reader, priority, .. } = it;
            writeln!(
                f,
                "  instance {who}: {timing:?}, {ppm} ppm, works: {works}, stopped by a callback: {ends_in_callback}, \
                 reader: {has_reader}, priority: {priority}"
            )?;
        }
        for Fault { at, lasts, kind } in &self.faults {
            writeln!(f, "  {:>9.3} ms for {:.3} ms: {kind:?}", millis(*at), millis(*lasts))?;
        }
        write!(f, "  quiet at {:.3} ms", millis(self.quiet_at))
    }
}

/// Milliseconds, for printing.
pub(super) fn millis(nanos: Nanos) -> f64 {
    nanos as f64 / MS as f64
}

pub(super) fn nanos(duration: Duration) -> Nanos {
    u64::try_from(duration.as_nanos()).expect("a world does not last for centuries")
}

/// The time in which everything that follows from one fault can happen.
fn longest(timing: &Timing) -> Nanos {
    nanos(timing.ttl.max(timing.wait.min(timing.ttl * 2)))
}

fn draw_timing(dice: &mut Seed, ttl_ms: u64, strict: Option<Strict>) -> Timing {
    let ttl = Duration::from_millis(ttl_ms);
    let part = |dice: &mut Seed, least: u32, most: u32| {
        ttl * (least + dice.below(u64::from(most - least) + 1) as u32) / 1000
    };
    let (safety_margin, jitter) = match dice.below(3) {
        0 => (None, ttl / 1000),
        1 => (Some(ttl / 50), part(dice, 0, 230)),
        _ => {
            let margin = part(dice, 20, 250);
            (Some(margin), (ttl / 4 - margin).mul_f64(dice.share()))
        }
    };
    let options = Options {
        strict,
        ttl,
        wait: *dice.pick(&[ttl / 5, ttl * 6 / 5, ttl * 6 / 5, ttl * 3]),
        jitter,
        safety_margin,
        renew_error: *dice.pick(&[RenewErrorPolicy::Demote, RenewErrorPolicy::Retry]),
        grace_period: *dice.pick(&[None, Some(ttl / 3), Some(Duration::ZERO)]),
        max_silence: *dice.pick(&[None, Some(ttl / 2), Some(ttl * 2)]),
    };
    options.check().expect("the draw keeps to the rules")
}

/// The length of a fault. Some are short, others outlast the lease.
fn draw_length(dice: &mut Seed, ttl: Nanos) -> Nanos {
    match dice.below(3) {
        0 => dice.below(ttl / 4),
        1 => dice.below(ttl),
        _ => dice.below(3 * ttl),
    }
}

/// Draws a fault that makes servers lose data.
fn draw_loss(dice: &mut Seed, instances: &[Settings], replicas: usize) -> (FaultKind, Nanos) {
    let who = dice.below(instances.len() as u64) as usize;
    let ttl = nanos(instances[who].timing.ttl);
    let lasts = draw_length(dice, ttl);
    let (node, steps) = (dice.below(replicas as u64 + 1) as usize, dice.below(8) as usize);
    let sides = Sides { nodes: dice.below(1 << (replicas + 1)) as u8, instances: dice.below(16) as u8 };
    match dice.below(16) {
        0..6 => {
            let old = *dice.pick(&[
                OldPrimary::Gone,
                OldPrimary::Back(steps),
                OldPrimary::Alive,
                OldPrimary::Alive,
            ]);
            let cut = (dice.below(4) > 0).then_some(sides);
            (FaultKind::Failover { to: node, old, cut }, lasts)
        }
        6 => (FaultKind::Split(sides), lasts),
        7 | 8 => {
            let most = *dice.pick(&[ttl / 10, ttl]);
            (FaultKind::Slow(node, dice.below(most)), lasts)
        }
        9 => (FaultKind::Empty(node), lasts),
        10 => (FaultKind::Flush, 0),
        11 => (FaultKind::LoseData, lasts),
        12 => (FaultKind::Rewind(steps), lasts),
        13 => (FaultKind::DeleteLease, 0),
        14 => (FaultKind::DeleteTerm, 0),
        _ => (FaultKind::Stray(who, node), lasts),
    }
}

/// Draws a loss that leaves only one server that takes writes.
fn draw_loss_on_one_primary(
    dice: &mut Seed,
    instances: &[Settings],
    replicas: usize,
    may_fail_over: bool,
) -> (FaultKind, Nanos) {
    loop {
        match draw_loss(dice, instances, replicas) {
            (FaultKind::Failover { to, .. }, lasts) if may_fail_over => {
                return (FaultKind::Failover { to, old: OldPrimary::Gone, cut: None }, lasts);
            }
            (FaultKind::Failover { .. } | FaultKind::Split(_) | FaultKind::Stray(..), _) => {}
            fault => return fault,
        }
    }
}

fn draw_fault(
    dice: &mut Seed,
    conditions: Conditions,
    instances: &[Settings],
    go: bool,
) -> (FaultKind, Nanos) {
    let who = dice.below(instances.len() as u64) as usize;
    let timing = &instances[who].timing;
    let ttl = nanos(timing.ttl);
    let lasts = draw_length(dice, ttl);
    // Long enough for a stop or a step down to end before the fault does.
    let out = nanos(timing.grace_period + timing.call_limit * 2) + 20 * MS;
    if conditions == Conditions::Calm {
        return match dice.below(3) {
            0 => (FaultKind::Stop(who), lasts + out),
            _ => (FaultKind::Crash(who), lasts),
        };
    }
    let outside = conditions == Conditions::Outside && dice.below(4) == 0;
    if outside {
        return match dice.below(5) {
            0 => (FaultKind::LoseData, lasts),
            1 => (FaultKind::DeleteLease, 0),
            2 => (FaultKind::DeleteTerm, 0),
            3 => (FaultKind::Overwrite, lasts),
            _ => (FaultKind::Jump(dice.below(4 * ttl) as i64 - 2 * ttl as i64), 0),
        };
    }
    match dice.below(if go { 28 } else { 26 }) {
        0 | 1 => (FaultKind::Pause(who), lasts),
        2 => (FaultKind::Stall(who), lasts),
        3 | 4 => (FaultKind::Crash(who), lasts),
        5 => (FaultKind::Stop(who), lasts + out),
        6 => (FaultKind::StepDown(who), lasts),
        7 => (FaultKind::WorkEnds(who), nanos(timing.wait)),
        8 | 9 => {
            let packet_faults =
                PacketFaults { lost: dice.below(500), late: dice.below(500), doubled: dice.below(300) };
            (FaultKind::PacketFaults(who, packet_faults), lasts)
        }
        10 => (FaultKind::HoleOut(who), lasts),
        11 => (FaultKind::HoleIn(who), lasts),
        12 => (FaultKind::Reset(who), 0),
        13 => (FaultKind::Deaf(who), lasts),
        14 => (FaultKind::ForgedWake(who), 0),
        15 => (FaultKind::Freeze, lasts),
        16 => (FaultKind::Restart, lasts),
        17 => (
            FaultKind::Refuse(*dice.pick(&[
                ErrorClass::Transient,
                ErrorClass::WrongNode,
                ErrorClass::Permanent,
            ])),
            lasts,
        ),
        18 | 19 => {
            let hangs = timing.max_silence.is_some() && dice.below(2) == 0;
            // A healthy candidate must remain, and get its attempt in during this one's pause.
            let has_substitute = who == 1 && !go && timing.wait > timing.ttl;
            (FaultKind::BrokenJobs { who, hangs, is_permanent: has_substitute && dice.below(2) == 0 }, lasts)
        }
        20 => (FaultKind::StepDownFailed(who), lasts),
        21 => (FaultKind::Drain { who, start_takes: (dice.below(3) > 0).then(|| dice.below(lasts)) }, lasts),
        22 => (FaultKind::StuckCallback(who), lasts),
        23 => (FaultKind::PanickingCleanUp(who), lasts),
        24 => (FaultKind::DoubtfulLease(who), 0),
        25 => (FaultKind::JobsReturn(who), lasts),
        26 => (FaultKind::GoCrash, lasts),
        _ => (FaultKind::GoStop, lasts),
    }
}
