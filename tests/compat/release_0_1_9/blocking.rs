//! A job and a task make calls that block, and end them with their term or their run.

use std::io::{self, Read};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use crossbeam_channel::unbounded;
use taskrunner::election::{self, Elector, Leadership, MemoryStore};
use taskrunner::runner::{self, Context, Task, TaskResult, TaskRunner};

use crate::harness::{LIMIT, Redis};

fn lead() -> (Elector, Leadership) {
    let elector = Elector::builder(MemoryStore::new(), "example").ttl(LIMIT).start().unwrap();
    let leadership = elector.wait_for_leadership(LIMIT).unwrap();
    (elector, leadership)
}

/// A connection on which nothing arrives.
fn silent_connection() -> (TcpListener, TcpStream) {
    let peer = TcpListener::bind("127.0.0.1:0").unwrap();
    let stream = TcpStream::connect(peer.local_addr().unwrap()).unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    (peer, stream)
}

#[test]
fn within_its_term_a_call_returns_its_own_result() {
    let (_elector, leadership) = lead();
    let mut interrupts = 0;
    for result in [Ok(7), Err("refused")] {
        let outcome: Result<Result<u32, &str>, election::Error> =
            leadership.interruptible(|| result, || interrupts += 1);
        assert_eq!(outcome.unwrap(), result);
    }
    assert_eq!(interrupts, 0);
}

#[test]
fn the_end_of_a_term_wakes_a_read_and_lets_no_other_call_begin() {
    let (_elector, leadership) = lead();
    let (_peer, stream) = silent_connection();
    let mut read_error = None;
    let read = || {
        leadership.step_down();
        (&stream).read_exact(&mut [0; 4]).inspect_err(|error| read_error = Some(error.kind()))
    };
    let outcome = leadership.interruptible(read, || _ = stream.shutdown(Shutdown::Both));
    assert_eq!(outcome.unwrap_err().kind(), election::ErrorKind::NotLeading);
    assert_eq!(read_error, Some(io::ErrorKind::UnexpectedEof));

    let outcome = leadership.interruptible(|| Ok::<_, io::Error>("it has run"), || ());
    assert_eq!(outcome.unwrap_err().kind(), election::ErrorKind::NotLeading);
}

#[test]
fn the_interrupt_is_repeated_and_a_late_success_is_returned() {
    let (_elector, leadership) = lead();
    let (wake, woken) = unbounded();
    let take_message = || {
        leadership.step_down();
        woken.recv_timeout(LIMIT)?;
        woken.recv_timeout(LIMIT).map(|()| "message")
    };
    let outcome = leadership.interruptible(take_message, || _ = wake.send(()));
    assert_eq!(outcome.unwrap(), Ok("message"));
}

#[test]
fn a_timeout_wakes_the_read_of_a_task() {
    let (_peer, stream) = silent_connection();
    let context = Context::for_test(Task::<()>::new("probe").timeout(Duration::from_millis(10)));
    let read = || (&stream).read_exact(&mut [0; 4]);
    let outcome: Result<io::Result<()>, runner::Error> =
        context.interruptible(read, || _ = stream.shutdown(Shutdown::Both));
    assert_eq!(outcome.unwrap_err().kind(), runner::ErrorKind::Overrun);
}

#[test]
fn a_stop_wakes_a_blocked_task_which_then_runs_again_without_losing_an_attempt() {
    let redis = Redis::start();
    let (began, attempts) = unbounded();
    let wait = move |context: &Context, (): ()| -> TaskResult {
        let (wake, woken) = unbounded::<()>();
        let block = || -> TaskResult {
            began.send(context.attempt())?;
            woken.recv_timeout(2 * LIMIT)?;
            Err("woken".into())
        };
        context.interruptible(block, || _ = wake.send(()))?
    };
    let start = || {
        let builder = TaskRunner::builder(redis.url(), "example").call_limit(LIMIT);
        builder.task("wait", wait.clone()).start().unwrap()
    };

    let first = start();
    first.dispatch("wait", &()).unwrap();
    assert_eq!(attempts.recv_timeout(LIMIT), Ok(1));
    first.stop(LIMIT).unwrap();

    let second = start();
    assert_eq!(attempts.recv_timeout(LIMIT), Ok(1));
    second.stop(LIMIT).unwrap();
}
