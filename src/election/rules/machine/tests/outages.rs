//! What an instance does during an outage of the store, and after it.

use super::*;
use crate::redis::ErrorCode;

/// A term is proved for 2280 ms and renewed after 1200. A retry comes after 100 ms, and the call limit ends at 1700.
const TIMING: Timing = Timing {
    ttl: Duration::from_millis(2400),
    safety_margin: Duration::from_millis(120),
    is_grace_period_set: false,
    grace_period: Duration::from_secs(60),
    ..super::TIMING
};

fn parked(at: u64) -> Result<Answer, CallError> {
    Ok(Answer::Renewed { left: 500 * MS, resign: false, proved_at: None, parked_at: Some(at) })
}

fn loading() -> Result<Answer, CallError> {
    refused().map_err(|error| error.with_code(ErrorCode::Loading))
}

/// The job has saved a checkpoint, and the instance was drained at 100.
fn drained_with_progress() -> Scene {
    let mut scene = leading(TIMING);
    scene.job.knows_progress = true;
    let effects = ["demoted 7 stepped_down", "leader none", "release 7 by 600"];
    scene.at(100, Input::SetCandidate(false), &effects).answer(100, Ok(Answer::Released), &["done"]);
    scene
}

#[test]
fn a_renewal_that_finds_no_server_is_repeated() {
    for result in [not_sent(), unknown(), loading()] {
        let mut scene = leading(TIMING);
        scene.wakes(1200, &["renew 7 by 2280"]).answer(1210, result, &[]);
        scene.wakes(1310, &["renew 7 by 2280"]).answer(1320, renewed(), &["renewed until 3590"]);
        // The next one has a call limit of its own.
        scene.wakes(2510, &["renew 7 by 3590"]).answer(2520, not_sent(), &[]);
    }
}

#[test]
fn the_last_repeat_comes_at_the_call_limit() {
    let mut scene = leading(TIMING);
    scene.wakes(1200, &["renew 7 by 2280"]).answer(1650, not_sent(), &[]).wakes(1700, &["renew 7 by 2280"]);
    let effects = ["demoted 7 renew_error", "failed connect: oh", "leader none", "release 7 by 2200"];
    scene.answer(1700, not_sent(), &effects);
}

#[test]
fn a_repeat_that_hangs_until_the_deadline_reports_the_first_failure() {
    let mut scene = leading(TIMING);
    scene.wakes(1200, &["renew 7 by 2280"]).answer(1210, not_sent(), &[]).wakes(1310, &["renew 7 by 2280"]);
    scene.wakes(2280, &["demoted 7 renew_error", "failed connect: oh", "leader none"]);
}

#[test]
fn a_restore_that_finds_no_server_is_repeated() {
    let mut scene = leading(TIMING);
    scene.at(300, Input::RenewNow, &["renew 7 by 700"]).answer(
        310,
        Ok(Answer::Vacant),
        &["restore 7 by 810"],
    );
    scene.answer(320, not_sent(), &[]).wakes(420, &["restore 7 by 920"]);
    scene.answer(430, renewed(), &["restored", "renewed until 2700"]);
}

#[test]
fn a_leader_ends_the_parking_that_an_answer_names_and_tries_once_for_each_renewal() {
    let mut scene = leading(TIMING);
    scene.wakes(1200, &["renew 7 by 2280"]);
    scene.answer(1210, parked(55), &["renewed until 3480", "end parking 55 for 7 by 1610"]);
    scene.answer(1220, parked(56), &["renewed until 3490"]).wakes(2410, &["renew 7 by 3490"]);
}

#[test]
fn a_failure_to_end_the_parking_ends_no_term() {
    let mut scene = leading(TIMING);
    scene.wakes(1200, &["renew 7 by 2280"]);
    scene.answer(1210, parked(55), &["renewed until 3480", "end parking 55 for 7 by 1610"]);
    scene.answer(1220, refused(), &[]).wakes(1450, &["renew 7 by 1850"]);
}

#[test]
fn a_release_waits_for_the_end_of_the_parking() {
    let mut scene = leading(TIMING);
    scene.wakes(1200, &["renew 7 by 2280"]);
    scene.at(1205, Input::Stop, &["demoted 7 stopped", "shorten to 1705", "leader none"]);
    scene.answer(1210, parked(55), &["end parking 55 for 7 by 1610"]);
    scene.answer(1220, renewed(), &["release 7 by 1720"]);
}

