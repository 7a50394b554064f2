//! A handler that returns `Ok` after it was asked to end may have left work undone.

use std::time::Instant;

use crossbeam_channel::never;
use taskrunner::runner::{Cancellation, Completion, Task};

use super::*;

const MOMENT: Duration = Duration::from_millis(5);
const TIMEOUT: Duration = Duration::from_millis(100);

type Handler = fn(&Context);

/// Each waits until the task should end.
pub(super) const CHECKS: [(&str, Handler); 4] = [
    ("is_cancelled", |context| wait_until(|| context.is_cancelled())),
    ("sleep", |context| while context.sleep(MOMENT).is_ok() {}),
    ("cancelled", |context| _ = context.cancelled().recv_timeout(CAP)),
    ("interruptible", |context| {
        let (wake, woken) = unbounded();
        let partial = context.interruptible(|| woken.recv_timeout(CAP), || _ = wake.send(()));
        drop(partial);
    }),
];

/// Starts an instance whose task `export` adds a follow-up, calls `wait` and returns `Ok`. Returns once that task runs.
fn start_export(builder: Builder, task: Task<()>, wait: Handler) -> (TaskRunner, String) {
    let (began, runs) = unbounded();
    let export = move |context: &Context, ()| {
        context.then(Task::<()>::new("notify"), &())?;
        began.send(()).ok();
        wait(context);
        Ok::<(), Error>(())
    };
    let runner = builder.task(task, export).task("notify", noting::<()>().0).start().expect("it starts");
    let id = runner.dispatch("export", &()).expect("it is dispatched");
    runs.recv_timeout(CAP).expect("it runs");
    (runner, id)
}

fn wait_past_deadline(context: &Context) {
    let deadline = context.deadline().expect("it has a timeout");
    never::<()>().recv_deadline(deadline + MOMENT).ok();
}

#[test]
fn a_task_that_has_seen_a_stop_runs_again_with_the_same_attempt() {
    for (name, wait) in CHECKS {
        let fixture = QueueFixture::new("stopped");
        let (old, _) = start_export(fixture.builder(), Task::new("export").retries(0), wait);
        old.stop(CAP).expect("it stops");

        let ((export, exports), (notify, notices)) = (noting::<()>(), noting::<()>());
        let _new =
            fixture.builder().task("export", export).task("notify", notify).start().expect("it starts");
        fixture.wait_until_empty();
        assert_eq!(exports.try_recv(), Ok(((), 1)), "{name}");
        assert!(notices.is_empty(), "{name}");
    }
}

#[test]
fn a_task_that_has_seen_its_timeout_uses_an_attempt() {
    for (name, wait) in CHECKS {
        let fixture = QueueFixture::new("timed-out");
        let _runner = start_export(fixture.builder(), Task::new("export").timeout(TIMEOUT).retries(0), wait);
        fixture.wait_until_empty();

        let letters = fixture.dead_letters();
        assert_eq!(letters.len(), 1, "{name}");
        assert!(field(&letters[0], "error").contains("return before deadline()"), "{letters:?}");
    }
}

#[test]
fn a_task_that_has_not_seen_its_end_succeeds() {
    let handlers: [Handler; 3] = [
        wait_past_deadline,
        |context| {
            let deadline = context.deadline().expect("it has a timeout");
            // A stalled machine must not let this check see the timeout.
            if Instant::now() + TIMEOUT / 2 < deadline {
                context.sleep(Duration::ZERO).expect("there is time left");
            }
            wait_past_deadline(context);
        },
        |context| {
            let is_in_time = Instant::now() + TIMEOUT / 2 < context.deadline().expect("it has a timeout");
            if is_in_time {
                context.interruptible(|| Ok::<_, Error>(()), || ()).expect("it runs").expect("it succeeds");
            }
            wait_past_deadline(context);
        },
    ];
    for handler in handlers {
        let fixture = QueueFixture::new("unaware");
        let checks_afterwards = |context: &Context, next: Next<'_>| {
            let result = next.run();
            assert!(context.task() == "notify" || context.is_cancelled());
            result
        };
        let builder = fixture.builder().middleware(checks_afterwards);
        let (runner, _) = start_export(builder, Task::new("export").timeout(TIMEOUT * 5).retries(0), handler);
        wait_until(|| runner.activity().done == 2);
    }
}

#[test]
fn a_cancelled_task_stays_cancelled() {
    for (name, wait) in CHECKS {
        let fixture = QueueFixture::new("cancelled");
        let (runner, id) = start_export(fixture.builder(), Task::new("export"), wait);
        assert_eq!(runner.cancel(&id).expect("an answer"), Cancellation::Requested);
        fixture.wait_until_empty();
        assert!(fixture.dead_letters().is_empty(), "{name}");
        assert_eq!(fixture.errors(ErrorKind::Failed), [""; 0], "{name}");
    }
}

#[test]
fn the_result_of_an_unfinished_run_is_neither_kept_nor_judged() {
    let fixture = QueueFixture::new("unfinished-result");
    let mean = Task::<()>::new("mean").retries(0).returning::<f64>(CAP);
    let (began, runs) = unbounded();
    let of_nothing = move |context: &Context, ()| {
        began.send(()).ok();
        wait_until(|| context.is_cancelled());
        Ok::<_, Error>(f64::NAN)
    };
    let old = fixture.builder().task_with_result(&mean, of_nothing).start().expect("it starts");
    let id = mean.dispatch(old.client(), &()).expect("it is dispatched");
    runs.recv_timeout(CAP).expect("it runs");
    old.stop(CAP).expect("it stops");

    let new =
        fixture.builder().task_with_result(&mean, |_, ()| Ok::<_, Error>(1.5)).start().expect("it starts");
    assert_eq!(mean.wait(new.client(), &id, CAP).expect("a reply"), Some(Completion::Succeeded(1.5)));
}
