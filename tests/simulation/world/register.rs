//! Promise 10: a fence never shuts the present leader out for long, and ends no term without a reason.
//!
//! The *register* stands for the user's database. It refuses a write whose token is below the highest that it has seen. A job
//! writes when its term begins, after each renewal, and when it returns, however late that is.

use super::super::chance::Chance;
use super::super::plan::Nanos;
use super::World;
use crate::election::model::HeldLease;
use crate::election::rules::machine::Input;

/// Four instances and the register may each know of a higher token, which ends one term and begins another. A broken job
/// can double that.
const MOST_CHANGES: u32 = 20;

#[derive(Debug, Default)]
pub(super) struct Register {
    /// Every term writes, so this is also the highest token that anybody has led with.
    highest: u64,
    /// The highest token whose lease a failover has moved to a clock that is far behind. Its time left grows there,
    /// as by a renewal.
    prolonged: u64,
    /// The servers that a failover has replaced.
    former_primaries: Vec<usize>,
    /// Whether an instance has led although a higher token had been given.
    needs_healing: bool,
    /// When the last term began or ended.
    pub(super) term_changed_at: Nanos,
}

impl<C: Chance> World<'_, C> {
    /// Writes with the token of the instance's term, if it has one.
    pub(super) fn write_as_leader(&mut self, who: usize) {
        let it = &mut self.instances[who];
        let Some(proof) = it.proof else { return };
        it.known_term = it.known_term.max(proof.token);
        self.register.needs_healing |= proof.token < self.checker.last_token;
        self.write(who, proof.token);
    }

    /// A program that calls `check_token` reports a refusal. Any other does not notice it.
    pub(super) fn write(&mut self, who: usize, token: u64) {
        self.use_checkpoint(who, token);
        let highest = self.register.highest.max(token);
        self.register.highest = highest;
        if token < highest {
            self.checker.figures.refused_writes += 1;
            if self.checks_token(who) {
                self.tell(who, Input::FenceAhead { highest });
            }
        }
    }

    pub(super) fn checks_token(&self, who: usize) -> bool {
        self.plan.checks_token >> who & 1 == 1
    }

    /// Notes the term that a candidate has seen. One look at a win that needs replicas does not show that it is a term.
    pub(super) fn see_term(&mut self, who: usize, lease: &HeldLease) {
        let it = &mut self.instances[who];
        let may_be_withdrawn = lease.strict.is_some_and(|strict| strict.replicas > 0);
        if !may_be_withdrawn && !it.duties.is_drained && lease.holder != it.id {
            it.known_term = it.known_term.max(lease.token.unwrap_or(0));
        }
    }

    /// After a failover from the server `old`, notes the lease if the new primary's clock makes it look renewed.
    pub(super) fn note_prolonged_lease(&mut self, old: usize) {
        self.register.former_primaries.push(old);
        let server = &self.servers.nodes[self.servers.primary].server;
        let (Some((_, Some(token))), Some(term)) = (server.held(), &server.keys.term) else { return };

        // The lags of several failovers add up, so the lag counts from the former primary that is furthest ahead.
        let clock = |&node: &usize| self.servers.nodes[node].server.time(self.now);
        let furthest_ahead = self.register.former_primaries.iter().map(clock).max().unwrap_or_default();
        let lag = furthest_ahead.saturating_sub(server.time(self.now));
        // A standby counts a lease as renewed once it has grown by ttl / 4. Its own clock's drift can supply part of that.
        if lag > term.ttl / 5 {
            self.register.prolonged = self.register.prolonged.max(token);
        }
    }

    /// No world has an operator, so a leader resigns only for a higher token. That token was given during its term, which
    /// means two leaders, or before it, which means that the token has fallen.
    pub(super) fn check_resignation(&mut self, who: usize, token: u64) {
        self.checker.figures.resignations += 1;
        // A standby cannot tell whether a winner has received its reply. But a win that replicas must acknowledge is often
        // withdrawn, so there it takes a term, or a lease that seems to have been renewed.
        let needs_replicas = self.instances[who].settings.timing.strict.is_some_and(|it| it.replicas > 0);
        let highest_term = self.register.highest.max(self.register.prolonged);
        let highest = if needs_replicas { highest_term } else { self.checker.last_token };
        self.checker.holds(self.now, token < highest, || {
            format!("instance {who} resigns without a second leader or a falling token")
        });
    }

    /// Runs until `end`, and then for as long as the group is healing. Returns false if the world cannot be concluded.
    pub(super) fn settles_after(&mut self, mut end: Nanos) -> bool {
        for _ in 0..MOST_CHANGES {
            if !self.runs_to(end) {
                return false;
            }
            end = self.register.term_changed_at + self.plan.patience();
            if !self.register.needs_healing || end <= self.now {
                return true;
            }
        }
        self.checker.broken(self.now, "terms keep ending, long after the last fault".to_owned());
        false
    }

    /// Whoever leads in the end can write. Without `check_token`, that takes a standby which knows of the higher token.
    pub(super) fn check_leader_can_write(&mut self) {
        let Some(who) = self.instances.iter().position(|it| it.is_leader(self.now)) else { return };
        let token = self.instances[who].proof.map_or(0, |proof| proof.token);
        if token >= self.register.highest {
            return;
        }
        self.checker.holds(self.now, !self.checks_token(who), || {
            format!("the fence shuts instance {who} out, although it checks its token")
        });
        // An instance whose job hangs for good sends no more requests.
        let mut healers = self.instances.iter().filter(|it| it.machine.is_some() && it.work.is_none());
        self.checker.holds(self.now, healers.all(|it| it.known_term <= token), || {
            format!("the fence shuts instance {who} out, although a standby knows of a higher token")
        });
    }
}
