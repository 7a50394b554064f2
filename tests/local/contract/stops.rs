//! Stops from a callback, from a job and from `Drop`.

use super::*;

#[test]
fn a_callback_or_the_leader_work_can_stop_its_instance() {
    side_by_side(["on_promote", "on_demote", "lead"], |caller| {
        for_both(&WAITS, |program| {
            let (sender, outcome) = unbounded();
            let stop = code(move |own, leadership| {
                let stopped = own.upgrade().expect("the test keeps it").stop();
                sender.send((stopped, leadership.is_valid(), leadership.lease_remaining())).ok();
            });
            let program = Program { ttl: SAFE_TTL, wait: HOUR, ..program };
            let program = match caller {
                "on_promote" => Program { on_promote: stop, ..program },
                "on_demote" => {
                    Program { on_promote: code(|_, it| it.step_down()), on_demote: stop, ..program }
                }
                _ => Program { lead: stop, ..program },
            };
            let instance = program.start();
            let (stopped, is_valid, lease_remaining) = outcome.recv_timeout(CAP).expect("stop() returns");
            assert!(stopped.is_ok() && !is_valid, "{caller}: {stopped:?}");
            // A callback that is not awaited may exit the process next.
            assert_eq!(
                lease_remaining.is_zero(),
                caller != "lead" && program.waits == Some(false),
                "{caller}"
            );
            if let Handle::Elector(elector) = &*instance.handle {
                let error = elector.wait_for_leadership(CAP).expect_err("it is stopped");
                assert_eq!(error.kind(), ErrorKind::Stopped, "{caller}");
            }
            instance.handle.stop().expect("a clean stop");
            assert_eq!((instance.calls.len(), program.lease()), (2, None), "{caller}");
        });
    });
}

#[test]
fn a_callback_can_step_down_and_is_called_again_in_the_next_term() {
    for_both(&WAITS, |program| {
        let (sender, outcome) = unbounded();
        let first_token = OnceLock::new();
        let on_promote = code(move |own, leadership| {
            if first_token.set(leadership.token()).is_ok() {
                sender.send(own.upgrade().expect("the test keeps it").step_down(Duration::ZERO)).ok();
            }
        });
        let instance = Program { ttl: SAFE_TTL, on_promote, ..program }.start();

        outcome.recv_timeout(CAP).expect("step_down() returns").expect("it steps down");
        let Call::Promote(token) = instance.next_call() else { panic!("a promotion comes first") };
        assert_eq!(instance.next_call(), Call::Demote(token, Reason::SteppedDown));
        instance.promoted();
        instance.handle.stop().expect("a clean stop");
    });
}

#[test]
fn a_thread_that_a_notification_waits_for_can_drain_its_instance() {
    for_both(&[Some(false)], |program| {
        let (job, on_demote) = blocking();
        let program = Program { ttl: SAFE_TTL, on_demote, ..program };
        let instance = program.start();
        instance.promoted();
        instance.handle.drain().expect("it is released");
        assert_eq!(program.lease(), None);
        drop(job);
    });
}

#[test]
fn a_drop_calls_on_demote_and_releases_the_lease_and_after_a_panic_the_term_has_failed() {
    side_by_side([Reason::Stopped, Reason::WorkFailed], |reason| {
        for_both(&WAITS, |program| {
            let instance = program.start();
            let token = instance.promoted().token();
            let dropping = thread::spawn(move || {
                let _handle = instance.handle;
                assert!(reason == Reason::Stopped, "as planned");
            });
            dropping.join().ok();
            assert_eq!((instance.calls.try_recv(), program.lease()), (Ok(Call::Demote(token, reason)), None));
        });
    });
}

#[test]
fn a_callback_can_drop_the_last_handle() {
    for_both(&WAITS, |program| {
        let gate = Gate::new();
        let passing = gate.clone();
        let on_promote = code(move |own, _| _ = (own.upgrade(), passing.pass()));
        let program = Program { ttl: SAFE_TTL, on_promote, ..program };
        let instance = program.start();
        let token = instance.promoted().token();
        // The callback holds a handle while it waits at the gate, so its handle becomes the last one.
        gate.hold(|| drop(instance.handle));
        assert_eq!(instance.calls.recv_timeout(CAP), Ok(Call::Demote(token, Reason::Stopped)));
        assert!(instance.errors.iter().count() <= 1, "the threads end");
        assert_eq!(program.lease(), None);
    });
}

#[test]
fn a_stop_waits_for_a_clean_up_that_outlasts_its_call_limits() {
    for_both(&[None], |program| {
        // A call limit is half the ttl, so the two that a stop allows itself end after 2 s.
        let on_demote = code(|_, _| thread::sleep(2500 * MS));
        let instance = Program { ttl: 2000 * MS, wait: HOUR, on_demote, ..program }.start();
        instance.next_call();
        instance.handle.stop().expect("the grace period covers it");
    });
}

#[test]
fn without_the_store_a_stop_or_a_drain_does_not_wait_out_a_grace_period_that_the_work_has_not_used() {
    side_by_side([Handle::stop, Handle::drain], |ending| {
        for_both(&[None], |program| {
            let (store, switch) = program.store.with_switch();
            let lead = code(|_, leadership| drop(leadership.sleep(HOUR)));
            let instance = Program { store, grace_period: HOUR, lead, ..program }.start();
            instance.promoted();
            switch.cut();
            let (done, outcome) = unbounded();
            thread::spawn(move || done.send(ending(&instance.handle)));
            outcome.recv_timeout(CAP).expect("it returns").expect_err("the lease is not released");
        });
    });
}
