//! A guard holds a release back.

use super::*;

fn guarded() -> Scene {
    let mut scene = leading(TIMING);
    scene.job.hold = Some(Hold::Guard);
    scene
}

#[test]
fn a_stop_waits_one_grace_period_for_a_guard_and_leaves_the_lease_to_expire() {
    let mut scene = guarded();
    scene.at(100, Input::Stop, &["demoted 7 stopped", "leader none", "renew 7 by 266"]);
    scene
        .answer(110, renewed(), &[])
        .wakes(400, &["overrun 7 since 100", "unreleased 7 until 1100: overrun", "stopped"]);
}

#[test]
fn the_pause_of_a_step_down_starts_after_the_clean_up() {
    let mut scene = guarded();
    scene.at(100, step_down(50), &["demoted 7 stepped_down", "leader none", "renew 7 by 266"]);
    scene.answer(110, renewed(), &[]).job.hold = None;
    scene.at(300, Input::Tick, &["release 7 by 800"]).answer(310, Ok(Answer::Released), &["done"]);
    scene.wakes(335, &[]).wakes(350, &["acquire attempt 2 floor 7 by 850"]);
}

#[test]
fn the_pause_after_failed_work_starts_after_the_clean_up() {
    let mut scene = guarded();
    scene.at(50, Input::JobFailed { token: 6 }, &[]);
    let failed = Input::JobFailed { token: 7 };
    scene.at(100, failed, &["demoted 7 lead_ended", "leader none", "renew 7 by 266"]);
    scene.answer(110, renewed(), &[]).job.hold = None;
    scene.at(300, Input::Tick, &["release 7 by 800"]).answer(310, Ok(Answer::Released), &["done"]);
    let activities = [1499, 1500].map(|at| scene.machine.activity(Instant::from_millis(at)));
    assert_eq!(activities, [ElectionActivity::Failed, ElectionActivity::Contending]);
}

#[test]
fn a_clean_up_that_has_failed_is_followed_by_the_release_a_pause_and_a_lower_rank() {
    let mut scene = guarded();
    scene.at(100, step_down(0), &["demoted 7 stepped_down", "leader none", "renew 7 by 266"]);
    scene.answer(110, renewed(), &[]).wakes(400, &["overrun 7 since 100"]).job.hold = None;
    scene.at(400, Input::CleanUpFailed, &["release 7 by 900"]).answer(410, Ok(Answer::Released), &["done"]);
    let activities = [1599, 1600].map(|at| scene.machine.activity(Instant::from_millis(at)));
    assert_eq!(activities, [ElectionActivity::Paused, ElectionActivity::Contending]);
    assert!(scene.machine.ranking.rank(Instant::from_millis(1600)).has_failed());
}

#[test]
fn a_stop_gives_up_its_release_two_call_limits_after_the_clean_up() {
    let mut scene = leading(Timing { ttl: 30_000 * MS, grace_period: 30_000 * MS, ..TIMING });
    scene.job.hold = Some(Hold::Guard);
    scene.at(100, Input::Stop, &["demoted 7 stopped", "leader none", "renew 7 by 2100"]);
    scene.job.hold = None;
    scene.at(200, Input::Tick, &[]);
    assert_eq!(scene.machine.wake_at(), Instant::from_millis(1200));
}

#[test]
fn the_lease_is_renewed_for_a_guard_as_soon_as_silent_work_has_returned() {
    let mut scene = leading_with_work(Timing { max_silence: Some(100 * MS), ..TIMING });
    scene.wakes(110, &["demoted 7 silent", "leader none"]);
    scene.job = UserCodeState { hold: Some(Hold::Guard), ..NO_JOB };
    scene.at(200, Input::Tick, &["renew 7 by 366"]);
}