#[test]
fn a_lease_whose_deadline_has_lapsed_never_ends_the_parking() {
    let mut scene = leading_with_work(TIMING);
    scene.at(3000, Input::Tick, &["demoted 7 expired", "leader none", "take 7 back by 3400"]);
    scene.answer(3010, parked(55), &[]).wakes(4200, &["renew 7 by 4600"]).answer(4210, parked(55), &[]);
    scene.wakes(5400, &["renew 7 by 5800"]).answer(5410, Ok(Answer::Vacant), &["take 7 back by 5810"]);
}

#[test]
fn a_restore_that_has_come_too_late_is_followed_by_taking_the_lease_back() {
    let mut scene = leading_with_work(TIMING);
    scene.wakes(1200, &["renew 7 by 2280"]).answer(2200, Ok(Answer::Vacant), &["restore 7 by 2280"]);
    scene.answer(2500, Ok(Answer::Vacant), &["demoted 7 expired", "leader none", "take 7 back by 2900"]);
}

#[test]
fn a_former_leader_offers_its_progress_every_half_ttl_until_it_sees_another_term() {
    let mut scene = drained_with_progress();
    scene.wakes(125, &["look"]).answer(125, held_by_go(Some(9000)), &["leader go"]);
    scene.wakes(1325, &["look"]);
    assert_eq!(scene.machine.latest_term(), Some(7));
    scene.answer(1325, held("other", 9, 9000), &["leader other 9"]);
    assert_eq!(scene.machine.latest_term(), None);
}

#[test]
fn the_offers_end_at_another_term_with_the_same_token_but_not_at_an_earlier_one() {
    let mut scene = drained_with_progress();
    scene.wakes(125, &["look"]).answer(125, held("other", 7, 9000), &["leader other 7"]);
    assert_eq!(scene.machine.latest_term(), None);

    let mut scene = drained_with_progress();
    scene.wakes(125, &["look"]).answer(
        125,
        held("other", 6, 9000),
        &["6 is below 7", "leader other 6", "raise to 7 by 625"],
    );
    assert_eq!(scene.machine.latest_term(), Some(7));
}

#[test]
fn in_an_outage_the_offer_is_repeated_sooner_than_the_standbys_wait() {
    let mut scene = drained_with_progress();
    scene.dice = 1.0;
    for at in [125, 175, 275, 475, 775, 1075] {
        assert_eq!(millis(scene.machine.wake_at()), Some(at));
        scene.at(at, Input::Tick, &["look"]).answer(at, refused(), &["failed look: oh"]);
    }
}

#[test]
fn a_stop_makes_one_last_offer() {
    let mut scene = drained_with_progress();
    scene.at(110, Input::Stop, &["look"]).answer(120, not_sent(), &["failed connect: oh", "done", "stopped"]);

    let mut scene = drained_with_progress();
    scene.wakes(125, &["look"]).at(130, Input::Stop, &["shorten to 630"]);
    scene.answer(140, Ok(Answer::Vacant), &["done", "stopped"]);
}

#[test]
fn a_leader_with_a_long_ttl_verifies_its_lease_soon_after_a_restart() {
    let mut scene = leading(Timing { ttl: Duration::from_secs(600), ..TIMING });
    scene.at(3000, Input::NotificationsLost, &["renew 7 by 5000"]).answer(3010, not_sent(), &[]);
    scene.at(3200, Input::NotificationsRestored, &[]).wakes(3500, &["renew 7 by 5500"]);
}

#[test]
fn a_long_pause_delays_no_offer() {
    let mut scene = leading(Timing { wait: Duration::from_secs(60), ..TIMING });
    scene.job.knows_progress = true;
    scene.at(100, step_down(60_000), &["demoted 7 stepped_down", "leader none", "release 7 by 600"]);
    scene.answer(100, Ok(Answer::Released), &["done"]).looks(125).wakes(1325, &["look"]);
}

#[test]
fn a_clean_up_without_a_lease_offers_its_progress_too() {
    let mut scene = leading_with_work(TIMING);
    scene.job.knows_progress = true;
    scene.at(3000, Input::Tick, &["demoted 7 expired", "leader none", "take 7 back by 3400"]);
    scene.answer(3010, held_by_go(Some(500)), &["leader go", "look"]).answer(3020, Ok(Answer::Vacant), &[]);
    scene.wakes(4210, &["look"]);
}
