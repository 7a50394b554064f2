//! An `on_demote` without an `on_promote` may only notify, or may stop a job. If it is stuck, that is logged. A program whose job
//! it stops says so with `wait_for_callbacks(true)`.

use super::*;

#[test]
fn a_stuck_on_demote_that_no_on_promote_waits_for_is_only_logged() {
    in_own_process(|| {
        let logged = warnings();
        for_both(&[None], |program| {
            let (unblock, on_demote) = blocking();
            let (started, works) = unbounded();
            let lead = code(move |_, leadership| drop(started.send(leadership.clone())));
            let program =
                Program { ttl: SAFE_TTL, grace_period: 1000 * MS, has_on_promote: false, ..program };
            let instance = Program { on_demote, lead, ..program }.start();
            works.recv_timeout(CAP).expect("the work starts").step_down();
            wait_until(|| logged.with("on_demote has not returned").len() == 2);

            works.recv_timeout(CAP).expect("the work starts again").step_down();
            works.recv_timeout(CAP).expect("and again");
            assert_eq!(instance.handle.health(), Ok(()));
            drop(unblock);
            instance.handle.stop().expect("a clean stop");
            assert!(instance.errors.is_empty());
        });
    });
}

#[test]
fn a_stuck_on_demote_that_stops_a_job_keeps_the_lease_and_then_fails_the_health_check() {
    for_both(&[Some(true)], |program| {
        let (unblock, on_demote) = blocking();
        let program = Program { grace_period: 1000 * MS, has_on_promote: false, ..program };
        let instance = Program { on_demote, ..program.clone() }.start();
        let leadership = instance.leads();
        leadership.step_down();
        instance.next_error(ErrorKind::Overrun);
        assert_eq!(instance.handle.health(), Err(ErrorKind::Overrun));
        assert_eq!(program.lease(), Some(leadership.token()));

        drop(unblock);
        wait_until(|| instance.handle.health().is_ok());
    });
}
