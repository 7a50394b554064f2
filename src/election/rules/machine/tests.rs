//! The machine in virtual time: each case is a script of inputs and everything that must follow.

mod regressions;
mod slow_start;
mod strict;

use super::*;
use crate::election::model::{Action, HeldLease, Hold, Leader, RenewErrorPolicy};
use crate::redis::{ErrorClass, Outcome};

const MS: Duration = Duration::from_millis(1);
pub(super) const CANDIDATE: Participant = Participant::Elector { is_candidate: true, priority: 0 };
const NO_JOB: UserCodeState = UserCodeState {
    alive_at: Instant::NEVER,
    idle_since: None,
    hold: None,
    starting_until: None,
    knows_progress: false,
};

/// ttl 1000, wait 1200, no jitter, safety margin 50, call limit 500, lead grace 300 ms.
///
/// So a term is proved for 950 ms and renewed after 500.
const TIMING: Timing = Timing {
    strict: None,
    ttl: Duration::from_millis(1000),
    wait: Duration::from_millis(1200),
    jitter: Duration::ZERO,
    safety_margin: Duration::from_millis(50),
    call_limit: Duration::from_millis(500),
    renew_error: RenewErrorPolicy::Demote,
    grace_period: Duration::from_millis(300),
    is_grace_period_set: true,
    max_silence: None,
};

/// With ttl 1200 and safety margin 60 a term is proved for 1140 ms and renewed after 600; a retried
/// renewal has 200 ms and pauses 50.
const LONGER: Timing =
    Timing { ttl: Duration::from_millis(1200), safety_margin: Duration::from_millis(60), ..TIMING };
const RETRY: Timing = Timing { renew_error: RenewErrorPolicy::Retry, ..LONGER };
const JITTER: Timing = Timing { jitter: Duration::from_millis(100), ..TIMING };

/// A machine, and its past in short lines.
struct Scene {
    machine: Machine,
    /// Comes with each input. A promotion counts as a sign of life.
    job: UserCodeState,
    dice: f64,
    now: u64,
    /// The deadline of the clean-up, which has no line.
    kept_until: Option<u64>,
}

impl Scene {
    fn new(timing: Timing) -> Self {
        Self::with(timing, 0.0)
    }

    fn with(timing: Timing, dice: f64) -> Self {
        Self::of(CANDIDATE, timing, dice)
    }

    fn of(participant: Participant, timing: Timing, dice: f64) -> Self {
        let now = Moment { at: Instant::from_millis(0), dice };
        Self {
            machine: Machine::new("me".into(), timing, participant, now),
            job: NO_JOB,
            dice,
            now: 0,
            kept_until: None,
        }
    }

    /// Gives an input at a time; what follows must be exactly these lines.
    #[track_caller]
    fn at(&mut self, now: u64, input: Input, expected: &[&str]) -> &mut Self {
        assert!(now >= self.now, "the script goes back in time");
        self.now = now;
        let mut out = Vec::new();
        let moment = Moment { at: Instant::from_millis(now), dice: self.dice };
        self.machine.handle(moment, self.job, input, &mut out);
        if out.iter().any(|effect| matches!(effect, Effect::Promoted { .. })) {
            self.job.alive_at = moment.at;
        }
        if let Some(Effect::LeaseKept { deadline, .. }) =
            out.extract_if(.., |effect| matches!(effect, Effect::LeaseKept { .. })).last()
        {
            self.kept_until = millis(deadline);
        }
        let out: Vec<String> = out.iter().map(shown).collect();
        assert_eq!(out, expected, "at {now} ms");
        self
    }

    /// The last guard is dropped.
    #[track_caller]
    fn returns(&mut self, now: u64, expected: &[&str]) -> &mut Self {
        self.job.hold = None;
        self.at(now, Input::Tick, expected)
    }

    /// Nothing is due before `at`; then comes the input that only time gives.
    #[track_caller]
    fn wakes(&mut self, at: u64, expected: &[&str]) -> &mut Self {
        assert_eq!(millis(self.machine.wake_at()), Some(at), "when it wants to be called");
        if at > self.now {
            self.at(at - 1, Input::Tick, &[]);
        }
        self.at(at, Input::Tick, expected)
    }

    /// It looks who leads, for it may not contend, and nobody does.
    #[track_caller]
    fn looks(&mut self, at: u64) -> &mut Self {
        self.wakes(at, &["look"]).answer(at, Ok(Answer::Vacant), &[])
    }

    /// The answer to the operation in flight.
    #[track_caller]
    fn answer(&mut self, now: u64, result: Result<Answer, CallError>, expected: &[&str]) -> &mut Self {
        let op = self.machine.requests.last_op;
        self.at(now, Input::Answer { op, result }, expected)
    }

    /// The answer to an operation that is no longer in flight.
    #[track_caller]
    fn stray(&mut self, now: u64, op: u64, result: Result<Answer, CallError>) -> &mut Self {
        self.at(now, Input::Answer { op, result }, &[])
    }

    #[track_caller]
    fn never_wakes(&mut self) -> &mut Self {
        assert_eq!(millis(self.machine.wake_at()), None, "when it wants to be called");
        self
    }
}

fn millis(instant: Instant) -> Option<u64> {
    (instant != Instant::NEVER).then(|| instant.as_nanos() / 1_000_000)
}

fn shown(output: &Effect) -> String {
    let until = |instant: &Instant| millis(*instant).map_or_else(|| "never".into(), |at| at.to_string());
    match output {
        Effect::Send { action, until: by, .. } => match action {
            Action::Acquire { attempt, floor, .. } => {
                format!("acquire attempt {attempt} floor {floor} by {}", until(by))
            }
            Action::Renew { token } => format!("renew {token} by {}", until(by)),
            Action::Restore { token, ends_parking: Some(at), .. } => {
                format!("end parking {at} for {token} by {}", until(by))
            }
            Action::Restore { token, has_lapsed: false, .. } => format!("restore {token} by {}", until(by)),
            Action::Restore { token, .. } => format!("take {token} back by {}", until(by)),
            Action::Release { token } => format!("release {token} by {}", until(by)),
            Action::RaiseFloor { floor } => format!("raise to {floor} by {}", until(by)),
            Action::Look => "look".into(),
        },
        Effect::Shorten { until: by, .. } => format!("shorten to {}", until(by)),
        Effect::Promoted { token, deadline, .. } => format!("promoted {token} until {}", until(deadline)),
        Effect::Renewed { deadline, .. } => format!("renewed until {}", until(deadline)),
        Effect::LeaseKept { .. } => unreachable!("the scene has noted it"),
        Effect::Demoted { token, reason } => format!("demoted {token} {}", reason.as_str()),
        Effect::LeaderChanged(None) => "leader none".into(),
        Effect::LeaderChanged(Some(Leader { id, token, .. })) => match token {
            Some(token) => format!("leader {id} {token}"),
            None => format!("leader {id}"),
        },
        Effect::Failed { operation, error } => format!("failed {operation}: {error}"),
        Effect::StrictMismatch { operation, holder, strict } => {
            let replicas = strict.map(|strict| strict.replicas);
            format!("strict mismatch: {holder} with {replicas:?} replicas seen by {operation}")
        }
        Effect::LeaseWithoutExpiry { operation, holder } => {
            format!("no expiry: {holder} seen by {operation}")
        }
        Effect::TokenFarAhead { token, by } => format!("token {token} ahead by {by:?}"),
        Effect::LeaderBelowFloor { token, floor } => format!("{token} is below {floor}"),
        Effect::JobsReturned { pause, .. } => format!("returned, pause {pause:?}"),
        Effect::LeaseRestored => "restored".into(),
        Effect::LeaseParked { remaining, .. } => format!("parked for {remaining:?}"),
        Effect::Resubscribe => "resubscribe".into(),
        Effect::WorkOverran { token, ended_at } => format!("overrun {token} since {}", until(ended_at)),
        Effect::ReleaseFinished { unreleased: None } => "done".into(),
        Effect::ReleaseFinished { unreleased: Some(lease) } => {
            let why = match &lease.error {
                _ if lease.work_runs => "overrun".into(),
                Some(error) => error.to_string(),
                None => "no answer".into(),
            };
            let token = lease.token.map_or_else(|| "unknown".into(), |token| token.to_string());
            format!("unreleased {token} until {}: {why}", until(&lease.expires_at))
        }
        Effect::Stopped => "stopped".into(),
    }
}

