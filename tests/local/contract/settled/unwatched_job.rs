//! A spawned job under a heartbeat has never called `alive()`. It may hang, or have long steps. The heartbeat says which.

use super::heartbeat::{HEARTBEAT, hang};
use super::*;

#[test]
fn a_silent_job_loses_its_term() {
    for_both(&[None], |program| {
        let instance = Program { heartbeat: 20 * MS, wait: HOUR, has_on_promote: false, ..program }.start();
        instance.leads().spawn(|leadership| {
            hang(&leadership);
            Ok(())
        });
        assert!(matches!(instance.next_call(), Call::Demote(_, Reason::Silent)));
    });
}

#[test]
#[ignore = "slow"]
fn a_job_that_starts_late_and_then_sleeps_keeps_its_term() {
    for_both(&[None], |program| {
        let instance = Program { heartbeat: HEARTBEAT, ..program }.start();
        let leadership = instance.promoted();
        thread::sleep(HEARTBEAT);
        leadership.spawn(move |leadership| Ok(leadership.sleep(HOUR)?));
        thread::sleep(HEARTBEAT + 200 * MS);
        assert!(leadership.is_valid());
    });
}
