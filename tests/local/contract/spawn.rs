//! A spawned job has the protection of leader work, from whichever code it is started.

use super::*;

type Job = Arc<dyn Fn(Leadership) -> WorkResult + Send + Sync>;

const PLACES: [&str; 4] = ["on_promote", "lead", "service", "polling"];

/// Starts an instance that spawns the job in its first term, and does not contend again.
fn spawning(
    program: Program,
    place: &str,
    job: impl Fn(Leadership) -> WorkResult + Send + Sync + 'static,
) -> Instance {
    let job: Job = Arc::new(job);
    let spawn = move |leadership: &Leadership| {
        let job = Arc::clone(&job);
        leadership.spawn(move |leadership| job(leadership));
    };
    let program = Program { wait: HOUR, ..program };
    match place {
        "on_promote" => Program { on_promote: code(move |_, it| spawn(it)), ..program }.start(),
        "lead" => Program { lead: code(move |_, it| spawn(it)), ..program }.start(),
        "service" => {
            let start = Arc::new(move |it: &Leadership| {
                spawn(it);
                Ok(())
            });
            Program { service: Some(Service { start, stop: Arc::new(|_| Ok(())) }), ..program }.start()
        }
        _ => {
            let instance = program.start();
            spawn(&instance.leads());
            instance
        }
    }
}

#[test]
fn the_release_waits_for_a_spawned_job() {
    side_by_side(PLACES, |place| {
        for_both(&[None, Some(false)], |program| {
            let gate = Gate::new();
            let passing = gate.clone();
            let one = spawning(program.clone(), place, move |_| passing.pass());
            let (leadership, two) = (one.leads(), program.start_beside(&one));
            thread::scope(|scope| {
                gate.hold(|| {
                    scope.spawn(|| one.handle.stop().expect("a clean stop"));
                    one.next_call();
                    assert!(matches!(one.next_call(), Call::Demote(_, Reason::Stopped)), "{place}");
                    one.handle.health().expect("the driver has handled the demotion");
                    assert!(!leadership.lease_remaining().is_zero(), "{place}");
                    assert_eq!(program.lease(), Some(leadership.token()), "{place}");
                });
            });
            two.promoted();
            assert!(one.errors.is_empty(), "{place}");
        });
    });
}

#[test]
fn an_error_or_a_panic_hands_over() {
    type Fault = fn(Leadership) -> WorkResult;
    let faults: [(Fault, _); 2] =
        [(|_| Err("as planned".into()), ErrorKind::Failed), (|_| panic!("as planned"), ErrorKind::Panicked)];
    side_by_side(
        PLACES.into_iter().flat_map(|place| faults.map(|it| (place, it))),
        |(place, (fault, kind))| {
            for_both(&[None], |program| {
                let one = spawning(program.clone(), place, fault);
                assert!(one.next_error(kind).contains("as planned"), "{place}");
                one.next_call();
                assert!(matches!(one.next_call(), Call::Demote(_, Reason::WorkFailed)), "{place}");
                program.start_beside(&one).promoted();
                one.handle.stop().expect("a clean stop");
                assert!(one.errors.is_empty(), "{place}");
            });
        },
    );
}

#[test]
fn an_error_during_the_clean_up_is_reported_and_the_end_of_the_term_is_not() {
    for_both(&[None], |program| {
        let instance = program.start();
        let leadership = instance.promoted();
        leadership.spawn(|it| Ok(it.sleep(HOUR)?));
        leadership.spawn(|it| it.sleep(HOUR).or(Err("the flush has failed".into())));
        instance.handle.stop().expect("a clean stop");
        assert!(instance.next_error(ErrorKind::Failed).contains("the flush has failed"));
        assert!(instance.errors.is_empty());
        assert_eq!(program.lease(), None);
    });
}

#[test]
fn a_job_that_is_done_keeps_the_term_and_one_that_fails_ends_the_others() {
    for_both(&[None], |program| {
        let instance = Program { wait: HOUR, ..program }.start();
        let leadership = instance.promoted();
        let (ended, endings) = unbounded();
        let done = ended.clone();
        leadership.spawn(move |_| Ok(done.send("done")?));
        leadership.spawn(move |it| Ok(it.sleep(HOUR).or_else(|_| ended.send("stopped"))?));
        assert_eq!(endings.recv_timeout(CAP), Ok("done"));
        assert!(instance.handle.health().is_ok() && leadership.is_valid());

        leadership.spawn(|_| Err("as planned".into()));
        assert_eq!(endings.recv_timeout(CAP), Ok("stopped"));
        assert!(instance.next_error(ErrorKind::Failed).contains("as planned"));
        assert_eq!(instance.next_call(), Call::Demote(leadership.token(), Reason::WorkFailed));
    });
}

#[test]
fn a_heartbeat_notices_a_spawned_job_that_hangs() {
    side_by_side(PLACES, |place| {
        for_both(&[None], |program| {
            let instance = spawning(Program { heartbeat: 200 * MS, ..program }, place, move |leadership| {
                // Leader work is watched from its start, and so is what it spawns.
                if !matches!(place, "lead" | "service") {
                    leadership.alive();
                }
                heartbeat::hang(&leadership);
                Ok(())
            });
            instance.next_call();
            assert!(matches!(instance.next_call(), Call::Demote(_, Reason::Silent)), "{place}");
        });
    });
}

#[test]
fn nothing_is_spawned_once_the_term_has_ended() {
    for_both(&[None], |program| {
        let instance = program.start();
        let first = instance.leads();
        first.step_down();
        instance.leads();
        let (ran, runs) = unbounded();
        first.spawn(move |_| Ok(ran.send(())?));
        assert!(runs.try_recv().is_err_and(|error| error.is_disconnected()), "the job is dropped at once");
    });
}

#[test]
fn a_stop_counts_the_jobs_that_outlive_the_grace_period() {
    for_both(&[None], |program| {
        let instance = Program { ttl: SAFE_TTL, grace_period: 50 * MS, ..program }.start();
        let leadership = instance.promoted();
        let (unblock, blocked) = unbounded::<()>();
        for blocked in [blocked.clone(), blocked] {
            leadership.spawn(move |_| Ok(blocked.recv_timeout(2 * CAP)?));
        }
        let error = instance.handle.stop().expect_err("the jobs still run");
        assert!(
            error.kind() == ErrorKind::Overrun && error.to_string().contains("2 of its threads"),
            "{error}"
        );
        drop(unblock);
    });
}

#[test]
fn a_spawned_job_can_stop_its_instance() {
    for_both(&[None], |program| {
        let instance = program.start();
        let (handle, (sender, outcome)) = (Arc::clone(&instance.handle), unbounded());
        instance.promoted().spawn(move |it| Ok(sender.send((handle.stop().is_ok(), it.is_valid()))?));
        assert_eq!(outcome.recv_timeout(CAP), Ok((true, false)));
        instance.handle.stop().expect("a clean stop");
        assert_eq!(program.lease(), None);
    });
}
