//! Checks the promises in every world, and counts what happens.

use std::collections::HashMap;
use std::fmt;

use super::plan::{Conditions, MS, Nanos, Plan, millis};

/// Follows the terms of the group, and notes the first broken promise.
#[derive(Debug)]
pub(super) struct Checker {
    conditions: Conditions,
    /// Whether two instances must never lead at once. Otherwise they may for up to one ttl.
    exact: bool,
    pub(super) broken: Option<String>,
    pub(super) figures: Figures,
    /// The highest token that a server has given.
    pub(super) last_token: u64,
    /// The last token under which an instance led.
    pub(super) last_term: u64,
    /// Tokens may repeat if the term key was lost and the server's clock was set back.
    pub(super) term_lost: bool,
    pub(super) clock_back: bool,
    /// How far a token may fall in a failover, since the servers' clocks differ.
    clock_spread_us: u64,
    /// How each term's lease ended, by token.
    ended: HashMap<u64, Ended>,
    /// When the last lease ended, if nobody has won since.
    pub(super) vacant_since: Option<Nanos>,
    /// When a lease last expired.
    pub(super) expired_at: Nanos,
    pub(super) expiries_in_a_row: usize,
    /// How many terms in a row have expired, failed or were short, and when the last one began.
    pub(super) unstable_terms: usize,
    pub(super) won_at: Nanos,
    /// When there was last more than one primary.
    pub(super) forked_at: Nanos,
}

/// Counts and worst cases.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Figures {
    pub(super) worlds: u64,
    /// How often a lease was won.
    pub(super) leases: u64,
    pub(super) promotions: u64,
    pub(super) commands: u64,
    pub(super) faults: u64,
    /// How many jobs failed or hung.
    pub(super) broken_jobs: u64,
    /// How many leaders made way because they were locked out.
    pub(super) made_way: u64,
    /// How many writes the fence refused, and how many leaders resigned because their token was too low.
    pub(super) refused_writes: u64,
    pub(super) resignations: u64,
    /// How many checkpoints were confirmed.
    pub(super) checkpoints: u64,
    /// How often a primary was replaced.
    pub(super) failovers: u64,
    /// How many replicas were added.
    pub(super) replacements: u64,
    /// How many failovers happened while the configured quorum was no majority.
    pub(super) counted_failovers: u64,
    /// How often a lease was parked.
    pub(super) holds: u64,
    /// The longest time for which two led at once, in thousandths of ttl.
    pub(super) worst_overlap: Nanos,
    /// The longest that a term outlived its lease, in thousandths of ttl.
    pub(super) worst_leftover: Nanos,
    /// The latest takeover after a lease's end in calm conditions, without the jitter and what a slow clock adds.
    pub(super) worst_takeover: Nanos,
}

/// How a lease ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ended {
    pub(super) at: Nanos,
    pub(super) cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// It expired.
    Expired,
    /// Its holder deleted it.
    Released,
    /// Its holder won it again, as a new term.
    Renewed,
    /// Its holder put it back.
    Restored,
    /// A fault changed it that no client can prevent.
    Outside,
}

impl Checker {
    pub(super) fn new(plan: &Plan) -> Self {
        let conditions = plan.conditions;
        let is_strict = plan.instances.iter().all(|it| it.timing.strict.is_some());
        Self {
            conditions,
            exact: is_strict
                || plan.has_planned_failovers()
                || !matches!(conditions, Conditions::Outside | Conditions::Failover),
            broken: None,
            figures: Figures { worlds: 1, ..Figures::default() },
            last_token: 0,
            last_term: 0,
            term_lost: false,
            clock_back: false,
            clock_spread_us: plan.clock_spread().div_ceil(1000),
            ended: HashMap::new(),
            vacant_since: None,
            expired_at: 0,
            expiries_in_a_row: 0,
            unstable_terms: 0,
            won_at: 0,
            forked_at: 0,
        }
    }

    /// Notes a broken promise. The first one is reported.
    pub(super) fn broken(&mut self, now: Nanos, what: impl Into<String>) {
        let what = what.into();
        self.broken.get_or_insert_with(|| format!("at {:.6} ms: {what}", millis(now)));
    }

