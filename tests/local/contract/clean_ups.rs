//! How long a release waits for a clean-up, and what follows if it takes longer.

use super::*;

#[test]
fn the_release_waits_for_on_demote_however_the_term_ends() {
    side_by_side(["stop", "drain", "step_down", "Leadership::step_down", "Leadership::fail"], |call| {
        for_both(&[None], |program| {
            let gate = Gate::new();
            let one = Program { wait: HOUR, on_demote: gated(&gate), ..program.clone() }.start();
            let (leadership, two) = (one.promoted(), program.start_beside(&one));
            let waits_for_release =
                matches!((call, program.is_sharded), ("stop" | "drain", _) | ("step_down", false));

            thread::scope(|scope| {
                let ending = scope.spawn(|| match call {
                    "stop" => one.handle.stop().expect("a clean stop"),
                    "drain" => one.handle.drain().expect("drained"),
                    "step_down" => one.handle.step_down(HOUR).expect("released"),
                    "Leadership::step_down" => leadership.step_down(),
                    _ => leadership.fail("as planned"),
                });
                // While `on_demote` runs, the term is over but the lease is still held.
                gate.hold(|| {
                    one.handle.health().expect("the driver has handled the demotion");
                    if let Handle::Elector(elector) = &*one.handle {
                        wait_until(|| elector.status().role == Role::Releasing);
                        // Requests are answered in order, so this comes after a premature release.
                        assert!(elector.current_leader().expect("it answers").remaining.is_some(), "{call}");
                        assert!(!elector.is_leader(), "{call}");
                    }
                    assert!(!leadership.is_valid() && !leadership.lease_remaining().is_zero(), "{call}");
                    assert_eq!(program.lease(), Some(leadership.token()), "{call}");
                    assert!(!(waits_for_release && ending.is_finished()), "{call} has returned too early");
                });
            });
            two.promoted();
            assert!(leadership.lease_remaining().is_zero(), "{call}");
        });
    });
}

#[test]
fn callbacks_that_only_notify_delay_nothing_and_are_never_reported() {
    for_both(&[Some(false)], |program| {
        let (unblock, on_demote) = blocking();
        let instance = Program { grace_period: MS, on_demote, ..program }.start();
        instance.promoted().step_down();
        let next = instance.leads();
        thread::sleep(400 * MS);
        assert!(instance.handle.health().is_ok() && next.is_valid());
        drop(unblock);
        instance.handle.stop().expect("a clean stop");
        assert!(instance.errors.is_empty());
    });
}

#[test]
fn leader_work_that_outlasts_its_lease_is_logged_once_with_the_remedy_for_the_cause() {
    in_own_process(|| {
        let logged = warnings();
        let remedies = ["set safety_margin to", "set grace_period to", "raise heartbeat"];
        side_by_side(remedies, |remedy| {
            for_both(&[Some(false)], |program| {
                let (store, switch) = program.store.with_switch();
                let gate = Gate::new();
                let program = Program { store, ttl: SAFE_TTL, wait: HOUR, lead: gated(&gate), ..program };
                let instance = match remedy {
                    "set grace_period to" => Program { grace_period: 100 * MS, ..program },
                    "raise heartbeat" => Program { heartbeat: 1000 * MS, ..program },
                    _ => program,
                }
                .start();
                let leadership = instance.leads();
                gate.hold(|| {
                    match remedy {
                        "set safety_margin to" => switch.cut(),
                        "set grace_period to" => leadership.step_down(),
                        _ => {}
                    }
                    // The work goes on until both callbacks have been called and the lease has run out.
                    wait_until(|| instance.calls.len() == 2 && leadership.lease_remaining().is_zero());
                    thread::sleep(SAFE_TTL / 10);
                });
                // A renewal could otherwise put the lease back before the work has returned, which needs no warning.
                wait_until(|| logged.with(remedy).len() >= 2);
                switch.mend();
                wait_until(|| instance.handle.health().is_ok());
                instance.handle.stop().ok();
            });
        });
        assert_eq!(remedies.map(|remedy| logged.with(remedy).len()), [2; 3], "once for each handle");
    });
}

#[test]
fn a_slow_clean_up_within_its_lease_is_not_logged() {
    in_own_process(|| {
        let logged = warnings();
        for_both(&[Some(true)], |program| {
            let (started, starts) = unbounded();
            let slow = code(move |_, leadership| {
                started.send(()).ok();
                leadership.lost().recv().ok();
                thread::sleep(SAFE_TTL / 5);
            });
            let instance = Program { ttl: SAFE_TTL, lead: slow.clone(), on_demote: slow, ..program }.start();
            starts.recv_timeout(CAP).expect("the work starts");
            instance.handle.stop().expect("a clean stop");
        });
        assert_eq!(logged.with(""), [""; 0]);
    });
}

#[test]
fn an_on_demote_that_outlasts_its_lease_in_an_outage_is_logged_with_the_remedy() {
    in_own_process(|| {
        let logged = warnings();
        for_both(&[None], |program| {
            let ((store, switch), gate) = (program.store.with_switch(), Gate::new());
            let one =
                Program { store, ttl: SAFE_TTL, wait: HOUR, on_demote: gated(&gate), ..program }.start();
            let leadership = one.promoted();
            switch.cut();
            leadership.step_down();
            gate.hold(|| wait_until(|| leadership.lease_remaining().is_zero()));
            wait_until(|| logged.with("set safety_margin to").len() == 2);
            // Not sooner, or a renewal could save the lease before the callback has returned.
            switch.mend();
        });
    });
}

#[test]
fn an_instance_with_a_stuck_callback_is_unhealthy_and_yields_until_that_returns() {
    side_by_side(["on_promote", "on_demote"], |name| {
        for_both(&[None], |program| {
            let (unblock, stuck) = blocking();
            let (on_promote, on_demote) = if name == "on_promote" { (stuck, None) } else { (None, stuck) };
            let program = Program { ttl: SAFE_TTL, grace_period: 1000 * MS, ..program };
            let one = Program { on_promote, on_demote, ..program.clone() }.start();
            let first = one.promoted();
            first.step_down();
            assert!(one.next_error(ErrorKind::Overrun).contains(name));
            assert_eq!(one.handle.health(), Err(ErrorKind::Overrun));
            let two = program.start_beside(&one);
            two.promoted();
            two.handle.stop().expect("a clean stop");
            thread::sleep(program.wait + 100 * MS);
            assert_eq!(program.lease(), None);

            drop(unblock);
            assert_eq!(one.next_call(), Call::Demote(first.token(), Reason::SteppedDown));
            one.promoted();
            assert_eq!(one.handle.health(), Ok(()));
            one.handle.stop().expect("a clean stop");
        });
    });
}
