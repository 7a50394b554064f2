//! A term lasts no longer than its jobs.

use super::*;

#[test]
fn returned_work_ends_the_term_without_a_failure_and_leaves_the_lease_to_others() {
    let mut scene = leading(TIMING);
    scene.at(100, Input::WorkReturned { token: 6 }, &[]);
    let ending = ["returned, pause 100ms", "demoted 7 stepped_down", "leader none", "release 7 by 700"];
    scene.at(200, Input::WorkReturned { token: 7 }, &ending);
    assert_eq!(millis(scene.machine.candidacy.contends_from()), Some(300));
}

#[test]
fn silence_after_the_spawned_jobs_is_a_step_down() {
    let mut scene = leading(Timing { max_silence: Some(200 * MS), ..TIMING });
    scene.job.idle_since = Some(Instant::from_millis(100));
    scene.at(100, Input::Tick, &[]);
    scene.wakes(300, &["returned, pause 100ms", "demoted 7 stepped_down", "leader none", "release 7 by 800"]);
}

#[test]
fn quick_returns_double_the_pause_up_to_wait_and_a_longer_term_resets_it() {
    let pauses = |wait: Duration| {
        let mut candidacy = Candidacy::new(true, Instant::from_millis(0));
        [0, 0, 999, 0, 0, 0, 1000, 0]
            .map(|lasted| candidacy.pause_after_return(lasted * MS, wait).as_millis())
    };
    assert_eq!(pauses(2000 * MS), [100, 200, 400, 800, 1600, 2000, 100, 200]);
    assert_eq!(pauses(10 * MS), [100, 200, 400, 800, 1000, 1000, 100, 200]);
}
