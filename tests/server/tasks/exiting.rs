//! A callback may end the process, so the log gets the reason first.

use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::electors::LONG;
use harness::{CAP, in_own_process, slow_log};
use taskrunner::runner::{Builder, Context, Task};

use super::QueueFixture;

/// Lets a callback wait for a second, which outlasts the stalls of a busy machine.
const MARGIN: Duration = Duration::from_secs(10);

/// Stands for an exit.
type Exit = Box<dyn Fn() + Send + Sync>;

/// Runs a task that fails, and returns what the log has when the callback first exits.
fn log_at_exit(fixture: &QueueFixture, task: Task<()>, callback: fn(Builder, Exit) -> Builder) -> String {
    slow_log::install();
    let (sender, logs) = unbounded();
    let builder = fixture.builder().election(|elector| elector.ttl(LONG).safety_margin(MARGIN));
    let builder = builder.task(task, |_: &Context, (): ()| Err::<(), _>("no luck"));
    let runner = callback(builder, Box::new(move || _ = sender.send(slow_log::written()))).start();
    let runner = runner.expect("it starts");
    runner.dispatch("fails", &()).expect("it is dispatched");
    logs.recv_timeout(CAP).expect("the callback is called")
}

#[test]
fn on_failed_task_follows_the_error_of_its_task() {
    in_own_process(|| {
        let log = log_at_exit(&QueueFixture::new("exit"), Task::new("fails").retries(0), |builder, exit| {
            builder.on_failed_task(move |_| {
                exit();
                Ok::<(), String>(())
            })
        });
        assert!(log.contains("no luck"), "{log}");
    });
}

#[test]
fn on_dead_letter_follows_the_error_of_its_task() {
    in_own_process(|| {
        let log = log_at_exit(&QueueFixture::new("exit"), Task::new("fails").retries(0), |builder, exit| {
            builder.on_dead_letter(move |_| exit())
        });
        assert!(log.contains("no luck"), "{log}");
    });
}

#[test]
fn on_error_follows_an_error_of_the_runners_own_threads() {
    in_own_process(|| {
        slow_log::install();
        let fixture = QueueFixture::new("exit");
        let (sender, calls) = unbounded();
        let (_unblock, blocked) = unbounded::<()>();
        let ignores_timeout = move |_: &Context, (): ()| blocked.recv_timeout(CAP);
        let runner = fixture
            .builder()
            .election(|elector| elector.ttl(LONG).safety_margin(MARGIN))
            .task(Task::new("slow").timeout(Duration::from_millis(20)), ignores_timeout)
            .on_error(move |error| _ = sender.send((error.to_string(), slow_log::written())))
            .start()
            .expect("it starts");
        runner.dispatch("slow", &()).expect("it is dispatched");

        let (error, log) = calls.recv_timeout(CAP).expect("an overrun");
        assert!(log.contains(&error), "{error:?} is not in {log:?}");
    });
}
