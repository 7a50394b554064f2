//! An `on_demote` without an `on_promote` may only notify, or may stop a job. We assume the job, and a program whose
//! callback only notifies says so with `wait_for_callbacks(false)`.

use super::*;

#[test]
fn a_stuck_on_demote_that_only_notifies_holds_up_no_work() {
    for_both(&[Some(false)], |program| {
        let (unblock, on_demote) = blocking();
        let (started, works) = unbounded();
        let lead = code(move |_, leadership| drop(started.send(leadership.clone())));
        let instance =
            Program { grace_period: 1000 * MS, has_on_promote: false, on_demote, lead, ..program }.start();
        for _ in 0..3 {
            works.recv_timeout(CAP).expect("the work starts").step_down();
        }
        assert_eq!(instance.handle.health(), Ok(()));
        drop(unblock);
        instance.handle.stop().expect("a clean stop");
        assert!(instance.errors.is_empty());
    });
}

#[test]
fn a_stuck_on_demote_that_stops_a_job_keeps_the_lease_and_then_fails_the_health_check() {
    for_both(&[None], |program| {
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
