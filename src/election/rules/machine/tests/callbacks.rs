//! By default, a release waits one safety margin for the callbacks.

use super::*;

fn with_callbacks(timing: Timing) -> Scene {
    let mut scene = leading(timing);
    scene.job.has_callbacks = true;
    scene
}

#[test]
fn the_release_follows_the_callbacks_without_a_renewal() {
    let mut scene = with_callbacks(TIMING);
    scene.at(100, Input::Stop, &["demoted 7 stopped", "leader none"]).job.has_callbacks = false;
    scene.at(120, Input::Tick, &["release 7 by 620"]);
}

#[test]
fn the_release_goes_ahead_after_the_safety_margin_or_a_shorter_grace_period() {
    for (grace_period, at) in [(300, 150), (20, 120)] {
        let mut scene = with_callbacks(Timing { grace_period: grace_period * MS, ..TIMING });
        scene.at(100, Input::Stop, &["demoted 7 stopped", "leader none"]);
        scene.wakes(at, &[&format!("release 7 by {}", at + 500)]);
        assert_eq!(millis(scene.machine.wake_at()), Some(at + 1000), "the release keeps both call limits");
    }
}

#[test]
fn the_pause_of_a_step_down_starts_after_the_wait() {
    let mut scene = with_callbacks(TIMING);
    scene.at(100, step_down(50), &["demoted 7 stepped_down", "leader none"]);
    scene.wakes(150, &["release 7 by 650"]).answer(160, Ok(Answer::Released), &["done"]);
    scene.wakes(185, &[]).wakes(200, &["acquire attempt 2 floor 7 by 700"]);
}

#[test]
fn a_blocked_instance_keeps_its_term_but_does_not_contend() {
    let mut scene = leading(TIMING);
    scene.at(50, Input::SetBlocked(true), &[]);
    scene.at(100, step_down(0), &["demoted 7 stepped_down", "leader none", "release 7 by 600"]);
    scene.answer(110, Ok(Answer::Released), &["done"]).looks(135);
    scene.at(200, Input::SetBlocked(false), &["acquire attempt 2 floor 7 by 700"]);
}
