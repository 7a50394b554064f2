//! Calls that rely on type inference or coercion, which a more generic signature can break. They only have to compile.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use taskrunner::election::{self, Elector, Fence, Leadership, MemoryStore, RunLog, RunOutcome, Shards};
use taskrunner::runner::{
    self, Client, Context, Dispatch, Next, Retry, Task, TaskQuery, TaskResult, TaskRunner, TaskState,
    TestClient,
};

use super::HOUR;

fn stores(client: redis::Client, text: &Rc<String>, leadership: Arc<Leadership>) -> TaskResult {
    Elector::builder(text.as_str(), "group");
    Client::builder(&client, "group");
    TaskRunner::builder(client.get_connection_info(), "group");
    let store = MemoryStore::new();
    election::group_status(&store, text)?;
    election::history(&store, text)?;
    election::inspect_shards(&store, text)?;
    let log = RunLog::open(&store, text)?;
    log.finish(&log.start(&leadership, None)?, RunOutcome::Failed, text)?;
    log.set_due(&leadership, None, None)?;
    election::join_metrics([text.as_str()]);
    election::join_metrics(&vec![String::new()]);

    let (fence, mut connection) = (Fence::by_lease(&leadership), client.get_connection()?);
    fence.exec(&mut connection, &[], &redis::pipe())?;
    let (_,): (u64,) = fence.query(&mut connection, &["key"], redis::pipe().incr("key", 1))?;
    Ok(())
}

fn shards(store: MemoryStore, text: &Rc<String>) -> TaskResult {
    Shards::builder(store.clone(), "group", (0..9).map(|number| number.to_string()));
    let shards = Shards::builder(store, "group", ["first", "second"])
        .lead(|_, _| Ok(()))
        .lead(|name, _| Err(name.into()))
        .lead(|_, leadership| {
            loop {
                leadership.sleep(HOUR)?;
            }
        })
        .on_error(|name, error| _ = (name.unwrap_or("all").len(), error.kind()))
        .renew_error(Default::default())
        .max_per_instance("1".parse()?)
        .start()?;
    shards.add(text)?;
    shards.remove(text)?;
    shards.leadership(text);
    Ok(())
}

fn handlers(builder: runner::Builder) -> TaskResult {
    fn wrap(_: &Context, next: Next<'_>) -> TaskResult {
        next.run()
    }
    fn count(_: &Context, text: String) -> io::Result<usize> {
        Ok(text.len())
    }
    builder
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

fn payloads(client: Arc<Client>, test: TestClient, context: &Context, name: &Rc<String>) -> TaskResult {
    let text = Task::<String>::new("text");
    text.prepare(&client).headers(context.headers()).queue(context.queue()).send("borrowed")?;
    text.prepare(&test).send_many(&vec![String::new()]);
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
    inspector.purge(name, &vec![], drop)?;
    Ok(())
}

fn variance<'short, 'long: 'short>(dispatch: Dispatch<'long, Task<u8>>) -> Dispatch<'short, Task<u8>> {
    dispatch
}
