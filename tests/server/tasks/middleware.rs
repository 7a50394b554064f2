//! Middleware, follow-up tasks and the callback for dead letters.

use std::io;

use crossbeam_channel::unbounded;
use harness::CAP;
use taskrunner::runner::{Builder, Context, Error, ErrorKind, Next, Retry, Task, TaskResult};

use super::{QueueFixture, field, noting};

/// With a reclaim delay so long that a stalled machine runs no task twice.
pub(super) fn instance(fixture: &QueueFixture) -> Builder {
    fixture.builder()
}

/// Ends as its payload says.
pub(super) fn act(context: &Context, what: String) -> TaskResult {
    match &*what {
        "fail" => Err(io::Error::from(io::ErrorKind::NotFound).into()),
        "give up" => Err(Retry::never(io::Error::from(io::ErrorKind::NotFound)).into()),
        "panic" => panic!("a bug"),
        "sleep" => Ok(context.sleep(CAP * 10)?),
        _ => Ok(()),
    }
}

#[test]
fn middleware_nests_in_the_order_added_and_also_wraps_follow_ups() {
    let (fixture, (log, lines)) = (QueueFixture::new("middleware"), unbounded());
    let layer = |name: &'static str| {
        let log = log.clone();
        move |context: &Context, next: Next<'_>| {
            log.send(format!("<{name} {} {}>", context.task(), next.payload()))?;
            next.run().inspect(|()| _ = log.send(format!("</{name}>")))
        }
    };
    let builder =
        instance(&fixture).workers(1).middleware(layer("a")).task("act", act).middleware(layer("b"));
    let first = |context: &Context, _: u32| context.client().dispatch("act", context.queue()).map(drop);
    let runner = builder.task("first", first).start().expect("it starts");
    runner.dispatch("first", &7).expect("it is dispatched");
    let logged: String = (0..8).map(|_| lines.recv_timeout(CAP).expect("a line")).collect();
    assert_eq!(logged, r#"<a first 7><b first 7></b></a><a act "tests:queue"><b act "tests:queue"></b></a>"#);
}

#[test]
fn middleware_sees_the_real_error_and_decides_the_result() {
    let fixture = QueueFixture::new("middleware-errors");
    let builder = instance(&fixture).task("act", act).middleware(|_, next| {
        let Err(error) = next.run() else { return Err(Retry::never("vetoed").into()) };
        if error.downcast_ref::<Retry>().map_or(&*error, Retry::get_ref).is::<io::Error>() {
            return Ok(());
        }
        Err(Retry::never(format!("{:?}, {error}", error.downcast_ref().map(Error::kind))).into())
    });
    let runner = builder.workers(1).start().expect("it starts");
    let ids =
        ["fail", "give up", "panic", "succeed"].map(|what| runner.dispatch("act", what).expect("an id"));
    fixture.wait_until_empty();
    let error = |id, end| format!("task \"act\" ({id} in queue \"tests:queue\", attempt 1) {end}");
    assert_eq!(
        Vec::from_iter(fixture.dead_letters().iter().map(|letter| field(letter, "error"))),
        [error(&ids[2], "panicked: Some(Panicked), a bug"), error(&ids[3], "failed: vetoed")]
    );
}

#[test]
fn middleware_can_skip_a_task_or_panic_but_cannot_discard_an_unreadable_one() {
    let (fixture, (note, noted)) = (QueueFixture::new("middleware-skips"), noting::<u32>());
    let builder = instance(&fixture).task("note", note).middleware(|_, next| match next.payload() {
        "1" => panic!("a bug"),
        "3" => next.run(),
        _ => Ok(()),
    });
    let runner = builder.workers(1).start().expect("it starts");
    fixture.fill(3);
    assert_eq!(noted.recv_timeout(CAP), Ok((3, 1)));
    fixture.wait_for_error(ErrorKind::Panicked, "panicked, and is tried again");
    runner.dispatch("note", "text").expect("it is dispatched");
    fixture.wait_for_error(ErrorKind::Payload, "waits up to an hour");
}

