//! The heartbeat takes the lease from a job that hangs, and from no other.

use super::*;

/// Long enough that a healthy job keeps it on a busy machine.
const HEARTBEAT: Duration = Duration::from_secs(2);

fn hang(leadership: &Leadership) {
    leadership.lost().recv().ok();
}

fn sleep_elsewhere(leadership: &Leadership, step: Duration) -> thread::JoinHandle<()> {
    let leadership = leadership.clone();
    thread::spawn(move || while leadership.sleep(step).is_ok() {})
}

#[test]
fn the_sleep_of_another_thread_does_not_excuse_a_hang() {
    let jobs: [fn(&Leadership); 5] = [
        |it| _ = (sleep_elsewhere(it, HOUR), it.alive(), hang(it)),
        |it| _ = (sleep_elsewhere(it, 10 * MS), it.alive(), hang(it)),
        |it| _ = (sleep_elsewhere(it, HOUR), it.sleep(MS), hang(it)),
        // The first sign of life may come before the other thread has begun to sleep.
        |it| {
            sleep_elsewhere(it, HOUR);
            thread::scope(|scope| {
                _ = scope.spawn(|| (it.alive(), it.sleep(HEARTBEAT), it.alive(), hang(it)));
            });
        },
        |it| {
            let worker = || (it.alive(), it.sleep(HEARTBEAT), it.alive(), hang(it));
            thread::scope(|scope| _ = (scope.spawn(worker), it.sleep(HOUR)));
        },
    ];
    side_by_side(jobs, |job| {
        for_both(&[None], |program| {
            let lead = code(move |_, leadership| job(leadership));
            let instance = Program { heartbeat: 200 * MS, wait: HOUR, lead, ..program }.start();
            instance.next_call();
            assert!(matches!(instance.next_call(), Call::Demote(_, Reason::Silent)));
        });
    });
}

#[test]
fn a_job_may_move_to_another_thread_and_sleep_there() {
    fn alive_on_a_short_thread(leadership: &Leadership) {
        thread::scope(|scope| scope.spawn(|| leadership.alive()).join().expect("no panic"));
    }
    fn use_a_pool_and_sleep(leadership: &Leadership) {
        thread::scope(|scope| {
            scope.spawn(|| (thread::sleep(20 * MS), leadership.alive(), hang(leadership)));
            leadership.sleep(HOUR).ok();
        });
    }
    fn wait_for_a_pool_and_sleep(leadership: Leadership) {
        let (done, step) = unbounded();
        thread::scope(|scope| {
            scope.spawn(|| (leadership.alive(), leadership.sleep(MS), done.send(()), hang(&leadership)));
            _ = (step.recv(), leadership.sleep(HOUR));
        });
    }
    let jobs = [
        (None, code(|_, it| wait_for_a_pool_and_sleep(it.clone()))),
        (
            code(|_, it| {
                let it = it.clone();
                thread::spawn(|| wait_for_a_pool_and_sleep(it));
            }),
            None,
        ),
        (code(|_, it| _ = (it.alive(), sleep_elsewhere(it, HOUR))), None),
        (code(|_, it| _ = (sleep_elsewhere(it, HOUR), alive_on_a_short_thread(it))), None),
        (None, code(|_, it| _ = sleep_elsewhere(it, HOUR).join())),
        (None, code(|_, it| use_a_pool_and_sleep(it))),
    ];
    side_by_side(jobs.into_iter().enumerate(), |(case, (on_promote, lead))| {
        for_both(&[None], |program| {
            let (on_promote, lead) = (on_promote.clone(), lead.clone());
            let instance = Program { heartbeat: HEARTBEAT, on_promote, lead, ..program }.start();
            let leadership = instance.promoted();
            thread::sleep(HEARTBEAT + 200 * MS);
            assert!(instance.handle.health().is_ok() && leadership.is_valid(), "case {case}");
        });
    });
}

#[test]
fn a_job_is_watched_only_once_it_has_been_started() {
    for_both(&[None], |program| {
        let (gate, (unblock, on_demote)) = (Gate::new(), blocking());
        let program = Program { ttl: SAFE_TTL, heartbeat: HEARTBEAT, ..program };
        let instance = Program { on_promote: gated(&gate), on_demote, ..program }.start();
        let first = instance.leads();
        gate.hold(|| first.alive());
        first.step_down();
        let second = instance.leads();
        let outlasts_the_heartbeat = || {
            thread::sleep(HEARTBEAT + 200 * MS);
            assert!(instance.handle.health().is_ok() && second.is_valid());
        };
        outlasts_the_heartbeat();
        drop(unblock);
        gate.hold(outlasts_the_heartbeat);
        while instance.next_call() != Call::Demote(second.token(), Reason::Silent) {}
        gate.hold(|| instance.handle.drain().expect("drained"));
    });
}