fn won(token: u64) -> Result<Answer, CallError> {
    Ok(Answer::Won { token, ahead: Duration::ZERO })
}

fn renewed() -> Result<Answer, CallError> {
    Ok(Answer::Renewed { left: 500 * MS, resign: false, proved_at: None, parked_at: None })
}

fn held(holder: &str, token: u64, remaining: u64) -> Result<Answer, CallError> {
    let remaining = Some(Duration::from_millis(remaining));
    Ok(Answer::Held(HeldLease {
        holder: holder.into(),
        token: Some(token),
        remaining,
        ttl: None,
        strict: None,
    }))
}

/// What a Go instance's lease looks like.
fn held_by_go(remaining: Option<u64>) -> Result<Answer, CallError> {
    let remaining = remaining.map(Duration::from_millis);
    Ok(Answer::Held(HeldLease { holder: "go".into(), token: None, remaining, ttl: None, strict: None }))
}

fn error(outcome: Outcome, class: ErrorClass) -> Result<Answer, CallError> {
    Err(CallError::new(outcome, class, "oh"))
}

fn unknown() -> Result<Answer, CallError> {
    error(Outcome::Unknown, ErrorClass::Transient)
}

fn not_sent() -> Result<Answer, CallError> {
    error(Outcome::NotSent, ErrorClass::Transient)
}

fn refused() -> Result<Answer, CallError> {
    error(Outcome::Refused, ErrorClass::Transient)
}

fn misconfigured() -> Result<Answer, CallError> {
    error(Outcome::Refused, ErrorClass::Permanent)
}

fn wrong_node() -> Result<Answer, CallError> {
    error(Outcome::Refused, ErrorClass::WrongNode)
}

fn step_down(pause: u64) -> Input {
    Input::StepDown { pause: Duration::from_millis(pause) }
}

/// A machine that asked at 0 and was promoted at 10 ms with token 7.
fn leading(timing: Timing) -> Scene {
    let mut scene = Scene::with(timing, 0.0);
    scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
    let until = millis(Instant::from_millis(0) + (timing.ttl - timing.safety_margin)).expect("not never");
    scene.answer(10, won(7), &[&format!("promoted 7 until {until}"), "leader me 7"]);
    scene
}

/// The same, with leader work that runs from then on.
fn leading_with_work(timing: Timing) -> Scene {
    let mut scene = leading(timing);
    scene.job.hold = Some(Hold::LeaderWork);
    scene
}

/// A machine that lost at 10 ms to another, whose lease has 400 ms left.
fn following(timing: Timing) -> Scene {
    let mut scene = Scene::new(timing);
    scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
    scene.answer(10, held("other", 5, 400), &["leader other 5"]);
    scene
}

mod callbacks;
mod candidacy;
mod crowd;
mod floor;
mod guards;
mod outages;
mod returned_work;
mod running_jobs;
mod shard;

mod resigning {
    use super::*;

    #[test]
    fn a_leader_that_is_asked_to_resign_steps_down_and_pauses_for_one_wait() {
        let mut scene = leading(TIMING);
        let asked = Ok(Answer::Renewed { left: 500 * MS, resign: true, proved_at: None, parked_at: None });
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(
            510,
            asked,
            &["renewed until 1450", "demoted 7 resigned", "leader none", "release 7 by 1010"],
        );
        scene.answer(520, Ok(Answer::Released), &["done"]);
        scene.looks(545).wakes(1720, &["acquire attempt 2 floor 7 by 2220"]);
    }

    #[test]
    fn the_pause_begins_when_the_lease_is_free_however_long_the_work_took_to_end() {
        let mut scene = leading_with_work(Timing { wait: 100 * MS, ..TIMING });
        let asked = Ok(Answer::Renewed { left: 500 * MS, resign: true, proved_at: None, parked_at: None });
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(
            510,
            asked,
            &["renewed until 1450", "demoted 7 resigned", "leader none", "renew 7 by 676"],
        );
        scene.answer(520, renewed(), &[]);
        scene.returns(700, &["release 7 by 1200"]);
        scene.answer(710, Ok(Answer::Released), &["done"]);
        scene.looks(735).wakes(810, &["acquire attempt 2 floor 7 by 1310"]);
    }
}

mod heartbeat {
    use super::*;

    const WATCHED: Timing = Timing { max_silence: Some(Duration::from_millis(700)), ..TIMING };

    #[test]
    fn silent_work_ends_the_term_and_the_lease_expires_while_it_hangs() {
        let mut scene = leading_with_work(WATCHED);
        scene.wakes(500, &["renew 7 by 950"]).answer(510, renewed(), &["renewed until 1450"]);
        scene.wakes(710, &["demoted 7 silent", "leader none"]);
        // No renewal in the grace period, unlike after any other end.
        scene.wakes(1010, &["overrun 7 since 710"]);
        scene.wakes(1500, &[]).wakes(2210, &["overrun 7 since 710"]);
        // It contends again one `wait` after the work has returned.
        scene.returns(3000, &["done"]);
        scene.looks(3025).wakes(4200, &["acquire attempt 2 floor 7 by 4700"]);
    }

    #[test]
    fn work_that_returns_as_its_term_ends_releases_the_lease_at_once() {
        let mut scene = leading_with_work(WATCHED);
        scene.wakes(500, &["renew 7 by 950"]).answer(510, renewed(), &["renewed until 1450"]);
        scene.wakes(710, &["demoted 7 silent", "leader none"]);
        scene.returns(720, &["release 7 by 1220"]);
        scene.answer(730, Ok(Answer::Released), &["done"]);
        scene.looks(755).wakes(1920, &["acquire attempt 2 floor 7 by 2420"]);
    }

    #[test]
    fn each_sign_of_life_moves_the_end_also_without_leader_work() {
        let mut scene = leading(WATCHED);
        scene.wakes(500, &["renew 7 by 950"]).answer(510, renewed(), &["renewed until 1450"]);
        scene.job.alive_at = Instant::from_millis(600);
        scene.wakes(710, &[]);
        scene.wakes(1000, &["renew 7 by 1450"]).answer(1010, renewed(), &["renewed until 1950"]);
        scene.wakes(1300, &["demoted 7 silent", "leader none", "release 7 by 1800"]);
    }
}

mod contending {
    use super::*;

    #[test]
    fn begins_with_an_attempt_at_once() {
        Scene::new(TIMING).wakes(0, &["acquire attempt 1 floor 0 by 500"]).never_wakes();
    }

    #[test]
    fn begins_within_the_jitter() {
        Scene::with(JITTER, 0.5).wakes(50, &["acquire attempt 1 floor 0 by 550"]);
    }

    #[test]
    fn asks_again_right_when_the_others_lease_ends() {
        // What remained was counted when the question arrived, so the next is as long after it.
        following(TIMING).wakes(401, &["acquire attempt 2 floor 5 by 901"]);
    }

    #[test]
    fn the_next_attempt_is_spread_by_the_jitter() {
        let mut scene = Scene::with(JITTER, 0.25);
        scene.wakes(25, &["acquire attempt 1 floor 0 by 525"]);
        scene.answer(30, held("other", 5, 400), &["leader other 5"]);
        scene.wakes(25 + 401 + 25, &["acquire attempt 2 floor 5 by 951"]);
    }

