//! A follow-up is enqueued once, and only if its task has succeeded.

use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::{CAP, Proxy};
use taskrunner::runner::{Builder, Context, ErrorKind, Task, TaskResult, TaskRunner, TaskState, TestClient};

use super::{Gate, HOUR, Shop, act, expect_report, step};

const OUTBOX: &str = "shop:queue:outbox:shop";

/// Its task adds one follow-up to its own queue and one to `other`. Neither has a handler.
fn start_gated(builder: Builder) -> Result<(TaskRunner, Gate), taskrunner::runner::Error> {
    let gate = Gate::new();
    let own = gate.clone();
    let builder = builder.task(step(), move |context: &Context, _| {
        context.then(Task::<u32>::new("next"), &1)?;
        context.then(Task::<u32>::new("next").queue("other"), &2)?;
        own.pass()
    });
    Ok((builder.start()?, gate))
}

#[test]
fn only_the_attempt_that_succeeds_has_follow_ups_and_they_inherit_its_headers() -> TaskResult {
    let (shop, (note, notes)) = (Shop::new(), unbounded());
    let _runner = shop
        .instance()
        .middleware(|context, next| match (next.run(), context.attempt()) {
            (_, 2) => Err("overruled".into()),
            (result, _) => result,
        })
        .task(step().backoff(|_| Duration::ZERO), |context: &Context, _| {
            context.then(Task::<u32>::new("next").returning::<()>(HOUR), &context.attempt())?;
            act(context, if context.attempt() == 1 { "fail" } else { "ok" }.to_owned())
        })
        .task("next", move |context: &Context, attempt: u32| note.send((attempt, context.headers().clone())))
        .start()?;
    step().prepare(&shop.client).header("tenant", "7").send("")?;
    shop.wait_for_count("XLEN", "shop:queue", 0);
    assert_eq!(Vec::from_iter(notes.try_iter()), [(3, [("tenant".into(), "7".into())].into())]);
    Ok(())
}

