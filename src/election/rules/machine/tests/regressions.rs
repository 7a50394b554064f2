//! What has gone wrong in other implementations and can be shown in virtual time.

use super::*;
use crate::election::model::{Options, Rank};

/// One instance on a store that executes what arrives, on a network that may lose replies.
struct Stage {
    machine: Machine,
    now: u64,
    /// How long a message is under way, in ms.
    way: u64,
    /// The token and the end of the lease.
    lease: Option<(u64, u64)>,
    last_token: u64,
    in_flight: Option<Request>,
    sent: usize,
    /// What becomes of the request with this number, and of those after it if the fault stays.
    fault: Option<(usize, Fault)>,
    stays: bool,
    effects: Vec<(u64, Effect)>,
}

/// A request on its way; it has been executed once there is a result.
struct Request {
    op: u64,
    action: Action,
    fault: Option<Fault>,
    due: u64,
    until: u64,
    result: Option<Result<Answer, CallError>>,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// It is executed, and nothing comes back before its limit.
    LostReply,
    /// It never arrives, and nothing comes back before its limit.
    LostRequest,
    /// It is not executed, and this comes back at once.
    Error(Outcome, ErrorClass),
    /// It is not executed, and the answer is one to another question.
    Misfit,
}

impl Fault {
    const ALL: [Self; 7] = [
        Self::LostReply,
        Self::LostRequest,
        Self::Error(Outcome::NotSent, ErrorClass::Transient),
        Self::Error(Outcome::Refused, ErrorClass::Transient),
        Self::Error(Outcome::Refused, ErrorClass::Permanent),
        Self::Error(Outcome::Refused, ErrorClass::WrongNode),
        Self::Misfit,
    ];
}

impl Stage {
    fn new(timing: Timing, way: u64) -> Self {
        let moment = Moment { at: Instant::from_millis(0), dice: 0.5 };
        Self {
            machine: Machine::new("me".into(), timing, CANDIDATE, moment),
            now: 0,
            way,
            lease: None,
            last_token: 0,
            in_flight: None,
            sent: 0,
            fault: None,
            stays: false,
            effects: Vec::new(),
        }
    }

    fn give(&mut self, input: Input) {
        let mut out = Vec::new();
        let moment = Moment { at: Instant::from_millis(self.now), dice: 0.5 };
        self.machine.handle(moment, NO_JOB, input, &mut out);
        for output in out {
            match &output {
                Effect::Send { op, action, until } => {
                    let until = millis(*until).expect("every operation has a limit");
                    let fault = self
                        .fault
                        .filter(|(number, _)| self.sent == *number || self.stays && self.sent > *number);
                    let fault = fault.map(|(_, fault)| fault);
                    self.sent += 1;
                    let (op, action, due) = (*op, *action, self.now + self.way);
                    self.in_flight = Some(Request { op, action, fault, due, until, result: None });
                }
                Effect::Shorten { op, until } => {
                    let until = millis(*until).expect("every operation has a limit");
                    if let Some(request) = self.in_flight.as_mut().filter(|request| request.op == *op) {
                        request.until = request.until.min(until);
                    }
                }
                _ => {}
            }
            self.effects.push((self.now, output));
        }
        self.expect_proof();
    }

    /// What this instance can prove, the store must hold for longer.
    fn expect_proof(&self) {
        if let Phase::Leading(term) = &self.machine.phase
            && Instant::from_millis(self.now) < term.lease.deadline()
        {
            let (token, end) = self.lease.expect("a leader without a lease");
            assert_eq!(token, term.lease.token, "at {} ms", self.now);
            assert!(
                Instant::from_millis(end) > term.lease.deadline(),
                "at {} ms the lease ends at {end}",
                self.now
            );
        }
    }

    /// Lets the time pass until then.
    fn run(&mut self, until: u64) {
        loop {
            let request = self.in_flight.as_ref().map(|request| request.due.min(request.until));
            // The stage counts whole milliseconds, so it rounds up.
            let wake =
                millis(self.machine.wake_at() + (MS - Duration::from_nanos(1))).map(|at| at.max(self.now));
            let Some(next) = request.into_iter().chain(wake).min().filter(|next| *next <= until) else {
                self.now = until;
                return;
            };
            self.now = next;
            if request == Some(next) { self.deliver() } else { self.give(Input::Tick) }
        }
    }