    #[test]
    fn asks_again_after_wait_when_the_lease_is_longer() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(10, held("other", 5, 86_400_000), &["leader other 5"]);
        scene.wakes(1200, &["acquire attempt 2 floor 5 by 1700"]);
    }

    #[test]
    fn asks_at_once_when_the_answer_took_longer_than_the_lease_had_left() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(300, held("other", 5, 200), &["leader other 5", "acquire attempt 2 floor 5 by 800"]);
    }

    #[test]
    fn losing_never_backs_off() {
        let mut scene = following(TIMING);
        for round in 0..50 {
            let at = 401 + round * 11;
            scene.wakes(at, &[&format!("acquire attempt {} floor 5 by {}", round + 2, at + 500)]);
            scene.answer(at, held("other", 5, 10), &[]);
        }
    }

    #[test]
    fn a_lease_without_expiry_is_reported_and_waited_for() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(10, held_by_go(None), &["no expiry: go seen by acquire", "leader go"]);
        scene.wakes(1200, &["acquire attempt 2 floor 0 by 1700"]);
        scene.answer(1210, held_by_go(None), &["no expiry: go seen by acquire"]);
    }

    #[test]
    fn a_holder_without_a_token_is_respected_like_any() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(10, held_by_go(Some(5)), &["leader go", "acquire attempt 2 floor 0 by 510"]);
        scene.answer(12, won(9), &["promoted 9 until 960", "leader me 9"]);
    }

    #[test]
    fn the_floor_is_the_highest_token_seen() {
        let mut scene = following(TIMING);
        scene.wakes(401, &["acquire attempt 2 floor 5 by 901"]);
        scene.answer(
            410,
            held("third", 3, 100),
            &["3 is below 5", "resubscribe", "leader third 3", "raise to 5 by 910"],
        );
        scene.answer(420, Ok(Answer::Recorded), &[]);
        scene.wakes(502, &["acquire attempt 3 floor 5 by 1002"]);
        scene.answer(510, won(6), &["promoted 6 until 1452", "resubscribe", "leader me 6"]);
    }

    #[test]
    fn the_deadline_counts_from_before_the_request_was_sent() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        // The answer took 400 ms; the term is proved for 550 more, not for 950.
        scene.answer(400, won(7), &["promoted 7 until 950", "leader me 7"]);
    }

    #[test]
    fn a_win_at_its_deadline_or_later_promotes_nobody_and_is_released() {
        for late in [950, 951, 5000] {
            let mut scene = Scene::new(TIMING);
            scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
            match late {
                5000 => scene.answer(late, won(7), &["done", "acquire attempt 2 floor 7 by 5500"]),
                _ => scene.answer(late, won(7), &[&format!("release 7 by {}", late + 500)]),
            };
        }
    }

    #[test]
    fn a_win_just_before_its_deadline_promotes() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(949, won(7), &["promoted 7 until 950", "leader me 7", "renew 7 by 950"]);
        scene.wakes(950, &["demoted 7 expired", "leader none"]);
    }

    #[test]
    fn after_a_late_win_it_contends_at_once_with_a_larger_floor() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(960, won(7), &["release 7 by 1460"]);
        scene.answer(970, Ok(Answer::Released), &["done", "acquire attempt 2 floor 7 by 1470"]);
    }

    #[test]
    fn a_token_far_ahead_of_the_stores_time_is_reported() {
        let ahead = Duration::from_secs(24 * 60 * 60) + MS;
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        let won = Ok(Answer::Won { token: 7, ahead });
        scene.answer(1, won, &["token 7 ahead by 86400.001s", "promoted 7 until 950", "leader me 7"]);
    }

    #[test]
    fn an_answer_to_nothing_in_flight_changes_nothing() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]).stray(5, 99, won(7)).never_wakes();
        following(TIMING).stray(20, 1, won(7)).wakes(401, &["acquire attempt 2 floor 5 by 901"]);
    }

    #[test]
    fn each_answer_counts_once() {
        let mut scene = leading(TIMING);
        scene.stray(20, 1, won(9)).stray(30, 1, held("other", 9, 10)).stray(40, 1, unknown());
        scene.wakes(500, &["renew 7 by 950"]);
    }

    #[test]
    fn a_failed_attempt_backs_off_with_full_jitter_and_doubles() {
        let mut scene = Scene::with(TIMING, 0.5);
        let (mut at, mut attempt) = (0, 0);
        for pause in [25, 50, 100, 200, 400, 600, 600, 600] {
            attempt += 1;
            scene.wakes(at, &[&format!("acquire attempt {attempt} floor 0 by {}", at + 500)]);
            scene.answer(at + 3, not_sent(), &["failed connect: oh"]);
            at += 3 + pause;
        }
    }

    #[test]
    fn a_hundred_failures_do_not_overflow_the_back_off() {
        let mut scene = Scene::with(TIMING, 0.5);
        let mut at = 0;
        for _ in 0..100 {
            at = millis(scene.machine.wake_at()).expect("it tries again").max(at);
            let mut out = Vec::new();
            let moment = Moment { at: Instant::from_millis(at), dice: 0.5 };
            scene.machine.handle(moment, scene.job, Input::Tick, &mut out);
            let op = scene.machine.requests.last_op;
            scene.machine.handle(moment, scene.job, Input::Answer { op, result: unknown() }, &mut out);
            let pause = millis(scene.machine.wake_at()).expect("it tries again") - at;
            assert!(pause <= 600, "{pause}");
        }
    }

    #[test]
    fn an_answer_ends_the_back_off() {
        let mut scene = Scene::with(TIMING, 0.5);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(0, not_sent(), &["failed connect: oh"]);
        scene.wakes(25, &["acquire attempt 2 floor 0 by 525"]);
        scene.answer(25, held("other", 5, 100), &["leader other 5"]);
        scene.wakes(126, &["acquire attempt 3 floor 5 by 626"]);
        scene.answer(126, not_sent(), &["failed connect: oh"]);
        scene.wakes(126 + 25, &["acquire attempt 4 floor 5 by 651"]);
    }

    #[test]
    fn a_configuration_error_is_tried_again_after_wait() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(10, misconfigured(), &["failed acquire: oh"]);
        scene.wakes(1210, &["acquire attempt 2 floor 0 by 1710"]);
    }

    #[test]
    fn a_wrong_node_backs_off_as_a_passing_error_does() {
        let mut scene = Scene::with(TIMING, 0.5);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(10, wrong_node(), &["failed acquire: oh"]);
        scene.wakes(35, &["acquire attempt 2 floor 0 by 535"]);
    }

    #[test]
    fn a_ghost_is_no_win_and_the_next_attempt_has_a_larger_number() {
        let mut scene = Scene::with(TIMING, 0.5);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        let text = "failed acquire: the store has answered a later attempt of this instance already";
        scene.answer(10, Ok(Answer::Outdated), &[text]);
        scene.wakes(35, &["acquire attempt 2 floor 0 by 535"]);
    }

    #[test]
    fn an_answer_that_does_not_fit_is_no_win() {
        for answer in [
            Answer::Vacant,
            Answer::Released,
            Answer::Renewed { left: MS, resign: false, proved_at: None, parked_at: None },
        ] {
            let mut scene = Scene::with(TIMING, 0.5);
            scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
            scene.answer(10, Ok(answer), &["failed acquire: the store's answer does not fit an acquire"]);
        }
    }

    #[test]
    fn the_own_leftover_of_a_lost_reply_is_a_new_term() {
        let mut scene = Scene::with(TIMING, 0.5);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(500, unknown(), &["failed acquire: oh"]);
        scene.wakes(525, &["acquire attempt 2 floor 0 by 1025"]);
        scene.answer(530, won(8), &["promoted 8 until 1475", "leader me 8"]);
    }

    #[test]
    fn a_release_notification_brings_the_next_attempt_forward() {
        following(TIMING).at(100, Input::ReleaseNotified { token: 5 }, &["acquire attempt 2 floor 5 by 600"]);
        let mut scene = Scene::with(JITTER, 0.5);
        scene.wakes(50, &["acquire attempt 1 floor 0 by 550"]);
        scene.answer(60, held("other", 5, 900), &["leader other 5"]);
        scene
            .at(100, Input::ReleaseNotified { token: 5 }, &[])
            .wakes(125, &["acquire attempt 2 floor 5 by 625"]);
    }

    #[test]
    fn a_release_notification_never_delays_an_attempt() {
        let mut scene = following(TIMING);
        scene.dice = 0.9;
        scene.at(400, Input::ReleaseNotified { token: 5 }, &["acquire attempt 2 floor 5 by 900"]);
    }

    #[test]
    fn a_release_notification_during_an_attempt_causes_another_one() {
        let mut scene = following(TIMING);
        scene.wakes(401, &["acquire attempt 2 floor 5 by 901"]);
        scene.at(402, Input::ReleaseNotified { token: 5 }, &[]);
        scene.answer(403, held("other", 5, 999), &["acquire attempt 3 floor 5 by 903"]);
        scene.answer(404, held("third", 6, 999), &["leader third 6"]);
        scene.wakes(403 + 1000, &["acquire attempt 4 floor 6 by 1903"]);
    }

    #[test]
    fn a_lease_that_changes_hands_without_a_notification_causes_a_new_subscription() {
        let mut scene = following(TIMING);
        scene.wakes(401, &["acquire attempt 2 floor 5 by 901"]);
        scene.answer(410, held("third", 6, 100), &["resubscribe", "leader third 6"]);
        scene.at(420, Input::ReleaseNotified { token: 6 }, &["acquire attempt 3 floor 6 by 920"]);
        scene.answer(430, won(9), &["promoted 9 until 1370", "leader me 9"]);
    }

    #[test]
    fn terms_that_pass_between_two_attempts_cause_no_new_subscription() {
        let mut scene = following(TIMING);
        scene.at(100, Input::ReleaseNotified { token: 5 }, &["acquire attempt 2 floor 5 by 600"]);
        scene.at(101, Input::ReleaseNotified { token: 6 }, &[]);
        scene.answer(102, held("third", 7, 999), &["leader third 7", "acquire attempt 3 floor 7 by 602"]);
    }

    #[test]
    fn a_notifications_token_does_not_raise_the_floor() {
        following(TIMING).at(
            100,
            Input::ReleaseNotified { token: 999 },
            &["acquire attempt 2 floor 5 by 600"],
        );
    }

    #[test]
    fn a_step_down_of_a_follower_only_pauses_it() {
        let mut scene = following(TIMING);
        scene.at(100, step_down(1000), &[]).wakes(401, &["look"]);
        scene.answer(402, held("third", 6, 300), &["resubscribe", "leader third 6"]);
        scene.wakes(702, &["look"]).answer(703, held("third", 6, 900), &[]);
        scene.wakes(1100, &["acquire attempt 2 floor 6 by 1600"]);
        following(TIMING).at(100, step_down(100), &[]).wakes(401, &["acquire attempt 2 floor 5 by 901"]);
        let mut scene = following(TIMING);
        scene.at(100, step_down(320), &[]).wakes(401, &[]).wakes(420, &["acquire attempt 2 floor 5 by 920"]);
        let mut scene = following(TIMING);
        scene.at(100, Input::StepDown { pause: Duration::MAX }, &[]).wakes(401, &["look"]);
        scene.answer(410, Ok(Answer::Vacant), &["resubscribe", "leader none"]).looks(1610).looks(2810);
    }

    #[test]
    fn a_win_during_a_pause_is_released() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.at(5, step_down(700), &["shorten to 505"]);
        scene.answer(10, won(7), &["release 7 by 510"]);
        scene.answer(20, Ok(Answer::Released), &["done"]).looks(45);
        scene.wakes(705, &["acquire attempt 2 floor 7 by 1205"]);
    }

    #[test]
    fn an_attempt_that_fails_does_not_shorten_a_pause() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.at(5, step_down(700), &["shorten to 505"]);
        scene.answer(10, not_sent(), &["failed connect: oh", "look"]).answer(20, Ok(Answer::Vacant), &[]);
        scene.wakes(705, &["acquire attempt 2 floor 0 by 1205"]);
    }

    #[test]
    fn a_parked_lease_is_reported_once_and_asked_for_often() {
        let parked = |millis| Ok(Answer::Held(HeldLease::lost(MS * millis)));
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]).answer(10, parked(200), &["parked for 200ms"]);
        scene.wakes(125, &["acquire attempt 2 floor 0 by 625"]).answer(135, parked(75), &[]);
        scene.wakes(201, &["acquire attempt 3 floor 0 by 701"]);
    }

    #[test]
    fn late_renewals_and_returned_work_mean_nothing_to_a_follower() {
        let mut scene = following(TIMING);
        scene.at(20, Input::RenewedTooLate, &[]).at(30, Input::JobFailed { token: 5 }, &[]);
        scene.wakes(401, &["acquire attempt 2 floor 5 by 901"]);
    }
}