#[test]
fn a_run_that_was_taken_over_or_cancelled_has_no_follow_ups() -> TaskResult {
    let shop = Shop::new();
    let (runner, gate) = start_gated(shop.instance())?;
    let id = step().dispatch(&shop.client, "taken over")?;
    gate.hold(|| shop.take_over(&id));
    let id = step().dispatch(&shop.client, "cancelled")?;
    // Without a notification, so that only the script can know.
    gate.hold(|| _ = shop.server.command(&["ZADD", "shop:queue:cancelled:shop", "1e15", &id]));
    runner.stop(CAP)?;
    shop.wait_for_payloads("queue", TaskState::Running, &[r#""taken over""#]);
    assert_eq!(
        [shop.count("XLEN", "shop:queue"), shop.count("XLEN", "shop:other"), shop.count("ZCARD", OUTBOX)],
        [1, 0, 0]
    );
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_lost_reply_repeats_no_follow_up() -> TaskResult {
    let shop = Shop::new();
    let proxy = Proxy::to(&shop.server);
    let (runner, gate) = start_gated(TaskRunner::builder(shop.url_by(&proxy), "shop").call_limit(CAP))?;
    step().dispatch(&shop.client, "")?;
    gate.hold(|| proxy.delay_replies(Duration::from_millis(300)));
    shop.wait_for_count("EXISTS", super::RECORDS, 1);
    proxy.reset_all();
    proxy.delay_replies(Duration::from_millis(100));
    shop.wait_for_count("XLEN", "shop:other", 1);
    proxy.reset_all();
    proxy.pass();
    shop.wait_for_count("ZCARD", OUTBOX, 0);
    runner.stop(CAP)?;
    assert_eq!(["shop:queue", "shop:other"].map(|stream| shop.count("XLEN", stream)), [1, 1]);
    Ok(())
}

#[test]
fn a_missing_permission_is_reported_and_neither_loses_nor_repeats_a_follow_up() -> TaskResult {
    let (shop, (report, reports)) = (Shop::new(), unbounded());
    let (_runner, gate) =
        start_gated(shop.instance().on_error(move |error| _ = report.send(error.to_string())))?;
    for (done, command) in (1..).zip(["xadd", "hset", "zadd", "zrange", "xdel", "pexpire"]) {
        let set = |sign| _ = shop.server.command(&["ACL", "SETUSER", "tasks", &format!("{sign}{command}")]);
        step().dispatch(&shop.client, "")?;
        gate.hold(|| {
            reports.try_iter().for_each(drop);
            set('-');
        });
        expect_report(&reports, "could not acknowledge 1 task");
        set('+');
        shop.wait_for_count("XLEN", "shop:other", done);
        assert_eq!(shop.count("XLEN", "shop:queue"), done, "without {command}");
    }
    Ok(())
}

#[test]
fn a_follow_up_reaches_its_queue_on_a_full_server_without_notifications_during_a_stop() -> TaskResult {
    let shop = Shop::new();
    shop.server.command(&["ACL", "SETUSER", "tasks", "-publish"]);
    let gate = Gate::new();
    let waits = gate.clone();
    let runner = shop
        .instance()
        .task(step(), move |context: &Context, script| waits.pass().and_then(|()| act(context, script)))
        .start()?;
    step().dispatch(&shop.client, "other>ok")?;
    gate.hold(|| _ = shop.server.command(&["CONFIG", "SET", "maxmemory", "1"]));
    runner.stop(CAP)?;
    assert_eq!(["shop:queue", "shop:other"].map(|stream| shop.count("XLEN", stream)), [0, 1]);
    assert_eq!(shop.client.inspector().queue_names()?, ["other", "queue"]);
    Ok(())
}

#[test]
fn a_unique_task_can_follow_itself_and_a_duplicate_counts_as_cancelled() -> TaskResult {
    let unique = || Task::<u32>::new("unique").unique(HOUR);
    for shop in [Shop::new(), Shop::on_cluster()] {
        unique().queue("other").dispatch(&shop.client, &9)?;
        let run = move |context: &Context, left: u32| match left {
            0 => context.then(unique().queue("other"), &0),
            _ => context.then(unique(), &(left - 1)),
        };
        shop.client.inspector().pause("other")?;
        let _runner = shop.instance().add_queue("other").task(unique(), run).start()?;
        let mut batch = shop.client.batch(step(), "final")?;
        batch.add(unique(), &3)?;
        batch.seal()?;
        let info = shop.finished(batch.id());
        assert_eq!((info.succeeded, info.cancelled), (4, 1));
        shop.wait_for_payloads("other", TaskState::Waiting, &["9"]);
        assert_eq!(shop.server.command(&["KEYS", "taskrunner:unique:*"]).list().len(), 1);
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_task_can_have_10_000_follow_ups_and_no_more() -> TaskResult {
    let (shop, (note, notes)) = (Shop::new(), unbounded());
    let run = move |context: &Context, _| {
        note.send(
            (0..20_000).find_map(|_| context.then(step().queue("other"), "").err()).map(|error| error.kind()),
        )
    };
    let _runner = shop.instance().task(step(), run).start()?;
    step().dispatch(&shop.client, "")?;
    assert_eq!(notes.recv_timeout(CAP)?, Some(ErrorKind::Payload));
    shop.wait_for_count("XLEN", "shop:other", 10_000);
    Ok(())
}

#[test]
fn a_limit_key_of_the_wrong_type_repeats_no_follow_up() -> TaskResult {
    let (shop, (report, reports), key) = (Shop::new(), unbounded(), "shop:queue:limit-held:shop");
    let run = |context: &Context, _| {
        context.then(Task::<u32>::new("plain"), &1)?;
        context.then(Task::<u32>::new("limited").concurrency(1), &2)
    };
    shop.server.command(&["SET", key, "text"]);
    let runner = shop
        .instance()
        .task(step(), run)
        .on_error(move |error| _ = report.send(error.to_string()))
        .start()?;
    step().dispatch(&shop.client, "")?;
    expect_report(&reports, "could not acknowledge");
    shop.server.command(&["DEL", key]);
    runner.stop(CAP)?;
    assert_eq!(shop.count("XLEN", "shop:queue"), 2);
    Ok(())
}

#[test]
fn middleware_that_ignores_a_failure_keeps_only_its_own_follow_ups() -> TaskResult {
    let client = TestClient::new().middleware(|context, next| {
        context.then(step(), "of the middleware")?;
        next.run().or(Ok(()))
    });
    client.dispatch("first", &())?;
    client.run("first", |context, ()| act(context, "queue>half".into()).and(act(context, "fail".into())))?;
    assert_eq!(client.dispatched(step()), ["of the middleware"]);
    Ok(())
}
