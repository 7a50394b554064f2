//! Small worlds, with every possible choice of losses, delays, pauses and crashes, up to a number of them in one run.
//!
//! Each run makes other choices. A run ends early when it reaches a state that an earlier run has reached.

use std::collections::HashSet;
use std::fmt::{self, Write};
use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;

use super::chance::{Chance, Delivery, ExtraFault};
use super::checker::Figures;
use super::plan::{Conditions, Fault, FaultKind, MS, Nanos, OldPrimary, PacketFaults, Plan, Settings, Sides};
use super::world::run;
use crate::election::model::{Options, RenewErrorPolicy, Strict};

/// How much a search has covered.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Explored {
    pub(super) states: u64,
    pub(super) ways: u64,
    pub(super) figures: Figures,
}

/// Runs a small world with every combination of at most `most` faults.
pub(super) fn explore(plan: &Plan, most: u32) -> Result<Explored, String> {
    let mut chosen = Chosen { until: plan.quiet_at / 3 * 2, most, ..Chosen::default() };
    let mut explored = Explored::default();
    loop {
        chosen.restart();
        let result = run(plan, &mut chosen, false);
        explored.ways += 1;
        explored.figures.add(&result.figures);
        if let Some(broken) = result.broken {
            chosen.restart();
            let trace = run(plan, &mut chosen, true).trace.join("\n");
            return Err(format!("{broken}\n{plan}\n{trace}"));
        }
        if !chosen.advance() {
            explored.states = chosen.seen.len() as u64;
            return Ok(explored);
        }
    }
}

impl Explored {
    pub(super) fn add(&mut self, other: &Self) {
        self.states += other.states;
        self.ways += other.ways;
        self.figures.add(&other.figures);
    }
}

impl fmt::Display for Explored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Figures { leases, failovers, .. } = self.figures;
        write!(f, "{} states on {} ways, {leases} leases, {failovers} failovers", self.states, self.ways)
    }
}

/// The ttl. All other times follow from it.
const TTL: Nanos = 1000 * MS;
/// By then no more choices are made, and all chosen faults are over.
const HORIZON: Nanos = 3 * TTL;

/// Worlds of two instances whose clocks differ as far as allowed: with both policies, with and without leader work, and with
/// one planned fault each.
pub(super) fn small_worlds() -> Vec<(String, Plan)> {
    let stories = [
        None,
        Some(FaultKind::Stop(0)),
        Some(FaultKind::StepDown(0)),
        Some(FaultKind::WorkEnds(0)),
        Some(FaultKind::Freeze),
        Some(FaultKind::Restart),
        Some(FaultKind::Reset(0)),
        Some(FaultKind::Deaf(1)),
    ];
    let mut worlds = Vec::new();
    for renew_error in [RenewErrorPolicy::Demote, RenewErrorPolicy::Retry] {
        for (ppm, works) in [([-10_000, 10_000], true), ([10_000, -10_000], false)] {
            for story in &stories {
                let name = format!("{renew_error:?}, clocks {ppm:?}, works: {works}, {story:?}");
                worlds.push((name, small_world(renew_error, ppm, works, story.clone())));
            }
        }
        for (replicas, story) in losses() {
            let name = format!("{renew_error:?}, {replicas} replicas, {story:?}");
            worlds.push((name, strict_world(renew_error, replicas, story)));
        }
    }
    worlds
}

/// The faults that strict mode covers. A cut separates the first instance and the old primary from the rest.
fn losses() -> [(usize, FaultKind); 4] {
    let cut = Some(Sides { nodes: 0, instances: 1 });
    [
        (1, FaultKind::Failover { to: 0, old: OldPrimary::Gone, cut: None }),
        (2, FaultKind::Failover { to: 0, old: OldPrimary::Alive, cut: None }),
        (2, FaultKind::Failover { to: 1, old: OldPrimary::Alive, cut }),
        (0, FaultKind::Flush),
    ]
}

/// The same in strict mode, which begins with a hold.
fn strict_world(renew_error: RenewErrorPolicy, replicas: usize, story: FaultKind) -> Plan {
    let strict = Some(Strict::replicas(replicas as u32));
    let mut plan = small_world(renew_error, [-10_000, 10_000], false, Some(story));
    for it in &mut plan.instances {
        it.timing = options(renew_error, strict).check().expect("it keeps to the rules");
    }
    plan.faults.iter_mut().for_each(|fault| fault.at += TTL);
    plan.quiet_at += TTL;
    Plan { conditions: Conditions::Failover, replicas, ..plan }
}

fn options(renew_error: RenewErrorPolicy, strict: Option<Strict>) -> Options {
    Options {
        strict,
        ttl: Duration::from_nanos(TTL),
        wait: Duration::from_nanos(TTL / 5 * 6),
        jitter: Duration::ZERO,
        renew_error,
        ..Options::default()
    }
}

