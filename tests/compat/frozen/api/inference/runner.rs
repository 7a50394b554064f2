//! Handlers, payloads and hooks.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::SystemTime;

use taskrunner::election::{self, Elector};
use taskrunner::runner::{
    Builder, Client, ClientBuilder, Context, Dispatch, Error, FailedTask, Monitor, Next, Queue, Retry,
    Schedule, Task, TaskQuery, TaskResult, TaskState, TestClient,
};

use crate::frozen::setup::HOUR;

fn handlers(builder: Builder, name: String) -> TaskResult {
    fn handle(_: &Context, _: Vec<u8>) -> io::Result<()> {
        Ok(())
    }
    _ = builder
        .queue(Default::default())
        .workers("4".parse()?)
        .task("name", handle)
        .task(&name, handle)
        .task(Task::new("type from the handler").retries(1), handle)
        .task(
            Task::<String>::new("type from the task"),
            |_, text| if text.is_empty() { Ok(()) } else { Err(text) },
        )
        .task(Task::new("type from the key").unique_by(HOUR, |key: &u8| key.to_string()), |context, _| {
            context.sleep(HOUR)
        })
        .task("no payload", |_, ()| -> TaskResult { Err(Retry::never("failed"))? })
        .declare(Task::<String>::new("key from the type").unique_by(HOUR, |key| key.as_str().into()))
        .periodic(name, &[1, 2][..], Schedule::every(HOUR).missed(Default::default()))
        .capacity(|load| load.length.try_into().unwrap_or(1))
        .start()?;
    Ok(())
}

fn middleware_results_and_limits(builder: Builder) -> TaskResult {
    fn wrap(_: &Context, next: Next<'_>) -> TaskResult {
        next.run()
    }
    fn count(_: &Context, text: String) -> io::Result<usize> {
        Ok(text.len())
    }
    _ = builder
        .add_queue("name")
        .middleware(wrap)
        .middleware(|_, _| Ok(()))
        .middleware(|_, _| Err(Retry::postpone(HOUR))?)
        .task_with_result(Task::new("types from the handler").returning(HOUR), count)
        .task(Task::new("type from the key").concurrency_by(1, |key: &u8| key.to_string()), |context, _| {
            context.sleep(HOUR)
        })
        .declare(Task::<String>::new("key from the type").rate_limit_by(1, HOUR, |key| key.as_str().into()))
        .start()?;
    Ok(())
}

fn hooks_and_coalescing(runner: Builder, client: ClientBuilder, test: TestClient) -> TaskResult {
    _ = client.on_dispatch(|task, headers| _ = headers.insert("task".into(), task.into()));
    _ = test.on_dispatch(|task, headers| headers.retain(|name, _| task.starts_with(name)));
    runner
        .on_dispatch(|_, headers| headers.clear())
        .add_queue(Queue::from("name").max_workers("1".parse()?))
        .task(Task::new("type from the key").coalesce_by(u8::to_string), |context, _| context.sleep(HOUR))
        .declare(Task::<String>::new("key from the type").coalesce_by(|key| key.as_str().into()))
        .for_test()?;
    Ok(())
}

fn payloads(client: Arc<Client>, test: TestClient, name: &Rc<String>) -> TaskResult {
    let text = Task::<String>::new("text");
    text.dispatch(&client, "borrowed")?;
    text.dispatch(&test, &String::new())?;
    text.dispatch_at(&client, "borrowed", SystemTime::now())?;
    let texts = vec![String::new()];
    _ = text.dispatch_many(&client, &texts);
    _ = text.dispatch_many(&client, texts);
    Task::<Vec<u8>>::new("slice").dispatch(&client, &[1_u8][..])?;
    Task::<u64>::new("literal").dispatch(&client, &1)?;
    _ = Task::<u64>::new("literals").dispatch_many(&client, 1..=3);
    client.dispatch(name, &serde_json::json!({"any": "JSON"}))?;
    client.cancel(name)?;
    client.retry_now(None)?;
    let _: Vec<u8> = test.dispatched("type from the result");
    Ok(())
}

fn dispatches_and_workflows(
    client: Arc<Client>,
    test: TestClient,
    context: &Context,
    name: &Rc<String>,
) -> TaskResult {
    let text = Task::<String>::new("text");
    text.prepare(&client).headers(context.headers()).queue(context.queue()).send("borrowed")?;
    let texts = vec![String::new()];
    _ = text.prepare(&test).send_many(&texts);
    _ = text.prepare(&test).send_many(texts);
    Task::<u64>::new("literal").prepare(&client).send(&1)?;
    client.prepare(name).send(&serde_json::json!({"any": "JSON"}))?;
    context.then(&text, "borrowed")?;
    let _page: u64 = context.checkpoint()?.unwrap_or(0);
    let mut batch = client.batch(&text, "borrowed")?;
    batch.add(&text, "borrowed")?;
    batch.add_many(Task::<u64>::new("literals"), 1..=3)?;
    text.returning::<u8>(HOUR).wait(&client, name, HOUR)?;
    let _: Vec<u8> = test.dispatched_to(name, "type from the result");

    let inspector = client.for_queue(name)?.inspector();
    inspector.task(name, name)?;
    inspector.list(name, &TaskQuery::new("waiting".parse()?).limit("1".parse()?))?;
    inspector.purge(name, &[TaskState::Dead], |count| _ = count.pow(2))?;
    inspector.purge(name, &Vec::new(), drop)?;
    Ok(())
}

fn texts_and_delayed_follow_ups(
    client: Arc<Client>,
    test: TestClient,
    context: &Context,
    name: &Rc<String>,
) -> TaskResult {
    let text = Task::<String>::new("text");
    text.prepare(&client).idempotency_key(name.to_string(), HOUR).to_text("borrowed")?;
    Task::<u64>::new("literal").prepare(&test).to_text(&1)?;
    client.prepare(name).to_text(&serde_json::json!({"any": "JSON"}))?;
    context.then_after(&text, "borrowed", HOUR)?;
    context.then_after(Task::<u64>::new("literal"), &1, HOUR)?;
    client.batch(&text, "borrowed")?.add_after(&text, "borrowed", HOUR)?;
    text.returning::<u8>(HOUR).wait_for(&client, &test.send_text(name)?, HOUR)?;
    Ok(())
}

fn inspection(client: Client, monitor: Monitor, name: &Rc<String>) -> TaskResult {
    client.inspector().hand_over(name)?;
    _ = monitor.snapshot_of(name)?.stuck_after(Default::default());
    Ok(())
}

fn relay(builder: election::Builder, client: Client) -> election::Builder {
    builder.lead(move |leadership| {
        client.relay(
            &leadership,
            |limit| io::Result::Ok((0..limit.min(9)).map(|id| (id, "text".into())).collect()),
            |ids| ids.iter().try_for_each(|id| id.checked_sub(1).map(drop).ok_or("another type of error")),
        )
    })
}

fn errors(elector: &Elector) -> Result<(), Error> {
    Ok(elector.stop()?)
}

fn variance_of_a_failed_task<'short, 'long: 'short>(failed: FailedTask<'long>) -> FailedTask<'short> {
    failed
}

fn variance_of_a_dispatch<'short, 'long: 'short>(
    dispatch: Dispatch<'long, Task<u8>>,
) -> Dispatch<'short, Task<u8>> {
    dispatch
}
