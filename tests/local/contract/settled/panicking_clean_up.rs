//! A clean-up that we wait for panics. Its job may run on for ever, or may have ended. The instance contends again in both cases,
//! and `health()` recovers only if the job is known to have ended.

use std::sync::Mutex;

use taskrunner::election::ReleaseGuard;

use super::*;

/// The clean-ups that a release waits for.
#[derive(Clone, Copy, Debug)]
enum CleanUp {
    AwaitedOnDemote,
    StopOfService,
}

type Step = Arc<dyn Fn(&Leadership) + Send + Sync>;

/// Runs a job in two terms, and returns the health of the second. The clean-up of the first calls `stop`, which must panic.
fn health_after_a_panic(
    program: Program,
    clean_up: CleanUp,
    start: Step,
    stop: Step,
) -> Result<(), ErrorKind> {
    let (started, starts) = unbounded();
    let first = OnceLock::new();
    let start = move |leadership: &Leadership| {
        start(leadership);
        started.send(leadership.clone()).ok();
    };
    let stop = move |leadership: &Leadership| {
        if first.set(()).is_ok() {
            stop(leadership);
        }
    };
    let program = Program { ttl: SAFE_TTL, grace_period: 1000 * MS, ..program };
    let instance = match clean_up {
        CleanUp::AwaitedOnDemote => Program {
            waits: Some(true),
            on_promote: code(move |_, it| start(it)),
            on_demote: code(move |_, it| stop(it)),
            ..program
        },
        CleanUp::StopOfService => {
            let service = Service { start: succeeding(start), stop: succeeding(stop) };
            Program { service: Some(service), ..program }
        }
    }
    .start();

    starts.recv_timeout(CAP).expect("the job starts").step_down();
    starts.recv_timeout(CAP).expect("the instance contends again");
    assert!(instance.next_error(ErrorKind::Panicked).contains("panicked"));
    instance.handle.health()
}

fn succeeding(step: impl Fn(&Leadership) + Send + Sync + 'static) -> Arc<ServiceStep> {
    Arc::new(move |leadership| {
        step(leadership);
        Ok(())
    })
}

fn for_each_clean_up(test: impl Fn(Program, CleanUp) + Sync) {
    side_by_side([CleanUp::AwaitedOnDemote, CleanUp::StopOfService], |clean_up| {
        for_both(&[None], |program| test(program, clean_up));
    });
}

fn panics() -> Step {
    Arc::new(|_| panic!("as planned"))
}

#[test]
fn a_job_that_may_still_run_fails_the_health_check_in_later_terms() {
    for_each_clean_up(|program, clean_up| {
        let health = health_after_a_panic(program, clean_up, Arc::new(|_| {}), panics());
        assert_eq!(health, Err(ErrorKind::Overrun), "{clean_up:?}");
    });
}

#[test]
fn a_job_that_held_a_guard_has_ended_so_the_instance_is_healthy_again() {
    for_each_clean_up(|program, clean_up| {
        let start = Arc::new(|leadership: &Leadership| {
            let (guard, leadership) = (leadership.hold_release(), leadership.clone());
            thread::spawn(move || (leadership.sleep(HOUR), drop(guard)));
        });
        assert_eq!(health_after_a_panic(program, clean_up, start, panics()), Ok(()), "{clean_up:?}");
    });
}

#[test]
fn a_spawned_job_has_ended_so_the_instance_is_healthy_again() {
    for_each_clean_up(|program, clean_up| {
        let start = Arc::new(|leadership: &Leadership| leadership.spawn(|it| Ok(it.sleep(HOUR)?)));
        assert_eq!(health_after_a_panic(program, clean_up, start, panics()), Ok(()), "{clean_up:?}");
    });
}

#[test]
fn a_guard_that_the_clean_up_held_says_nothing_about_the_job() {
    for_each_clean_up(|program, clean_up| {
        let kept = Arc::<Mutex<Option<ReleaseGuard>>>::default();
        let of_start = Arc::downgrade(&kept);
        let start = Arc::new(move |leadership: &Leadership| {
            let kept = of_start.upgrade().expect("the test keeps it");
            *kept.lock().expect("no panic") = leadership.hold_release().ok();
        });
        let of_stop = Arc::clone(&kept);
        let stop = Arc::new(move |_: &Leadership| {
            let _guard = of_stop.lock().expect("no panic").take();
            panic!("as planned");
        });
        let health = health_after_a_panic(program, clean_up, start, stop);
        assert_eq!(health, Err(ErrorKind::Overrun), "{clean_up:?}");
    });
}

#[test]
fn an_awaited_on_demote_that_panics_is_no_finished_clean_up() {
    for_both(&[Some(true)], |program| {
        let on_demote = code(|_, _| panic!("as planned"));
        let instance = Program { grace_period: 1000 * MS, wait: HOUR, on_demote, ..program.clone() }.start();
        let leadership = instance.promoted();
        leadership.step_down();
        wait_until(|| instance.handle.last_error().is_some());
        assert_eq!(instance.handle.health(), Err(ErrorKind::Overrun));
        assert_eq!(program.lease(), Some(leadership.token()));
        assert_eq!(instance.handle.stop().expect_err("the service may run").kind(), ErrorKind::Overrun);
    });
}
