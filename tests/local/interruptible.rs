//! A blocking call ends with its term or its task.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, bounded, unbounded};
use harness::electors::{MS, leads, steady};
use harness::warnings::warnings;
use harness::{CAP, in_own_process, wait_until};
use taskrunner::election::{Error, ErrorKind, Leadership, MemoryStore};
use taskrunner::runner::{self, Context, Task};

/// The documented pause between two interrupts.
const PAUSE: Duration = Duration::from_millis(100);

type CallResult = Result<(), &'static str>;

/// A call that fails once it is woken.
fn block(woken: &Receiver<()>) -> CallResult {
    woken.recv_timeout(CAP).expect("an interrupt");
    Err("interrupted")
}

fn step_down_and_block(leadership: &Leadership, woken: &Receiver<()>) -> CallResult {
    leadership.step_down();
    block(woken)
}

fn must_not_run() -> CallResult {
    panic!("the call has run")
}

/// How many repeats a call may have got since then. It is 0, unless the machine has stalled.
fn repeats_due_since(began: Instant) -> usize {
    usize::try_from(began.elapsed().as_millis() / PAUSE.as_millis()).expect("a small number")
}

#[track_caller]
fn expect_end_of_term(outcome: Result<CallResult, Error>) {
    assert_eq!(outcome.expect_err("the term has ended").kind(), ErrorKind::NotLeading);
}

#[test]
fn during_the_term_a_call_runs_undisturbed_on_the_callers_thread() {
    let leadership = Leadership::for_test(1);
    let caller = thread::current().id();
    let mut interrupts = 0;
    for result in [Ok(()), Err("refused")] {
        let call = || {
            assert_eq!(thread::current().id(), caller);
            result
        };
        assert_eq!(leadership.interruptible(call, || interrupts += 1).expect("it leads"), result);
    }
    assert_eq!(interrupts, 0);
}

#[test]
fn after_the_term_no_call_begins() {
    let leadership = Leadership::for_test(1);
    leadership.step_down();
    expect_end_of_term(leadership.interruptible(must_not_run, || ()));
}

#[test]
fn a_term_that_ends_just_before_the_call_blocks_still_interrupts_it_without_a_warning() {
    in_own_process(|| {
        let logged = warnings();
        let leadership = Leadership::for_test(1);
        // Without a buffer, an interrupt is lost unless the call already waits.
        let (wake, woken) = bounded(0);
        let (miss, missed) = unbounded();
        let call = || {
            leadership.step_down();
            missed.recv_timeout(CAP).expect("an interrupt comes too early");
            block(&woken)
        };
        let interrupt = || {
            if wake.try_send(()).is_err() {
                miss.send(()).expect("the test listens");
            }
        };
        expect_end_of_term(leadership.interruptible(call, interrupt));
        assert_eq!(logged.with(""), [""; 0]);
    });
}

#[test]
fn a_term_that_ends_just_as_the_call_succeeds_does_not_lose_its_value() {
    let leadership = Leadership::for_test(1);
    let (wake, woken) = unbounded();
    let call = || {
        leadership.step_down();
        woken.recv_timeout(CAP).map(|()| "a message")
    };
    assert_eq!(leadership.interruptible(call, || _ = wake.send(())).expect("a success"), Ok("a message"));
}

#[test]
fn each_repeat_comes_after_a_whole_pause() {
    let leadership = Leadership::for_test(1);
    let (wake, woken) = unbounded();
    let call = || {
        leadership.step_down();
        (0..3).map(|_| woken.recv_timeout(CAP)).collect::<Result<Vec<Instant>, _>>()
    };
    let outcome = leadership.interruptible(call, || _ = wake.send(Instant::now()));
    let times = outcome.expect("a success").expect("three interrupts");
    assert!(times.windows(2).all(|pair| pair[1] - pair[0] >= PAUSE), "{times:?}");
}

/// As in Postgres, a cancellation travels on a connection of its own, and hits whichever statement runs by then.
#[test]
fn a_query_that_one_cancellation_ends_leaves_no_other_to_hit_the_checkpoint() {
    let leadership = Leadership::for_test(1);
    let (cancel, in_flight) = unbounded();
    let query = || {
        let cancelled = step_down_and_block(&leadership, &in_flight);
        thread::sleep(20 * MS); // The round trip of the cancellation and the query's error.
        cancelled
    };
    let began = Instant::now();
    expect_end_of_term(leadership.interruptible(query, || _ = cancel.send(())));
    assert!(in_flight.len() <= repeats_due_since(began), "{} more are on their way", in_flight.len());
}

/// As in `tiny_http`, wake-ups queue behind the requests, and each one ends a loop.
#[test]
fn a_loop_that_is_busy_when_its_term_ends_leaves_no_wake_up_to_end_the_next_terms_loop() {
    let leadership = Leadership::for_test(1);
    let (send, queue) = unbounded();
    send.send(Some("a request")).expect("the queue is open");
    let serve = || -> CallResult {
        while let Some(_request) = queue.recv_timeout(CAP).expect("a request or a wake-up") {
            leadership.step_down();
            thread::sleep(20 * MS); // Answers it.
        }
        Err("unblocked")
    };
    let began = Instant::now();
    expect_end_of_term(leadership.interruptible(serve, || _ = send.send(None)));
    assert!(queue.len() <= repeats_due_since(began), "{} wake-ups are left", queue.len());
}

