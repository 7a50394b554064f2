//! A term lasts no longer than its leader work. Each fault has the healthy program that looks most like it beside it.

use std::time::Instant;

use super::heartbeat::{HEARTBEAT, hang};
use super::*;

/// Reads a feed to its end, which comes when the first value is dropped.
fn feed() -> (impl Sized, impl Fn() + Clone + Send + Sync) {
    let (peer, messages) = unbounded::<()>();
    (peer, move || messages.iter().for_each(drop))
}

#[track_caller]
fn expect_step_down(instance: &Instance, term: &Leadership) {
    assert_eq!(instance.next_call(), Call::Demote(term.token(), Reason::SteppedDown));
    assert_eq!((instance.handle.health(), instance.handle.last_error()), (Ok(()), None));
}

#[test]
fn a_standby_takes_over_when_the_leader_work_returns() {
    for_both(&WAITS, |program| {
        let (peer, read) = feed();
        let one = Program { lead: code(move |_, _| read()), ..program.clone() }.start();
        let term = one.promoted();
        let two = Program { lead: code(|_, term| hang(term)), ..program }.start_beside(&one);

        drop(peer);
        expect_step_down(&one, &term);
        assert!(two.leads().token() > term.token());
    });
}

#[test]
fn the_term_lasts_until_the_last_job_of_returned_work_has_ended() {
    side_by_side([true, false], |is_spawned| {
        for_both(&[None], |program| {
            let ((peer, read), (returned, returns)) = (feed(), unbounded());
            let lead = code(move |_, term| {
                let read = read.clone();
                if is_spawned {
                    term.spawn(move |_| {
                        read();
                        Ok(())
                    });
                } else if let Ok(guard) = term.hold_release() {
                    thread::spawn(move || (read(), guard));
                }
                returned.send(()).ok();
            });
            let instance = Program { lead, ..program }.start();
            let term = instance.promoted();
            returns.recv_timeout(CAP).expect("the work returns");
            thread::sleep(100 * MS);
            assert!(term.is_valid());

            drop(peer);
            expect_step_down(&instance, &term);
        });
    });
}

#[test]
fn work_that_returns_at_once_runs_again_ever_more_slowly() {
    for_both(&[None], |program| {
        let (began, runs) = unbounded();
        let _instance = Program { lead: code(move |_, _| _ = began.send(Instant::now())), ..program }.start();
        let starts = [(); 4].map(|()| runs.recv_timeout(CAP).expect("it runs again"));
        // The pauses last 100, 200 and 400 ms.
        assert!(starts[3] - starts[0] >= 700 * MS, "{starts:?}");
    });
}

#[test]
fn work_that_is_due_once_in_each_term_keeps_the_term_in_on_promote() {
    side_by_side([code(|_, _| {}), code(|_, term| term.spawn(|_| Ok(())))], |on_promote| {
        for_both(&[None], |program| {
            let instance = Program { on_promote: on_promote.clone(), ..program }.start();
            let term = instance.promoted();
            thread::sleep(100 * MS);
            assert!(term.is_valid());
        });
    });
}

#[test]
fn a_heartbeat_steps_down_when_a_spawned_job_has_returned() {
    for_both(&[None], |program| {
        let on_promote = code(|_, term| term.spawn(|_| Ok(())));
        let instance = Program { on_promote, heartbeat: HEARTBEAT, ..program }.start();
        let term = instance.promoted();
        expect_step_down(&instance, &term);
    });
}

#[test]
#[ignore = "slow"]
fn a_heartbeat_spares_a_term_that_spawns_nothing_or_gives_signs_of_life() {
    let warms_up = code(|_, term| {
        term.spawn(|_| Ok(()));
        heartbeat::sleep_elsewhere(term, 100 * MS);
    });
    side_by_side([code(|_, _| {}), warms_up], |on_promote| {
        for_both(&[None], |program| {
            let instance =
                Program { on_promote: on_promote.clone(), heartbeat: HEARTBEAT, ..program }.start();
            let term = instance.promoted();
            thread::sleep(HEARTBEAT + 500 * MS);
            assert!(term.is_valid());
        });
    });
}
