//! A short life of a group that calls most of the queue's scripts, each with several tasks.
//!
//! Every payload is `task-<name>-<number>`, so that a test can find the tasks in the data.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Sender, unbounded};
use harness::{BULK_CAP, CAP, Server, eventually, wait_until};
use taskrunner::runner::{
    Client, Context, DeadLetterFilter, Queue, Retry, Schedule, Task, TaskQuery, TaskResult, TaskRunner,
    TaskState,
};

use super::HOUR;

const STREAM: &str = "shop:queue";
const MOMENT: Duration = Duration::from_millis(100);

/// Fails unless each task runs as often as it should. `url` leads to `server`.
pub(super) fn run(server: &Server, url: &str) -> TaskResult {
    let client = Client::builder(url, "shop").call_limit(CAP).connect()?;
    leave_old_tasks(server, &client)?;
    dispatch(&client)?;
    inspect(&client)?;

    let (ran, runs) = unbounded();
    let runner = start(url, &ran)?;
    let mut counts = BTreeMap::<String, u32>::new();
    let mut expected = BTreeMap::new();
    let mut wait_for = |names: &str, times: u32| {
        expected.extend(names.split(' ').flat_map(payloads).map(|payload| (payload, times)));
        eventually(BULK_CAP, || {
            for payload in runs.try_iter() {
                *counts.entry(payload).or_default() += 1;
            }
            let wrong = Vec::from_iter(
                expected.iter().filter(|(payload, times)| counts.get(*payload) != Some(*times)),
            );
            if wrong.is_empty() { Ok(()) } else { Err(format!("{wrong:?} in {counts:?}")) }
        });
    };
    wait_for("legacy crashed plain unique serial rated merged parent flaky doomed long member", 1);
    wait_for(
        "plainlater uniquelater seriallater ratedlater mergedlater expiring child childlater childaway final",
        1,
    );
    wait_until(|| client.stats().is_ok_and(|stats| stats.failing == 3 && stats.dead_letters == 6));
    inspect(&client)?;

    add_refused(server);
    wait_for("refused", 1);
    client.retry_now(None)?;
    client.requeue(&DeadLetterFilter::all())?;
    wait_for("flaky doomed", 2);
    runner.stop(CAP)?;

    client.inspector().purge("queue", &[TaskState::Waiting, TaskState::Dead], drop)?;
    hand_over(url)
}

fn payloads(name: &str) -> [String; 3] {
    [1, 2, 3].map(|number| format!("task-{name}-{number}"))
}

fn task(name: &str) -> Task<String> {
    let task = Task::<String>::new(name);
    let key = |payload: &String| payload.replace("task-", "");
    match name {
        "unique" | "doomed" => task.unique_by(HOUR, key),
        "serial" => task.concurrency(1).unique_by(HOUR, key),
        "rated" => task.rate_limit(2, Duration::from_secs(1)).burst(1),
        "merged" => task.coalesce_by(key).debounce(MOMENT, MOMENT),
        "parent" => task.returning::<()>(HOUR).into(),
        "flaky" => task.concurrency_by(1, key).backoff(|_| HOUR),
        "long" => task.reservation_timeout(5 * MOMENT).rate_limit(1000, Duration::from_secs(1)),
        "away" => task.queue("second"),
        _ => task,
    }
}