mod leading_a_term {
    use super::*;

    #[test]
    fn renews_at_half_the_ttl_counted_from_the_send() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(520, renewed(), &["renewed until 1450"]);
        scene.wakes(1000, &["renew 7 by 1450"]);
        scene.answer(1400, renewed(), &["renewed until 1950"]);
        scene.wakes(1500, &["renew 7 by 1950"]);
    }

    #[test]
    fn the_renewal_is_spread_by_the_jitter() {
        let mut scene = Scene::with(JITTER, 0.5);
        scene.wakes(50, &["acquire attempt 1 floor 0 by 550"]);
        scene.answer(60, won(7), &["promoted 7 until 1000", "leader me 7"]);
        scene.wakes(600, &["renew 7 by 1000"]);
        scene.answer(610, renewed(), &["renewed until 1550"]);
        scene.wakes(1150, &["renew 7 by 1550"]);
    }

    #[test]
    fn expires_at_its_deadline_with_a_renewal_in_flight() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.wakes(950, &["demoted 7 expired", "leader none"]);
        // The renewal's error says why; the lease may be held until 1500 and is released.
        scene.answer(951, unknown(), &["failed renew: oh", "release 7 by 1451"]);
    }

    #[test]
    fn a_renewal_that_is_answered_at_the_deadline_or_later_extends_nothing() {
        for late in [950, 951, 1499] {
            let mut scene = leading(TIMING);
            scene.wakes(500, &["renew 7 by 950"]);
            let release = format!("release 7 by {}", late + 500);
            scene.answer(late, renewed(), &["demoted 7 expired", "leader none", &release]);
        }
    }

    #[test]
    fn a_renewal_that_is_answered_just_before_the_deadline_extends_the_term() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(949, renewed(), &["renewed until 1450"]);
        scene.wakes(1000, &["renew 7 by 1450"]);
    }

    #[test]
    fn a_term_that_was_renewed_too_late_ends_as_expired() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(949, renewed(), &["renewed until 1450"]);
        scene.at(950, Input::RenewedTooLate, &["demoted 7 expired", "leader none", "release 7 by 1450"]);
    }

    #[test]
    fn a_machine_that_is_called_late_renews_at_once_or_expires() {
        leading(TIMING).at(900, Input::Tick, &["renew 7 by 950"]);
        leading(TIMING).at(950, Input::Tick, &["demoted 7 expired", "leader none", "release 7 by 1450"]);
        leading(TIMING)
            .at(9000, Input::Tick, &["demoted 7 expired", "leader none", "done"])
            .looks(9025)
            .wakes(10_200, &["acquire attempt 2 floor 7 by 10700"]);
    }

    #[test]
    fn a_no_demotes_at_once_and_releases_nothing() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(510, held("other", 9, 300), &["demoted 7 lost", "leader other 9", "done"]);
        scene.wakes(801, &["acquire attempt 2 floor 9 by 1301"]);
    }

    #[test]
    fn a_lease_that_is_gone_is_restored_and_the_term_goes_on() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]).answer(510, Ok(Answer::Vacant), &["restore 7 by 950"]);
        scene.answer(520, renewed(), &["restored", "renewed until 1460"]);
    }

    #[test]
    fn a_lease_that_cannot_be_restored_is_won_again() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]).answer(510, Ok(Answer::Vacant), &["restore 7 by 950"]);
        let again = "acquire attempt 3 floor 7 by 1015";
        scene.answer(515, Ok(Answer::Vacant), &["demoted 7 lost", "leader none", "done", again]);
        scene.answer(520, won(8), &["promoted 8 until 1465", "leader me 8"]);
    }

    #[test]
    fn a_restore_that_is_refused_or_finds_no_server_in_time_ends_the_term_and_is_released() {
        for (at, result) in [(520, refused()), (940, unknown())] {
            let mut scene = leading(TIMING);
            scene.wakes(500, &["renew 7 by 950"]).answer(510, Ok(Answer::Vacant), &["restore 7 by 950"]);
            let release = format!("release 7 by {}", at + 500);
            scene.answer(at, result, &["demoted 7 lost", "failed renew: oh", "leader none", &release]);
        }
    }

    #[test]
    fn a_foreign_value_without_expiry_demotes_and_is_reported() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(
            510,
            held_by_go(None),
            &["demoted 7 lost", "no expiry: go seen by renew", "leader go", "done"],
        );
        scene.wakes(1700, &["acquire attempt 2 floor 7 by 2200"]);
    }

    #[test]
    fn a_lease_of_ours_whose_record_was_lost_is_restored() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        let holding = HeldLease {
            holder: "me".into(),
            token: None,
            remaining: Some(500 * MS),
            ttl: None,
            strict: None,
        };
        scene.answer(510, Ok(Answer::Held(holding)), &["restore 7 by 950"]);
    }

    #[test]
    fn an_answer_that_does_not_fit_a_renewal_ends_the_term() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        let again = "acquire attempt 2 floor 7 by 1010";
        scene.answer(510, won(9), &["demoted 7 lost", "leader none", "done", again]);
    }

    #[test]
    fn a_release_notification_means_nothing_to_a_leader() {
        leading(TIMING).at(100, Input::ReleaseNotified { token: 3 }, &[]).wakes(500, &["renew 7 by 950"]);
    }

    #[test]
    fn renews_at_once_when_the_notifications_are_lost_however_recent_the_last_renewal_is() {
        let mut scene = leading(TIMING);
        scene.at(20, Input::NotificationsLost, &["renew 7 by 186"]);
        scene.answer(30, renewed(), &["renewed until 970"]).wakes(520, &["renew 7 by 970"]);
    }

    #[test]
    fn a_reconnect_soon_after_a_renewal_postpones_the_check() {
        let mut scene = leading(TIMING);
        scene.at(20, Input::NotificationsRestored, &[]).wakes(100, &["renew 7 by 266"]);
        scene.answer(110, renewed(), &["renewed until 1050"]).wakes(600, &["renew 7 by 1050"]);
    }

    #[test]
    fn a_reply_to_a_request_from_before_the_reconnect_does_not_replace_the_check() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]).at(5, Input::NotificationsRestored, &[]);
        scene.answer(10, won(7), &["promoted 7 until 950", "leader me 7"]);
        scene.wakes(100, &["renew 7 by 266"]).at(105, Input::NotificationsRestored, &[]);
        scene.answer(110, renewed(), &["renewed until 1050", "renew 7 by 276"]);
    }

    #[test]
    fn notifications_that_are_lost_again_and_again_cause_few_renewals() {
        let mut scene = leading(TIMING);
        scene.at(100, Input::NotificationsLost, &["renew 7 by 266"]);
        scene.answer(105, renewed(), &["renewed until 1050"]);
        for now in 110..199 {
            scene.at(now, Input::NotificationsRestored, &[]).at(now, Input::NotificationsLost, &[]);
        }
        scene.wakes(200, &["renew 7 by 366"]);
    }

    #[test]
    fn an_early_renewal_that_fails_is_repeated_until_the_one_in_time_decides() {
        let mut scene = leading(TIMING);
        scene.at(330, Input::NotificationsLost, &["renew 7 by 496"]);
        scene.answer(340, not_sent(), &[]).wakes(430, &["renew 7 by 596"]);
        scene.answer(440, not_sent(), &[]).wakes(500, &["renew 7 by 950"]);
        scene.answer(
            510,
            refused(),
            &["demoted 7 renew_error", "failed renew: oh", "leader none", "release 7 by 1010"],
        );
    }

    #[test]
    fn an_early_renewal_that_fails_after_notifications_are_restored_is_repeated_at_once() {
        let mut scene = leading(TIMING);
        scene.at(100, Input::NotificationsLost, &["renew 7 by 266"]);
        scene.at(110, Input::NotificationsRestored, &[]).answer(120, not_sent(), &["renew 7 by 286"]);
    }

    #[test]
    fn a_lease_that_protects_work_in_its_grace_period_is_renewed_after_a_reconnect() {
        let mut scene = leading(TIMING);
        scene.job.hold = Some(Hold::LeaderWork);
        scene.at(100, Input::Stop, &["demoted 7 stopped", "leader none", "renew 7 by 266"]).answer(
            110,
            renewed(),
            &[],
        );
        scene.at(120, Input::NotificationsLost, &["renew 7 by 286"]);
        scene.at(125, Input::NotificationsRestored, &[]).answer(130, renewed(), &["renew 7 by 296"]);
        scene.answer(140, renewed(), &[]);
    }

    #[test]
    fn a_lease_that_vanishes_during_the_clean_up_is_released_once_after_it() {
        for result in [Ok(Answer::Vacant), unknown(), refused()] {
            let mut scene = leading_with_work(TIMING);
            scene.at(100, Input::Stop, &["demoted 7 stopped", "leader none", "renew 7 by 266"]);
            scene.answer(110, Ok(Answer::Vacant), &["restore 7 by 276"]).answer(120, Ok(Answer::Vacant), &[]);
            scene.returns(200, &["release 7 by 700"]);
            scene.answer(205, result, &["done", "stopped"]);
        }
    }

    #[test]
    fn a_renewal_counts_from_the_proof_that_its_server_was_the_primary() {
        for (proved_at, expected) in [(400, "renewed until 1350"), (505, "renewed until 1450")] {
            let proved_at = Some(Instant::from_millis(proved_at));
            let renewed = Ok(Answer::Renewed { left: MS, resign: false, proved_at, parked_at: None });
            leading(TIMING).wakes(500, &["renew 7 by 950"]).answer(510, renewed, &[expected]);
        }
    }

    #[test]
    fn an_early_renewal_that_is_answered_with_a_no_ends_the_term() {
        let mut scene = leading(TIMING);
        scene.at(100, Input::NotificationsLost, &["renew 7 by 266"]);
        scene.answer(110, held("other", 9, 300), &["demoted 7 lost", "leader other 9", "done"]);
    }

    #[test]
    fn a_follower_asks_soon_after_notifications_are_restored() {
        following(TIMING).at(100, Input::NotificationsRestored, &["acquire attempt 2 floor 5 by 600"]);
        let mut scene = following(TIMING);
        scene.at(100, step_down(1000), &[]).at(110, Input::NotificationsRestored, &[]).wakes(135, &["look"]);
    }

    #[test]
    fn notifications_restored_during_an_attempt_cause_another_one() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]).at(5, Input::NotificationsRestored, &[]);
        scene.answer(10, held("other", 5, 400), &["leader other 5", "acquire attempt 2 floor 5 by 510"]);
        scene.answer(20, held("other", 5, 390), &[]).wakes(10 + 391, &["acquire attempt 3 floor 5 by 901"]);
    }

    #[test]
    fn restored_notifications_cause_no_attempt_while_somebody_has_to_intervene() {
        let unending = ["no expiry: go seen by acquire", "leader go"];
        for (result, told, next) in
            [(misconfigured(), &["failed acquire: oh"][..], 1210), (held_by_go(None), &unending, 1200)]
        {
            for early in [true, false] {
                let mut scene = Scene::new(TIMING);
                scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
                if early {
                    scene.at(5, Input::NotificationsRestored, &[]);
                }
                scene.answer(10, result.clone(), told);
                if !early {
                    scene.at(20, Input::NotificationsRestored, &[]);
                }
                scene.wakes(next, &[&format!("acquire attempt 2 floor 0 by {}", next + 500)]);
            }
        }
    }

    #[test]
    fn a_release_notification_during_an_attempt_counts_also_for_a_lease_without_expiry() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]).at(5, Input::ReleaseNotified { token: 4 }, &[]);
        let told = ["no expiry: go seen by acquire", "leader go", "acquire attempt 2 floor 0 by 510"];
        scene.answer(10, held_by_go(None), &told);
    }

    #[test]
    fn lost_notifications_mean_nothing_to_a_follower() {
        following(TIMING)
            .at(100, Input::NotificationsLost, &[])
            .wakes(401, &["acquire attempt 2 floor 5 by 901"]);
    }

    #[test]
    fn the_longest_ttl_does_not_overflow() {
        let day = Duration::from_secs(24 * 60 * 60);
        let timing = Timing { ttl: day, safety_margin: day / 20, wait: Duration::MAX, ..TIMING };
        let mut scene = leading(timing);
        scene.wakes(
            day.as_millis() as u64 / 2,
            &[&format!("renew 7 by {}", day.as_millis() as u64 / 20 * 19)],
        );
    }
}

