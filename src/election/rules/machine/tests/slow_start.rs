//! A shard is rebalanced while its service is still starting.

use super::*;

/// The term has ended at 100, and its start may take until 700. It is now 600, and a renewal is in flight.
fn awaiting_start() -> Scene {
    let mut scene = Scene::new(TIMING);
    scene.wakes(0, &["acquire attempt 1 floor 0 by 500"]);
    scene.answer(0, won(7), &["promoted 7 until 950", "leader me 7"]);
    scene.job.hold = Some(Hold::LeaderWork);

    scene.job.starting_until = Some(Instant::from_millis(700));
    let now = Moment { at: Instant::from_millis(100), dice: 0.0 };
    scene.machine.handle(now, scene.job, Input::SetCandidate(false), &mut Vec::new());
    scene.answer(
        100,
        Ok(Answer::Renewed { left: 900 * MS, resign: false, proved_at: None, parked_at: None }),
        &[],
    );
    scene.wakes(600, &[&format!("renew 7 by {}", 600 + TIMING.retry_limit().as_millis())]);
    scene
}

#[test]
fn a_start_that_never_returns_overruns_after_its_limit() {
    awaiting_start().wakes(1000, &["overrun 7 since 100"]);
}

#[test]
fn the_grace_period_begins_when_the_start_returns() {
    let mut scene = awaiting_start();
    scene.job.starting_until = None;
    scene.at(650, Input::Tick, &[]).wakes(950, &["overrun 7 since 100"]);
}

#[test]
fn the_grace_period_begins_when_the_lease_is_lost() {
    awaiting_start()
        .answer(650, held("other", 9, 100), &["leader other 9"])
        .wakes(950, &["overrun 7 since 100"]);
}

#[test]
fn a_stop_gives_the_start_only_the_grace_period() {
    awaiting_start()
        .at(650, Input::Stop, &["shorten to 1150"])
        .wakes(950, &["overrun 7 since 100", "unreleased 7 until 1600: overrun", "stopped"]);
}
