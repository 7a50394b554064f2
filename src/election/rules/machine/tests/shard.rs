//! A shard gets no release notifications.

use super::*;

const SHARD: Participant = Participant::Shard { uptime: Duration::ZERO };

#[test]
fn a_shard_that_finds_its_lease_held_asks_again_soon_and_at_least_five_times_per_ttl() {
    let mut scene = Scene::of(SHARD, TIMING, 0.0);
    scene.at(0, Input::SetCandidate(true), &["acquire attempt 1 floor 0 by 500"]);
    scene.answer(0, held("other", 9, 1000), &["leader other 9"]);
    for (attempt, at) in (2..).zip([50, 150, 350, 550, 750]) {
        scene.wakes(at, &[&format!("acquire attempt {attempt} floor 9 by {}", at + 500)]);
        scene.answer(at, held("other", 9, 1000), &[]);
    }
}

#[test]
fn a_shard_tries_again_within_a_fifth_of_the_ttl_however_long_an_outage_lasts() {
    let mut scene = Scene::of(SHARD, TIMING, 1.0);
    scene.at(0, Input::SetCandidate(true), &["acquire attempt 1 floor 0 by 500"]);
    scene.answer(0, refused(), &["failed acquire: oh"]);
    for (attempt, at) in (2..).zip([50, 150, 350, 550, 750]) {
        scene.wakes(at, &[&format!("acquire attempt {attempt} floor 0 by {}", at + 500)]);
        scene.answer(at, refused(), &["failed acquire: oh"]);
    }
}

#[test]
fn a_shard_that_steps_down_without_a_pause_contends_without_jitter() {
    let mut scene = Scene::of(SHARD, JITTER, 0.0);
    scene.at(0, Input::SetCandidate(true), &["acquire attempt 1 floor 0 by 500"]);
    scene.answer(10, won(7), &["promoted 7 until 950", "leader me 7"]);
    scene.dice = 0.9;
    scene.at(100, step_down(0), &["demoted 7 stepped_down", "leader none", "release 7 by 600"]);
    scene.answer(110, Ok(Answer::Released), &["done", "acquire attempt 2 floor 7 by 610"]);
}