    fn deliver(&mut self) {
        let mut request = self.in_flight.take().expect("something is due");
        if self.now >= request.until {
            let op = request.op;
            return self.give(Input::Answer { op, result: unknown() });
        }
        match (request.result.take(), request.fault) {
            (Some(result), _) => return self.give(Input::Answer { op: request.op, result }),
            (None, Some(Fault::Error(outcome, class))) => request.result = Some(error(outcome, class)),
            (None, Some(Fault::Misfit)) => {
                request.result = Some(match request.action {
                    Action::Acquire { .. } | Action::Look => renewed(),
                    _ => Ok(Answer::Outdated),
                });
            }
            (None, Some(Fault::LostRequest)) => request.due = request.until,
            (None, Some(Fault::LostReply)) => {
                self.execute(request.action).ok();
                request.due = request.until;
            }
            (None, None) => request.result = Some(self.execute(request.action)),
        }
        if request.result.is_some() {
            request.due = self.now + self.way;
        }
        self.in_flight = Some(request);
    }

    fn execute(&mut self, action: Action) -> Result<Answer, CallError> {
        let end = self.now + u64::try_from(self.machine.timing.ttl.as_millis()).expect("a short time");
        self.lease = self.lease.filter(|(_, end)| self.now < *end);
        match (action, self.lease) {
            (Action::Acquire { .. }, _) => {
                self.last_token += 1;
                self.lease = Some((self.last_token, end));
                won(self.last_token)
            }
            (Action::Renew { token }, Some((held, _))) if held == token => {
                self.lease = Some((token, end));
                renewed()
            }
            (Action::Release { token }, Some((held, _))) if held == token => {
                self.lease = None;
                Ok(Answer::Released)
            }
            (_, Some((token, end))) => held("me", token, end - self.now),
            (_, None) => Ok(Answer::Vacant),
        }
    }

    fn count(&self, from: u64, is: impl Fn(&Effect) -> bool) -> usize {
        self.effects.iter().filter(|(at, output)| *at >= from && is(output)).count()
    }
}

/// Seen elsewhere: an error of any operation once killed the loop, the renewal of the next term, or the
/// follower's next attempt.
#[test]
fn whatever_operation_fails_and_however_the_election_goes_on_to_lead_and_to_renew() {
    for timing in [TIMING, RETRY] {
        for fault in Fault::ALL {
            let mut faulty = Vec::new();
            for number in 0..12 {
                let mut stage = Stage::new(timing, 5);
                stage.fault = Some((number, fault));
                stage.run(1800);
                stage.give(step_down(1500));
                stage.run(20_000);
                let request = stage.effects.iter().filter_map(|(_, output)| match output {
                    Effect::Send { action, .. } => Some(*action),
                    _ => None,
                });
                faulty.push(mem::discriminant(&request.clone().nth(number).expect("it was sent")));
                let extensions = stage.count(15_000, |output| matches!(output, Effect::Renewed { .. }));
                assert!(extensions >= 8, "{fault:?} of request {number}: {extensions} renewals at the end");
                assert!(matches!(stage.machine.phase, Phase::Leading(_)), "{fault:?} of request {number}");
            }
            for action in [
                Action::Acquire {
                    attempt: 1,
                    floor: 0,
                    wait: timing.wait,
                    rank: Rank::DEFAULT,
                    after_outage: false,
                    seen_ttl: Duration::ZERO,
                    late_after: None,
                },
                Action::Renew { token: 1 },
                Action::Release { token: 1 },
                Action::Look,
            ] {
                let action = mem::discriminant(&action);
                assert!(faulty.contains(&action), "each kind of operation has failed once");
            }
        }
    }
}

