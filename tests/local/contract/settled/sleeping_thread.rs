//! A thread that calls `sleep()` under a heartbeat may pace the job, or may hide its hang. The sleep is a sign of life, and the
//! log says so if it may hide a hang.

use super::heartbeat::{HEARTBEAT, hang, sleep_elsewhere};
use super::*;

#[test]
fn a_thread_that_paces_the_job_keeps_the_term_with_its_sleep() {
    /// Sleeps, and then wakes the calling thread, which has done its first round.
    fn work_hourly(leadership: &Leadership) {
        let pacer = sleep_elsewhere(leadership, HOUR);
        leadership.alive();
        pacer.join().expect("no panic");
    }
    let jobs = [
        (None, code(|_, it| work_hourly(it))),
        (code(|_, it| drop(sleep_elsewhere(it, HOUR))), code(|_, it| hang(it))),
    ];
    side_by_side(jobs, |(on_promote, lead)| {
        for_both(&[None], |program| {
            let (on_promote, lead) = (on_promote.clone(), lead.clone());
            let instance = Program { heartbeat: HEARTBEAT, on_promote, lead, ..program }.start();
            let leadership = instance.promoted();
            thread::sleep(HEARTBEAT + 200 * MS);
            assert!(instance.handle.health().is_ok() && leadership.is_valid());
        });
    });
}

#[test]
fn a_sleep_that_may_hide_a_hang_is_logged_once_and_that_of_the_job_itself_is_not() {
    in_own_process(|| {
        let logged = warnings();
        let jobs = [
            code(|_, it| drop(it.sleep(HOUR))),
            code(|_, it| {
                sleep_elsewhere(it, HOUR);
                it.alive();
                it.sleep(HOUR).ok();
            }),
            code(|_, it| {
                sleep_elsewhere(it, HOUR);
                it.alive();
                hang(it);
            }),
        ];
        side_by_side(jobs, |lead| {
            for_both(&[None], |program| {
                let instance = Program { heartbeat: HEARTBEAT, lead: lead.clone(), ..program }.start();
                instance.promoted();
                thread::sleep(2 * HEARTBEAT + 200 * MS);
                instance.handle.stop().expect("a clean stop");
            });
        });
        assert_eq!(
            logged.with("lost().recv_timeout()").len(),
            2,
            "once for each handle, and only for the last job"
        );
    });
}
