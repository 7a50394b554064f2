//! The messages about a job that waits in `interruptible` say so, and do not recommend it.

use super::*;

const STILL_BLOCKS: &str = "the interrupt of interruptible() has run, and the call still blocks";

/// A job whose call ignores its interrupt, and returns when the first value is dropped. The channel says when
/// it has begun.
fn deaf_job() -> (impl Sized, Receiver<()>, Option<Code>) {
    let ((unblock, blocked), (began, has_begun)) = (unbounded::<()>(), unbounded());
    let job = code(move |_, leadership| {
        let call = || {
            began.send(()).ok();
            blocked.recv_timeout(2 * CAP)
        };
        leadership.interruptible(call, || ()).ok();
    });
    (unblock, has_begun, job)
}

#[track_caller]
fn health_says(instance: &Instance, words: &str) {
    eventually(CAP, || match instance.handle.health_error() {
        Some(error) if error.contains(words) => Ok(()),
        other => Err(other),
    });
}

/// On a busy machine, the interrupt may not have run when a message is made, so this accepts each stage of
/// the call.
#[track_caller]
fn assert_describes_call(message: &str) {
    assert!(message.contains("the interrupt of interruptible() has"), "{message}");
    assert!(!message.contains("ends a blocking call with its term"), "{message}");
}

#[test]
fn an_overrun_says_that_the_interrupt_has_run_and_the_call_still_blocks() {
    in_own_process(|| {
        let logged = warnings();
        for_both(&[None], |program| {
            let (_unblock, has_begun, lead) = deaf_job();
            let instance = Program { grace_period: 50 * MS, lead, ..program }.start();
            has_begun.recv_timeout(CAP).expect("the call begins");
            instance.handle.leadership().expect("it leads").step_down();

            health_says(&instance, STILL_BLOCKS);
            assert_eq!(instance.handle.health(), Err(ErrorKind::Overrun));
            assert_describes_call(&instance.errors.recv_timeout(CAP).expect("an overrun").to_string());
        });
        let overruns = logged.with("after the term with token");
        assert!(!overruns.is_empty());
        overruns.iter().for_each(|overrun| assert_describes_call(overrun));
    });
}

#[test]
#[ignore = "slow"]
fn a_stop_that_fails_says_that_the_call_still_blocks() {
    for_both(&[None], |program| {
        let (_unblock, has_begun, lead) = deaf_job();
        // A stop waits for two call limits, which follow from the ttl.
        let instance = Program { ttl: SAFE_TTL, grace_period: 50 * MS, lead, ..program }.start();
        has_begun.recv_timeout(CAP).expect("the call begins");

        let error = instance.handle.stop().expect_err("the job still runs");
        assert_eq!(error.kind(), ErrorKind::Overrun);
        assert_describes_call(&error.to_string());
    });
}

#[test]
fn a_stuck_callback_says_that_its_call_still_blocks() {
    for_both(&[None], |program| {
        let (_unblock, has_begun, on_promote) = deaf_job();
        let instance = Program { grace_period: 50 * MS, on_promote, ..program }.start();
        has_begun.recv_timeout(CAP).expect("the call begins");
        instance.handle.leadership().expect("it leads").step_down();

        health_says(&instance, STILL_BLOCKS);
    });
}

#[test]
fn an_overrun_says_if_the_interrupt_itself_blocks() {
    for_both(&[None], |program| {
        let ((_unblock, blocked), (wake, woken)) = (unbounded::<()>(), unbounded());
        let lead = code(move |_, leadership| {
            let call = || {
                leadership.step_down();
                woken.recv_timeout(CAP)
            };
            let interrupt = || {
                wake.send(()).ok();
                blocked.recv_timeout(2 * CAP).ok();
            };
            leadership.interruptible(call, interrupt).ok();
        });
        let instance = Program { grace_period: 50 * MS, lead, ..program }.start();

        health_says(&instance, "the interrupt of interruptible() has not returned");
    });
}

#[test]
fn an_overrun_after_the_call_has_returned_does_not_blame_the_call() {
    for_both(&[None], |program| {
        let (_unblock, blocked) = unbounded::<()>();
        let lead = code(move |_, leadership| {
            leadership.interruptible(|| Ok::<(), ()>(()), || ()).ok();
            leadership.step_down();
            blocked.recv_timeout(2 * CAP).ok();
        });
        let instance = Program { grace_period: 50 * MS, lead, ..program }.start();

        let error = instance.errors.recv_timeout(CAP).expect("an overrun").to_string();
        assert!(error.contains("still runs") && !error.contains("the interrupt of"), "{error}");
    });
}

#[test]
fn a_missed_heartbeat_says_that_the_job_waits_in_interruptible() {
    in_own_process(|| {
        let logged = warnings();
        for_both(&[None], |program| {
            let lead = code(|_, leadership| {
                let (wake, woken) = unbounded();
                leadership.interruptible(|| woken.recv_timeout(CAP), || _ = wake.send(())).ok();
            });
            let instance = Program { heartbeat: 100 * MS, lead, ..program }.start();

            // On a busy machine, a term can miss its heartbeat before the call begins.
            let error = eventually(CAP, || match instance.errors.try_recv() {
                Ok(error) if error.to_string().contains("idle in interruptible()") => Ok(error),
                other => Err(other),
            });
            assert_eq!(error.kind(), ErrorKind::Failed);
            assert!(error.to_string().contains("heartbeat of 100ms"), "{error}");
        });
        let demotions = logged.with("demoted, token");
        assert!(demotions.iter().any(|line| line.contains("idle in interruptible()")), "{demotions:?}");
    });
}
