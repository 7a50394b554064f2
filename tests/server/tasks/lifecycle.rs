//! Starting and stopping: nothing is lost, nothing is left.

use std::convert::Infallible;
use std::process;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use harness::procfs::{expect_no_threads_of_ours, fd_count};
use harness::{CAP, Gate, Reply, eventually, in_own_process, rounds, wait_until};
use taskrunner::election::{self, RedisStore};
use taskrunner::runner::{Context, ErrorKind, Task, TaskRunner};

use super::{CALL_LIMIT, QueueFixture, Remaining, STREAM, noting};

const MINUTE: Duration = Duration::from_secs(60);

fn consumers(fixture: &QueueFixture) -> Vec<String> {
    match fixture.server.command(&["XINFO", "CONSUMERS", STREAM, &fixture.group]) {
        Reply::List(consumers) => {
            consumers.iter().map(|consumer| consumer.list()[1].text().to_owned()).collect()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_stop_waits_for_what_runs_leaves_the_rest_and_leaves_no_trace() {
    let fixture = QueueFixture::new("stop");
    let (begun, of_begun) = unbounded();
    let gate = Gate::new();
    let own = gate.clone();
    let work = move |_: &Context, number: u32| begun.send(number);
    let builder = fixture.builder().middleware(super::lasts_until_stop(move |_| _ = own.pass()));

    let runner = builder.workers(2).task("slow", work).start().expect("it starts");
    for number in 0..6 {
        runner.dispatch("slow", &number).expect("it is dispatched");
    }
    let running: Vec<_> = (0..2).map(|_| of_begun.recv_timeout(CAP).expect("two run")).collect();
    let host = runner.host().to_owned();
    thread::scope(|scope| {
        let stopping = scope.spawn(|| runner.stop(CAP));
        (0..2).for_each(|_| gate.hold(|| assert!(!stopping.is_finished())));
        stopping.join().expect("no panic").expect("it stops");
    });
    assert!(of_begun.try_recv().is_err(), "no more than those that ran began");
    assert_eq!(fixture.remaining().entries, 4);
    assert!(
        consumers(&fixture)
            .iter()
            .all(|consumer| fixture.remaining().pending > 0 || !consumer.contains(&host))
    );
    assert_eq!(fixture.server.command(&["EXISTS", &format!("taskrunner:replication:{host}")]).int(), 0);
    assert_eq!(
        fixture.server.command(&["HLEN", &format!("taskrunner:{}:instances", fixture.group)]).int(),
        0
    );

    let (note, noted) = noting::<u32>();
    let next = fixture.builder().task("slow", note).start().expect("it starts");
    let mut numbers: Vec<_> = (0..4).map(|_| noted.recv_timeout(CAP).expect("at once")).collect();
    numbers.sort_unstable();
    // A delivery that came to nothing is not counted.
    let expected: Vec<_> =
        (0..6).filter(|number| !running.contains(number)).map(|number| (number, 1)).collect();
    assert_eq!(numbers, expected);
    next.stop(CAP).expect("it stops");
    assert_eq!(fixture.remaining(), Remaining::NONE);
}

/// What a stop finds fetched and not begun, and what is on its way to it, was not delivered.
#[test]
#[ignore = "slow"]
fn stops_while_tasks_pour_in_cost_no_task_an_attempt() {
    let (tasks, stops) = rounds((20_000, 20), (6000, 6));

    let fixture = QueueFixture::new("pour");
    fixture.fill(tasks);
    let (work, noted) = noting::<u32>();
    let work = Arc::new(work);
    let mut runs = Vec::new();
    // The last one does what is left.
    for part in (1..=stops).map(|part| tasks as usize * part / (stops + 2)).chain([tasks as usize]) {
        let work = Arc::clone(&work);
        let task = move |context: &Context, number: u32| work(context, number);
        let runner = fixture.builder().task(Task::new("note").retries(0), task).start().expect("it starts");
        while runs.len() < part {
            runs.push(noted.recv_timeout(CAP).unwrap_or_else(|_| panic!("{} of {part}", runs.len())));
        }
        runner.stop(CAP).expect("it stops");
        runs.extend(noted.try_iter());
    }
    let mut again: Vec<_> = runs.iter().filter(|(_, attempt)| *attempt != 1).collect();
    again.sort_unstable();
    assert!(again.is_empty(), "{} were delivered before: {:?}", again.len(), &again[..again.len().min(9)]);
    let mut numbers: Vec<_> = runs.iter().map(|(number, _)| *number).collect();
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(1..=tasks), "each is run once");
    assert_eq!(fixture.remaining(), Remaining::NONE);
}

/// An instance that runs one long task, and has fetched at least nine more of a hundred. Each tells when it begins, and
/// ends when the sender is dropped.
fn with_long_tasks_ahead(fixture: &QueueFixture) -> (TaskRunner, Receiver<()>, Sender<()>) {
    let ((begun, of_begun), (go, of_go)) = (unbounded(), bounded::<()>(0));
    let workers = Arc::new(AtomicU32::new(10));
    let (wanted, current) = (Arc::clone(&workers), Arc::clone(&workers));
    let work = move |_: &Context, _: u32| {
        // Only the last worker gets long tasks.
        if current.load(Ordering::SeqCst) == 1 {
            begun.send(()).ok();
            of_go.recv_timeout(2 * CAP).ok();
        }
        Ok::<(), Infallible>(())
    };
    let builder = fixture.builder().block(2 * CAP).task("note", work).decide_every(Duration::from_millis(20));
    let runner = builder.capacity(move |_| wanted.load(Ordering::SeqCst)).start().expect("it starts");
    // A fetch asks for as many entries as workers are idle, but for at most twice as many as came last.
    for count in [1, 2, 4, 8] {
        fixture.fill(count);
        fixture.wait_until_empty();
        wait_until(|| runner.activity().busy == 0);
        fixture.server.command(&["CLIENT", "UNBLOCK", &fixture.wait_for_blocked_fetcher()]);
        fixture.wait_for_blocked_fetcher();
    }
    // This fetch has asked for ten workers, and nine of them are gone when it returns.
    workers.store(1, Ordering::SeqCst);
    wait_until(|| runner.activity().workers == 1);
    fixture.fill(100);
    of_begun.recv_timeout(CAP).expect("one begins");
    assert!(
        matches!(fixture.remaining(), Remaining { entries: 100, pending: 10.. }),
        "{:?}",
        fixture.remaining()
    );
    (runner, of_begun, go)
}

#[test]
fn what_was_not_begun_at_a_stop_is_done_elsewhere_while_what_runs_has_its_grace() {
    let fixture = QueueFixture::new("ahead");
    let (first, begun, go) = with_long_tasks_ahead(&fixture);
    let (note, noted) = noting::<u32>();
    let ahead = fixture.remaining().pending - 1;
    thread::scope(|scope| {
        let stopping = scope.spawn(|| first.stop(2 * CAP));
        let second = fixture.builder().task("note", note).start().expect("it starts");
        // All but the one that runs. For returned ones this is no second attempt.
        let done: Vec<_> = (0..99).map(|_| noted.recv_timeout(CAP).expect("it is done")).collect();
        assert!(done.iter().all(|(_, attempt)| *attempt == 1), "{ahead} were fetched: {done:?}");
        drop(go);
        stopping.join().expect("no panic").expect("it stops");
        second.stop(CAP).expect("it stops");
    });
    assert!(begun.try_recv().is_err(), "no more than those that ran began");
    assert_eq!(fixture.remaining(), Remaining::NONE);
}

#[test]
fn what_is_trimmed_away_while_it_waits_for_a_worker_is_reported() {
    let fixture = QueueFixture::new("trimmed-ahead");

    let (first, _begun, go) = with_long_tasks_ahead(&fixture);
    let fetcher = format!("{}_{}_1", fixture.group, first.host());
    let ahead = fixture.remaining().pending - 1;
    fixture.server.command(&["XTRIM", STREAM, "MAXLEN", "0"]);
    eventually(CAP, || {
        match fixture
            .server
            .command(&["XPENDING", STREAM, &fixture.group, "-", "+", "2", &fetcher])
            .list()
            .len()
        {
            ..=1 => Ok(()),
            _ => Err("they were not handed back"),
        }
    });
    drop(go);
    eventually(CAP, || match fixture.errors(ErrorKind::Lost).len() as i64 {
        lost if lost >= ahead => Ok(()),
        lost => Err((lost, ahead)),
    });
}

#[test]
fn a_task_that_outlives_the_grace_is_told_and_done_again_elsewhere() {
    let fixture = QueueFixture::new("outlives");
    let (begun, of_begun) = unbounded();
    let (go, of_go) = bounded::<()>(0);
    let work = move |context: &Context, (): ()| {
        begun.send(context.attempt()).ok();
        of_go.recv_timeout(CAP).ok();
        Ok::<(), Infallible>(())
    };
    let first = fixture.reclaiming_builder().task("slow", work.clone()).start().expect("it starts");
    first.dispatch("slow", &()).expect("it is dispatched");
    assert_eq!(of_begun.recv_timeout(CAP), Ok(1));
    let error = first.stop(Duration::from_millis(50)).expect_err("it still runs");
    assert_eq!(error.kind(), ErrorKind::Overrun);
    assert!(error.to_string().contains("1 task still runs after "), "{error}");
    assert_eq!(first.stop(CAP).expect_err("the same").kind(), ErrorKind::Overrun);
    let second = fixture.reclaiming_builder().task("slow", work).start().expect("it starts");
    assert_eq!(of_begun.recv_timeout(CAP), Ok(1), "a stop uses no attempt");
    // The first one's run ends without effect: its instance has been stopped.
    for _ in 0..2 {
        go.send_timeout((), CAP).expect("both run");
    }
    fixture.wait_until_empty();
    second.stop(CAP).expect("it stops");
}

#[test]
fn a_consumer_that_has_something_pending_is_not_deleted() {
    let fixture = QueueFixture::new("pending");
    let (begun, of_begun) = unbounded();
    let (_go, of_go) = bounded::<()>(0);
    let work = move |_: &Context, (): ()| {
        begun.send(()).ok();
        // It ends with the test.
        of_go.recv().ok();
        Ok::<(), Infallible>(())
    };
    let runner = fixture.builder().task("slow", work).start().expect("it starts");
    runner.dispatch("slow", &()).expect("it is dispatched");
    of_begun.recv_timeout(CAP).expect("it is run");
    runner.stop(Duration::ZERO).expect_err("it still runs");
    assert_eq!(fixture.remaining(), Remaining { entries: 1, pending: 1 });
    assert_eq!(consumers(&fixture).len(), 1, "that which has it");
}

#[test]
fn a_stop_without_a_grace_while_nothing_runs_waits_for_the_threads_all_the_same() {
    let fixture = QueueFixture::new("idle");
    for _ in 0..rounds(20, 5) {
        let runner = fixture.builder().workers(20).start().expect("it starts");
        runner.stop(Duration::ZERO).expect("nothing runs");
    }
}

/// A server can still serve a blocked read just after its connection was closed.
#[test]
fn a_stop_hands_back_an_entry_that_is_delivered_after_its_first_look() {
    let (fixture, gate) = (QueueFixture::new("late"), Gate::new());
    let (held, (note, noted)) = (gate.clone(), noting::<u32>());
    let runner =
        fixture.builder().task("held", move |_: &Context, (): ()| held.pass()).start().expect("it starts");
    runner.dispatch("held", &()).expect("it is dispatched");

    thread::scope(|scope| {
        // The stop cannot finish while the task waits at the gate, which leaves time for the late delivery.
        gate.hold(|| {
            fixture.wait_for_blocked_fetcher();
            // That task's entry has the name of the runner's consumer.
            let pending = fixture.server.command(&["XPENDING", STREAM, &fixture.group, "-", "+", "1"]);
            let consumer = pending.list()[0].list()[1].text();

            // Wait until the stop has listed that consumer's entries for the first time.
            let mut commands = fixture.server.monitor(CAP);
            scope.spawn(|| runner.stop(CAP).expect("it stops"));
            commands.find(|line| line.contains("\"XPENDING\"") && line.contains(consumer));

            // Deliver task 1 to that consumer, as the closed read would. The runner never sees the reply.
            fixture.fill(1);
            fixture.server.command(&[
                "XREADGROUP",
                "GROUP",
                &fixture.group,
                consumer,
                "STREAMS",
                STREAM,
                ">",
            ]);
        });
    });

    // Task 1 runs as attempt 1. If it had been reclaimed instead of handed back, this would be attempt 2.
    let _next = fixture.builder().task("note", note).start().expect("it starts");
    assert_eq!(noted.recv_timeout(CAP), Ok((1, 1)));
}

#[test]
fn stop_may_be_called_from_any_thread_at_once_and_from_a_task() {
    let fixture = QueueFixture::new("anywhere");
    let runner = Arc::new(OnceLock::<TaskRunner>::new());
    let (stopped, of_stopped) = unbounded();
    let of_task = Arc::clone(&runner);
    let work = move |_: &Context, (): ()| {
        stopped.send(of_task.wait().stop(Duration::from_millis(100)).map_err(|error| error.kind())).ok();
        Ok::<(), Infallible>(())
    };
    runner.set(fixture.builder().task("stops", work).start().expect("it starts")).expect("once");
    let runner = runner.wait();
    runner.dispatch("stops", &()).expect("it is dispatched");
    // Its own task runs still.
    assert_eq!(of_stopped.recv_timeout(CAP), Ok(Err(ErrorKind::Overrun)));
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| assert_eq!(runner.stop(CAP).expect_err("the same").kind(), ErrorKind::Overrun));
        }
    });
}

