//! A token from a fence or a standby ends a term with a smaller one, and no other.

use super::*;
use crate::election::model::{HIGHEST_FLOOR, Strictness};

const RECORDED: Result<Answer, CallError> = Ok(Answer::Recorded);

fn fence(highest: u64) -> Input {
    Input::FenceAhead { highest }
}

/// A leader with token 7, whose fence showed it 50 at 20 ms.
fn rejected() -> Scene {
    let mut scene = leading(TIMING);
    scene.at(20, fence(50), &["demoted 7 stepped_down", "leader none", "raise to 50 by 520"]);
    scene
}

#[test]
fn a_rejected_leader_raises_the_floor_releases_and_pauses_for_one_wait() {
    let mut scene = rejected();
    scene.at(21, fence(50), &[]).answer(30, RECORDED, &["release 7 by 530"]);
    scene.answer(40, Ok(Answer::Released), &["done"]);
    assert!(!scene.machine.candidacy.wants_lease(Instant::from_millis(19) + TIMING.wait));
    assert!(scene.machine.candidacy.wants_lease(Instant::from_millis(40) + TIMING.wait));
}

#[test]
fn a_token_that_is_not_above_the_present_terms_changes_nothing() {
    leading(TIMING).at(20, fence(6), &[]).at(20, fence(7), &[]);
}

#[test]
fn the_floor_is_raised_before_the_clean_up_ends() {
    let mut scene = leading_with_work(TIMING);
    scene.at(20, fence(50), &["demoted 7 stepped_down", "leader none", "raise to 50 by 186"]);
    scene.answer(30, RECORDED, &["renew 7 by 196"]);
}

#[test]
fn a_failed_raise_is_repeated_before_the_release_unless_its_error_is_permanent() {
    let mut scene = rejected();
    scene.answer(30, unknown(), &[]).at(31, fence(50), &[]).wakes(55, &["raise to 50 by 555"]);
    scene.answer(60, misconfigured(), &["failed resign: oh", "release 7 by 560"]);
}

#[test]
fn a_floor_that_rises_during_its_raise_is_sent_again() {
    rejected().at(25, fence(60), &[]).answer(30, RECORDED, &["raise to 60 by 530"]);
}

#[test]
fn a_stop_waits_for_a_raise() {
    let mut scene = following(TIMING);
    scene.at(20, fence(50), &["raise to 50 by 520"]).at(21, Input::Stop, &["shorten to 521"]);
    scene.answer(30, RECORDED, &["done", "stopped"]);
}

#[test]
fn the_token_of_a_known_successor_causes_no_request() {
    following(TIMING).at(20, fence(5), &[]);
}

#[test]
fn a_win_that_a_fence_has_overtaken_begins_no_term() {
    let mut scene = Scene::new(TIMING);
    scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]).at(5, fence(50), &[]);
    scene.answer(10, won(8), &["raise to 50 by 510"]).answer(20, RECORDED, &["release 8 by 520"]);
}

#[test]
fn a_win_above_the_floor_begins_a_term_although_the_raise_has_failed() {
    let mut scene = following(TIMING);
    scene.at(20, fence(50), &["raise to 50 by 520"]).answer(30, unknown(), &["failed resign: oh"]);
    scene.at(100, Input::ReleaseNotified { token: 5 }, &["acquire attempt 2 floor 50 by 600"]);
    scene.answer(110, won(51), &["promoted 51 until 1050", "leader me 51"]);
}

#[test]
fn the_winner_on_an_old_primary_has_the_leader_resign_and_hears_its_release() {
    let mut scene = leading(TIMING);
    scene.wakes(500, &["renew 7 by 950"]);
    let effects = ["5 is below 7", "demoted 7 lost", "leader other 5", "raise to 7 by 1010"];
    scene.answer(505, held("other", 5, 900), &["restore 7 by 950"]);
    scene.answer(510, held("other", 5, 900), &effects).answer(520, RECORDED, &["done"]);
    scene.at(600, Input::ReleaseNotified { token: 5 }, &["acquire attempt 3 floor 7 by 1100"]);
}

/// Gives a new machine these answers, each as soon as it asks. Returns whether it then raises the floor.
fn raises(participant: Participant, answers: &[Result<Answer, CallError>]) -> bool {
    let mut machine = Scene::of(participant, TIMING, 0.0).machine;
    let mut now = Moment { at: Instant::from_millis(0), dice: 0.0 };
    let mut effects = Vec::new();
    for result in answers.iter().cloned() {
        while machine.requests.is_idle() {
            now.at = machine.wake_at();
            machine.handle(now, NO_JOB, Input::Tick, &mut effects);
        }
        machine.handle(now, NO_JOB, Input::Answer { op: machine.requests.last_op, result }, &mut effects);
    }
    effects.iter().any(|effect| shown(effect).starts_with("raise"))
}

#[test]
fn a_standby_raises_the_floor_only_for_a_token_that_has_fallen() {
    let (low, high) = (|| held("a", 5, 400), || held("b", 9, 400));
    assert!(raises(CANDIDATE, &[high(), low()]));
    assert!(!raises(CANDIDATE, &[low(), low(), high(), held_by_go(Some(400))]));
    assert!(!raises(CANDIDATE, &[held("b", HIGHEST_FLOOR + 1, 400), low()]));
    assert!(!raises(Participant::Elector { is_candidate: false, priority: 0 }, &[high(), low()]));
}

#[test]
fn a_win_that_came_too_late_deposes_nobody() {
    let mut scene = Scene::new(TIMING);
    scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]).answer(960, won(9), &["release 9 by 1460"]);
    scene.answer(970, held("a", 5, 400), &["leader a 5", "done", "acquire attempt 2 floor 9 by 1470"]);
}

#[test]
fn a_win_that_needs_replicas_counts_once_it_has_been_renewed() {
    let strict = |token, remaining: u32| {
        let ttl = 2000 * MS;
        let strict = Some(Strictness { replicas: 2, longest: ttl });
        Ok(Answer::Held(HeldLease {
            ttl: Some(ttl),
            holder: "a".into(),
            token: Some(token),
            remaining: Some(remaining * MS),
            strict,
        }))
    };
    // The second answer comes one wait, 1200 ms, after the first.
    assert!(!raises(CANDIDATE, &[strict(9, 2000), strict(9, 800), strict(5, 2000)]));
    assert!(raises(CANDIDATE, &[strict(9, 2000), strict(9, 1800), strict(5, 2000)]));
}
