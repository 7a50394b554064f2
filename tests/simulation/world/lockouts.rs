//! Leaders whose job cannot connect. Each such job runs the crate's own [`LockoutWatch`].
//!
//! A request for a volunteer and a standby's answer take no time, or else fail.

use super::super::chance::Chance;
use super::super::checker::Cause;
use super::super::plan::{Conditions, MS, Nanos, nanos};
use super::super::server::Ask;
use super::{Event, World};
use crate::election::LockoutWatch;
use crate::election::model::{Answer, JobScript, LeaseScript};
use crate::election::rules::machine::Input;

/// The time between two attempts of a job.
const RETRY: Nanos = 1000 * MS;
/// How long the job must go on failing after a standby has connected.
const EVIDENCE: Nanos = 10_000 * MS;
/// The longest time between two requests for a volunteer, even on a slow clock.
const LONGEST_PAUSE: Nanos = 5000 * MS + RETRY;

/// The job of one term, while it cannot connect.
#[derive(Clone, Debug)]
pub(super) struct LockedOutJob {
    who: usize,
    life: u64,
    token: u64,
    since: Nanos,
    watch: LockoutWatch,
}

impl<C: Chance> World<'_, C> {
    pub(super) fn lock_out(&mut self, who: usize, until: Nanos) {
        self.instances[who].locked_out_until = until;
        self.watch_lockout(who);
    }

    /// Locks out the leader and these other instances. Returns how long the leader may take to make way.
    pub(super) fn lock_out_for_good(&mut self, others: u8) -> Nanos {
        // An earlier answer whose time is wrong could pass for a new one.
        if self.plan.clock_error() > 0 && !self.volunteered_at.is_empty() {
            return 0;
        }
        let mut next_attempt = 0;
        for who in 0..self.instances.len() {
            let it = &self.instances[who];
            next_attempt = next_attempt.max(nanos(it.settings.timing.wait + it.settings.timing.jitter));
            if it.is_leader(self.now) || others >> who & 1 == 1 {
                self.lock_out(who, Nanos::MAX);
            }
        }
        LONGEST_PAUSE + next_attempt + EVIDENCE + LONGEST_PAUSE
    }

    /// Promise 9: a leader stays locked out only if no standby can volunteer. Then ends the lockouts.
    pub(super) fn conclude_final_lockout(&mut self) {
        let now = self.now;
        let is_stuck = self.instances.iter().any(|it| it.is_leader(now) && now < it.locked_out_until);
        let has_volunteer = (0..self.instances.len()).any(|who| self.can_volunteer(who));
        self.checker.holds(now, !(is_stuck && has_volunteer), || {
            "nobody does the job: the leader is locked out, and a standby is not".to_owned()
        });
        self.end_lockouts();
    }

    fn end_lockouts(&mut self) {
        for it in &mut self.instances {
            it.locked_out_until = 0;
        }
    }

    /// Starts the attempts of the instance's job, if it leads and is locked out.
    pub(super) fn watch_lockout(&mut self, who: usize) {
        let it = &self.instances[who];
        if let Some(proof) = it.proof
            && self.now < it.locked_out_until
        {
            let watch = LockoutWatch::default();
            let job = LockedOutJob { who, life: it.life, token: proof.token, since: self.now, watch };
            self.push(0, Event::JobConnects(job));
        }
    }

    pub(super) fn job_connects(&mut self, mut job: LockedOutJob) {
        let LockedOutJob { who, life, token, since, .. } = job;
        let it = &self.instances[who];
        let is_same_term = it.life == life && it.proof.is_some_and(|proof| proof.token == token);
        if !is_same_term || !it.is_leader(self.now) || self.now >= it.locked_out_until {
            return;
        }
        if self.now < it.awake_at {
            return self.push_at(it.awake_at, Event::JobConnects(job));
        }

        let at = it.local(self.now);
        let dice = self.chance.dice(who, self.now / RETRY);
        let ask =
            |lasted| self.ask_store(who, JobScript::SeekVolunteer { token, lasted, unreachable_key: None });
        if job.watch.note_failure(at, dice, ask) {
            self.check_evidence(who, since);
            self.checker.figures.made_way += 1;
            self.tell(who, Input::JobFailed { token });
            // Where tokens can fall, the volunteer may take its notification for an old one, and lose the race.
            if self.plan.conditions != Conditions::Within && self.now > self.plan.quiet_at {
                self.end_lockouts();
            }
        } else {
            self.push(RETRY, Event::JobConnects(job));
        }
    }

    /// Answers the leader's request, after an attempt on this server.
    pub(super) fn volunteer_if_asked(&mut self, who: usize, node: usize) {
        let server = &self.servers.nodes[node].server;
        let time = server.time(self.now);
        let id = &self.instances[who].id;
        if server.keys.asks_to_volunteer(id, time) && self.can_volunteer(who) && self.can_write(who, node) {
            let id = id.clone();
            self.note(|| format!("{who} volunteers"));
            self.volunteered_at.push(self.now);
            self.serve(node, Cause::Renewed, |server, _| server.keys.volunteer(&id, time));
        }
    }

    fn can_volunteer(&self, who: usize) -> bool {
        let it = &self.instances[who];
        it.machine.is_some() && self.now >= it.locked_out_until
    }

    /// Whether this server would execute a write of this instance now, and the reply would arrive.
    fn can_write(&self, who: usize, node: usize) -> bool {
        let it = &self.instances[who];
        let server = &self.servers.nodes[node].server;
        let blocked_until =
            it.hole_out.max(it.hole_in).max(server.frozen_until).max(self.cut_until(who, node));
        self.now >= blocked_until && server.outages == 0 && server.refuses.is_none() && !server.is_replica
    }

    pub(super) fn ask_store(&mut self, who: usize, script: JobScript) -> Option<Answer> {
        let it = &self.instances[who];
        let node = it.view;
        if !self.can_write(who, node) {
            return None;
        }
        let (id, ttl, bug) = (it.id.clone(), it.ttl(), self.plan.bug);
        let ask = Ask::Ours(it.operation(LeaseScript::Job(script.clone())));

        let mut reply = None;
        self.expire_lease(node);
        self.serve(node, Cause::Renewed, |server, now| {
            reply = match bug {
                Some(bug) => bug.execute(server, now, &id, ttl, &ask).ok(),
                None => server.execute(now, &id, ttl, &ask).ok(),
            };
        });
        self.note(|| format!("server {node}: {who} {script:?} -> {reply:?}"));
        Some(reply?.answer)
    }

    /// Only a fact may end a term: a standby has connected during this lockout, and the job has gone on failing.
    fn check_evidence(&mut self, who: usize, since: Nanos) {
        // The servers' clocks measure the answer's age, and the leader's clock measures the lockout.
        let error = self.plan.clock_error() + (self.now - since) / 100 + MS;
        let has_evidence =
            self.volunteered_at.iter().any(|at| since <= at + error && at + EVIDENCE <= self.now + error);
        self.checker
            .holds(self.now, has_evidence, || format!("instance {who} makes way without a volunteer"));
    }
}
