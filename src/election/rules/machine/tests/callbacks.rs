//! How a release waits for callbacks, and for a reader of the three channels.

use super::*;

fn stopped_with(hold: Hold) -> Scene {
    let mut scene = leading(TIMING);
    scene.job.hold = Some(hold);
    scene.at(100, Input::Stop, &["demoted 7 stopped", "leader none"]);
    scene
}

#[test]
fn the_release_follows_quick_callbacks_and_readers_without_a_renewal() {
    for hold in [Hold::Callbacks, Hold::Reader, Hold::UnreadDemotion] {
        stopped_with(hold).returns(120, &["release 7 by 620"]);
    }
}

#[test]
fn slow_callbacks_get_a_renewal_and_overrun_after_the_grace_period() {
    let mut scene = stopped_with(Hold::Callbacks);
    scene.wakes(150, &["renew 7 by 316"]).answer(160, renewed(), &[]);
    scene.wakes(400, &["overrun 7 since 100", "unreleased 7 until 1150: overrun", "stopped"]);
}

#[test]
fn a_reader_has_the_safety_margin_to_take_its_demotion() {
    stopped_with(Hold::UnreadDemotion).wakes(150, &["release 7 by 650"]);
}

#[test]
fn a_reader_has_the_grace_period_to_drop_its_demotion_and_never_overruns() {
    let mut scene = stopped_with(Hold::Reader);
    scene.wakes(150, &["renew 7 by 316"]).answer(160, renewed(), &[]);
    scene.wakes(400, &["release 7 by 900"]);
}

#[test]
fn a_blocked_instance_keeps_its_term_but_does_not_contend() {
    let mut scene = leading(TIMING);
    scene.at(50, Input::SetBlocked(true), &[]);
    scene.at(100, step_down(0), &["demoted 7 stepped_down", "leader none", "release 7 by 600"]);
    scene.answer(110, Ok(Answer::Released), &["done"]).looks(135);
    scene.at(200, Input::SetBlocked(false), &["acquire attempt 2 floor 7 by 700"]);
}
