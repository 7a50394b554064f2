//! Calls come in pairs and in order, also with a backlog or after a panic.

use super::*;

/// The pause after a step-down, for tests that count terms. The balancer withdraws from a shard that pauses. If it did so only
/// after the pause, it would end the next term early.
const LONG_PAUSE: Duration = Duration::from_millis(800);

#[test]
fn quick_callbacks_see_even_the_shortest_term() {
    for_both(&WAITS, |program| {
        let instance = Program { wait: LONG_PAUSE, ..program }.start();
        let mut expected = Vec::new();
        for reason in [Reason::SteppedDown; 5].into_iter().chain([Reason::Stopped]) {
            let leadership = instance.leads();
            match reason {
                Reason::Stopped => instance.handle.stop().expect("a clean stop"),
                _ => leadership.step_down(),
            }
            expected.extend([Call::Promote(leadership.token()), Call::Demote(leadership.token(), reason)]);
        }
        assert_eq!(Vec::from_iter(instance.calls.try_iter()), expected);
        assert!(instance.errors.is_empty(), "{:?}", instance.errors.try_recv());
    });
}

#[test]
fn a_term_that_was_released_during_a_backlog_reaches_callbacks_that_only_notify() {
    for_both(&[Some(false)], |program| {
        let (unblock, on_demote) = blocking();
        let instance = Program { ttl: SAFE_TTL, wait: LONG_PAUSE, on_demote, ..program }.start();
        let first = instance.promoted();
        first.step_down();
        let missed = instance.leads();
        missed.step_down();
        let last = instance.leads();
        drop(unblock);
        assert_eq!(instance.next_call(), Call::Demote(first.token(), Reason::SteppedDown));
        assert_eq!(instance.next_call(), Call::Promote(missed.token()));
        assert_eq!(instance.next_call(), Call::Demote(missed.token(), Reason::SteppedDown));
        assert_eq!(instance.next_call(), Call::Promote(last.token()));
    });
}

#[test]
fn a_panic_in_on_promote_fails_the_term_and_on_demote_follows() {
    for_both(&WAITS, |program| {
        let program = Program { wait: HOUR, on_promote: code(|_, _| panic!("as planned")), ..program };
        let instance = program.start();
        let Call::Promote(token) = instance.next_call() else { panic!("a promotion comes first") };
        assert_eq!(instance.next_call(), Call::Demote(token, Reason::WorkFailed));
        assert!(instance.next_error(ErrorKind::Panicked).contains("on_promote"));
        wait_until(|| program.lease().is_none());
    });
}

#[test]
fn a_panic_in_a_notification_is_reported_even_during_a_stop() {
    for_both(&[Some(false)], |program| {
        let instance = Program { on_demote: code(|_, _| panic!("as planned")), ..program.clone() }.start();
        instance.promoted();
        instance.handle.stop().expect("a clean stop");
        assert_eq!((instance.handle.last_error(), program.lease()), (Some(ErrorKind::Panicked), None));
        assert!(instance.next_error(ErrorKind::Panicked).contains("on_demote"));
    });
}

#[test]
fn a_term_is_invalid_as_soon_as_it_is_given_up() {
    for_both(&WAITS, |program| {
        let instance = program.start();
        for reason in [Reason::SteppedDown, Reason::WorkFailed].repeat(3) {
            let leadership = instance.promoted();
            match reason {
                Reason::SteppedDown => leadership.step_down(),
                _ => leadership.fail("as planned"),
            }
            assert!(leadership.check().is_err() && leadership.hold_release().is_err());
            assert!(instance.handle.leadership().is_none_or(|next| next.token() > leadership.token()));
            assert_eq!(instance.next_call(), Call::Demote(leadership.token(), reason));
        }
    });
}
