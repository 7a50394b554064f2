//! An `on_promote` that leader work waits for may be a long warm-up, or may hang. Its term goes on until a heartbeat is missed.

use super::*;

#[test]
#[ignore = "slow"]
fn a_long_warm_up_keeps_its_term_and_is_reported() {
    for_both(&[None], |program| {
        let (unblock, on_promote) = blocking();
        let (started, works) = unbounded();
        let lead = code(move |_, leadership| _ = started.send(leadership.token()));
        let instance = Program { grace_period: 1000 * MS, on_promote, lead, ..program }.start();
        let leadership = instance.promoted();

        let report = instance.next_error(ErrorKind::Overrun);
        assert!(report.starts_with("on_promote") && report.contains("nobody does the job"), "{report}");
        assert!(instance.handle.health().is_ok() && instance.errors.is_empty() && works.is_empty());
        drop(unblock);
        assert_eq!(works.recv_timeout(CAP), Ok(leadership.token()));
    });
}

#[test]
fn a_warm_up_that_misses_its_heartbeat_loses_its_term() {
    for_both(&[None], |program| {
        let on_promote = code(|_, leadership| heartbeat::hang(leadership));
        let lead = code(|_, _| ());
        let instance = Program { heartbeat: 50 * MS, wait: HOUR, on_promote, lead, ..program }.start();
        instance.next_call();
        assert!(matches!(instance.next_call(), Call::Demote(_, Reason::Silent)));
    });
}
