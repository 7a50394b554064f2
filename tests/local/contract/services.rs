//! A service is started in each term, and stopped exactly once before the release.

use super::*;

type StepFunction = fn(&Leadership) -> WorkResult;

#[derive(Debug, PartialEq)]
enum Step {
    Start(u64),
    Stop(u64),
}

/// A service that records the beginning of each step.
fn recorded(
    start: impl Fn(&Leadership) -> WorkResult + Send + Sync + 'static,
    stop: impl Fn(&Leadership) -> WorkResult + Send + Sync + 'static,
) -> (Option<Service>, Receiver<Step>) {
    let (started, steps) = unbounded();
    let stopped = started.clone();
    let service = Service {
        start: Arc::new(move |leadership| {
            started.send(Step::Start(leadership.token())).ok();
            start(leadership)
        }),
        stop: Arc::new(move |leadership| {
            stopped.send(Step::Stop(leadership.token())).ok();
            stop(leadership)
        }),
    };
    (Some(service), steps)
}

fn succeeds(_: &Leadership) -> WorkResult {
    Ok(())
}

fn passes(gate: &Gate) -> impl Fn(&Leadership) -> WorkResult + Send + Sync + use<> {
    let gate = gate.clone();
    move |_| gate.pass()
}

const ENDINGS: [fn(&Handle, &Leadership); 4] = [
    |handle, _| handle.stop().expect("a clean stop"),
    |handle, _| handle.drain().expect("drained"),
    |_, leadership| leadership.step_down(),
    |_, leadership| leadership.fail("as planned"),
];

#[test]
fn the_release_waits_for_the_stop_however_the_term_ends() {
    side_by_side(ENDINGS, |ending| {
        for_both(&[Some(false)], |program| {
            let gate = Gate::new();
            let (service, steps) = recorded(succeeds, passes(&gate));
            let one = Program { wait: HOUR, service, ..program.clone() }.start();
            let leadership = one.promoted();
            assert_eq!(steps.recv_timeout(CAP), Ok(Step::Start(leadership.token())));
            let two = program.start_beside(&one);

            thread::scope(|scope| {
                scope.spawn(|| ending(&one.handle, &leadership));
                gate.hold(|| {
                    one.handle.health().expect("the driver has handled the demotion");
                    assert!(!leadership.is_valid() && !leadership.lease_remaining().is_zero());
                    assert_eq!(program.lease(), Some(leadership.token()));
                });
            });
            two.promoted();
            one.handle.stop().expect("a clean stop");
            assert_eq!(Vec::from_iter(steps.try_iter()), [Step::Stop(leadership.token())]);
        });
    });
}

#[test]
fn a_service_whose_term_ends_during_its_start_is_stopped_before_the_release() {
    side_by_side(ENDINGS, |ending| {
        for_both(&[Some(false)], |program| {
            let gate = Gate::new();
            let (service, steps) = recorded(passes(&gate), passes(&gate));
            let instance = Program { wait: HOUR, service, ..program.clone() }.start();
            let leadership = instance.promoted();
            let token = leadership.token();

            thread::scope(|scope| {
                gate.hold(|| {
                    scope.spawn(|| ending(&instance.handle, &leadership));
                    assert!(matches!(instance.next_call(), Call::Demote(..)));
                });
                gate.hold(|| assert_eq!(program.lease(), Some(token)));
            });
            wait_until(|| program.lease().is_none());
            assert_eq!(Vec::from_iter(steps.try_iter()), [Step::Start(token), Step::Stop(token)]);
        });
    });
}

#[test]
fn a_service_is_stopped_when_its_lease_cannot_be_renewed_and_started_again_afterwards() {
    for_both(&[None], |program| {
        let (store, switch) = program.store.with_switch();
        let (service, steps) = recorded(succeeds, succeeds);
        let _instance = Program { store, ttl: SAFE_TTL, service, ..program }.start();
        let Ok(Step::Start(first)) = steps.recv_timeout(CAP) else { panic!("it starts") };
        switch.cut();
        assert_eq!(steps.recv_timeout(CAP), Ok(Step::Stop(first)));
        switch.mend();
        assert!(matches!(steps.recv_timeout(CAP), Ok(Step::Start(second)) if second > first));
    });
}