#[test]
fn nested_calls_each_get_their_interrupt() {
    let leadership = Leadership::for_test(1);
    let (wake_inner, inner) = unbounded();
    let (wake_outer, outer) = unbounded();
    let call = || {
        let inner_call = || step_down_and_block(&leadership, &inner);
        expect_end_of_term(leadership.interruptible(inner_call, || _ = wake_inner.send(())));
        block(&outer)
    };
    expect_end_of_term(leadership.interruptible(call, || _ = wake_outer.send(())));
}

#[test]
fn a_panic_of_the_call_reaches_the_caller() {
    let leadership = Leadership::for_test(1);
    let call = || -> CallResult { panic!("as planned") };
    let panic = catch_unwind(AssertUnwindSafe(|| leadership.interruptible(call, || ())));
    assert_eq!(panic.expect_err("it panics").downcast_ref(), Some(&"as planned"));
}

#[test]
fn an_interrupt_that_panics_is_repeated_and_logged_once() {
    in_own_process(|| {
        let logged = warnings();
        let leadership = Leadership::for_test(1);
        let (wake, woken) = unbounded();
        let mut calls = 0;
        let interrupt = || {
            calls += 1;
            assert!(calls > 2, "as planned");
            wake.send(()).expect("the call listens");
        };
        expect_end_of_term(leadership.interruptible(|| step_down_and_block(&leadership, &woken), interrupt));
        assert_eq!(logged.with("as planned").len(), 1);
    });
}

#[test]
fn a_stuck_interrupt_is_logged_and_awaited_while_the_election_goes_on() {
    in_own_process(|| {
        let logged = warnings();
        let elector = steady(&MemoryStore::new()).start().expect("valid options");
        let leadership = leads(&elector);
        let (wake, woken) = unbounded();
        let mut next_token = None;
        let interrupt = || {
            wake.send(()).expect("the call listens");
            wait_until(|| !logged.with("a short timeout").is_empty());
            next_token = Some(leads(&elector).token());
        };
        expect_end_of_term(leadership.interruptible(|| step_down_and_block(&leadership, &woken), interrupt));
        assert!(next_token > Some(leadership.token()));
        assert_eq!(logged.with("").len(), 1);
    });
}

#[test]
fn an_interrupt_that_is_slow_to_wake_the_call_is_logged() {
    in_own_process(|| {
        let logged = warnings();
        let leadership = Leadership::for_test(1);
        let (wake, woken) = unbounded();
        let mut delay = 1000 * MS; // The documented limit.
        let interrupt = || {
            thread::sleep(std::mem::take(&mut delay));
            wake.send(()).expect("the call listens");
        };
        expect_end_of_term(leadership.interruptible(|| step_down_and_block(&leadership, &woken), interrupt));
        assert_eq!(logged.with("a short timeout").len(), 1);
    });
}

#[test]
#[cfg(target_os = "linux")]
fn a_refused_thread_is_an_error_and_the_call_does_not_begin() {
    use harness::own_process::{in_own_process_with_large_stacks, leave_room_for_threads};

    in_own_process_with_large_stacks(|| {
        let context = Context::for_test("probe");
        leave_room_for_threads(0);
        let error = Leadership::for_test(1).interruptible(must_not_run, || ()).expect_err("no thread");
        assert_eq!(error.kind(), ErrorKind::System);
        let error = context.interruptible(must_not_run, || ()).expect_err("no thread");
        assert_eq!(error.kind(), runner::ErrorKind::System);
    });
}

#[test]
fn waiting_is_no_sign_of_life_so_the_heartbeat_interrupts_a_call_that_hangs() {
    let elector = steady(&MemoryStore::new()).heartbeat(50 * MS).start().expect("valid options");
    let leadership = leads(&elector);
    let (wake, woken) = unbounded();
    leadership.alive();
    expect_end_of_term(leadership.interruptible(|| block(&woken), || _ = wake.send(())));
}

#[test]
fn the_overrun_of_a_job_that_blocks_names_the_method() {
    let (wake, woken) = bounded(0);
    let builder = steady(&MemoryStore::new()).grace_period(10 * MS).lead(move |leadership| {
        leadership.step_down();
        Ok(woken.recv_timeout(CAP)?)
    });
    let elector = builder.start().expect("valid options");
    let error = elector.on_error().recv_timeout(CAP).expect("an overrun");
    wake.send(()).expect("the job waits");
    drop(wake);
    assert!(error.to_string().contains("Leadership::interruptible"), "{error}");
}

#[test]
fn a_context_for_a_test_follows_its_timeout_and_its_cancellation() {
    let (wake, woken) = unbounded();
    let context = Context::for_test(Task::<()>::new("probe").timeout(50 * MS));
    let error = context.interruptible(|| block(&woken), || _ = wake.send(())).expect_err("it times out");
    assert_eq!(error.kind(), runner::ErrorKind::Overrun);

    let context = Context::for_test("probe").with_cancellation();
    let error = context.interruptible(must_not_run, || ()).expect_err("it is cancelled");
    assert_eq!(error.kind(), runner::ErrorKind::Cancelled);
}
