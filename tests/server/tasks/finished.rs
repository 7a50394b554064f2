//! A queue with `keep_finished` tells what became of a task.

use std::time::{Duration, UNIX_EPOCH};

use harness::cluster::Cluster;
use harness::command_line::taskrunner;
use harness::{CAP, Server, eventually, run, wait_until};
use taskrunner::runner::FinalState::{Cancelled, Expired, Replaced, Succeeded};
use taskrunner::runner::{
    Builder, Client, Context, FinishedTask, HistorySpan, Queue, Retention, Retry, Task, TaskResult,
    TaskRunner, TaskState,
};

const HOUR: Duration = Duration::from_secs(3600);
const KEYS: [&str; 2] = ["shop:queue:finished:shop", "shop:queue:finished-expiries:shop"];

fn sync() -> Task<String> {
    Task::new("sync").coalesce_by(|_| "key".to_owned())
}

fn instance(url: &str, retention: Retention) -> Builder {
    let handle = |context: &Context, payload: String| match &*payload {
        "flaky" if context.attempt() == 1 => Err(Retry::after(Duration::ZERO, "try again")),
        "failing" => Err(Retry::after(HOUR, "no route")),
        _ => Ok(()),
    };
    let builder = TaskRunner::builder(url, "shop")
        .call_limit(CAP)
        .host("web 7")
        .queue(Queue::default().keep_finished(retention));
    builder.task("mail", handle).task(sync(), handle)
}

#[track_caller]
fn finished(client: &Client, id: &str) -> FinishedTask {
    eventually(CAP, || client.inspector().finished("queue", id).expect("a reply").ok_or(id))
}

fn keeps_every_ending(url: &str) -> TaskResult {
    let runner = instance(url, Retention::unlimited()).add_queue("other").start()?;
    // Only the runner registers that queue, together with the options of both.
    wait_until(|| runner.client().inspector().queue_names().is_ok_and(|names| names.len() == 2));
    let flaky = finished(runner.client(), &runner.dispatch("mail", "flaky")?);
    assert_eq!((flaky.state, flaky.attempts, flaky.host.as_deref()), (Succeeded, 2, Some("web 7")));
    assert!(flaky.dispatched_at.is_some() && flaky.started_at.is_some_and(|at| at <= flaky.finished_at));
    let large = finished(runner.client(), &runner.dispatch("mail", &"é".repeat(9000))?);
    assert_eq!((large.task.as_deref(), large.payload), (Some("mail"), None));
    let failing = runner.dispatch("mail", "failing")?;
    wait_until(|| runner.stats().is_ok_and(|it| it.failing == 1));
    runner.stop(CAP)?;

    // This client learns the option from the server.
    let client = Client::builder(url, "shop").call_limit(CAP).task("mail").connect()?;
    let delayed = client.prepare("mail").delay(HOUR).send("delayed")?.id().to_owned();
    let purged = client.dispatch("mail", "purged")?;
    client.cancel(&failing).and(client.cancel(&delayed))?;
    client.inspector().purge("queue", &[TaskState::Waiting], drop)?;
    let late = client.prepare("mail").expires_at(UNIX_EPOCH + HOUR).send("late")?.id().to_owned();
    // Without the task's definition, only a worker can find that it is outdated.
    let unaware =
        Client::builder(url, "shop").call_limit(CAP).task("sync").connect()?.dispatch("sync", "oldest")?;
    let (old, new) = (sync().dispatch(&client, "old")?, sync().dispatch(&client, "new")?);
    let _runner = instance(url, Retention::unlimited()).workers(1).start()?;
    for (id, state, payload, attempts) in [
        (failing, Cancelled, "failing", 1),
        (delayed, Cancelled, "delayed", 0),
        (purged, Cancelled, "purged", 0),
        (late, Expired, "late", 0),
        (unaware, Replaced, "oldest", 0),
        (old, Replaced, "old", 0),
        (new, Succeeded, "new", 1),
    ] {
        let task = finished(&client, &id);
        assert_eq!(
            (task.state, task.payload, task.attempts),
            (state, Some(format!("{payload:?}")), attempts)
        );
        assert!(task.task.is_some() && task.host.is_some() == (state == Succeeded), "{payload}");
    }
    assert_eq!(client.history(HistorySpan::Hour)?.tasks.last().map(|it| it.replaced), Some(2));
    Ok(())
}

