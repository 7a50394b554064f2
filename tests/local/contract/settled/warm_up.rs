//! An `on_promote` that leader work waits for may be a long warm-up, or may hang. Its term goes on, unless it has called
//! `alive()` under a heartbeat.

use super::*;

#[test]
#[ignore = "slow"]
fn a_long_warm_up_keeps_its_term_and_is_reported_once_while_the_log_repeats() {
    in_own_process(|| {
        let logged = warnings();
        for_both(&WAITS, |program| {
            let (unblock, on_promote) = blocking();
            let (started, works) = unbounded();
            let lead = code(move |_, leadership| _ = started.send(leadership.token()));
            let program = Program { heartbeat: heartbeat::HEARTBEAT, grace_period: 1000 * MS, ..program };
            let instance = Program { on_promote, lead, ..program }.start();
            let leadership = instance.promoted();

            assert!(instance.next_error(ErrorKind::Overrun).starts_with("on_promote"));
            wait_until(|| logged.with("on_promote is still running").len() >= 2 * WAITS.len());
            assert!(instance.handle.health().is_ok() && instance.errors.is_empty() && works.is_empty());
            drop(unblock);
            assert_eq!(works.recv_timeout(CAP), Ok(leadership.token()));
        });
    });
}

#[test]
fn a_warm_up_that_hangs_after_a_call_of_alive_loses_its_term() {
    for_both(&WAITS, |program| {
        let on_promote = code(|_, leadership| {
            leadership.alive();
            heartbeat::hang(leadership);
        });
        let lead = code(|_, _| ());
        let instance = Program { heartbeat: 50 * MS, wait: HOUR, on_promote, lead, ..program }.start();
        instance.next_call();
        assert!(matches!(instance.next_call(), Call::Demote(_, Reason::Silent)));
    });
}