fn small_world(renew_error: RenewErrorPolicy, ppm: [i64; 2], works: bool, story: Option<FaultKind>) -> Plan {
    let timing = options(renew_error, None).check().expect("it keeps to the rules");
    let instances = ppm
        .map(|ppm| Settings {
            timing,
            ppm,
            origin: 1 << 40,
            works,
            ends_in_callback: ppm > 0,
            has_reader: ppm < 0,
            priority: 0,
        })
        .to_vec();
    // Right after the first term has begun, and for longer than it lasts without renewal.
    let faults = story.map(|kind| Fault { at: TTL / 10, lasts: TTL * 12 / 10, kind }).into_iter().collect();
    Plan {
        seed: 0,
        conditions: Conditions::Within,
        instances,
        go: false,
        replicas: 0,
        faults,
        quiet_at: HORIZON,
        ..Plan::default()
    }
}

/// Chooses events one after the other, and in each run differently.
#[derive(Default)]
struct Chosen {
    /// The choices of this run, each with the number of options.
    way: Vec<(u8, u8)>,
    depth: usize,
    /// How many choices of this run are faults.
    off: u32,
    most: u32,
    /// When the last choice is made, so that its effects end in time.
    until: Nanos,
    now: Nanos,
    /// Whether a new choice was made since the state was last compared.
    fresh: bool,
    seen: HashSet<u64>,
}

impl Chosen {
    fn restart(&mut self) {
        (self.depth, self.off, self.now, self.fresh) = (0, 0, 0, false);
    }

    /// Prepares the next run. Returns false after the last one.
    fn advance(&mut self) -> bool {
        self.way.truncate(self.depth);
        while let Some((choice, of)) = self.way.pop() {
            if choice + 1 < of {
                self.way.push((choice + 1, of));
                return true;
            }
        }
        false
    }

    /// Chooses one of `of` options. Option 0 is no fault.
    fn choose(&mut self, of: u8) -> u8 {
        if self.now >= self.until || self.off >= self.most {
            return 0;
        }
        if self.depth == self.way.len() {
            self.way.push((0, of));
            self.fresh = true;
        } else if self.depth + 1 == self.way.len() {
            // This run differs from earlier ones in its last choice.
            self.fresh = true;
        }
        let (choice, _) = self.way[self.depth];
        self.depth += 1;
        self.off += u32::from(choice > 0);
        choice
    }
}

/// How long everything takes without a fault.
const STEP: Nanos = MS / 10;

impl Chance for Chosen {
    fn at(&mut self, now: Nanos) {
        self.now = now;
    }

    fn dice(&mut self, _: usize, _: u64) -> f64 {
        0.5
    }

    fn lag(&mut self, who: usize, _: u64) -> Nanos {
        STEP + who as Nanos * STEP / 10
    }

    fn slip(&mut self, _: usize, _: u64) -> Nanos {
        // Longer than any deadline of a small world is ahead.
        [0, 10_000 * MS][usize::from(self.choose(2))]
    }

    fn delivery(&mut self, _: usize, _: u64, _: PacketFaults, ttl: Nanos) -> Delivery {
        let straight = Delivery { request: Some(STEP), reply: Some(STEP), copy: None };
        match self.choose(7) {
            0 => straight,
            1 => Delivery { request: None, ..straight },
            2 => Delivery { reply: None, ..straight },
            3 => Delivery { request: Some(ttl * 3 / 10), ..straight },
            4 => Delivery { reply: Some(ttl * 4 / 10), ..straight },
            // After the instance has given up, and perhaps asked for something else.
            5 => Delivery { request: Some(ttl * 11 / 10), ..straight },
            _ => Delivery { copy: Some(ttl * 7 / 10), ..straight },
        }
    }

    fn survives(&mut self, _: usize, _: u64) -> bool {
        self.choose(2) == 0
    }

    fn replication(&mut self, node: usize, _: u64) -> Nanos {
        STEP + node as Nanos * STEP / 10
    }

    fn within(&mut self, _: usize, whom: usize, time: Nanos) -> Nanos {
        // One after the other, or late.
        let part = [whom as Nanos % 10 + 1, 9][usize::from(self.choose(2))];
        time / 10 * part
    }

    fn reaction(&mut self, _: usize, _: u64, grace: Nanos) -> Nanos {
        [grace / 2, grace * 3][usize::from(self.choose(2))]
    }

    fn extra_fault(&mut self, _: usize) -> Option<ExtraFault> {
        match self.choose(4) {
            0 => None,
            1 => Some(ExtraFault::Pause(self.until / 5)),
            2 => Some(ExtraFault::Pause(self.until / 2)),
            _ => Some(ExtraFault::Crash(self.until / 10)),
        }
    }

    fn goes_on(&mut self, state: &dyn Fn(&mut dyn Write)) -> bool {
        // Without a new choice, this state follows from the one before.
        if !std::mem::take(&mut self.fresh) || self.depth < self.way.len() {
            return true;
        }
        let mut hash = Hash(DefaultHasher::new());
        state(&mut hash);
        hash.0.write_u32(self.off);
        self.seen.insert(hash.0.finish())
    }
}

/// Hashes the text that is written to it.
struct Hash(DefaultHasher);

impl Write for Hash {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.write(text.as_bytes());
        Ok(())
    }
}