mod renewal_errors {
    use super::*;

    #[test]
    fn demote_steps_down_at_once_after_a_refusal_and_releases_the_lease() {
        for (result, line) in [
            (refused(), "failed renew: oh"),
            (wrong_node(), "failed renew: oh"),
            (misconfigured(), "failed renew: oh"),
            (error(Outcome::NotSent, ErrorClass::Permanent), "failed connect: oh"),
        ] {
            let mut scene = leading(TIMING);
            scene.wakes(500, &["renew 7 by 950"]);
            scene.answer(510, result, &["demoted 7 renew_error", line, "leader none", "release 7 by 1010"]);
            scene.answer(520, Ok(Answer::Released), &["done"]).looks(545);
            scene.wakes(510 + 1200, &["acquire attempt 2 floor 7 by 2210"]);
        }
    }

    #[test]
    fn the_release_is_tried_until_the_lease_has_ended_by_itself() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(
            510,
            refused(),
            &["demoted 7 renew_error", "failed renew: oh", "leader none", "release 7 by 1010"],
        );
        let mut at = 510;
        while at + 25 < 1500 {
            scene.answer(at, not_sent(), &[]);
            at += 25;
            scene.wakes(at, &[&format!("release 7 by {}", at + 500)]);
        }
        // The renewal that failed was sent at 500: what it may have set ends at 1500.
        scene.answer(at, not_sent(), &[]).wakes(1500, &["done"]);
        scene.wakes(1525, &["release 7 by 1691"]).answer(1525, Ok(Answer::Released), &[]);
        scene.wakes(1710, &["acquire attempt 2 floor 7 by 2210"]);
    }

    #[test]
    fn a_release_in_flight_at_the_leases_end_is_waited_for() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(
            940,
            unknown(),
            &["demoted 7 renew_error", "failed renew: oh", "leader none", "release 7 by 1440"],
        );
        scene.answer(1430, unknown(), &[]).wakes(1455, &["release 7 by 1955"]).never_wakes();
        scene.answer(1800, unknown(), &["done"]);
        scene.wakes(1825, &["release 7 by 1991"]).answer(1825, Ok(Answer::Released), &[]);
        scene.wakes(940 + 1200, &["acquire attempt 2 floor 7 by 2640"]);
    }

    #[test]
    fn the_own_attempt_waits_for_the_release_however_long_it_takes() {
        let timing = Timing { wait: 100 * MS, ..TIMING };
        let mut scene = leading(timing);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(
            510,
            refused(),
            &["demoted 7 renew_error", "failed renew: oh", "leader none", "release 7 by 1010"],
        );
        scene.answer(900, Ok(Answer::Released), &["done", "acquire attempt 2 floor 7 by 1400"]);
    }

    #[test]
    fn anothers_release_ends_the_cooldown_and_the_own_release_does_not() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(
            510,
            refused(),
            &["demoted 7 renew_error", "failed renew: oh", "leader none", "release 7 by 1010"],
        );
        scene.answer(520, Ok(Answer::Released), &["done"]);
        scene.at(521, Input::ReleaseNotified { token: 7 }, &[]);
        scene.at(600, Input::ReleaseNotified { token: 8 }, &["acquire attempt 2 floor 7 by 1100"]);
    }

    #[test]
    fn a_notification_of_a_term_before_the_own_last_one_is_outdated() {
        let mut scene = leading(TIMING);
        scene.at(100, step_down(0), &["demoted 7 stepped_down", "leader none", "release 7 by 600"]);
        let again = "acquire attempt 2 floor 7 by 610";
        scene.answer(110, Ok(Answer::Released), &["done", again]);
        scene.answer(120, won(8), &["promoted 8 until 1060", "leader me 8"]);
        scene.wakes(610, &["renew 8 by 1060"]);
        scene.answer(
            620,
            refused(),
            &["demoted 8 renew_error", "failed renew: oh", "leader none", "release 8 by 1120"],
        );
        scene.answer(630, Ok(Answer::Released), &["done"]).looks(655);
        // The own release of token 7, heard late.
        scene
            .at(660, Input::ReleaseNotified { token: 7 }, &[])
            .wakes(1820, &["acquire attempt 3 floor 8 by 2320"]);
    }

    #[test]
    fn anothers_release_during_the_own_one_counts_after_it() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(
            510,
            refused(),
            &["demoted 7 renew_error", "failed renew: oh", "leader none", "release 7 by 1010"],
        );
        scene.at(515, Input::ReleaseNotified { token: 8 }, &[]);
        scene.answer(520, Ok(Answer::Vacant), &["done", "acquire attempt 2 floor 7 by 1020"]);
    }

    #[test]
    fn a_release_that_finds_another_holder_touches_nothing() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(
            510,
            refused(),
            &["demoted 7 renew_error", "failed renew: oh", "leader none", "release 7 by 1010"],
        );
        scene.answer(520, held("other", 9, 100), &["leader other 9", "done"]).wakes(545, &["look"]);
        scene.answer(546, held("other", 9, 900), &[]).wakes(1446, &["look"]);
        scene.answer(1446, held("other", 9, 900), &[]);
        scene.wakes(1710, &["acquire attempt 2 floor 9 by 2210"]);
    }

    #[test]
    fn a_release_without_the_right_to_is_not_tried_again() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(
            510,
            refused(),
            &["demoted 7 renew_error", "failed renew: oh", "leader none", "release 7 by 1010"],
        );
        scene.answer(520, misconfigured(), &["unreleased 7 until 1500: oh"]).wakes(545, &["look"]);
        scene.answer(546, held("me", 7, 954), &[]).wakes(1500, &["look"]);
        scene.answer(1501, Ok(Answer::Vacant), &[]);
        scene.wakes(1710, &["acquire attempt 2 floor 7 by 2210"]);
    }

    #[test]
    fn retry_tells_nothing_while_the_term_stands() {
        let mut scene = leading(RETRY);
        scene.wakes(600, &["renew 7 by 800"]);
        scene.answer(610, refused(), &[]);
        scene.wakes(660, &["renew 7 by 860"]);
        scene.answer(860, unknown(), &[]);
        scene.wakes(910, &["renew 7 by 1110"]);
        scene.answer(920, renewed(), &["renewed until 2050"]);
        scene.wakes(1510, &["renew 7 by 1710"]);
    }

    #[test]
    fn retry_ends_at_the_deadline_and_says_why() {
        let mut scene = leading(RETRY);
        scene.wakes(600, &["renew 7 by 800"]);
        scene.answer(800, unknown(), &[]).wakes(850, &["renew 7 by 1050"]);
        scene.answer(1050, unknown(), &[]).wakes(1100, &["renew 7 by 1140"]);
        scene.wakes(1140, &["demoted 7 expired", "failed renew: oh", "leader none"]);
        scene.answer(1141, unknown(), &["release 7 by 1641"]);
    }

    #[test]
    fn a_renewal_for_which_no_time_was_left_does_not_hide_why_the_earlier_ones_failed() {
        let mut scene = leading(RETRY);
        scene.wakes(600, &["renew 7 by 800"]);
        scene.answer(1050, refused(), &[]).wakes(1100, &["renew 7 by 1140"]);
        scene.answer(1139, not_sent(), &[]);
        scene.wakes(1140, &["demoted 7 expired", "failed renew: oh", "leader none", "release 7 by 1640"]);
    }

    #[test]
    fn a_store_that_cannot_be_reached_is_reported_as_such_also_if_the_term_expires() {
        let mut scene = leading(RETRY);
        scene.wakes(600, &["renew 7 by 800"]);
        scene.answer(1120, not_sent(), &[]);
        scene.wakes(1140, &["demoted 7 expired", "failed connect: oh", "leader none", "release 7 by 1640"]);
    }

    #[test]
    fn an_error_before_a_successful_renewal_is_not_reported_later() {
        let mut scene = leading(RETRY);
        scene.wakes(600, &["renew 7 by 800"]);
        scene.answer(610, refused(), &[]).wakes(660, &["renew 7 by 860"]);
        scene.answer(670, renewed(), &["renewed until 1800"]);
        scene.wakes(1260, &["renew 7 by 1460"]);
        scene.wakes(1800, &["demoted 7 expired", "leader none"]);
    }

    #[test]
    fn retry_still_believes_a_no() {
        let mut scene = leading(RETRY);
        scene.wakes(600, &["renew 7 by 800"]);
        scene.answer(610, unknown(), &[]).wakes(660, &["renew 7 by 860"]);
        scene.answer(670, held("other", 9, 300), &["demoted 7 lost", "leader other 9", "done"]);
    }
}