    /// Notes a broken promise unless `holds`.
    pub(super) fn holds(&mut self, now: Nanos, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.broken(now, what());
        }
    }

    pub(super) fn may_repeat_tokens(&self) -> bool {
        self.term_lost && self.clock_back
    }

    /// A lease was won. Promise 4: its token is larger than that of every earlier term.
    pub(super) fn won(&mut self, now: Nanos, token: u64) {
        self.figures.leases += 1;
        self.won_at = now;
        let last = self.last_token;
        let excused = self.may_repeat_tokens();
        // Two primaries can give the same token in one microsecond. Who leads shows that only one of them counts.
        let follows_clock = self.conditions.has_old_data() && token + self.clock_spread_us >= last;
        self.holds(now, token > last || follows_clock || excused, || {
            format!("token {token} was given after {last}")
        });
        self.last_token = last.max(token);
        self.ended.remove(&token);
    }

    /// The holder has put its lease back, so the term goes on.
    pub(super) fn restored(&mut self, token: u64) {
        self.ended.remove(&token);
        self.vacant_since = None;
    }

    /// The lease of a term has ended, and its instance still leads for `outlives`.
    ///
    /// Promise 1 allows no such time. Where Redis loses data, it must be shorter than ttl.
    pub(super) fn lease_ended(&mut self, now: Nanos, token: u64, cause: Cause, outlives: Nanos, ttl: Nanos) {
        self.ended.insert(token, Ended { at: now, cause });
        self.leftover(now, token, outlives, ttl);
    }

    /// An instance leads for `outlives` from now on, and its lease may have ended already.
    pub(super) fn proved(&mut self, now: Nanos, token: u64, outlives: Nanos, ttl: Nanos) {
        if let Some(ended) = self.ended.get(&token).copied() {
            self.leftover(now, token, (now - ended.at) + outlives, ttl);
        }
    }

    fn leftover(&mut self, now: Nanos, token: u64, leftover: Nanos, ttl: Nanos) {
        self.figures.worst_leftover = self.figures.worst_leftover.max(leftover * 1000 / ttl);
        // An instance whose clock is slow by a hundredth takes that much longer.
        let bound = if self.conditions == Conditions::Outside { ttl / 100 * 101 } else { 0 };
        self.holds(now, leftover <= bound, || {
            format!("the proof of token {token} outlives its lease by {:.6} ms", millis(leftover))
        });
    }

    /// A term begins. Promise 4: its token is larger than that of every earlier one.
    pub(super) fn promoted(&mut self, now: Nanos, token: u64) {
        self.figures.promotions += 1;
        let last = std::mem::replace(&mut self.last_term, token);
        let holds = token + self.clock_spread_us > last || !self.exact;
        self.holds(now, holds, || format!("the term of token {token} begins after that of {last}"));
    }

    /// An instance was promoted while another one leads.
    pub(super) fn both(&mut self, now: Nanos, what: impl FnOnce() -> String) {
        let exact = self.exact;
        self.holds(now, !exact, what);
    }

    /// Two instances led at once. The time with two primaries does not count, unless the group is strict.
    pub(super) fn overlap(&mut self, now: Nanos, from: Nanos, to: Nanos, ttl: Nanos) {
        let from = if self.exact { from } else { from.max(self.forked_at) };
        let length = to.saturating_sub(from);
        self.figures.worst_overlap = self.figures.worst_overlap.max(length * 1000 / ttl);
        let bound = if self.exact { 0 } else { ttl / 100 * 101 };
        self.holds(now, length <= bound, || format!("two led at once for {:.6} ms", millis(length)));
    }

    pub(super) fn ended(&self, token: u64) -> Option<Ended> {
        self.ended.get(&token).copied()
    }

    /// Promise 7: in calm conditions a follower wins as soon as the lease has ended.
    pub(super) fn taken_over(&mut self, now: Nanos, jitter: Nanos, ttl: Nanos) {
        let Some(since) = self.vacant_since else { return };
        let late = now - since;
        self.figures.worst_takeover =
            self.figures.worst_takeover.max(late.saturating_sub(jitter + (jitter + ttl) / 100));
        // A clock that is slow by a hundredth delays the attempt by a hundredth of the remaining time. Threads and network
        // add up to 7 ms.
        let bound = jitter + (jitter + ttl) / 100 + 10 * MS;
        // After a release, a dead successor costs its head start and a round trip.
        let bound = bound + if self.expiries_in_a_row == 0 { 4 * MS } else { 0 };
        self.holds(now, late <= bound, || format!("the takeover came {:.6} ms late", millis(late)));
    }
}

impl Figures {
    pub(super) fn add(&mut self, other: &Self) {
        self.worlds += other.worlds;
        self.leases += other.leases;
        self.promotions += other.promotions;
        self.commands += other.commands;
        self.faults += other.faults;
        self.broken_jobs += other.broken_jobs;
        self.made_way += other.made_way;
        self.refused_writes += other.refused_writes;
        self.resignations += other.resignations;
        self.checkpoints += other.checkpoints;
        self.failovers += other.failovers;
        self.replacements += other.replacements;
        self.counted_failovers += other.counted_failovers;
        self.holds += other.holds;
        self.worst_overlap = self.worst_overlap.max(other.worst_overlap);
        self.worst_leftover = self.worst_leftover.max(other.worst_leftover);
        self.worst_takeover = self.worst_takeover.max(other.worst_takeover);
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { worlds, leases, promotions, commands, faults, .. } = self;
        write!(
            f,
            "{worlds} worlds, {leases} leases, {promotions} terms, {commands} commands, {faults} faults; "
        )?;
        write!(f, "longest overlap {} ‰ of ttl, ", self.worst_overlap)?;
        write!(f, "longest proof without a lease {} ‰ of ttl", self.worst_leftover)?;
        if self.broken_jobs > 0 {
            write!(f, "; {} jobs failed or hung", self.broken_jobs)?;
        }
        if self.made_way > 0 {
            write!(f, "; {} leaders made way", self.made_way)?;
        }
        if self.refused_writes > 0 {
            write!(f, "; {} writes refused, {} leaders resigned", self.refused_writes, self.resignations)?;
        }
        if self.checkpoints > 0 {
            write!(f, "; {} checkpoints", self.checkpoints)?;
        }
        if self.failovers > 0 {
            write!(f, "; {} failovers, {} holds", self.failovers, self.holds)?;
        }
        if self.replacements > 0 {
            write!(
                f,
                "; {} replicas added, {} failovers relied on their count",
                self.replacements, self.counted_failovers
            )?;
        }
        if self.worst_takeover > 0 {
            write!(f, "; latest takeover {:.1} ms late", millis(self.worst_takeover))?;
        }
        Ok(())
    }
}
