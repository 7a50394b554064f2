//! Calls that rely on type inference or coercion, which a more generic signature can break. They only have to compile.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use taskrunner::election::{self, JobControl, Shards};
use taskrunner::runner::{
    self, Client, ClientBuilder, Context, Monitor, Queue, Task, TaskResult, TestClient,
};

use super::HOUR;

fn stores(client: redis::Client, url: String, text: &Rc<String>) -> TaskResult {
    election::control_job(url.as_str(), text, JobControl::Pause)?;
    election::group_status(&url, text)?;
    election::inspect_shards(&client, text)?;
    election::groups(client.get_connection_info())?;
    election::once_per(url.as_str(), text, HOUR, |_| Ok(()))?;
    election::once_per(&url, text, HOUR, |leadership| Ok(leadership.check()?))?;
    election::once_per(&client, text, HOUR, |_| Err("text".into()))?;
    election::once_per(client.get_connection_info(), text, HOUR, |_| Ok(()))?;
    Ok(())
}

fn shards(shards: Shards, text: &Rc<String>) -> TaskResult {
    shards.wait_until_ready(None)?;
    shards.wait_until_ready(HOUR)?;
    shards.set_names(["first", "second"])?;
    shards.set_names(shards.names().iter())?;
    shards.set_names((0..9).map(|number| number.to_string()))?;
    _ = shards.holder(text);
    Ok(())
}

fn builders(runner: runner::Builder, client: ClientBuilder, test: TestClient) -> TaskResult {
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

fn payloads(client: Arc<Client>, test: TestClient, context: &Context, name: &Rc<String>) -> TaskResult {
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