mod stepping_down {
    use super::*;

    #[test]
    fn releases_and_pauses() {
        let mut scene = leading(TIMING);
        scene.at(100, step_down(2000), &["demoted 7 stepped_down", "leader none", "release 7 by 600"]);
        scene.answer(110, Ok(Answer::Released), &["done"]).wakes(135, &["look"]);
        scene.answer(136, held("other", 9, 1000), &["leader other 9"]);
        scene.wakes(1136, &["look"]).answer(1137, unknown(), &["failed look: oh", "look"]);
        scene.answer(1138, held("other", 9, 5000), &[]);
        scene.wakes(2100, &["acquire attempt 2 floor 9 by 2600"]);
    }

    #[test]
    fn anothers_release_does_not_shorten_the_pause() {
        let mut scene = leading(TIMING);
        scene.at(100, step_down(2000), &["demoted 7 stepped_down", "leader none", "release 7 by 600"]);
        scene.answer(110, Ok(Answer::Released), &["done"]);
        scene.at(120, Input::ReleaseNotified { token: 9 }, &[]).looks(135).looks(1335);
        scene.wakes(2100, &["acquire attempt 2 floor 7 by 2600"]);
    }

    #[test]
    fn cuts_a_renewal_in_flight_and_releases_after_it() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.at(600, step_down(2000), &["demoted 7 stepped_down", "shorten to 1100", "leader none"]);
        scene.answer(700, renewed(), &["release 7 by 1200"]);
        scene.answer(710, Ok(Answer::Released), &["done"]);
    }

    #[test]
    fn a_pause_that_is_shorter_than_the_cooldown_still_holds_after_a_notification() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(
            510,
            refused(),
            &["demoted 7 renew_error", "failed renew: oh", "leader none", "release 7 by 1010"],
        );
        scene.answer(520, Ok(Answer::Released), &["done"]).looks(545);
        scene.at(600, step_down(1000), &[]).at(700, Input::ReleaseNotified { token: 9 }, &[]).looks(725);
        scene.wakes(1600, &["acquire attempt 2 floor 7 by 2100"]);
    }

    #[test]
    fn releases_what_an_unanswered_attempt_may_have_won() {
        let mut scene = Scene::with(TIMING, 0.5);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(500, unknown(), &["failed acquire: oh"]);
        scene.at(510, step_down(2000), &["release 0 by 1010"]);
        scene.answer(520, held("me", 8, 400), &["release 8 by 1020"]);
        scene.answer(530, Ok(Answer::Released), &["done"]).looks(555).looks(1755);
        scene.wakes(2510, &["acquire attempt 2 floor 8 by 3010"]);
    }

    #[test]
    fn without_a_pause_it_contends_again_after_the_release() {
        let mut scene = leading(TIMING);
        scene.at(100, step_down(0), &["demoted 7 stepped_down", "leader none", "release 7 by 600"]);
        scene.answer(110, Ok(Answer::Released), &["done", "acquire attempt 2 floor 7 by 610"]);
    }

    #[test]
    fn a_second_step_down_only_lengthens_the_pause() {
        let mut scene = leading(TIMING);
        scene.at(100, step_down(500), &["demoted 7 stepped_down", "leader none", "release 7 by 600"]);
        scene.at(105, step_down(1000), &["shorten to 605"]);
        scene.answer(110, Ok(Answer::Released), &["done"]);
        scene.at(120, step_down(10), &[]).looks(135).wakes(1105, &["acquire attempt 2 floor 7 by 1605"]);
    }
}

