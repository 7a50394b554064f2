//! An outage makes us quieter: repeated errors are counted, and reconnects back off.

use std::net::Ipv4Addr;
use std::thread;
use std::time::Instant;

use harness::server::free_port;
use harness::warnings::warnings;
use harness::{Proxy, in_own_process};
use taskrunner::runner::{Completion, Retry, Task, TaskWithResult};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn double() -> TaskWithResult<u32, u32> {
    Task::new("double").returning(NO_RECLAIM)
}

/// Makes the proxy close each connection that it accepts.
fn drop_connections(proxy: &Proxy) {
    proxy.retarget((Ipv4Addr::LOCALHOST, free_port()).into());
    proxy.reset_all();
}

/// How many warnings with one cause there can have been since this time.
fn most_warnings(since: Instant) -> usize {
    1 + since.elapsed().as_secs() as usize / 60
}

#[test]
fn the_log_counts_the_dead_letters_of_each_task_and_on_error_gets_them_all() {
    in_own_process(|| {
        let warnings = warnings();
        let fixture = QueueFixture::new("counted");
        let began = Instant::now();
        let give_up = |_: &Context, _: u32| Err::<(), _>(Retry::never("the vendor is down"));
        let runner = fixture.builder().task("many", give_up).task("one", give_up).start().expect("it starts");

        assert!(runner.client().dispatch_many("many", 0..100).iter().all(Result::is_ok));
        wait_until(|| fixture.errors(ErrorKind::Lost).len() == 100);
        runner.dispatch("one", &0).expect("it is dispatched");
        fixture.wait_for_error(ErrorKind::Lost, "\"one\"");
        runner.stop(CAP).expect("it stops");

        let of_many = warnings.with("\"many\"");
        assert!((1..=most_warnings(began)).contains(&of_many.len()), "{of_many:?}");
        assert_eq!(warnings.with("\"one\"").len(), 1);
    });
}

#[test]
fn the_log_counts_deleted_entries_and_the_panics_of_a_callback() {
    in_own_process(|| {
        let warnings = warnings();
        let fixture = QueueFixture::new("counted");
        let began = Instant::now();
        let (sender, errors) = unbounded();
        let on_error = move |error: &Error| {
            sender.send(error.kind()).ok();
            panic!("a bug");
        };
        fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
        fixture.fill(5);
        abandon_all_entries(&fixture);
        fixture.server.command(&["XTRIM", STREAM, "MAXLEN", "0"]);

        let (note, _) = noting::<u32>();
        let runner =
            fixture.reclaiming_builder().on_error(on_error).task("note", note).start().expect("it starts");
        for _ in 0..5 {
            while errors.recv_timeout(CAP).expect("an error") != ErrorKind::Lost {}
        }
        runner.stop(Duration::ZERO).ok();

        for part in ["was deleted from the stream", "a callback of the task runner panicked"] {
            let logged = warnings.with(part);
            assert!((1..=most_warnings(began)).contains(&logged.len()), "{logged:?}");
        }
    });
}

#[test]
fn a_listener_backs_off_from_a_server_that_drops_each_subscription() -> TaskResult {
    let server = Server::start();
    let client = client_at(&server.url());
    let began = Instant::now();
    for _ in 0..6 {
        wait_until(|| {
            // Each wait keeps the listener alive.
            double().wait(&client, "1-0", Duration::from_millis(1)).expect("an answer");
            server.command(&["CLIENT", "KILL", "TYPE", "pubsub"]).int() > 0
        });
    }
    // The pauses add up to 1.55 s, and a slow machine can only make them longer.
    assert!(began.elapsed() > SECOND);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn waiters_leave_reconnecting_to_their_listener_and_get_their_results_afterwards() -> TaskResult {
    const WAITERS: u64 = 40;
    let server = Server::start();
    let proxy = Proxy::to(&server);
    let client = client_at(&proxy.url());
    let id = double().dispatch(&client, &21)?;

    drop_connections(&proxy);
    double().wait(&client, &id, SECOND).expect_err("nobody answers");

    thread::scope(|scope| {
        let began = Instant::now();
        let before = proxy.traffic().connections;
        let waiters =
            Vec::from_iter((0..WAITERS).map(|_| scope.spawn(|| double().wait(&client, &id, 2 * CAP))));
        thread::sleep(4 * SECOND);
        let connections = proxy.traffic().connections - before;
        let rounds = 1 + began.elapsed().as_secs() / 5;

        let _runner = runner_at(&server.url())
            .task_with_result(double(), |_: &Context, number| Ok::<_, Infallible>(2 * number))
            .start()?;
        proxy.retarget(server.address());
        for waiter in waiters {
            assert_eq!(waiter.join().expect("no panic")?, Some(Completion::Succeeded(42)));
        }
        assert!(connections <= 3 * rounds * WAITERS, "{connections} connections");
        Ok(())
    })
}

#[test]
#[ignore = "slow"]
fn the_queues_of_a_runner_share_their_reconnects_in_a_long_outage() -> TaskResult {
    let server = Server::start();
    let proxy = Proxy::to(&server);
    let (note, runs) = noting::<u32>();
    let (sender, errors) = unbounded();
    let mut builder = runner_at(&proxy.url()).task("note", note);
    for number in 0..20 {
        builder = builder.add_queue(Queue::named(number.to_string()));
    }
    let runner = builder.on_error(move |error| _ = sender.send(error.to_string())).start()?;
    wait_until(|| runner.is_leader());

    drop_connections(&proxy);
    while !errors.recv_timeout(CAP)?.contains("could not fetch") {}
    thread::sleep(7 * SECOND);

    let began = Instant::now();
    let before = proxy.traffic().connections;
    thread::sleep(2 * SECOND);
    let connections = proxy.traffic().connections - before;
    // Each queue has five chores that try once a second. The bound includes the election's connections.
    assert!(connections <= 30 * (1 + began.elapsed().as_secs()), "{connections} connections");

    // A dispatch always makes its own attempt.
    proxy.retarget(server.address());
    runner.dispatch("note", &7)?;
    assert_eq!(runs.recv_timeout(CAP)?, (7, 1));
    Ok(runner.stop(CAP)?)
}