#[test]
fn a_stop_from_within_a_task_gives_the_others_their_grace() {
    let fixture = QueueFixture::new("within");
    let runner = Arc::new(OnceLock::<TaskRunner>::new());
    let (stopped, of_stopped) = unbounded();
    let of_task = Arc::clone(&runner);
    let stops = move |_: &Context, (): ()| {
        let outcome = of_task.wait().stop(MINUTE).map_err(|error| (error.kind(), error.to_string()));
        stopped.send(outcome).ok();
        Ok::<(), Infallible>(())
    };
    let (begun, of_begun) = unbounded();
    let slow = move |_: &Context, (): ()| begun.send(());
    let goes_on = super::lasts_until_stop(|_| thread::sleep(Duration::from_millis(300)));

    let builder = fixture.builder().workers(3).middleware(goes_on);
    let started = builder.task("stops", stops).task("slow", slow).start().expect("it starts");
    runner.set(started).expect("once");
    for _ in 0..2 {
        runner.wait().dispatch("slow", &()).expect("it is dispatched");
        of_begun.recv_timeout(CAP).expect("it runs");
    }

    runner.wait().dispatch("stops", &()).expect("it is dispatched");
    let (kind, text) =
        of_stopped.recv_timeout(CAP).expect("it returns").expect_err("its own task still runs");

    assert_eq!(kind, ErrorKind::Overrun);
    assert_eq!(text, "stopped, but the task that has stopped it still runs, and will be done again");
    assert_eq!(fixture.remaining(), Remaining { entries: 1, pending: 1 }, "the others are done");
}