fn message(payload: &str) -> String {
    format!(r#"{{"task_name":"plain","payload":"{payload}"}}"#)
}

/// Adds tasks that a dead instance holds, tasks from the legacy queue, and delayed ones that are damaged.
fn leave_old_tasks(server: &Server, client: &Client) -> TaskResult {
    server.command(&["XGROUP", "CREATE", STREAM, "shop", "0", "MKSTREAM"]);
    for (payload, deliveries) in payloads("crashed").iter().zip(["1", "1", "3"]) {
        let id = task("plain").dispatch(client, payload)?;
        server.command(&["XREADGROUP", "GROUP", "shop", "shop_dead_1", "STREAMS", STREAM, ">"]);
        server.command(&[
            "XCLAIM",
            STREAM,
            "shop",
            "shop_dead_1",
            "0",
            &id,
            "IDLE",
            "9000000",
            "RETRYCOUNT",
            deliveries,
        ]);
    }

    server.command(&["XGROUP", "CREATE", "default:queue", "shop", "0", "MKSTREAM"]);
    for payload in payloads("legacy") {
        server.command(&["XADD", "default:queue", "*", "payload", &message(&payload)]);
    }
    client.migrate()?;

    for payload in payloads("damaged") {
        server.command(&["ZADD", "taskrunner:shop:delayed_tasks", "-inf", &payload]);
    }
    Ok(())
}

fn dispatch(client: &Client) -> TaskResult {
    let mut sent = Vec::new();
    for name in ["plain", "unique", "serial", "rated", "merged"] {
        sent.extend(task(name).prepare(client).idempotency_key("key", HOUR).send_many(payloads(name)));
        sent.extend(task(name).prepare(client).delay(MOMENT).send_many(payloads(&format!("{name}later"))));
    }
    // The second tasks of these coalescing keys replace the first.
    for name in ["merged", "parent", "flaky", "doomed", "long"] {
        sent.extend(task(name).prepare(client).send_many(payloads(name)));
    }
    sent.extend(
        task("plain").prepare(client).expires_at(SystemTime::now() + HOUR).send_many(payloads("expiring")),
    );
    sent.into_iter().try_for_each(|sent| sent.map(drop))?;

    for (member, last) in payloads("member").iter().zip(payloads("final")) {
        let mut batch = client.batch(task("plain"), &last)?;
        batch.add_after(task("plain"), member, MOMENT)?;
        batch.seal()?;
    }
    Ok(())
}

fn start(url: &str, ran: &Sender<String>) -> Result<TaskRunner, taskrunner::runner::Error> {
    let mut builder =
        TaskRunner::builder(url, "shop").call_limit(CAP).workers(12).interrupt_after(Duration::ZERO);
    builder = builder.queue(Queue::default().reclaim_delay(HOUR)).add_queue("second");
    for name in "plain unique serial rated merged parent flaky doomed long away".split(' ') {
        let ran = ran.clone();
        builder = builder.task(task(name), move |context: &Context, payload: String| -> TaskResult {
            ran.send(payload.clone())?;
            match name {
                "parent" => {
                    context.save_checkpoint(&1)?;
                    context.then(task("rated"), &payload.replace(name, "child"))?;
                    context.then(task("away"), &payload.replace(name, "childaway"))?;
                    context.then_after(task("plain"), &payload.replace(name, "childlater"), MOMENT)?;
                }
                "flaky" if context.attempt() == 1 => return Err("no luck".into()),
                "doomed" => return Err(Retry::never("hopeless").into()),
                "long" => context.sleep(HOUR)?,
                _ => {}
            }
            Ok(())
        });
    }
    builder.periodic("unique", "task-periodic-1", Schedule::every(Duration::from_secs(1))).start()
}

/// Adds tasks whose payload another instance could not read.
fn add_refused(server: &Server) {
    let store = r#"for i, message in ipairs(ARGV) do
          local fields = {'payload', message, 'counts', '{"unreadable_ms":600000}', 'retry', '1-' .. i .. ' 0 '}
          local member = cmsgpack.pack('1-' .. i, fields, 'could not read the payload of a task')
          redis.call('ZADD', KEYS[1], redis.call('TIME')[1] * 1000 + 59000, member)
        end"#;
    let keys = server.command(&["KEYS", "*shop:queue*:retries:shop"]);
    let [first, second, third] = payloads("refused").map(|payload| message(&payload));
    server.command(&["EVAL", store, "1", keys.list()[0].text(), &first, &second, &third]);
}

fn inspect(client: &Client) -> TaskResult {
    let inspector = client.inspector();
    inspector.queues()?;
    for state in TaskState::QUEUED.iter().chain(&[TaskState::Running, TaskState::Dead]) {
        for task in inspector.list("queue", &TaskQuery::new(*state))?.tasks.iter().take(1) {
            inspector.task_within("queue", &task.id, CAP)?;
        }
    }
    Ok(())
}

/// Hands the limited and delayed tasks of another group over to Go instances.
fn hand_over(url: &str) -> TaskResult {
    let runner = TaskRunner::builder(url, "old").call_limit(CAP).start()?;
    let client = Client::builder(url, "old").call_limit(CAP).connect()?;
    wait_until(|| client.stats().is_ok_and(|stats| stats.instances == 1));
    runner.stop(CAP)?;

    let mut sent = task("serial").prepare(&client).send_many(payloads("held"));
    sent.extend(
        task("plain").prepare(&client).header("trace", "1").delay(HOUR).send_many(payloads("shared")),
    );
    sent.into_iter().try_for_each(|sent| sent.map(drop))?;
    assert_eq!(client.inspector().admit_all("queue", drop)?, 2);
    client.inspector().hand_over("queue")?;
    client.inspector().purge("queue", TaskState::QUEUED, drop)?;
    Ok(())
}
