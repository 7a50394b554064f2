//! A job that is known to run holds the lease beyond the grace period, unless another instance must take over.

use super::*;

const DEFAULT_GRACE: Timing = Timing { is_grace_period_set: false, ..TIMING };

/// The term has ended at 100, and its clean-up has overrun at 400. The next renewal is due at 600.
fn overrunning(timing: Timing, hold: Hold, end: Input, reason: &str) -> Scene {
    let mut scene = leading(timing);
    scene.job.hold = Some(Hold::Guard);
    scene.job.alive_at = Instant::from_millis(100);
    scene.at(100, end, &[&format!("demoted 7 {reason}"), "leader none", "renew 7 by 266"]);
    scene.job.hold = Some(hold);
    scene.answer(110, renewed(), &[]).wakes(400, &["overrun 7 since 100"]);
    scene
}

fn stepped_down(timing: Timing) -> Scene {
    overrunning(timing, Hold::LeaderWork, step_down(0), "stepped_down")
}

/// No renewal comes before the lease expires.
#[track_caller]
fn lets_expire(scene: &mut Scene, at: u64) {
    scene.wakes(at, &[]);
    assert!(!scene.machine.relies_on_lease());
}

#[test]
fn each_kind_of_job_keeps_the_lease_until_it_returns() {
    for hold in [Hold::OnPromote, Hold::LeaderWork, Hold::Guard] {
        let mut scene = overrunning(DEFAULT_GRACE, hold, step_down(0), "stepped_down");
        scene.wakes(600, &["renew 7 by 766"]).answer(610, renewed(), &[]);
        scene.wakes(1100, &["renew 7 by 1266"]).answer(1110, renewed(), &[]);
        scene.returns(1200, &["release 7 by 1700"]);
    }
}

#[test]
fn callbacks_a_failure_and_a_grace_period_of_the_users_let_it_expire() {
    lets_expire(&mut overrunning(DEFAULT_GRACE, Hold::Callbacks, step_down(0), "stepped_down"), 1100);
    lets_expire(
        &mut overrunning(DEFAULT_GRACE, Hold::Guard, Input::JobFailed { token: 7 }, "lead_ended"),
        1100,
    );
    lets_expire(&mut stepped_down(TIMING), 1100);
}

#[test]
fn a_failure_or_a_resignation_during_the_clean_up_lets_it_expire() {
    lets_expire(stepped_down(DEFAULT_GRACE).at(450, Input::JobFailed { token: 7 }, &[]), 1100);

    let asked = Ok(Answer::Renewed { left: 500 * MS, resign: true, proved_at: None, parked_at: None });
    let mut scene = stepped_down(DEFAULT_GRACE);
    scene.wakes(600, &["renew 7 by 766"]).answer(610, asked, &[]);
    assert!(!scene.machine.relies_on_lease());
}

#[test]
fn a_heartbeat_limits_the_clean_up_but_leaves_it_the_grace_period() {
    let timing = Timing { max_silence: Some(150 * MS), ..DEFAULT_GRACE };
    let mut scene = leading_with_work(timing);
    scene.at(100, step_down(0), &["demoted 7 stepped_down", "leader none", "renew 7 by 266"]);
    scene.answer(110, renewed(), &[]).at(399, Input::Tick, &[]);
    assert!(scene.machine.relies_on_lease());
    lets_expire(scene.wakes(400, &["overrun 7 since 100"]), 1100);

    let mut lively = stepped_down(Timing { max_silence: Some(600 * MS), ..DEFAULT_GRACE });
    lively.wakes(600, &["renew 7 by 766"]);
}

#[test]
fn a_stop_gives_up_on_it_after_one_more_grace_period() {
    let mut scene = stepped_down(DEFAULT_GRACE);
    scene.at(450, Input::Stop, &[]).wakes(600, &["renew 7 by 766"]).answer(610, renewed(), &[]);
    scene.wakes(750, &["overrun 7 since 100", "unreleased 7 until 1600: overrun", "stopped"]);
}

#[test]
fn a_stop_gives_up_before_the_expiry_on_a_job_that_no_longer_keeps_the_lease() {
    let mut scene = stepped_down(TIMING);
    scene.at(750, Input::Stop, &[]);
    scene.wakes(900, &["overrun 7 since 100", "unreleased 7 until 1100: overrun", "stopped"]);
}

#[test]
fn a_lost_lease_is_restored_for_it() {
    let mut scene = stepped_down(DEFAULT_GRACE);
    scene.wakes(600, &["renew 7 by 766"]).answer(610, Ok(Answer::Vacant), &["restore 7 by 776"]);
    scene.answer(620, renewed(), &[]).wakes(1110, &["renew 7 by 1276"]);
}

#[test]
fn an_expired_lease_is_taken_back_in_one_call_and_never_from_another_instance() {
    let mut scene = stepped_down(DEFAULT_GRACE);
    scene.at(1500, Input::Tick, &["take 7 back by 1666"]);
    scene.answer(1520, Ok(Answer::Vacant), &[]);
    assert!(!scene.machine.relies_on_lease());

    let mut scene = stepped_down(DEFAULT_GRACE);
    scene.at(1500, Input::Tick, &["take 7 back by 1666"]).answer(
        1510,
        held("other", 9, 100),
        &["leader other 9"],
    );
    assert!(!scene.machine.relies_on_lease());
}

#[test]
fn its_deadline_counts_from_the_proof_that_the_server_is_the_primary() {
    let mut scene = stepped_down(DEFAULT_GRACE);
    let proved_at = Some(Instant::from_millis(500));
    scene.wakes(600, &["renew 7 by 766"]);
    scene.answer(610, Ok(Answer::Renewed { left: 500 * MS, resign: false, proved_at, parked_at: None }), &[]);
    assert_eq!(scene.kept_until, Some(500 + 950));
}
