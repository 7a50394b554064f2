//! Under `wait_for_callbacks(false)`, a callback that outlasts its term may be slow, may hang, or may be a job. It costs a
//! term only if leader work cannot start, and never fails the health check.

use super::*;

#[test]
fn an_on_promote_that_outlasts_its_term_is_logged_with_the_remedy() {
    in_own_process(|| {
        let logged = warnings();
        for_both(&[Some(false)], |program| {
            let (unblock, on_promote) = blocking();
            let instance = Program { grace_period: MS, heartbeat: 10 * MS, on_promote, ..program }.start();
            instance.promoted().step_down();
            let next = instance.leads();
            wait_until(|| logged.with("on_demote cannot stop it; run the job with lead()").len() == 2);
            assert!(instance.handle.health().is_ok() && next.is_valid() && instance.errors.is_empty());
            drop(unblock);
        });
    });
}

#[test]
fn leader_work_waits_for_a_slow_notification_however_short_the_grace_period() {
    for_both(&[Some(false)], |program| {
        let (unblock, on_demote) = blocking();
        let (started, works) = unbounded();
        let lead = code(move |_, leadership| drop(started.send(leadership.clone())));
        let instance = Program { grace_period: MS, on_demote, lead, ..program }.start();
        works.recv_timeout(CAP).expect("the work starts").step_down();
        let next = instance.leads();
        thread::sleep(400 * MS);
        drop(unblock);
        assert_eq!(works.recv_timeout(CAP).expect("it starts again").token(), next.token());
    });
}

/// A program whose leader work reports each term in which it starts.
fn with_reported_work(program: Program) -> (Program, Receiver<Leadership>) {
    let (started, works) = unbounded();
    let lead = code(move |_, leadership| drop(started.send(leadership.clone())));
    (Program { grace_period: 2000 * MS, lead, ..program }, works)
}

#[test]
#[ignore = "slow"]
fn an_instance_whose_work_cannot_start_keeps_its_term_until_there_is_a_standby() {
    for_both(&[Some(false)], |program| {
        let (program, works) = with_reported_work(program);
        let (unblock, on_demote) = blocking();
        let instance = Program { on_demote, ..program.clone() }.start();
        works.recv_timeout(CAP).expect("the work starts").fail("a fault");
        instance.next_error(ErrorKind::Failed);
        let waiting = instance.leads();

        // Beside a standby, the term would end with this report.
        instance.next_error(ErrorKind::Overrun);
        thread::sleep(1500 * MS);
        assert!(waiting.is_valid());

        // A free shard may be reserved for the stuck instance for one ttl.
        let standby = Program { ttl: SAFE_TTL, ..program }.start_beside(&instance);
        let work = works.recv_timeout(CAP).expect("the standby takes over");
        assert_eq!(standby.leads().token(), work.token());
        drop(unblock);
    });
}

/// If it contended sooner, a slow `on_demote` of each term that it gives up would cost it the next one.
#[test]
#[ignore = "slow"]
fn an_instance_whose_work_cannot_start_yields_until_its_callbacks_have_caught_up() {
    for_both(&[Some(false)], |program| {
        let gate = Gate::new();
        let (started, works) = unbounded();
        let lead = code(move |_, leadership| drop(started.send(leadership.clone())));
        let program = Program { grace_period: 2000 * MS, on_demote: gated(&gate), lead, ..program };
        let instance = program.start();
        works.recv_timeout(CAP).expect("the work starts").step_down();

        gate.hold(|| {
            let report = instance.next_error(ErrorKind::Overrun);
            assert!(report.starts_with("on_demote"), "{report}");
            // A standby takes over, and leaves again.
            let standby =
                Program { ttl: SAFE_TTL, on_demote: None, ..program.clone() }.start_beside(&instance);
            works.recv_timeout(CAP).expect("the standby takes over");
            drop(standby);
            wait_until(|| program.lease().is_none());
            assert_eq!(instance.handle.health(), Ok(()));
        });
        // This call is for the term that was given up.
        gate.hold(|| {
            thread::sleep(program.wait + 300 * MS);
            assert!(program.lease().is_none() && works.is_empty());
        });

        works.recv_timeout(CAP).expect("the work starts again");
        instance.handle.drain().expect("drained");
        gate.hold(|| ());
    });
}