#[test]
fn a_stop_from_a_hook_or_the_capacity_policy_does_not_wait_for_the_thread_that_it_is_called_on() {
    #[derive(Clone, Copy, Debug)]
    enum From {
        Election,
        Policy,
        Error,
        Measured,
    }
    // The elector waits for its leader work, and for its callbacks, as long as this.
    let ttl = MINUTE;
    for place in [From::Election, From::Policy, From::Error, From::Measured] {
        let fixture = QueueFixture::new("callbacks");
        let runner = Arc::new(OnceLock::<TaskRunner>::new());
        let (stopped, of_stopped) = unbounded();
        // An error can reach its hook before the worker has finished with the task.
        let grace = if let From::Error = place { 2 * CAP } else { Duration::ZERO };
        let stop = {
            let runner = Arc::clone(&runner);
            move || {
                let outcome = runner.wait().stop(grace).map_err(|error| error.to_string());
                stopped.send(outcome).ok();
            }
        };
        let builder = TaskRunner::builder(fixture.server.url(), fixture.group.as_str())
            .call_limit(CAP)
            .queue(fixture.queue());
        let builder =
            builder.measure_every(Duration::from_millis(20)).decide_every(Duration::from_millis(20));
        let builder = builder.task("fails", |_: &Context, (): ()| Err(std::io::Error::other("no luck")));
        let election = move |elector: election::Builder| elector.ttl(ttl);
        let builder = match place {
            From::Election => builder.election(move |elector| election(elector).on_promote(move |_| stop())),
            From::Policy => builder.election(election).capacity(move |_| {
                stop();
                1
            }),
            From::Error => builder.election(election).on_error(move |_| stop()),
            From::Measured => builder.election(election).on_measured(move |_| stop()),
        };
        runner.set(builder.start().expect("it starts")).expect("once");
        if let From::Error = place {
            runner.wait().dispatch("fails", &()).expect("it is dispatched");
        }
        let outcome = of_stopped.recv_timeout(CAP).unwrap_or_else(|_| panic!("{place:?}: no return"));
        assert_eq!(outcome, Ok(()), "{place:?}");

        // What is left of it goes on to the end by itself.
        let store = RedisStore::open(&fixture.server.url()).expect("a good URL");
        eventually(CAP, || {
            let leader = election::inspect(&store, &fixture.group).expect("it is answered").leader;
            leader.map_or(Ok(()), Err)
        });
        assert_eq!(runner.wait().stop(CAP).map_err(|error| error.to_string()), Ok(()), "{place:?}");
    }
}

