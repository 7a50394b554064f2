//! An instance's threads: the driver carries out the machine's effects, others read `is_leader()` or run leader work.

use super::super::chance::{Chance, ExtraFault};
use super::super::checker::Cause;
use super::super::instance::{Demotion, Duties, JobCondition, LastEvent, Proof, Reader, Request, Work};
use super::super::plan::{Conditions, MS, Nanos, millis, nanos};
use super::{Event, SOON, World};
use crate::base::Instant;
use crate::election::model::{Action, Answer, InstanceId, KnownCheckpoint, Reason};
use crate::election::rules::machine::{Effect, Input, Machine, Moment, Participant, UserCodeState};

impl<C: Chance> World<'_, C> {
    /// Delays an event while the instance's driver stands still.
    pub(super) fn postpone(&mut self, who: usize, event: impl FnOnce(Nanos) -> Event) -> bool {
        let it = &self.instances[who];
        let able_at = it.awake_at.max(it.driver_at);
        if self.now < able_at {
            self.push_at(able_at, event(able_at - self.now));
        }
        self.now < able_at
    }

    pub(super) fn start_process(&mut self, who: usize) {
        self.killed(who);
        let now = self.now;
        let dice = self.chance.dice(who, self.instances[who].turns);
        let it = &mut self.instances[who];
        let id: InstanceId = format!("{who}-{}", it.life).as_str().into();
        let moment = Moment { at: it.local(now), dice };
        let participant = Participant::Elector { is_candidate: true, priority: it.settings.priority };
        it.machine = Some(Machine::new(id.clone(), it.settings.timing, participant, moment));
        it.id = id;
        (it.started_at, it.awake_at, it.driver_at, it.last_event) = (now, now, now, LastEvent::Nothing);
        (it.last_demotion, it.request, it.seen) = (None, None, 0);
        it.known_term = 0;
        it.checkpoint = KnownCheckpoint::default();
        (it.concluded, it.sighting) = (None, None);
        self.set_alarm(who);
    }

    /// Kills the process.
    pub(super) fn killed(&mut self, who: usize) {
        self.note(|| format!("{who}: a new life"));
        self.end_proof(who);
        let it = &mut self.instances[who];
        it.life += 1;
        (it.machine, it.work, it.stopping, it.names_itself) = (None, None, None, false);
        it.reader = None;
        it.awaits_answer = false;
        it.duties = Duties::default();
        it.switches.clear();
    }

    pub(super) fn turn(&mut self, who: usize, input: Input) {
        let now = self.now;
        let it = &mut self.instances[who];
        it.turns += 1;
        let turns = it.turns;
        let dice = self.chance.dice(who, turns);
        let at = it.local(now);
        let moment = Moment { at, dice };
        let was_leading = it.proof.is_some();
        let is_time = matches!(input, Input::Tick);
        let Some(out) = self.handle(who, moment, input.clone()) else { return };
        let is_due = self.instances[who].machine.as_ref().is_some_and(|machine| machine.wake_at() <= at);
        if is_time && out.is_empty() && is_due {
            self.checker.broken(now, format!("instance {who} is called again and again"));
        }
        self.note(|| format!("{who}: {input:?} -> {out:?}"));
        self.see(who, &input);
        self.note_limits(who, &input);
        self.apply(who, moment, out);
        self.check_no(who, &input);
        if was_leading {
            self.check_gave_up(who, &input);
        }
        self.check_verifies(who);
        self.check_overrun_is_reported(who);
        self.check_job_keeps_lease(who);
        let it = &self.instances[who];
        self.checker.holds(now, !it.names_itself || it.proof.is_some(), || {
            format!("instance {who} names itself without leading")
        });
        if let Some(extra_fault) = self.chance.extra_fault(who) {
            self.extra_fault(who, extra_fault);
        }
        self.set_alarm(who);
    }

    /// Gives the machine an input and returns the effects. `None` if there is no process.
    fn handle(&mut self, who: usize, moment: Moment, input: Input) -> Option<Vec<Effect>> {
        self.note_command(who, &input);
        let (it, mut out) = (&mut self.instances[who], Vec::new());
        let hold = it.hold();
        let machine = it.machine.as_mut()?;
        let job = UserCodeState {
            alive_at: it.work.and_then(|work| work.hung_since()).unwrap_or(moment.at),
            idle_since: it.work.and_then(|work| work.idle_since()),
            hold,
            starting_until: it.work.and_then(|work| work.starting_until),
            knows_progress: it.checkpoint.exists(),
        };
        match self.plan.bug {
            Some(bug) => bug.handle(it, moment, job, input, &mut out),
            None => machine.handle(moment, job, input, &mut out),
        }
        Some(out)
    }

    /// Notes an answer and its token. Promise 4 covers every token that this instance has seen, even if the server has lost it
    /// and its clock was set back.
    pub(super) fn see(&mut self, who: usize, input: &Input) {
        let Input::Answer { op, result } = input else { return };
        let it = &mut self.instances[who];
        let token = match result {
            Ok(Answer::Won { token, .. }) => Some(*token),
            Ok(Answer::Held(holding)) => holding.token,
            _ => None,
        };
        if it.asked.is_some_and(|(request, _)| request.op == *op) {
            it.awaits_answer = false;
            it.seen = it.seen.max(token.unwrap_or(0));
            if let Ok(Answer::Held(lease)) = result {
                self.see_term(who, lease);
            }
        }
    }

    /// An instance no longer leads once the store has said that it does not hold the lease, and cannot put it back.
    pub(super) fn check_no(&mut self, who: usize, input: &Input) {
        let Input::Answer { op, result: Ok(Answer::Held(_) | Answer::Vacant) } = input else { return };
        let it = &self.instances[who];
        // An instance that restores its lease has sent another request by now.
        let asked = it.asked.is_some_and(|(request, _)| {
            request.op == *op && matches!(request.action, Action::Renew { .. } | Action::Restore { .. })
        });
        let leads = asked && it.is_leader(self.now);
        self.checker.holds(self.now, !leads, || format!("instance {who} leads on after a no"));
    }

    /// Checks that an instance does not send requests more often than it may repeat a release.
    pub(super) fn check_rate(&mut self, who: usize) {
        let now = self.now;
        let it = &mut self.instances[who];
        let ttl = nanos(it.ttl());
        if now >= it.sends.1 + ttl {
            it.sends = (0, now);
        }
        it.sends.0 += 1;
        let most = ttl / (20 * MS) + 50;
        self.checker.holds(now, it.sends.0 <= most, || format!("instance {who} asks over and over"));
    }

    pub(super) fn set_alarm(&mut self, who: usize) {
        let lag = self.chance.lag(who, self.instances[who].turns);
        let it = &mut self.instances[who];
        let Some(machine) = &it.machine else { return };
        it.alarm += 1;
        let (life, alarm) = (it.life, it.alarm);
        let at = it.real(machine.wake_at());
        if at != Nanos::MAX {
            self.push_at(at.max(self.now) + lag, Event::Alarm { who, life, alarm });
        }
    }

    pub(super) fn extra_fault(&mut self, who: usize, extra_fault: ExtraFault) {
        self.note(|| format!("{who}: {extra_fault:?}"));
        match extra_fault {
            ExtraFault::Pause(lasts) => self.pause(who, lasts),
            ExtraFault::Crash(lasts) => {
                self.killed(who);
                let life = self.instances[who].life;
                self.push(lasts, Event::Start { who, life });
            }
        }
    }

    pub(super) fn pause(&mut self, who: usize, lasts: Nanos) {
        let until = self.now + lasts;
        let it = &mut self.instances[who];
        it.awake_at = it.awake_at.max(until);
        it.stopping = None;
    }

    /// Carries out the machine's effects, as the driver does.
    pub(super) fn apply(&mut self, who: usize, moment: Moment, outputs: Vec<Effect>) {
        let now = self.now;
        let mut follow_ups = Vec::new();
        for output in outputs {
            match output {
                Effect::Send { op, action, until } => self.send(who, moment.at, op, action, until),
                Effect::Shorten { op, until } => self.shorten(who, op, until),
                Effect::Promoted { token, deadline, .. } => {
                    self.promoted(who, token, deadline);
                    self.plan_exit(who);
                    self.watch_lockout(who);
                    self.write_as_leader(who);
                }
                Effect::Renewed { deadline, .. } => {
                    let slip = match now < self.plan.quiet_at {
                        true => self.chance.slip(who, self.instances[who].turns),
                        false => 0,
                    };
                    self.check_deadline(who, self.instances[who].proof.map(|proof| proof.until));
                    let it = &mut self.instances[who];
                    let read = it.local(now + slip);
                    match &mut it.proof {
                        Some(proof) if read < proof.until => proof.until = deadline,
                        _ => follow_ups.push(Input::RenewedTooLate),
                    }
                    self.check_proof(who);
                    self.write_as_leader(who);
                }
                Effect::Demoted { token, reason } => self.demoted(who, token, reason),
                Effect::WorkOverran { token, .. } => follow_ups.extend(self.work_overran(who, token)),
                Effect::Resubscribe => {
                    let life = self.instances[who].life;
                    self.push(2 * SOON, Event::Turn { who, life, input: Input::NotificationsRestored });
                }
                Effect::Stopped => self.stopped(who),
                Effect::ReleaseFinished { unreleased } => {
                    // In calm conditions only the leader work can prevent the release.
                    let excused = unreleased.as_ref().is_none_or(|lease| lease.work_runs);
                    let calm = self.plan.conditions == Conditions::Calm;
                    self.checker.holds(now, !calm || excused, || format!("{who} leaves its lease behind"));
                    self.instances[who].leaves_lease = unreleased.is_some();
                    self.instances[who].released_at = now;
                }
                Effect::LeaderChanged(leader) => {
                    let it = &mut self.instances[who];
                    it.names_itself = leader.is_some_and(|leader| leader.id == it.id.as_str());
                }
                Effect::JobsReturned { pause, .. } => self.note_pause(who, pause),
                Effect::Failed { .. }
                | Effect::LeaseKept { .. }
                | Effect::LeaseRestored
                | Effect::LeaseParked { .. }
                | Effect::LeaseWithoutExpiry { .. }
                | Effect::StrictMismatch { .. }
                | Effect::LeaderBelowFloor { .. }
                | Effect::TokenFarAhead { .. } => {}
            }
        }
        for input in follow_ups {
            let Some(out) = self.handle(who, moment, input.clone()) else { return };
            self.note(|| format!("{who}: {input:?} -> {out:?}"));
            self.apply(who, moment, out);
        }
    }

    pub(super) fn send(&mut self, who: usize, wanted_at: Instant, op: u64, action: Action, until: Instant) {
        let now = self.now;
        let it = &mut self.instances[who];
        let is_over = it.last_event == LastEvent::Stopped;
        self.checker.holds(now, !is_over, || format!("instance {who} sends {action:?} after it has stopped"));
        if let Action::Acquire { floor, .. } = action {
            let seen = it.seen;
            self.checker.holds(now, floor >= seen, || {
                format!("instance {who} asks for a token above {floor}, and has seen {seen}")
            });
        }
        match action {
            Action::Acquire { .. } => self.check_may_contend(who),
            Action::Renew { .. } | Action::Restore { .. } => it.duties.must_renew = false,
            Action::Release { token } => self.check_release(who, token),
            _ => {}
        }
        let it = &mut self.instances[who];
        it.awaits_answer = true;
        let contends = matches!(action, Action::Acquire { .. });
        self.checker.holds(now, !contends || it.work.is_none(), || {
            format!("instance {who} contends while the work of an earlier term runs")
        });
        let request = Request { op, action, until };
        (it.request, it.asked) = (Some(request), Some((request, wanted_at)));
        let life = it.life;
        let due = it.real(until).max(now);
        self.check_rate(who);
        let lag = self.chance.lag(who, op);
        self.push(lag, Event::Depart { who, life, op });
        self.push_at(due, Event::Timeout { who, life, op });
    }

    pub(super) fn shorten(&mut self, who: usize, op: u64, until: Instant) {
        let it = &mut self.instances[who];
        let Some(request) = it.request.as_mut().filter(|request| request.op == op) else { return };
        request.until = request.until.min(until);
        let (life, due) = (it.life, it.real(until).max(self.now));
        self.push_at(due, Event::Timeout { who, life, op });
    }

    pub(super) fn promoted(&mut self, who: usize, token: u64, until: Instant) {
        let now = self.now;
        self.check_deadline(who, Some(until));
        self.check_may_contend(who);
        self.check_no_second_run();
        self.checker.promoted(now, token);
        self.register.term_changed_at = now;
        self.check_time_without_job(who);
        for other in (0..self.instances.len()).filter(|other| *other != who) {
            if self.instances[other].is_leader(now) {
                self.checker.both(now, || format!("{who} is promoted while {other} leads"));
            }
        }
        let it = &mut self.instances[who];
        let fits = !matches!(it.last_event, LastEvent::Promoted(_) | LastEvent::Stopped);
        self.checker.holds(now, fits, || format!("instance {who} is promoted after {:?}", it.last_event));
        it.last_event = LastEvent::Promoted(token);
        it.jobless_term = None;
        it.proof = Some(Proof { token, since: now, until });
        let reader =
            Reader { token, takes_demotion: it.turns.is_multiple_of(2), awaited_until: Instant::NEVER };
        it.reader = it.settings.has_reader.then_some(reader);
        let begins = it.settings.works;
        self.checker
            .holds(now, it.work.is_none(), || format!("instance {who} begins a term beside its old work"));
        if begins {
            it.work = Some(Work::new(token));
            self.strike_job(who);
            self.let_job_return(who);
            self.check_works(who);
        }
        self.check_proof(who);
    }

    /// Promise 5 across instances: the work of another instance may still run only if it has outlived its grace period, or if
    /// that instance has not released its lease itself.
    pub(super) fn check_works(&mut self, who: usize) {
        // Then a token does not tell which term was released.
        if self.checker.may_repeat_tokens() {
            return;
        }
        for other in (0..self.instances.len()).filter(|other| *other != who) {
            let Some(work) = self.instances[other].work else { continue };
            let released = self.checker.ended(work.token).is_some_and(|ended| ended.cause == Cause::Released);
            self.checker.holds(self.now, !released, || {
                format!("the work of {who} begins beside that of {other}, which has released its lease")
            });
        }
    }

    /// Promise 3: a reply that arrives after its deadline neither begins nor renews a term.
    fn check_deadline(&mut self, who: usize, deadline: Option<Instant>) {
        let in_time = deadline.is_some_and(|deadline| self.instances[who].local(self.now) < deadline);
        self.checker
            .holds(self.now, in_time, || format!("{who} believes a reply that came after its deadline"));
    }

    /// Checks a term that was begun or renewed. Promise 3: its deadline counts from before the request was sent. Promise 1: its
    /// lease must not have ended.
    pub(super) fn check_proof(&mut self, who: usize) {
        let it = &self.instances[who];
        let timing = &it.settings.timing;
        let asked_at = it.asked.map_or(Instant::NEVER, |(_, at)| at);
        let latest = asked_at + (timing.ttl - timing.safety_margin);
        let in_time = it.proof.is_none_or(|proof| proof.until <= latest);
        self.checker.holds(self.now, in_time, || {
            format!("{who} counts its deadline from after the request was sent")
        });
        let Some(proof) = it.proof.filter(|_| it.is_leader(self.now)) else { return };
        let (outlives, ttl) = (it.real(proof.until) - self.now, nanos(it.ttl()));
        self.checker.proved(self.now, proof.token, outlives, ttl);
    }

    pub(super) fn demoted(&mut self, who: usize, token: u64, reason: Reason) {
        let now = self.now;
        self.end_proof(who);
        self.register.term_changed_at = now;
        self.check_term_outlasts_outage(who, reason);
        self.check_return_is_no_failure(who, token, reason);
        if reason == Reason::Resigned {
            self.check_resignation(who, token);
        }
        let last = self.instances[who].last_event;
        self.checker.holds(now, last == LastEvent::Promoted(token), || {
            format!("instance {who} is demoted from {token} after {last:?}")
        });
        let it = &mut self.instances[who];
        it.last_event = LastEvent::Nothing;
        it.last_demotion = Some(Demotion { at: now, reason });
        it.duties.must_renew = false;
        self.end_work(who, token, reason);
        self.tell_reader(who);
    }

    /// Ends the term that readers see, and checks that no other instance led at the same time.
    pub(super) fn end_proof(&mut self, who: usize) {
        let Some(proof) = self.instances[who].proof.take() else { return };
        let it = &self.instances[who];
        let end = self.now.min(it.real(proof.until));
        let ttl = nanos(it.ttl());
        for other in self.instances.iter().enumerate().filter(|(other, _)| *other != who).map(|(_, it)| it) {
            let Some(others) = other.proof else { continue };
            let to = end.min(other.real(others.until));
            let from = proof.since.max(others.since);
            if from < to {
                let ttl = ttl.max(nanos(other.ttl()));
                self.checker.overlap(self.now, from, to, ttl);
            }
        }
    }

    pub(super) fn stopped(&mut self, who: usize) {
        self.check_stop(who);
        let it = &mut self.instances[who];
        it.last_event = LastEvent::Stopped;
        it.machine = None;
        if it.work.is_some() {
            it.free_at = self.now;
        }
        if self.plan.conditions == Conditions::Calm && !it.leaves_lease {
            // It has released its lease, or reported that it could not.
            let asks = it.request.is_some_and(|request| request.action != Action::Look);
            let lasts = self
                .servers
                .primary()
                .lease_ends()
                .is_none_or(|at| at > self.now + nanos(it.ttl()) / 100 + 2 * MS);
            let holds =
                asks || lasts && self.servers.primary().held().is_some_and(|(holder, _)| holder == it.id);
            self.checker.holds(self.now, !holds, || format!("instance {who} stops and leaves its lease"));
        }
    }

    /// Promise 8: without a fault, a stop takes at most the grace period and two call limits.
    pub(super) fn check_stop(&mut self, who: usize) {
        let it = &mut self.instances[who];
        let Some(since) = it.stopping.take() else { return };
        let took = self.now - since;
        let timing = &it.settings.timing;
        // The clock can be slow by a hundredth, and the driver is called a little late.
        let bound = nanos(timing.grace_period + timing.call_limit * 2) / 100 * 102 + 10 * MS;
        self.checker.holds(self.now, took <= bound, || {
            format!("instance {who} takes {:.6} ms to stop", millis(took))
        });
    }

    /// Leader work has returned.
    pub(super) fn returned(&mut self, who: usize, life: u64, token: u64) {
        let it = &mut self.instances[who];
        if it.life != life || it.work.is_none_or(|work| work.token != token || work.hung_since().is_some()) {
            return;
        }
        if self.now < it.awake_at {
            let at = it.awake_at;
            return self.push_at(at, Event::Returned { who, life, token });
        }
        if let Some(work) = &mut it.work
            && work.is_leaving
            && it.settings.ends_in_callback
            && self.now < it.clean_ups_panic_until
        {
            work.condition = JobCondition::CleanUpPanicked;
            return;
        }
        (it.work, it.free_at) = (None, self.now);
        let input = if it.settings.ends_in_callback { Input::Tick } else { Input::JobFailed { token } };
        self.write(who, token);
        let lag = self.chance.lag(who, self.instances[who].turns);
        self.push(lag, Event::Turn { who, life, input });
    }
}
