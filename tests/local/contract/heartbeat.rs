//! The heartbeat takes the lease from a job that hangs, and from no other.

use super::*;

/// Long enough that a healthy job keeps it on a busy machine.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(2);

pub(super) fn hang(leadership: &Leadership) {
    leadership.lost().recv().ok();
}

pub(super) fn sleep_elsewhere(leadership: &Leadership, step: Duration) -> thread::JoinHandle<()> {
    let leadership = leadership.clone();
    thread::spawn(move || while leadership.sleep(step).is_ok() {})
}

#[test]
fn a_hang_is_noticed_beside_a_thread_that_waits_for_the_end_of_the_term() {
    for_both(&[None], |program| {
        let lead = code(|_, leadership| {
            thread::scope(|scope| {
                scope.spawn(|| leadership.lost().recv_timeout(HOUR));
                leadership.alive();
                hang(leadership);
            });
        });
        let instance = Program { heartbeat: 200 * MS, wait: HOUR, lead, ..program }.start();
        instance.next_call();
        assert!(matches!(instance.next_call(), Call::Demote(_, Reason::Silent)));
    });
}

#[test]
fn a_job_that_never_returns_asks_for_a_restart_and_needs_none_if_it_wakes_up() {
    const ADVICE: &str = "restart this process";
    for_both(&[Some(false)], |program| {
        let (unblock, lead) = blocking();
        let program = Program { heartbeat: 50 * MS, grace_period: 50 * MS, ..program };
        let instance = Program { has_on_promote: false, wait: HOUR, lead, ..program }.start();

        instance.next_error(ErrorKind::Failed);
        let overrun = instance.next_error(ErrorKind::Overrun);
        assert!(overrun.contains(ADVICE), "{overrun}");
        wait_until(|| instance.handle.health_error().is_some_and(|error| error.contains(ADVICE)));

        drop(unblock);
        eventually(CAP, || instance.handle.health());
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
fn a_shards_job_is_not_watched_while_its_on_promote_waits_for_anothers() {
    let (unblock, blocked) = unbounded::<()>();
    let shards = Shards::builder(MemoryStore::new(), "job", ["a"])
        .ttl(HOUR)
        .heartbeat(HEARTBEAT)
        .on_promote(move |_, leadership| {
            while blocked.recv_timeout(10 * MS).is_err_and(|error| error.is_timeout()) {
                leadership.alive();
            }
        })
        .start()
        .expect("valid options");
    eventually(CAP, || shards.leadership("a").ok_or("it does not lead"));
    shards.add("b").expect("a valid name");
    let waiting = eventually(CAP, || shards.leadership("b").ok_or("it does not lead"));

    thread::sleep(HEARTBEAT + 200 * MS);
    assert!(waiting.is_valid());
    drop(unblock);
}

#[test]
fn a_job_on_the_users_own_thread_is_watched_from_the_start_of_later_terms() {
    for_both(&[None], |program| {
        let instance = Program { heartbeat: 50 * MS, has_on_promote: false, ..program }.start();
        instance.leads().alive();
        for _ in 0..2 {
            assert!(matches!(instance.next_call(), Call::Demote(_, Reason::Silent)));
        }
    });
}
