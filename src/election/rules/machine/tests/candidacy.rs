//! Switching contention off and on.

use super::*;

#[test]
fn a_win_that_arrives_after_a_drain_is_released_without_a_promotion() {
    for (answer, expected) in
        [(won(7), &["release 7 by 502"][..]), (unknown(), &["failed acquire: oh", "release 0 by 502"])]
    {
        Scene::new(TIMING)
            .wakes(0, &["acquire attempt 1 floor 0 by 500"])
            .at(1, Input::SetCandidate(false), &["shorten to 501"])
            .answer(2, answer, expected);
    }
}

#[test]
fn a_non_candidate_looks_less_and_less_often_and_contends_as_soon_as_it_may() {
    let mut scene = Scene::of(Participant::Elector { is_candidate: false, priority: 0 }, TIMING, 0.0);
    for at in [0, 25, 75, 175, 375, 775, 1275] {
        scene.looks(at);
    }
    scene.wakes(1775, &["look"]).at(1776, Input::SetCandidate(true), &[]);
    scene.answer(1777, Ok(Answer::Vacant), &["acquire attempt 1 floor 0 by 2277"]);
}

#[test]
fn a_successor_tries_without_jitter() {
    let mut scene = following(JITTER);
    scene.dice = 0.9;
    scene.at(100, Input::NamedSuccessor { token: 5 }, &["acquire attempt 2 floor 5 by 600"]);
}

#[test]
fn a_pause_that_ends_during_a_look_is_followed_by_an_attempt() {
    let mut scene = leading(TIMING);
    scene.at(100, step_down(100), &["demoted 7 stepped_down", "leader none", "release 7 by 600"]);
    scene.answer(110, Ok(Answer::Released), &["done"]).wakes(135, &["look"]);
    scene.answer(210, Ok(Answer::Vacant), &["acquire attempt 2 floor 7 by 710"]);
}

#[test]
fn a_candidate_that_is_made_one_again_makes_no_extra_attempt() {
    following(TIMING).at(20, Input::SetCandidate(true), &[]);
}