mod lead_work {
    use super::*;

    #[test]
    fn is_waited_for_before_the_release_while_the_token_is_renewed() {
        let mut scene = leading_with_work(LONGER);
        scene.at(100, step_down(2000), &["demoted 7 stepped_down", "leader none", "renew 7 by 300"]);
        scene.answer(110, renewed(), &[]);
        scene.returns(250, &["release 7 by 750"]);
        scene.answer(260, Ok(Answer::Released), &["done"]);
    }

    #[test]
    fn errors_of_those_renewals_change_nothing() {
        let mut scene = leading_with_work(LONGER);
        scene.wakes(600, &["renew 7 by 1140"]);
        scene.answer(
            610,
            refused(),
            &["demoted 7 renew_error", "failed renew: oh", "leader none", "renew 7 by 810"],
        );
        scene.answer(620, unknown(), &[]).wakes(670, &["renew 7 by 870"]);
        scene.answer(680, misconfigured(), &[]).wakes(730, &["renew 7 by 930"]);
        scene.returns(740, &[]);
        scene.answer(750, renewed(), &["release 7 by 1250"]);
    }

    #[test]
    fn no_contending_while_it_runs_and_its_overrun_is_reported_every_wait() {
        let mut scene = leading_with_work(LONGER);
        scene.at(100, step_down(0), &["demoted 7 stepped_down", "leader none", "renew 7 by 300"]);
        scene.answer(110, renewed(), &[]);
        scene.wakes(400, &["overrun 7 since 100"]);
        // It renews no more, so others can lead from here.
        scene.wakes(1300, &[]);
        scene.wakes(1600, &["overrun 7 since 100"]).wakes(2800, &["overrun 7 since 100"]);
        let again = "acquire attempt 2 floor 7 by 3500";
        scene.returns(3000, &["done", again]);
    }

    #[test]
    fn after_a_loss_nothing_is_renewed_while_it_is_waited_for() {
        let mut scene = leading_with_work(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(510, held("other", 9, 100), &["demoted 7 lost", "leader other 9"]);
        scene.wakes(810, &["overrun 7 since 510"]);
        scene.returns(900, &["done", "acquire attempt 2 floor 9 by 1400"]);
    }

    #[test]
    fn that_returns_by_itself_ends_the_term_and_pauses_one_wait() {
        let mut scene = leading_with_work(TIMING);
        scene.job.hold = None;
        scene.at(
            100,
            Input::JobFailed { token: 7 },
            &["demoted 7 lead_ended", "leader none", "release 7 by 600"],
        );
        scene.answer(110, Ok(Answer::Released), &["done"]);
        scene.at(120, Input::ReleaseNotified { token: 9 }, &[]).looks(135);
        scene.wakes(1300, &["acquire attempt 2 floor 7 by 1800"]);
    }

    #[test]
    fn of_another_term_is_none_of_this_ones_business() {
        let mut scene = leading_with_work(TIMING);
        scene.at(100, Input::JobFailed { token: 6 }, &[]).wakes(500, &["renew 7 by 950"]);
    }

    #[test]
    fn a_stop_waits_for_it_and_says_so_if_it_overruns() {
        let mut scene = leading_with_work(LONGER);
        scene.at(100, Input::Stop, &["demoted 7 stopped", "leader none", "renew 7 by 300"]);
        scene.answer(110, renewed(), &[]);
        scene.wakes(400, &["overrun 7 since 100", "unreleased 7 until 1300: overrun", "stopped"]);
        scene.never_wakes();
    }

    #[test]
    fn a_stop_releases_once_it_has_returned() {
        let mut scene = leading_with_work(LONGER);
        scene.at(100, Input::Stop, &["demoted 7 stopped", "leader none", "renew 7 by 300"]);
        scene.answer(110, renewed(), &[]);
        scene.returns(300, &["release 7 by 800"]);
        scene.answer(310, Ok(Answer::Released), &["done", "stopped"]);
    }
}

mod stopping {
    use super::*;

