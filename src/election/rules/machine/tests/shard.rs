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

/// The balancer knows that from the membership record.
#[test]
fn a_shard_does_not_look_who_leads_during_a_pause() {
    let mut scene = Scene::of(SHARD, TIMING, 0.0);
    scene.at(0, Input::SetCandidate(true), &["acquire attempt 1 floor 0 by 500"]);
    scene.answer(10, won(7), &["promoted 7 until 950", "leader me 7"]);
    scene.at(100, step_down(2000), &["demoted 7 stepped_down", "leader none", "release 7 by 600"]);
    scene.answer(110, Ok(Answer::Released), &["done"]).at(1000, Input::Tick, &[]);
    scene.wakes(2100, &["acquire attempt 2 floor 7 by 2600"]);
}

/// The balancer forgets a removed shard that is not active. If it were added again, its old election could release the
/// lease of the new one.
#[test]
fn a_shard_stays_active_until_it_has_released_what_it_may_have_won() {
    let mut scene = Scene::of(SHARD, TIMING, 0.0);
    let activity = |scene: &Scene| scene.machine.activity(Instant::from_millis(scene.now));
    scene.at(0, Input::SetCandidate(true), &["acquire attempt 1 floor 0 by 500"]);
    scene.at(10, Input::FenceAhead { highest: 50 }, &[]).at(
        20,
        Input::SetCandidate(false),
        &["shorten to 520"],
    );
    scene.answer(500, unknown(), &["failed acquire: oh", "raise to 50 by 1000"]);
    assert_eq!(activity(&scene), ElectionActivity::Contending);

    scene.answer(510, Ok(Answer::Recorded), &["release 0 by 1010"]);
    scene.answer(520, Ok(Answer::Vacant), &["done"]);
    assert_eq!(activity(&scene), ElectionActivity::Idle);
}
