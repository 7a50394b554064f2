//! By default, a stop lets runs finish, and acknowledges them.

use std::thread;

use harness::Proxy;
use taskrunner::runner::Task;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// Stops the runner with this grace, and calls `meanwhile` once the stop has begun.
fn stop(runner: &TaskRunner, grace: Duration, meanwhile: impl FnOnce()) -> Result<(), Error> {
    let leadership = runner.elector().wait_for_leadership(CAP).expect("it leads");
    thread::scope(|scope| {
        let stop = scope.spawn(|| runner.stop(grace));
        leadership.lost().recv_timeout(CAP).expect_err("the stop has begun");
        meanwhile();
        stop.join().expect("no panic")
    })
}

fn length(server: &Server) -> i64 {
    server.command(&["XLEN", "g:queue"]).int()
}

#[test]
fn a_run_finishes_undisturbed_and_the_stop_returns_then() -> TaskResult {
    let (server, (go, may_go)) = (Server::start(), crossbeam_channel::bounded(0));
    let run = move |context: &Context, ()| -> TaskResult {
        may_go.recv_timeout(CAP)?;
        may_go.recv_timeout(CAP)?;
        Ok(context.sleep(Duration::from_millis(100))?)
    };
    let runner = runner_at(&server.url()).task("mail", run).start()?;
    runner.dispatch("mail", &())?;
    go.send_timeout((), CAP)?;

    stop(&runner, HOUR, || go.send_timeout((), CAP).expect("it still runs"))?;
    assert_eq!(length(&server), 0);
    Ok(())
}

#[test]
fn a_longer_run_is_asked_to_end_within_the_grace() -> TaskResult {
    let (server, (began, runs)) = (Server::start(), unbounded());
    let run = move |context: &Context, ()| -> TaskResult {
        began.send(())?;
        Ok(context.sleep(HOUR)?)
    };
    let runner = runner_at(&server.url()).task("export", run).start()?;
    runner.dispatch("export", &())?;
    runs.recv_timeout(CAP)?;

    runner.stop(Duration::from_secs(6))?;
    assert_eq!(length(&server), 1);
    Ok(())
}

#[test]
fn a_server_that_hangs_does_not_delay_the_request_to_end() -> TaskResult {
    let (server, (event, events)) = (Server::start(), unbounded());
    let link = Proxy::to(&server);
    let run = move |context: &Context, ()| {
        event.send("began")?;
        context.cancelled().recv_timeout(2 * CAP).ok();
        event.send("asked")
    };
    let runner = runner_at(&link.url()).task("export", run).start()?;
    runner.dispatch("export", &())?;
    assert_eq!(events.recv_timeout(CAP), Ok("began"));

    link.hold();
    thread::scope(|scope| {
        scope.spawn(|| runner.stop(Duration::from_secs(2)));
        // A call hangs for twice as long.
        assert_eq!(events.recv_timeout(CAP / 2), Ok("asked"));
        link.pass();
    });
    Ok(())
}

#[test]
fn a_run_with_a_checkpoint_is_asked_to_end_at_once_also_if_it_saves_during_the_stop() -> TaskResult {
    let (server, (event, events), (go, may_go)) = (Server::start(), unbounded(), unbounded());
    let run = move |context: &Context, saves_late: bool| -> TaskResult {
        let ended = context.cancelled();
        if !saves_late {
            context.save_checkpoint(&1)?;
        }
        event.send("began")?;
        if saves_late {
            may_go.recv_timeout(CAP)?;
            context.save_checkpoint(&1)?;
        }
        ended.recv_timeout(CAP).ok();
        Ok(event.send(if context.is_cancelled() { "asked" } else { "undisturbed" })?)
    };
    let runner = runner_at(&server.url()).task("import", run).start()?;
    for saves_late in [false, true] {
        runner.dispatch("import", &saves_late)?;
        assert_eq!(events.recv_timeout(CAP), Ok("began"));
    }

    stop(&runner, HOUR, || {
        // Any other run is asked only after 30 s.
        assert_eq!(events.recv_timeout(CAP / 2), Ok("asked"));
        go.send(()).expect("it still runs");
        assert_eq!(events.recv_timeout(CAP / 3), Ok("asked"));
    })?;
    assert_eq!(length(&server), 2);
    Ok(())
}

#[test]
fn an_error_before_the_request_to_end_uses_no_attempt() -> TaskResult {
    let (server, (go, may_go)) = (Server::start(), crossbeam_channel::bounded(0));
    let run = move |_: &Context, ()| -> TaskResult {
        may_go.recv_timeout(CAP)?;
        may_go.recv_timeout(CAP)?;
        Err("the program has closed its database".into())
    };
    let runner =
        runner_at(&server.url()).interrupt_after(CAP).task(Task::new("mail").retries(0), run).start()?;
    runner.dispatch("mail", &())?;
    go.send_timeout((), CAP)?;

    stop(&runner, HOUR, || go.send_timeout((), CAP).expect("it still runs"))?;
    assert_eq!(length(&server), 1);
    assert_eq!(client_at(&server.url()).stats()?.dead_letters, 0);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_run_that_ends_while_redis_is_away_is_acknowledged_later_in_the_grace() -> TaskResult {
    let (server, (go, may_go)) = (Server::start(), crossbeam_channel::bounded(0));
    let link = Proxy::to(&server);
    let run = move |_: &Context, ()| may_go.recv_timeout(CAP).and_then(|()| may_go.recv_timeout(CAP));
    let runner = runner_at(&link.url()).call_limit(CALL_LIMIT).task("mail", run).start()?;
    Task::<()>::new("mail").dispatch(&client_at(&server.url()), &())?;
    go.send_timeout((), CAP)?;

    let outage = || {
        link.refuse(true);
        link.reset_all();
        go.send_timeout((), CAP).expect("it still runs");
        thread::sleep(Duration::from_secs(7));
        link.refuse(false);
    };
    // It may report that the lease could not be released.
    stop(&runner, HOUR, outage).ok();
    assert_eq!(length(&server), 0);
    Ok(())
}
