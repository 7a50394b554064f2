//! Tasks that take longer than they may.

use std::io;
use std::time::{Duration, Instant};

use crossbeam_channel::{bounded, unbounded};
use harness::{CAP, wait_until};
use taskrunner::runner::{Context, Error, ErrorKind, Task};

use super::{QueueFixture, noting};

const MS: fn(u64) -> Duration = Duration::from_millis;

#[test]
fn a_task_that_reaches_its_timeout_has_failed_and_is_tried_again() {
    let fixture = QueueFixture::new("timeout");
    let (run, runs) = unbounded();
    let from = Instant::now();
    let work = move |context: &Context, (): ()| {
        let began = context.deadline().expect("it has a timeout") - MS(200);
        // The conversion between clocks is exact to less than a millisecond.
        assert!(began >= from && began <= Instant::now() + MS(1), "{from:?} {began:?}");
        let slept = context.sleep(MS(1)).and_then(|()| context.sleep(CAP));
        run.send((context.attempt(), context.is_cancelled(), slept.as_ref().map_err(Error::kind).err())).ok();
        slept
    };
    let task = Task::new("slow").timeout(MS(200)).retries(1).backoff(|_| MS(20));
    let runner = fixture.builder().task(task, work).start().expect("it starts");
    runner.dispatch("slow", &()).expect("it is dispatched");
    for attempt in 1..=2 {
        assert_eq!(runs.recv_timeout(CAP), Ok((attempt, true, Some(ErrorKind::Overrun))));
    }
    fixture.wait_for_error(
        ErrorKind::Failed,
        "did not succeed within its timeout (200ms), and is tried again in 20ms",
    );
    fixture.wait_until_empty();
    let dead = fixture.dead_letters();
    assert!(super::field(&dead[0], "error").contains("within its timeout (200ms)"), "{dead:?}");
}

#[test]
fn the_channel_disconnects_at_the_timeout_after_a_cancellation_and_at_a_stop() {
    let fixture = QueueFixture::new("end-channel");
    let (run, runs) = unbounded();
    let work = move |context: &Context, (): ()| {
        // First, since the channel of a task that should end already is disconnected from the beginning.
        let end = context.cancelled();
        run.send(context.id().to_owned()).ok();
        let ended = end.recv_timeout(CAP).is_err_and(|error| error.is_disconnected());
        run.send(format!("{ended} {}", context.is_cancelled())).ok();
        Ok::<(), io::Error>(())
    };
    let runner = fixture
        .builder()
        .task(Task::new("brief").timeout(MS(100)), work.clone())
        .task("waits", work)
        .start()
        .expect("it starts");
    let next = || runs.recv_timeout(CAP).expect("it runs");
    for ends in ["at its timeout", "when it is cancelled", "at a stop"] {
        let task = if ends == "at its timeout" { "brief" } else { "waits" };
        let id = runner.dispatch(task, &()).expect("it is dispatched");
        assert_eq!(next(), id);
        match ends {
            "when it is cancelled" => _ = runner.cancel(&id).expect("an answer"),
            "at a stop" => runner.stop(CAP).expect("it stops"),
            _ => {}
        }
        assert_eq!(next(), "true true", "{ends}");
    }
}

#[test]
fn other_workers_take_the_place_of_tasks_that_ignore_their_end_and_these_run_only_once() {
    let fixture = QueueFixture::new("ignores");
    let ((run, runs), (go, of_go)) = (unbounded(), bounded::<()>(0));
    let hangs = move |context: &Context, (): ()| {
        run.send(context.attempt()).ok();
        of_go.recv_timeout(CAP).ok();
        Ok::<(), io::Error>(())
    };
    let (note, notes) = noting::<u32>();
    let runner = fixture
        .builder()
        .workers(2)
        .task(Task::new("slow").timeout(MS(20)), hangs.clone())
        .task("stubborn", hangs)
        .task("note", note)
        .start()
        .expect("it starts");
    runner.dispatch("slow", &()).expect("it is dispatched");
    let cancelled = runner.dispatch("stubborn", &()).expect("it is dispatched");
    assert_eq!([(); 2].map(|()| runs.recv_timeout(CAP)), [Ok(1), Ok(1)]);
    runner.cancel(&cancelled).expect("an answer");
    runner.dispatch("note", &1).expect("it is dispatched");
    assert_eq!(notes.recv_timeout(CAP), Ok((1, 1)));
    let reported = fixture.wait_for_error(ErrorKind::Overrun, "task \"slow\"");
    assert!(
        reported.contains("attempt 1) still runs after ") && reported.contains("its timeout is 20ms"),
        "{reported}"
    );
    let reported = fixture.wait_for_error(ErrorKind::Overrun, "task \"stubborn\"");
    assert!(reported.contains(&cancelled) && reported.contains("although it was cancelled"), "{reported}");

    // There are no more of them than there are workers: these two keep the last ones busy.
    (0..2).for_each(|_| _ = runner.dispatch("slow", &()).expect("it is dispatched"));
    assert_eq!([(); 2].map(|()| runs.recv_timeout(CAP)), [Ok(1), Ok(1)]);
    runner.dispatch("note", &2).expect("it is dispatched");
    wait_until(|| fixture.errors(ErrorKind::Overrun).len() == 4);
    // Workers are replaced right after the report, and before the next regular scripts.
    fixture.server.runs_scripts(2);
    assert!(notes.is_empty());
    assert_eq!((runner.activity().workers, runner.activity().busy), (2, 4));

    drop(go);
    assert_eq!(notes.recv_timeout(CAP), Ok((2, 1)));
    fixture.wait_until_empty();
    assert_eq!((fixture.errors(ErrorKind::Overrun).len(), runs.len()), (4, 0), "none runs twice");
    runner.stop(CAP).expect("it stops");
}

#[test]
#[ignore = "slow"]
fn the_messages_about_a_task_that_ignores_its_interrupt_say_that_the_call_still_blocks() {
    const STILL_BLOCKS: &str = "the interrupt of interruptible() has run, and the call still blocks";
    let fixture = QueueFixture::new("deaf");
    let (_unblock, blocked) = unbounded::<()>();
    let deaf =
        move |context: &Context, (): ()| context.interruptible(|| blocked.recv_timeout(CAP), || ()).map(drop);
    // The call must begin within this timeout, also on a busy machine.
    let task = Task::new("deaf").timeout(MS(1000));
    let runner = fixture.builder().workers(1).task(task, deaf).start().expect("it starts");
    // The second task occupies the worker that replaces the first, so that `health()` fails.
    (0..2).for_each(|_| _ = runner.dispatch("deaf", &()).expect("it is dispatched"));

    let reported = fixture.wait_for_error(ErrorKind::Overrun, STILL_BLOCKS);
    assert!(!reported.contains("around a blocking call"), "{reported}");
    wait_until(|| runner.health().is_err_and(|error| error.to_string().contains(STILL_BLOCKS)));
    let error = runner.stop(Duration::ZERO).expect_err("the tasks still run");
    assert_eq!(error.kind(), ErrorKind::Overrun);
    assert!(error.to_string().contains(STILL_BLOCKS), "{error}");
}