#[test]
fn a_shorter_grace_of_a_later_stop_ends_that_of_the_first_and_a_task_waits_for_no_stop() {
    let fixture = QueueFixture::new("shorter");
    let runner = Arc::new(OnceLock::<TaskRunner>::new());
    let (said, of_said) = unbounded();
    let (go, of_go) = bounded::<()>(0);
    let of_task = Arc::clone(&runner);
    let work = move |context: &Context, (): ()| {
        said.send(String::new()).ok();
        context.cancelled().recv().ok();

        said.send(of_task.wait().stop(CAP).expect_err("it runs").to_string()).ok();
        of_go.recv_timeout(2 * CAP).ok();
        Ok::<(), Infallible>(())
    };
    runner.set(fixture.builder().task("slow", work).start().expect("it starts")).expect("once");
    let runner = runner.wait();
    runner.dispatch("slow", &()).expect("it is dispatched");
    of_said.recv_timeout(CAP).expect("it runs");

    let errors = thread::scope(|scope| {
        let first = scope.spawn(|| runner.stop(MINUTE));
        let said = of_said.recv_timeout(CAP).expect("it does not wait");
        assert!(said.contains("another call is stopping"), "{said}");
        let second = scope.spawn(|| runner.stop(Duration::from_millis(50)));
        wait_until(|| first.is_finished() && second.is_finished());
        [first, second].map(|stop| stop.join().expect("no panic").expect_err("it runs").to_string())
    });

    assert_eq!(errors[0], errors[1]);
    assert!(errors[0].contains("1 task still runs after ") && !errors[0].contains("60s"), "{}", errors[0]);
    go.send_timeout((), CAP).expect("it runs");
}

