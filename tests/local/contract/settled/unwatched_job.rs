//! A spawned job under a heartbeat has never called `alive()`. It may hang, or have long steps. It keeps its term, and the log
//! repeats that while the job is silent.

use super::heartbeat::hang;
use super::*;

const WARNING: &str = "spawned jobs have given no sign of life";

#[test]
fn a_silent_job_keeps_its_term_and_the_log_repeats_the_remedy() {
    in_own_process(|| {
        let logged = warnings();
        for_both(&[None], |program| {
            let instance = Program { heartbeat: 20 * MS, ..program }.start();
            let leadership = instance.promoted();
            leadership.spawn(|leadership| {
                leadership.sleep(MS)?;
                hang(&leadership);
                Ok(())
            });
            // Twice for each handle.
            wait_until(|| logged.with(WARNING).len() >= 4);
            assert!(leadership.is_valid() && instance.handle.health().is_ok() && instance.errors.is_empty());
        });
        assert!(logged.with(WARNING).iter().all(|line| line.contains("alive()")));
    });
}

#[test]
#[ignore = "slow"]
fn a_job_that_starts_late_and_then_sleeps_or_returns_is_not_called_silent() {
    use super::heartbeat::HEARTBEAT;

    in_own_process(|| {
        let logged = warnings();
        side_by_side([HOUR, Duration::ZERO], |sleep| {
            for_both(&[None], |program| {
                let instance = Program { heartbeat: HEARTBEAT, ..program }.start();
                let leadership = instance.promoted();
                thread::sleep(HEARTBEAT);
                leadership.spawn(move |leadership| Ok(leadership.sleep(sleep)?));
                thread::sleep(HEARTBEAT + 200 * MS);
                instance.handle.stop().expect("a clean stop");
            });
        });
        assert_eq!(logged.with(WARNING), [""; 0]);
    });
}
