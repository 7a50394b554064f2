//! Two runs of a unique key, or beyond a limit, never overlap unasked.

use std::sync::atomic::{AtomicU32, Ordering};

use harness::Proxy;
use taskrunner::runner::Task;

use super::unfinished::CHECKS;
use super::*;

/// Waits until the idle time of the only pending entry is reset.
fn wait_for_heartbeat(fixture: &QueueFixture) {
    let mut before = 0;
    wait_until(|| {
        let pending = fixture.server.command(&["XPENDING", STREAM, &fixture.group, "-", "+", "1"]);
        let idle = pending.list()[0].list()[2].int();
        idle < std::mem::replace(&mut before, idle)
    });
}

#[test]
#[ignore = "slow"]
fn a_run_that_is_cut_off_is_asked_to_end_by_its_own_clock_and_uses_no_attempt() {
    for (how, wait) in CHECKS {
        let fixture = QueueFixture::new("cut-off");
        let (proxy, (event, events)) = (Proxy::to(&fixture.server), unbounded());
        let is_first = AtomicU32::new(0);
        let run = move |context: &Context, ()| -> TaskResult {
            event.send(("began", context.attempt()))?;
            if is_first.fetch_add(1, Ordering::Relaxed) == 0 {
                wait(context);
            }
            Ok(event.send(("returned", context.attempt()))?)
        };
        let runner = TaskRunner::builder(proxy.url(), fixture.group.as_str())
            .queue(fixture.queue().reclaim_delay(RECLAIM))
            .call_limit(2 * CAP)
            .task(Task::<()>::new("sync").concurrency(1).retries(0), run)
            .start()
            .expect("good options");
        fixture
            .client()
            .task("sync")
            .connect()
            .and_then(|client| client.dispatch("sync", &()))
            .expect("it is dispatched");
        assert_eq!(events.recv_timeout(CAP), Ok(("began", 1)));

        wait_for_heartbeat(&fixture);
        // No reply can tell it, and no call times out.
        proxy.hold();
        assert_eq!(events.recv_timeout(CAP / 2), Ok(("returned", 1)), "{how}");
        proxy.pass();
        assert_eq!(events.recv_timeout(CAP).map(|(what, _)| what), Ok("began"), "{how}");
        wait_until(|| runner.activity().done == 1);
    }
}

#[test]
#[ignore = "slow"]
fn only_a_run_with_a_lock_or_a_permit_ends_when_it_is_cut_off() -> TaskResult {
    let (server, (event, events)) = (Server::start(), unbounded());
    let (proxy, (finish, may_finish)) = (Proxy::to(&server), unbounded::<()>());
    let run = move |context: &Context, ()| {
        event.send(format!("{} began", context.task()))?;
        crossbeam_channel::select! {
            recv(context.cancelled()) -> _ => event.send(format!("{} was asked", context.task())),
            recv(may_finish) -> _ => Ok(()),
        }
    };
    let tasks = [
        Task::<()>::new("plain"),
        Task::new("rated").rate_limit(10, RECLAIM),
        Task::new("unique").unique(NO_RECLAIM),
    ];
    let builder = runner_at(&proxy.url()).queue(Queue::default().reclaim_delay(3 * RECLAIM));
    let _runner = tasks.iter().fold(builder, |builder, task| builder.task(task, run.clone())).start()?;
    for task in &tasks {
        task.dispatch(&client_at(&server.url()), &())?;
        assert!(events.recv_timeout(CAP)?.ends_with("began"));
    }

    proxy.hold();
    assert_eq!(events.recv_timeout(CAP / 2)?, "unique was asked");
    // The others have had their last heartbeat at about the same time.
    assert_eq!(events.recv_timeout(3 * RECLAIM).ok(), None);
    drop(finish);
    proxy.pass();
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_run_that_begins_after_a_long_wait_for_tasks_is_not_asked_to_end() -> TaskResult {
    let (fixture, (ended, endings)) = (QueueFixture::new("idle"), unbounded());
    let delay = 3 * RECLAIM;
    let run = move |context: &Context, ()| ended.send(context.sleep(delay).is_ok());
    let runner = fixture
        .builder()
        .queue(fixture.queue().reclaim_delay(delay))
        .task(Task::new("long").unique(NO_RECLAIM), run)
        .start()?;
    // The fetch counts as the entry's first heartbeat, and most of the delay has passed since.
    fixture.wait_for_blocked_fetcher();
    std::thread::sleep(delay / 10 * 7);
    runner.dispatch("long", &())?;
    assert_eq!(endings.recv_timeout(CAP), Ok(true));
    Ok(())
}

#[test]
fn unique_tasks_whose_producer_took_no_lock_all_run_one_after_another() -> TaskResult {
    let (fixture, (began, runs), (go, may_go)) = (QueueFixture::new("bare"), unbounded(), unbounded::<()>());
    let sync = Task::<(u32, u32)>::new("sync").unique_by(NO_RECLAIM, |(key, _)| key.to_string()).retries(0);
    let run = move |context: &Context, (key, _): (u32, u32)| -> TaskResult {
        began.send((key, context.attempt()))?;
        Ok(may_go.recv_timeout(CAP)?)
    };
    let runner = fixture.builder().task(sync.clone(), run).start()?;
    // This client knows only the name.
    let client = fixture.client().task("sync").connect()?;
    client.dispatch("sync", &(1, 1))?;
    assert_eq!(runs.recv_timeout(CAP), Ok((1, 1)));
    assert_eq!(sync.dispatch(&client, &(1, 0)).map_err(|error| error.kind()), Err(ErrorKind::Duplicate));

    client.dispatch("sync", &(1, 2))?;
    client.dispatch("sync", &(2, 1))?;
    assert_eq!(runs.recv_timeout(CAP), Ok((2, 1)));
    wait_until(|| client.stats().is_ok_and(|stats| stats.failing == 1));
    assert!(runs.is_empty());

    (0..3).try_for_each(|_| go.send(()))?;
    assert_eq!(runs.recv_timeout(CAP), Ok((1, 1)));
    wait_until(|| runner.activity().done == 3);
    wait_until(|| fixture.server.command(&["KEYS", "taskrunner:unique:*"]).list().is_empty());
    Ok(())
}