#[test]
fn with_the_server_down_a_stop_ends_after_its_grace_and_says_what_is_not_acknowledged() {
    let mut fixture = QueueFixture::new("unacknowledged");
    let (begun, of_begun) = unbounded();
    let (go, of_go) = bounded::<()>(0);
    let work = move |_: &Context, (): ()| {
        begun.send(()).ok();
        of_go.recv_timeout(CAP).ok();
        Ok::<(), Infallible>(())
    };
    let builder = fixture.builder().call_limit(CALL_LIMIT).workers(3);
    let runner = builder.task("slow", work).start().expect("it starts");
    for _ in 0..3 {
        runner.dispatch("slow", &()).expect("it is dispatched");
    }
    (0..3).for_each(|_| of_begun.recv_timeout(CAP).expect("three run"));
    go.send_timeout((), CAP).expect("one is done");
    eventually(CAP, || match fixture.remaining() {
        Remaining { entries: 2, pending: 2 } => Ok(()),
        left => Err(left),
    });
    fixture.server.kill();
    for _ in 0..2 {
        go.send_timeout((), CAP).expect("they run");
    }
    let error = thread::scope(|scope| {
        let stop = scope.spawn(|| runner.stop(Duration::from_secs(1)));
        wait_until(|| stop.is_finished());
        stop.join().expect("no panic").expect_err("nothing could be told")
    });
    assert_eq!(runner.dispatch("slow", &()).expect_err("it is stopped").kind(), ErrorKind::Stopped);
    assert_eq!(error.kind(), ErrorKind::Transient);
    let text = error.to_string();
    assert!(text.contains("the end of 2 tasks could not be acknowledged") && text.contains(STREAM), "{text}");
}

#[test]
#[cfg(target_os = "linux")]
fn many_starts_and_stops_leave_no_thread_no_descriptor_and_no_consumer() {
    in_own_process(|| {
        let fixture = QueueFixture::new("leaks");
        let cycle = || {
            let (note, noted) = noting::<u32>();
            let runner = fixture.builder().task("note", note).start().expect("it starts");
            runner.dispatch("note", &1).expect("it is dispatched");
            noted.recv_timeout(CAP).expect("it is done");
            runner.stop(CAP).expect("it stops");
        };
        cycle();
        expect_no_threads_of_ours();
        let before = fd_count(process::id());
        for _ in 0..rounds(100, 10) {
            cycle();
        }
        expect_no_threads_of_ours();
        eventually(CAP, || match fd_count(process::id()) {
            now if now == before => Ok(()),
            now => Err((now, before)),
        });
        assert_eq!(consumers(&fixture), [""; 0]);
    });
}
