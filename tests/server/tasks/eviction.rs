//! A server that evicts keys takes no task away.

use harness::replicas::ok;
use taskrunner::runner::{Cancellation, Schedule, Task};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

fn limit_memory(server: &Server, bytes: &str, policy: &str) {
    ok(server, &["CONFIG", "SET", "maxmemory-policy", policy]);
    ok(server, &["CONFIG", "SET", "maxmemory", bytes]);
}

fn evict_keys_with_an_expiry(server: &Server) {
    limit_memory(server, "1", "volatile-lru");
    wait_until(|| server.command(&["INFO", "keyspace"]).text().contains("expires=0"));
    limit_memory(server, "0", "noeviction");
}

fn expiry_of_records(fixture: &QueueFixture) -> i64 {
    fixture.server.command(&["PTTL", &format!("{STREAM}:records:{}", fixture.group)]).int()
}

#[test]
fn a_producer_refuses_a_server_that_may_evict_any_key() -> TaskResult {
    let (server, task) = (Server::start(), Task::<u32>::new("mail"));
    let writes = |client: &Client| {
        [
            task.dispatch(client, &1).map(drop),
            task.dispatch_after(client, &1, HOUR).map(drop),
            client.batch(&task, &1).and_then(|mut batch| batch.seal()),
            client.set_schedule(&task, &1, Schedule::every(HOUR)),
        ]
    };
    let connect = |url: String| Client::builder(url, "shop").call_limit(CAP).connect();

    limit_memory(&server, "1gb", "allkeys-lru");
    let client = connect(server.plain_url())?;
    for result in writes(&client) {
        let error = result.expect_err("it is refused");
        assert!(error.kind() == ErrorKind::Permanent && error.to_string().contains("allkeys-lru"), "{error}");
    }
    assert_eq!(server.command(&["DBSIZE"]).int(), 0);
    writes(&connect(server.url())?).into_iter().try_for_each(|result| result)?;

    limit_memory(&server, "0", "allkeys-lru");
    writes(&client).into_iter().try_for_each(|result| result)?;
    limit_memory(&server, "1gb", "volatile-lru");
    Ok(writes(&connect(server.plain_url())?).into_iter().try_for_each(|result| result)?)
}

#[test]
fn an_unfinished_batch_outlasts_the_eviction_of_every_key_with_an_expiry() -> TaskResult {
    let (fixture, (note, ran)) = (QueueFixture::new("evicted"), noting::<u32>());
    let client = fixture.client().connect()?;
    let (member, last) = (Task::<u32>::new("member"), Task::<u32>::new("last"));
    // A finished batch gives the records an expiry.
    client.batch(&last, &1)?.seal()?;
    assert!(expiry_of_records(&fixture) > 0);

    let mut batch = client.batch(&last, &2)?;
    batch.add(&member, &0)?;
    batch.seal()?;
    client.batch(&last, &3)?.seal()?;
    evict_keys_with_an_expiry(&fixture.server);

    let _runner = fixture.builder().workers(1).task(member, noting::<u32>().0).task(last, note).start()?;
    assert_eq!([(); 3].map(|()| ran.recv_timeout(CAP).map(|(payload, _)| payload)), [Ok(1), Ok(3), Ok(2)]);
    assert!(expiry_of_records(&fixture) > 0);
    Ok(())
}

#[test]
fn a_checkpoint_outlasts_the_eviction_of_every_key_with_an_expiry() -> TaskResult {
    let (fixture, (saw, seen)) = (QueueFixture::new("evicted"), unbounded());
    let task = Task::<()>::new("import").backoff(|_| HOUR).returning::<()>(HOUR);
    let import = move |context: &Context, ()| -> TaskResult {
        let checkpoint = context.checkpoint::<u32>()?;
        context.save_checkpoint(&6)?;
        context.save_checkpoint(&7)?;
        saw.send(checkpoint)?;
        checkpoint.map(drop).ok_or("it fails once".into())
    };
    let client = fixture.client().connect()?;
    let id = task.dispatch(&client, &())?;
    let runner = fixture.builder().task_with_result(task.clone(), import.clone()).start()?;
    assert_eq!(seen.recv_timeout(CAP), Ok(None));
    wait_until(|| fixture.retry_count() == 1);
    runner.stop(CAP)?;

    evict_keys_with_an_expiry(&fixture.server);
    assert!(client.retry_task(&id)?);

    let _runner = fixture.builder().task_with_result(task.clone(), import).start()?;
    assert_eq!(seen.recv_timeout(CAP), Ok(Some(7)));
    task.wait(&client, &id, CAP)?;
    assert!(expiry_of_records(&fixture) > 0, "only the result is left");
    Ok(())
}

#[test]
fn a_cancellation_outlasts_the_eviction_of_every_key_with_an_expiry() -> TaskResult {
    let (fixture, (note, ran)) = (QueueFixture::new("evicted"), noting::<u32>());
    let (client, task) = (fixture.client().connect()?, Task::<u32>::new("mail"));
    let held = task.dispatch(&client, &1)?;
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0"]);
    abandon_all_entries(&fixture);
    // A stored set can have an expiry.
    let cancelled = format!("{STREAM}:cancelled:{}", fixture.group);
    fixture.server.command(&["ZADD", &cancelled, "1", "outdated"]);
    fixture.server.command(&["EXPIRE", &cancelled, "3600"]);
    assert_eq!(client.cancel(&held)?, Cancellation::Requested);

    evict_keys_with_an_expiry(&fixture.server);
    assert_eq!(fixture.server.command(&["ZRANGE", &cancelled, "0", "-1"]).list().len(), 1);

    let _runner = fixture.builder().task(task, note).start()?;
    fixture.wait_until_empty();
    assert!(ran.is_empty());
    Ok(())
}

#[test]
fn the_leader_deletes_an_old_cancellation_whose_task_nobody_has_seen_end() -> TaskResult {
    let fixture = QueueFixture::new("evicted");
    let cancelled = format!("{STREAM}:cancelled:{}", fixture.group);
    fixture.server.command(&["ZADD", &cancelled, "1", "1-1", "1e15", "1-2"]);
    let _runner = fixture.builder().task("mail", noting::<u32>().0).start()?;
    wait_until(|| fixture.server.command(&["ZCARD", &cancelled]).int() == 1);
    Ok(())
}
