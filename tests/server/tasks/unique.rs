//! Unique tasks: one at a time, for as long as it has not ended.

mod lines;
mod runs;
mod schedules;
mod scopes;

use std::convert::Infallible;
use std::io;
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{bounded, unbounded};
use harness::{CAP, Reply, Server, eventually, wait_until};
use taskrunner::runner::{Context, ErrorKind, Task, TaskResult};

use super::{QueueFixture, noting, runner_at};

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn of_ten_threads_that_dispatch_it_at_once_one_gets_it_in() {
    let fixture = QueueFixture::new("ten");
    let client = fixture
        .client()
        .task(Task::new("mail").unique_by(MINUTE, |to: &String| to.clone()))
        .connect()
        .expect("a good description");
    for round in 0..20 {
        let barrier = Barrier::new(10);
        let outcomes: Vec<_> = thread::scope(|scope| {
            let dispatch = || {
                barrier.wait();
                client.dispatch("mail", &format!("a{round}"))
            };
            let threads: Vec<_> = (0..10).map(|_| scope.spawn(dispatch)).collect();
            threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
        });
        let refused: Vec<_> = outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).collect();
        assert_eq!(refused.len(), 9);
        assert!(refused.iter().all(|error| error.kind() == ErrorKind::Duplicate), "{refused:?}");
    }
    assert_eq!(fixture.remaining().entries, 20);
}

#[test]
fn a_task_is_unique_until_it_has_ended_also_when_it_is_tried_again() {
    let fixture = QueueFixture::new("until");
    let (begun, of_begun) = unbounded();
    let (go, of_go) = bounded::<bool>(0);
    let work = move |context: &Context, (): ()| {
        begun.send(context.attempt()).ok();
        match of_go.recv_timeout(CAP) {
            Ok(true) => Ok(()),
            _ => Err(io::Error::other("no luck")),
        }
    };
    let task = Task::new("one").unique(MINUTE).retries(3);
    let runner = fixture.builder().task(task, work).start().expect("it starts");
    let is_refused = || {
        let error = runner.dispatch("one", &()).expect_err("it has not ended");
        assert_eq!(error.kind(), ErrorKind::Duplicate);
    };
    runner.dispatch("one", &()).expect("it is the first");
    is_refused();
    assert_eq!(of_begun.recv_timeout(CAP), Ok(1));
    is_refused();
    go.send_timeout(false, CAP).expect("it runs");
    assert_eq!(of_begun.recv_timeout(CAP), Ok(2));
    is_refused();
    go.send_timeout(true, CAP).expect("it runs");
    fixture.wait_until_empty();
    // The lock goes right after the acknowledgement.
    eventually(CAP, || runner.dispatch("one", &()).map_err(|error| error.to_string()));
    go.send_timeout(true, CAP).expect("it runs");
    fixture.wait_until_empty();
}

/// Its workers are elsewhere; it only dispatches the task, and moves it when it is due.
#[test]
fn a_delayed_task_that_the_leader_declares_and_does_not_run_is_unique_like_any() {
    let fixture = QueueFixture::new("declared");
    let task = Task::<u32>::new("one").unique(MINUTE);
    let runner = fixture.builder().declare(task).start().expect("it starts");
    for number in 0..5 {
        runner.dispatch_after("one", &number, Duration::ZERO).expect("it is dispatched");
    }
    eventually(CAP, || match fixture.errors(ErrorKind::Duplicate) {
        reported if reported.len() == 4 => Ok(()),
        reported => Err(reported),
    });
    assert_eq!(fixture.server.command(&["EXISTS", "taskrunner:unique:one"]).int(), 1);
}

#[test]
fn a_lock_that_another_has_by_now_is_not_released() {
    let fixture = QueueFixture::new("other");
    let (go, of_go) = bounded::<()>(0);
    let work = move |_: &Context, (): ()| {
        of_go.recv_timeout(CAP).ok();
        Ok::<(), Infallible>(())
    };
    let runner = fixture.builder().task(Task::new("one").unique(MINUTE), work).start().expect("it starts");
    runner.dispatch("one", &()).expect("it is the first");
    let key = "taskrunner:unique:one";
    let left = fixture.server.command(&["PTTL", key]).int();
    assert!((1..=60_000).contains(&left), "{left}");
    // It expired, and somebody else's dispatch took it.
    fixture.server.command(&["SET", key, "theirs"]);
    go.send_timeout((), CAP).expect("it runs");
    fixture.wait_until_empty();
    runner.stop(CAP).expect("it stops");
    assert_eq!(fixture.server.command(&["GET", key]).text(), "theirs");
}

