//! No passing fault leaves an instance out for good.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

const GRACE_PERIOD: Duration = Duration::from_millis(300);

/// Code that has this fault in its first call only.
fn once(fault: fn(&Leadership)) -> Option<Code> {
    let has_passed = AtomicBool::new(false);
    code(move |_, leadership| {
        if !has_passed.swap(true, Ordering::Relaxed) {
            fault(leadership);
        }
    })
}

fn panics(_: &Leadership) {
    panic!("as planned");
}

fn outlives_the_grace_period(leadership: &Leadership) {
    leadership.step_down();
    thread::sleep(3 * GRACE_PERIOD);
}

fn panics_under_a_guard(leadership: &Leadership) {
    let _guard = leadership.hold_release();
    panic!("as planned");
}

#[test]
fn an_instance_leads_and_is_healthy_again_after_a_fault_in_any_of_its_code() {
    let faults: [fn(&Leadership); 3] = [panics, outlives_the_grace_period, panics_under_a_guard];
    let cases =
        ["on_promote", "on_demote", "lead"].into_iter().flat_map(|place| faults.map(|it| (place, it)));
    side_by_side(cases, |(place, fault)| {
        for_both(&WAITS, |program| {
            let program = Program { ttl: SAFE_TTL, grace_period: GRACE_PERIOD, ..program };
            let is_awaited = program.waits != Some(false);
            let instance = match place {
                "on_promote" => Program { on_promote: once(fault), ..program },
                "on_demote" => {
                    Program { on_promote: once(Leadership::step_down), on_demote: once(fault), ..program }
                }
                _ => {
                    let is_first = AtomicBool::new(true);
                    let lead = code(move |_, term| match is_first.swap(false, Ordering::Relaxed) {
                        true => fault(term),
                        false => heartbeat::hang(term),
                    });
                    Program { lead, ..program }
                }
            }
            .start();

            assert!(matches!(instance.next_call(), Call::Promote(_)), "{place}");
            assert!(matches!(instance.next_call(), Call::Demote(..)), "{place}");
            assert!(matches!(instance.next_call(), Call::Promote(_)), "{place}");
            wait_until(|| instance.handle.leadership().is_some());
            // `settled` has the health after a panic in a clean-up.
            if place != "on_demote" || !is_awaited {
                wait_until(|| instance.handle.health().is_ok());
            }
        });
    });
}

#[test]
fn run_goes_on_with_the_next_term_after_a_panic_in_an_awaited_on_demote() {
    let elector = Elector::builder(MemoryStore::new(), "job")
        .ttl(HOUR)
        .wait(10 * MS)
        .grace_period(2000 * MS)
        .wait_for_callbacks(true)
        .on_demote(|demotion| assert_eq!(demotion.reason, Reason::Stopped, "as planned"))
        .start()
        .expect("valid options");
    let (started, terms) = unbounded();
    thread::scope(|scope| {
        let run = scope.spawn(|| elector.run(|leadership| Ok(started.send(leadership)?)));
        let second = terms.recv_timeout(CAP).and_then(|first| {
            first.step_down();
            terms.recv_timeout(CAP)
        });
        elector.stop().ok();
        assert!(second.is_ok(), "{:?}", run.join());
    });
}

#[test]
fn an_instance_whose_run_has_returned_an_overrun_keeps_no_lease_until_it_is_called_again() {
    let builder = Elector::builder(MemoryStore::new(), "job").ttl(HOUR).wait(10 * MS).grace_period(10 * MS);
    let elector = builder.start().expect("valid options");
    let mut guard = None;
    let outcome = elector.run(|leadership| {
        guard = Some(leadership.hold_release()?);
        leadership.step_down();
        Ok(())
    });
    assert_eq!(outcome.expect_err("the guard overruns").kind(), ErrorKind::Overrun);
    drop(guard);

    wait_until(|| elector.status().counters.demotions > 1);
    let (started, terms) = unbounded();
    thread::scope(|scope| {
        let run = scope.spawn(|| elector.run(|leadership| Ok(started.send(leadership)?)));
        let term = terms.recv_timeout(CAP);
        elector.stop().ok();
        assert!(term.is_ok(), "{:?}", run.join());
    });
}