#[test]
fn a_start_that_fails_or_panics_hands_over_without_a_stop() {
    let starts: [(StepFunction, _); 2] =
        [(|_| Err("as planned".into()), ErrorKind::Failed), (|_| panic!("as planned"), ErrorKind::Panicked)];
    side_by_side(starts, |(start, kind)| {
        for_both(&[None], |program| {
            let (service, steps) = recorded(start, succeeds);
            let one = Program { wait: HOUR, service, ..program.clone() }.start();
            assert!(one.next_error(kind).contains("as planned"));
            program.start_beside(&one).promoted();
            one.handle.stop().expect("a clean stop");
            assert!(matches!(Vec::from_iter(steps.try_iter())[..], [Step::Start(_)]));
        });
    });
}

#[test]
fn a_stop_that_fails_or_panics_is_reported_and_the_lease_is_released() {
    let stops: [(StepFunction, _); 2] =
        [(|_| Err("as planned".into()), ErrorKind::Failed), (|_| panic!("as planned"), ErrorKind::Panicked)];
    side_by_side(stops, |(stop, kind)| {
        for_both(&[None], |program| {
            let (service, steps) = recorded(succeeds, stop);
            let instance = Program { service, ..program.clone() }.start();
            steps.recv_timeout(CAP).expect("it starts");
            instance.handle.stop().expect("a clean stop");
            assert!(instance.next_error(kind).contains("as planned"));
            assert_eq!(program.lease(), None);
        });
    });
}

#[test]
fn a_heartbeat_notices_a_hung_start_and_a_silent_service_in_every_term() {
    let hangs: StepFunction = |leadership| Ok(leadership.lost().recv()?);
    side_by_side([hangs, succeeds], |start| {
        for_both(&[None], |program| {
            let (service, _) = recorded(start, succeeds);
            let instance = Program { heartbeat: 100 * MS, service, ..program }.start();
            for _ in 0..2 {
                let Call::Promote(token) = instance.next_call() else { panic!("a promotion comes first") };
                assert_eq!(instance.next_call(), Call::Demote(token, Reason::Silent));
            }
        });
    });
}

#[test]
fn a_heartbeat_logs_nothing_about_a_service_whose_only_thread_sleeps() {
    const HEARTBEAT: Duration = Duration::from_secs(2);
    in_own_process(|| {
        let logged = warnings();
        for_both(&[None], |program| {
            let start = |leadership: &Leadership| {
                let leadership = leadership.clone();
                thread::spawn(move || leadership.sleep(HOUR));
                Ok(())
            };
            let instance =
                Program { heartbeat: HEARTBEAT, service: recorded(start, succeeds).0, ..program }.start();
            instance.promoted();
            thread::sleep(2 * HEARTBEAT + 200 * MS);
            instance.handle.stop().expect("a clean stop");
        });
        assert_eq!(logged.with(""), [""; 0]);
    });
}

#[test]
#[ignore = "slow"]
fn a_heartbeat_spares_a_service_that_starts_slowly_and_then_calls_alive() {
    const HEARTBEAT: Duration = Duration::from_secs(4);
    for_both(&[None], |program| {
        let start = |_: &Leadership| {
            thread::sleep(HEARTBEAT / 2);
            Ok(())
        };
        let (service, steps) = recorded(start, succeeds);
        let instance = Program { heartbeat: HEARTBEAT, service, ..program }.start();
        let leadership = instance.promoted();
        steps.recv_timeout(CAP).expect("it starts");
        // Only the end of the start can cover the first silence.
        for silence in [HEARTBEAT + 100 * MS, HEARTBEAT / 2] {
            thread::sleep(silence);
            leadership.alive();
        }
        assert!(instance.handle.health().is_ok() && leadership.is_valid());
    });
}