#[test]
fn on_dead_letter_sees_each_dead_letter_once_and_cannot_discard_it() {
    let (fixture, (log, seen)) = (QueueFixture::new("dead-letter-callback"), unbounded());
    let runner = instance(&fixture)
        .task(Task::new("act").retries(1).backoff(|_| Default::default()), act)
        .failed_task_tries(1)
        .on_failed_task(|task| if task.payload() == Some("\"panic\"") { Ok(()) } else { Err("not handled") })
        .on_dead_letter(move |task| {
            log.send(format!("{} {} {:?} {}", task.queue(), task.id(), task.name(), task.attempts())).ok();
            assert!(task.name().is_some(), "a bug");
        })
        .start()
        .expect("it starts");
    let [failed, ..] = ["fail", "panic", "succeed"].map(|what| runner.dispatch("act", what).expect("an id"));
    assert_eq!(seen.recv_timeout(CAP), Ok(format!("tests:queue {failed} Some(\"act\") 2")));
    let invalid = fixture.add_entry("payload", "{");
    fixture.wait_for_error(
        ErrorKind::Panicked,
        &format!("on_dead_letter panicked for {invalid} in queue \"tests:queue\""),
    );
    fixture.wait_until_empty();
    assert_eq!(Vec::from_iter(seen.try_iter()), [format!("tests:queue {invalid} None 1")]);
    assert_eq!(fixture.dead_letters().len(), 2);
}

#[test]
fn every_attempt_and_the_dead_letter_callback_see_the_queue_and_the_headers() {
    let (fixture, (log, seen)) = (QueueFixture::new("context-headers"), unbounded());
    let log_dead = log.clone();
    let runner = instance(&fixture)
        .add_queue("urgent")
        .task(Task::new("act").retries(1).backoff(|_| Default::default()), act)
        .middleware(move |context, next| {
            log.send(format!("{} {:?}", context.queue(), context.header("trace")))?;
            next.run()
        })
        .on_dead_letter(move |task| {
            _ = log_dead.send(format!("{} {:?}", task.queue(), task.headers().get("trace")));
        })
        .start()
        .expect("it starts");
    runner
        .client()
        .prepare("act")
        .queue("urgent")
        .header("trace", "7")
        .send("fail")
        .expect("it is dispatched");
    assert_eq!([(); 3].map(|()| seen.recv_timeout(CAP).expect("a call")), ["urgent Some(\"7\")"; 3]);
}

#[test]
fn a_hook_sets_the_headers_of_every_kind_of_dispatch() -> TaskResult {
    let (fixture, (sender, traces)) = (QueueFixture::new("hook"), unbounded());
    let hook = |task: &str, headers: &mut std::collections::BTreeMap<String, String>| {
        assert_ne!(task, "forbidden");
        *headers.entry("trace".to_owned()).or_default() += "+";
    };
    let (client, task) = (fixture.client().on_dispatch(hook).connect()?, Task::<u32>::new("job"));
    task.prepare(&client).header("trace", "own").send(&0)?;
    task.dispatch_after(&client, &2, std::time::Duration::ZERO)?;
    let mut batch = client.batch(&task, &3)?;
    batch.add_many(&task, [4]).and(batch.seal())?;
    let refused = Task::<()>::new("forbidden").dispatch(&client, &()).expect_err("the hook panics");
    assert_eq!(refused.kind(), ErrorKind::Panicked);
    let work = move |context: &Context, number: u32| -> TaskResult {
        sender.send((number, context.header("trace").unwrap_or_default().to_owned()))?;
        Ok((number == 0).then(|| context.then(Task::<u32>::new("job"), &1)).transpose().map(drop)?)
    };
    let _runner = fixture.builder().on_dispatch(hook).task(&task, work).start()?;
    let mut found = (0..5).map(|_| traces.recv_timeout(CAP)).collect::<Result<Vec<_>, _>>()?;
    found.sort();
    assert_eq!(Vec::from_iter(found.into_iter().map(|(_, trace)| trace)), ["own+", "own++", "+", "+", "+"]);
    Ok(())
}

#[test]
fn a_failure_that_middleware_hides_leaves_no_delayed_follow_up() -> TaskResult {
    let client = taskrunner::runner::TestClient::new().middleware(|_, next| next.run().or(Ok(())));
    client.dispatch("first", &())?;
    client.run("first", |context: &Context, ()| -> TaskResult {
        context.then_after(Task::<()>::new("next"), &(), std::time::Duration::ZERO)?;
        Err("down".into())
    })?;
    assert!(client.dispatched::<()>("next").is_empty());
    Ok(())
}

#[test]
#[ignore = "slow"]
fn follow_ups_that_a_failure_discards_do_not_count_against_the_limits() -> TaskResult {
    let next = Task::<String>::new("next");
    for (count, size) in [(10_000, 0), (1, (16 << 20) - 1000)] {
        let report = next.clone();
        let client = taskrunner::runner::TestClient::new().middleware(move |context, rest| {
            rest.run().expect_err("the task fails");
            Ok(context.then(&report, &"failed".repeat(200))?)
        });
        client.dispatch("first", &())?;
        client.run("first", |context: &Context, ()| -> TaskResult {
            for _ in 0..count {
                context.then(&next, &"x".repeat(size)).expect("there is room");
            }
            Err("down".into())
        })?;
        assert_eq!(client.dispatched(&next), ["failed".repeat(200)]);
    }
    Ok(())
}
