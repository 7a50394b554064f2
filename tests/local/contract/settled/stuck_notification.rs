//! Under `wait_for_callbacks(false)`, a callback may be slow or may hang. It costs no term, never fails the health check, and
//! delays leader work by a few seconds at most.

use super::*;

#[test]
fn leader_work_waits_for_a_slow_notification_however_short_the_grace_period() {
    for_both(&[Some(false)], |program| {
        let (unblock, on_demote) = blocking();
        let (started, works) = unbounded();
        let lead = code(move |_, leadership| {
            started.send(leadership.clone()).ok();
            leadership.sleep(HOUR).ok();
        });
        let instance = Program { grace_period: MS, on_demote, lead, ..program }.start();
        works.recv_timeout(CAP).expect("the work starts").step_down();
        let next = instance.leads();
        thread::sleep(400 * MS);
        drop(unblock);
        assert_eq!(works.recv_timeout(CAP).expect("it starts again").token(), next.token());
    });
}

#[test]
#[ignore = "slow"]
fn leader_work_begins_without_a_notification_that_hangs() {
    for_both(&[Some(false)], |program| {
        let (unblock, on_demote) = blocking();
        let (started, works) = unbounded();
        let lead = code(move |_, leadership| {
            started.send(leadership.clone()).ok();
            leadership.sleep(HOUR).ok();
        });
        let instance = Program { grace_period: MS, heartbeat: 1000 * MS, on_demote, lead, ..program }.start();
        works.recv_timeout(CAP).expect("the work starts").step_down();
        let next = instance.leads();

        assert_eq!(works.recv_timeout(CAP).expect("it starts again").token(), next.token());
        assert!(instance.next_error(ErrorKind::Overrun).contains("the leader work begins without it"));
        assert!(instance.handle.health().is_ok() && next.is_valid());
        drop(unblock);
    });
}