#[test]
fn every_ending_is_kept() -> TaskResult {
    keeps_every_ending(&Server::start().url())
}

#[test]
#[ignore = "slow"]
fn every_ending_is_kept_on_a_cluster() -> TaskResult {
    keeps_every_ending(&Cluster::start().url())
}

#[test]
fn without_the_option_replaced_tasks_are_only_counted() -> TaskResult {
    let server = Server::start();
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
    for _ in 0..3 {
        assert!(sync().dispatch_many(&client, ["a", "b"].map(str::to_owned)).iter().all(Result::is_ok));
    }
    let history = client.history(HistorySpan::Hour)?.tasks.remove(0);
    assert_eq!((&*history.task, history.replaced, history.succeeded), ("sync", 5, 0));
    assert_eq!(server.command(&["EXISTS", KEYS[0], KEYS[1]]).int(), 0);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_newest_tasks_are_kept_within_the_retention_also_after_it_is_lowered() -> TaskResult {
    let (server, all) = (Server::start(), Retention::unlimited());
    let counts = || [["HLEN", KEYS[0]], ["ZCARD", KEYS[1]]].map(|it| server.command(&it).int());
    assert!(instance(&server.url(), all.max_count(0)).start().is_err());
    // One script deletes a hundred more than it adds.
    for (retention, added, kept) in
        [(all.max_count(150), 200, 150), (all.max_count(5), 1, 50), (all.max_count(5).max_age(HOUR), 2, 2)]
    {
        let runner = instance(&server.url(), retention).workers(1).start()?;
        finished(
            runner.client(),
            &runner.client().dispatch_many("mail", vec!["a"; added]).remove(added - 1)?,
        );
        assert_eq!(counts(), [kept; 2]);
    }
    let runner = instance(&server.url(), all.max_age(Duration::from_millis(1))).start()?;
    runner.dispatch("mail", "a")?;
    wait_until(|| server.command(&["XLEN", "shop:queue"]).int() == 0 && counts() == [2; 2]);
    Ok(())
}

#[test]
fn tasks_end_although_they_cannot_be_kept() -> TaskResult {
    for fault in [&["CONFIG", "SET", "maxmemory", "1"][..], &["SET", KEYS[0], "not a hash"]] {
        let server = Server::start();
        let client = Client::builder(server.url(), "shop").call_limit(CAP).task("mail").connect()?;
        let id = client.dispatch("mail", "a")?;
        server.command(&["XGROUP", "CREATE", "shop:queue", "shop", "0"]);
        server.command(fault);
        let _runner = instance(&server.url(), Retention::unlimited()).start()?;
        wait_until(|| server.command(&["XLEN", "shop:queue"]).int() == 0);
        assert_eq!(client.inspector().finished("queue", &id).unwrap_or_default(), None);
    }
    Ok(())
}

#[test]
fn the_command_line_shows_a_finished_task_or_names_the_option() -> TaskResult {
    let server = Server::start();
    let runner = instance(&server.url(), Retention::unlimited()).start()?;
    let id = runner.dispatch("mail", "ada")?;
    finished(runner.client(), &id);
    let show = |id, format| {
        run(&mut taskrunner(&[
            "queue",
            "show",
            id,
            "--group",
            "shop",
            "--redis",
            &server.url(),
            "--format",
            format,
        ]))
    };
    let json: serde_json::Value = serde_json::from_slice(&show(&id, "json").stdout)?;
    assert_eq!(
        ["state", "task", "payload", "host"].map(|it| &json[it]),
        ["succeeded", "mail", "ada", "web 7"]
    );
    assert!(String::from_utf8(show(&id, "text").stdout)?.contains("state        succeeded"));
    assert!(String::from_utf8(show("1-1", "text").stderr)?.contains("Queue::keep_finished"));
    Ok(())
}