/// Seen elsewhere: a stop that met a renewal or an attempt left a lease behind, or a timer that led again.
#[test]
fn a_stop_at_any_millisecond_reports_every_lease_it_leaves_and_sends_nothing_after_its_end() {
    const CALL_LIMIT: u64 = 500;
    for (fault, way) in
        [(None, 0), (None, 5), (None, 240), (Some(Fault::LostReply), 5), (Some(Fault::LostRequest), 5)]
    {
        let mut lost = 0;
        for at in 0..2000 {
            // Two call limits are over before the lease is.
            let mut stage = Stage::new(LONGER, way);
            stage.run(at);
            // From the stop on; what is on its way at that moment is lost, too.
            stage.fault = fault.map(|fault| (0, fault));
            stage.stays = true;
            if let Some(request) = stage.in_flight.as_mut().filter(|request| request.result.is_none()) {
                request.fault = fault;
            }
            let earlier = stage.effects.len();
            stage.give(Input::Stop);
            stage.run(at + 2 * CALL_LIMIT);
            // The reported expiry counts from when the request was sent, the real one from when it arrived.
            let lease = stage.lease.filter(|(_, end)| stage.now + way < *end);
            stage.run(at + 20_000);

            let effects = &stage.effects[earlier..];
            assert!(
                effects.iter().all(|(_, output)| !matches!(output, Effect::Promoted { .. })),
                "stopped at {at}, and led after that"
            );
            let (ended, last) = effects.last().expect("a stop is answered");
            assert!(matches!(last, Effect::Stopped), "stopped at {at}: {last:?} comes last");
            assert!(*ended <= at + 2 * CALL_LIMIT, "stopped at {at}, ended at {ended}");
            let Some((_, Effect::ReleaseFinished { unreleased })) = effects.iter().rev().nth(1) else {
                panic!("stopped at {at}, and not left: {effects:?}")
            };
            if let Some((_, end)) = lease {
                lost += 1;
                let reported = unreleased.as_ref().unwrap_or_else(|| panic!("stopped at {at}: not reported"));
                let until = reported.expires_at + Duration::from_millis(way);
                assert!(Instant::from_millis(end) <= until, "stopped at {at}: ends at {end}: {reported:?}");
                assert!(fault.is_some(), "stopped at {at}: left behind on a good network");
            }
        }
        assert_eq!(lost > 0, fault.is_some(), "{fault:?}: {lost} leases left");
    }
}

/// Seen elsewhere: only a "no" ends the term at once; any error is retried until the deadline, and reported then.
#[test]
fn retry_goes_on_until_the_deadline_whatever_the_error_and_tells_the_last_one() {
    for (result, line) in [
        (unknown(), "failed renew: oh"),
        (refused(), "failed renew: oh"),
        (not_sent(), "failed connect: oh"),
        (wrong_node(), "failed renew: oh"),
        (misconfigured(), "failed renew: oh"),
    ] {
        let mut scene = leading(RETRY);
        scene.wakes(600, &["renew 7 by 800"]);
        let mut at = 610;
        while at + 50 < 1140 {
            scene.answer(at, result.clone(), &[]);
            at += 50;
            scene.wakes(at, &[&format!("renew 7 by {}", (at + 200).min(1140))]);
        }
        scene.answer(at, result.clone(), &[]);
        scene.wakes(1140, &["demoted 7 expired", line, "leader none", "release 7 by 1640"]);

        // A stop between two tries releases as any other does.
        let mut scene = leading(RETRY);
        scene.wakes(600, &["renew 7 by 800"]).answer(610, result, &[]);
        scene.at(630, Input::Stop, &["demoted 7 stopped", "leader none", "release 7 by 1130"]);
        scene.answer(640, Ok(Answer::Released), &["done", "stopped"]);
    }
}

/// Seen elsewhere: the renewal came so close to the lease's end that a healthy leader lost it now and then.
#[test]
fn between_the_latest_renewal_and_the_deadline_lies_a_quarter_of_the_ttl_for_every_legal_timing() {
    let ms = Duration::from_millis;
    let options = |ttl, safety_margin, jitter| Options {
        ttl,
        safety_margin: Some(safety_margin),
        jitter,
        ..Options::default()
    };
    for options in [
        options(ms(100), ms(5), ms(20)),
        options(ms(100), ms(25), Duration::ZERO),
        options(ms(100), ms(2), ms(23)),
        options(ms(5000), ms(250), ms(1000)),
        options(ms(86_400_000), ms(21_600_000), Duration::ZERO),
    ] {
        let timing = options.check().expect("legal");
        let mut now = Moment { at: Instant::from_millis(0), dice: 1.0 };
        let mut machine = Machine::new("me".into(), timing, CANDIDATE, now);
        let mut out = Vec::new();
        let mut answer = won(7);
        // After the acquire, and then after a renewal.
        for _ in 0..2 {
            now.at = machine.wake_at();
            machine.handle(now, NO_JOB, Input::Tick, &mut out);
            let op = machine.requests.last_op;
            machine.handle(now, NO_JOB, Input::Answer { op, result: answer }, &mut out);
            answer = renewed();
            let Phase::Leading(term) = &machine.phase else { panic!("{options:?}: not leading") };
            let room = term.lease.deadline().saturating_duration_since(machine.wake_at());
            assert!(room >= timing.ttl / 4, "{options:?}: {room:?}");
        }
    }
}
