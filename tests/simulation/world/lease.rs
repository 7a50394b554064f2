//! Checks every change of the lease against the promises.

use super::super::chance::Chance;
use super::super::checker::Cause;
use super::super::instance::Demotion;
use super::super::plan::{Conditions, LONGEST_RESERVATION, MS, Nanos, nanos};
use super::super::server::{Held, Server, is_parked};
use super::{Event, World};
use crate::election::model::Reason;
use crate::election::rules::machine::ElectionActivity;
use crate::election::rules::succession::{RESERVATION, SHORT_TERM, UNSTABLE_TERMS};

impl<C: Chance> World<'_, C> {
    /// Changes a server's data, checks what that did to the lease, and replicates the change.
    pub(super) fn serve(&mut self, node: usize, cause: Cause, act: impl FnOnce(&mut Server, Nanos)) {
        let tracks_changes = self.servers.tracks_changes();
        let server = &mut self.servers.nodes[node].server;
        let old_keys = tracks_changes.then(|| server.keys.clone());
        let (before, end) = (server.held(), server.lease_ends());
        act(server, self.now);
        let (after, ends) = (server.held(), server.lease_ends());
        let replaced_keys = old_keys.filter(|keys| *keys != server.keys);
        if before != after {
            self.lease_ended(before, cause, &after);
            // If old data comes back, its term is not a new win.
            match after {
                Some((_, Some(token))) if cause == Cause::Restored => self.checker.restored(token),
                _ if cause == Cause::Outside && self.plan.conditions.has_old_data() => {}
                _ => self.lease_won(node, &after),
            }
        }
        match ends {
            Some(at) if Some(at) != end => self.push_at(at.max(self.now), Event::LeaseEnds { node }),
            _ => {}
        }
        if let Some(keys) = replaced_keys
            && self.servers.nodes[node].follows.is_none()
        {
            self.servers.changed(node, keys);
            for replica in self.servers.replicas_of(node) {
                self.replicate(replica);
            }
        }
    }

    /// How much longer than its ttl the lease may last on a server whose clock is behind. An attempt shortens such a lease,
    /// but only if the term key still has its ttl.
    pub(super) fn excess_of_lease(&mut self) -> Nanos {
        let keys = &self.servers.primary().keys;
        let Some(lease) = &keys.lease else { return 0 };
        let has_term = keys.term.as_ref().is_some_and(|term| term.holder == lease.holder);
        if has_term { 0 } else { self.plan.clock_spread() }
    }

    /// Deletes the lease if its time is over.
    pub(super) fn expire_lease(&mut self, node: usize) {
        if self.servers.nodes[node].server.lease_ends().is_some_and(|at| at <= self.now) {
            self.serve(node, Cause::Expired, |server, now| server.expire(now));
        }
    }

    pub(super) fn lease_ended(&mut self, before: Held, cause: Cause, after: &Held) {
        let now = self.now;
        let Some((holder, token)) = before else { return };
        self.note(|| format!("server: the lease of {holder} ends: {cause:?}"));
        if cause == Cause::Expired {
            self.checker.expired_at = now;
        }
        if after.is_none() {
            self.checker.vacant_since = Some(now);
            let expiries = &mut self.checker.expiries_in_a_row;
            *expiries = if cause == Cause::Expired { *expiries + 1 } else { 0 };
            let leader = self.instances.iter().find(|it| it.id == holder);
            let demotion = leader.and_then(|it| it.last_demotion);
            let has_failed = demotion.is_some_and(|demotion| demotion.reason.is_failure());
            let is_unstable =
                cause == Cause::Expired || has_failed || now <= self.checker.won_at + nanos(SHORT_TERM);
            self.checker.unstable_terms = if is_unstable { self.checker.unstable_terms + 1 } else { 0 };
        }
        // In failovers there can be several leases, so only the leaders are checked.
        let Some(token) = token.filter(|_| !self.plan.conditions.has_old_data()) else { return };
        let Some(it) = self.instances.iter().find(|it| it.id == holder) else { return };
        let outlives = match it.proof {
            Some(proof) if proof.token == token && it.is_leader(now) => it.real(proof.until) - now,
            _ => 0,
        };
        let (works, overran) = match it.work {
            Some(work) if work.token == token => (true, work.overran),
            _ => (false, false),
        };
        let ttl = nanos(it.ttl());
        let wants = works && !overran || it.is_leader(now);
        self.checker.lease_ended(now, token, cause, outlives, ttl);
        self.checker.holds(now, cause != Cause::Released || !works, || {
            format!("{holder} releases the lease while its work runs")
        });
        let calm = self.plan.conditions == Conditions::Calm;
        self.checker.holds(now, !(calm && cause == Cause::Expired && wants), || {
            format!("{holder} lets its lease expire, though nothing keeps it from renewing")
        });
    }

    pub(super) fn lease_won(&mut self, node: usize, after: &Held) {
        let now = self.now;
        let Some((holder, token)) = after else { return };
        let Some(token) = *token else {
            self.checker.figures.holds += u64::from(is_parked(holder));
            self.checker.vacant_since = None;
            return;
        };
        self.note(|| format!("server: {holder} wins token {token}"));
        self.checker.won(now, token);
        if node == self.servers.primary {
            self.checkpoints.won_on_primary = Some(token);
        }
        if self.plan.conditions == Conditions::Calm
            && let Some(since) = self.checker.vacant_since
        {
            // The instances that could contend when the lease ended.
            let able = self.instances.iter().filter(|it| {
                let rests = it.last_demotion.is_some_and(|Demotion { at, reason }| {
                    let pause_ends = at.max(it.released_at) + nanos(it.settings.timing.wait) * 2;
                    reason != Reason::Stopped && pause_ends > since
                });
                it.machine
                    .as_ref()
                    .is_some_and(|machine| machine.activity(it.local(now)) != ElectionActivity::Holding)
                    && it.stopping.is_none()
                    && it.started_at.max(it.free_at) + 20 * MS < since
                    && it.work.is_none()
                    && !rests
            });
            let best = able
                .clone()
                .filter(|it| it.started_at + 2 * nanos(it.settings.timing.jitter) + 20 * MS < since)
                .map(|it| it.settings.priority)
                .max();
            let winner = self.instances.iter().find(|it| it.id == *holder).map(|it| it.settings.priority);
            // A jitter that outlasts the reservation can make the second best miss its turn.
            let is_prompt = able.clone().all(|it| it.settings.timing.jitter < RESERVATION / 2);
            self.checker.holds(
                now,
                winner.is_none()
                    || winner >= best
                    || !is_prompt
                    || self.checker.unstable_terms >= UNSTABLE_TERMS,
                || format!("{holder} wins beside a standby with priority {best:?}"),
            );
            // Only an instance that another one outranks, dead or alive, may have to wait.
            let top = self.instances.iter().map(|it| it.settings.priority).max();
            let delays = able.map(|it| {
                let jitter = it.settings.timing.jitter;
                let is_outranked = Some(it.settings.priority) < top;
                let delay = if is_outranked { 2 * jitter + LONGEST_RESERVATION } else { jitter };
                (nanos(delay), nanos(it.ttl()))
            });
            if let Some((delay, ttl)) = delays.min() {
                self.checker.taken_over(now, delay, ttl);
            }
        }
        self.checker.vacant_since = None;
    }
}