#[test]
fn a_task_that_goes_to_the_dead_has_ended_and_releases_its_lock() {
    let fixture = QueueFixture::new("dead");
    let task = Task::new("one").unique(MINUTE).retries(0);
    let work = |_: &Context, (): ()| Err(io::Error::other("no luck"));
    let runner = fixture.builder().task(task, work).start().expect("it starts");
    runner.dispatch("one", &()).expect("it is the first");
    fixture.wait_until_empty();
    eventually(CAP, || match fixture.server.command(&["GET", "taskrunner:unique:one"]) {
        Reply::Nil => Ok(()),
        held => Err(held),
    });
    assert_eq!(fixture.dead_letters().len(), 1);
}

/// The Go version dereferenced a lock that was not there.
#[test]
fn a_dispatch_that_fails_keeps_no_lock() {
    let fixture = QueueFixture::new("fails");
    fixture.server.command(&["SET", super::STREAM, "no stream"]);
    let task = Task::<()>::new("one").unique(MINUTE);
    let client = fixture.client().task(task);
    let client = client.connect().expect("a good description");
    let error = client.dispatch("one", &()).expect_err("no stream");
    assert_eq!(error.kind(), ErrorKind::Permanent);
    assert_eq!(fixture.server.command(&["GET", "taskrunner:unique:one"]), Reply::Nil);
    fixture.server.command(&["DEL", super::STREAM]);
    client.dispatch("one", &()).expect("nobody holds it");
}

#[test]
fn a_unique_task_as_the_go_version_writes_it_releases_the_lock_of_the_go_version() {
    let fixture = QueueFixture::new("go");
    let (note, noted) = noting::<String>();
    let _runner = fixture.builder().task("mail", note).start().expect("it starts");
    let key = "taskrunner:unique:mail:a&b";
    fixture.server.command(&["SET", key, "q83vEjRWeJA=", "PX", "60000"]);
    fixture.add_entry(
        "payload",
        r#"{"unique":true,"unique_for":60,"unique_key":"mail:a\u0026b","unique_lock_value":"q83vEjRWeJA=","reservation_timeout":5000000000,"task_name":"mail","payload":"a\u0026b"}"#,
    );
    assert_eq!(noted.recv_timeout(CAP), Ok(("a&b".to_owned(), 1)));
    fixture.wait_until_empty();
    eventually(CAP, || match fixture.server.command(&["GET", key]) {
        Reply::Nil => Ok(()),
        held => Err(held),
    });
}

/// Somebody's data is under the name of a lock: the task ends all the same, and so do all that end after it.
#[test]
fn a_lock_that_cannot_be_released_holds_nothing_up() {
    let fixture = QueueFixture::new("no-lock");
    let (note, noted) = noting::<u32>();
    let runner = fixture.builder().task("note", note).start().expect("it starts");
    fixture.server.command(&["HSET", "taskrunner:unique:odd", "some", "data"]);
    let unique =
        r#"{"unique":true,"unique_key":"odd","unique_lock_value":"v","task_name":"note","payload":1}"#;
    fixture.add_entry("payload", unique);
    for number in 2..50 {
        runner.dispatch("note", &number).expect("it is dispatched");
    }
    fixture.wait_until_empty();
    assert!(fixture.wait_for_error(ErrorKind::Permanent, "release the lock").contains("WRONGTYPE"));
    runner.stop(CAP).expect("it stops");
    assert_eq!(noted.try_iter().count(), 49);
    assert_eq!(fixture.server.command(&["HGET", "taskrunner:unique:odd", "some"]).text(), "data");
}

#[test]
fn on_a_cluster_a_lock_that_cannot_be_released_before_a_follow_up_is_released_later() -> TaskResult {
    let (server, task) = (Server::start(), Task::<()>::new("first").unique(60 * MINUTE));
    let ((started, starts), (go, may_go)) = (unbounded(), unbounded());
    let (work, follow_ups) = noting::<()>();
    let run = move |context: &Context, ()| -> TaskResult {
        started.send(())?;
        may_go.recv_timeout(CAP)?;
        Ok(context.then(Task::<()>::new("second"), &())?)
    };
    let runner = runner_at(&server.cluster_url()).task(&task, run).task("second", work).start()?;
    let locks = || server.command(&["KEYS", "*taskrunner:unique:*"]).list().len();
    task.dispatch(runner.client(), &())?;
    starts.recv_timeout(CAP)?;
    server.command(&["ACL", "SETUSER", "default", "-del"]);
    go.send(())?;
    follow_ups.recv_timeout(CAP)?;
    assert_eq!(locks(), 1);

    server.command(&["ACL", "SETUSER", "default", "+del"]);
    wait_until(|| locks() == 0);
    Ok(())
}