    #[test]
    fn a_look_in_flight_is_not_waited_for() {
        let mut scene = following(TIMING);
        scene.at(100, step_down(1000), &[]).wakes(401, &["look"]);
        scene.at(410, Input::Stop, &["shorten to 910", "done", "stopped"]).never_wakes();
    }

    #[test]
    fn a_follower_sends_nothing() {
        following(TIMING).at(100, Input::Stop, &["done", "stopped"]).never_wakes();
        Scene::new(TIMING).at(0, Input::Stop, &["done", "stopped"]).never_wakes();
    }

    #[test]
    fn a_leader_ends_its_term_and_then_releases() {
        let mut scene = leading(TIMING);
        scene.at(100, Input::Stop, &["demoted 7 stopped", "leader none", "release 7 by 600"]);
        scene.answer(110, Ok(Answer::Released), &["done", "stopped"]).never_wakes();
    }

    #[test]
    fn twice_is_once() {
        let mut scene = leading(TIMING);
        scene.at(100, Input::Stop, &["demoted 7 stopped", "leader none", "release 7 by 600"]);
        scene.at(400, Input::Stop, &[]).at(401, step_down(0), &["shorten to 901"]);
        scene.answer(410, Ok(Answer::Released), &["done", "stopped"]);
        scene.at(500, Input::Stop, &[]).at(501, step_down(0), &[]).at(
            502,
            Input::ReleaseNotified { token: 8 },
            &[],
        );
        scene.at(9999, Input::Tick, &[]).never_wakes();
    }

    #[test]
    fn is_over_after_two_call_limits_whatever_the_store_does() {
        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.at(600, Input::Stop, &["demoted 7 stopped", "shorten to 1100", "leader none"]);
        scene.answer(1100, unknown(), &["release 7 by 1600"]);
        scene.wakes(1600, &["done", "stopped"]).stray(1601, 3, Ok(Answer::Released));
    }

    #[test]
    fn that_cannot_release_says_which_lease_is_left_and_until_when() {
        let mut scene = leading(TIMING);
        scene.at(100, Input::Stop, &["demoted 7 stopped", "leader none", "release 7 by 600"]);
        let mut at = 100;
        while at < 975 {
            scene.answer(at, not_sent(), &[]);
            at += 25;
            scene.wakes(at, &[&format!("release 7 by {}", (at + 500).min(1100))]);
        }
        // The lease was acquired at 0, so it ends by itself at 1000, before the stop has to.
        scene.answer(at, not_sent(), &[]).wakes(1000, &["done", "stopped"]);

        let mut scene = leading(TIMING);
        scene.wakes(500, &["renew 7 by 950"]);
        scene.answer(500, renewed(), &["renewed until 1450"]);
        scene.at(501, Input::Stop, &["demoted 7 stopped", "leader none", "release 7 by 1001"]);
        scene.answer(1001, unknown(), &[]).wakes(1026, &["release 7 by 1501"]);
        scene.answer(1490, misconfigured(), &["unreleased 7 until 1500: oh", "stopped"]);
    }

    #[test]
    fn an_attempt_in_flight_that_lost_ends_it() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.at(100, Input::Stop, &["shorten to 600"]);
        scene.answer(110, held("other", 5, 400), &["leader other 5", "done", "stopped"]);
    }

    #[test]
    fn an_attempt_in_flight_that_won_is_released_and_promotes_nobody() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.at(100, Input::Stop, &["shorten to 600"]);
        scene.answer(110, won(7), &["release 7 by 610"]);
        scene.answer(120, Ok(Answer::Released), &["done", "stopped"]);
    }

    #[test]
    fn an_attempt_in_flight_that_was_not_sent_or_refused_leaves_nothing() {
        for (result, line) in [(not_sent(), "failed connect: oh"), (refused(), "failed acquire: oh")] {
            let mut scene = Scene::new(TIMING);
            scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
            scene.at(100, Input::Stop, &["shorten to 600"]);
            scene.answer(110, result, &[line, "done", "stopped"]);
        }
    }

    #[test]
    fn a_win_whose_reply_was_lost_is_looked_for_and_released() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.at(100, Input::Stop, &["shorten to 600"]);
        scene.answer(600, unknown(), &["failed acquire: oh", "release 0 by 1100"]);
        scene.answer(610, held("me", 8, 400), &["release 8 by 1100"]);
        scene.answer(620, Ok(Answer::Released), &["done", "stopped"]);
    }

    #[test]
    fn a_lost_reply_of_an_earlier_attempt_is_looked_for_too() {
        let mut scene = Scene::with(TIMING, 0.5);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(500, unknown(), &["failed acquire: oh"]);
        scene.at(510, Input::Stop, &["release 0 by 1010"]);
        scene.answer(520, held("other", 5, 400), &["leader other 5", "done", "stopped"]);
    }

    #[test]
    fn a_lease_that_an_unanswered_attempt_may_have_won_is_reported_if_it_is_not_released() {
        let mut scene = Scene::new(TIMING);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.at(100, Input::Stop, &["shorten to 600"]);
        scene.answer(600, unknown(), &["failed acquire: oh", "release 0 by 1100"]);
        scene.wakes(1100, &["unreleased unknown until 1600: no answer", "stopped"]);
    }

    #[test]
    fn an_answered_attempt_settles_the_lost_reply_before_it() {
        let mut scene = Scene::with(TIMING, 0.5);
        scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
        scene.answer(500, unknown(), &["failed acquire: oh"]);
        scene.wakes(525, &["acquire attempt 2 floor 0 by 1025"]);
        scene.answer(530, held("other", 5, 400), &["leader other 5"]);
        scene.at(540, Input::Stop, &["done", "stopped"]);
    }

    #[test]
    fn own_id_with_another_token_is_released_only_while_stopping() {
        let mut scene = leading(TIMING);
        scene.at(100, step_down(2000), &["demoted 7 stepped_down", "leader none", "release 7 by 600"]);
        scene.answer(110, held("me", 9, 400), &["done"]);

        let mut scene = leading(TIMING);
        scene.at(100, Input::Stop, &["demoted 7 stopped", "leader none", "release 7 by 600"]);
        scene.answer(110, held("me", 9, 400), &["release 9 by 610"]);
        scene.answer(120, Ok(Answer::Released), &["done", "stopped"]);
    }

    #[test]
    fn on_the_way_out_of_a_term_goes_on_with_the_release() {
        let mut scene = leading(TIMING);
        scene.at(100, step_down(2000), &["demoted 7 stepped_down", "leader none", "release 7 by 600"]);
        scene.at(110, Input::Stop, &["shorten to 610"]);
        scene.answer(120, Ok(Answer::Released), &["done", "stopped"]);
    }

    #[test]
    fn a_leader_past_its_deadline_was_not_stopped_but_expired() {
        let mut scene = leading(TIMING);
        scene.at(960, Input::Stop, &["demoted 7 expired", "leader none", "release 7 by 1460"]);
        scene.answer(970, Ok(Answer::Released), &["done", "stopped"]);
    }
}
