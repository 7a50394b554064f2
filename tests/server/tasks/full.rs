//! A server that has reached `maxmemory`.

use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use harness::{BULK_CAP, CAP, Server, eventually};
use taskrunner::runner::{
    Builder, Cancellation, Client, Completion, Context, DeadLetterFilter, Error, Queue, Retry, Schedule,
    Stats, Task, TaskResult, TaskRunner, TaskState,
};

const HOUR: Duration = Duration::from_secs(3600);

fn set_limit(server: &Server, bytes: &str) {
    assert_eq!(server.command(&["CONFIG", "SET", "maxmemory", bytes]).text(), "OK");
}

fn reporting(url: &str) -> (Builder, Receiver<String>) {
    let (report, reports) = unbounded();
    (
        TaskRunner::builder(url, "shop")
            .call_limit(CAP)
            .on_error(move |error| _ = report.send(format!("{error:#}"))),
        reports,
    )
}

#[track_caller]
fn expect_report(reports: &Receiver<String>, part: &str) {
    eventually(CAP, || reports.try_iter().find(|report| report.contains(part)).ok_or(part));
}

#[track_caller]
fn wait_for(client: &Client, is_done: impl Fn(&Stats) -> bool) {
    eventually(CAP, || match client.stats() {
        Ok(stats) if is_done(&stats) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
#[ignore = "slow"]
fn an_idle_instance_reports_it_on_a_server_and_on_a_cluster() -> TaskResult {
    let [node] = super::hosted::nodes();
    for (server, scheme) in [(Server::start(), "redis"), (node, "redis+cluster")] {
        set_limit(&server, "1");
        let (instance, reports) = reporting(&format!("{scheme}://{}", server.address()));
        let _runner = instance.start()?;
        expect_report(&reports, "Redis is out of memory");
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn tasks_whose_end_adds_data_wait_for_memory_and_hold_up_no_others() -> TaskResult {
    let (server, large) = (Server::start(), Task::<()>::new("large").returning::<String>(HOUR));
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
    let (small, fan_out) = (Task::<()>::new("small").returning::<u32>(HOUR), Task::<()>::new("fan out"));
    let ids = large.dispatch_many(&client, [(); 40]).into_iter().collect::<Result<Vec<_>, _>>()?;
    let last = fan_out.dispatch(&client, &()).and(small.dispatch(&client, &()))?;
    set_limit(&server, "10000000");
    let (instance, reports) = reporting(&server.url());
    let follow = |context: &Context, ()| (0..2).try_for_each(|_| context.then(Task::<()>::new("small"), &()));
    let runner = instance
        .task_with_result(&large, |_: &Context, ()| Ok::<_, Error>("x".repeat(500_000)))
        .task_with_result(&small, |_: &Context, ()| Ok::<_, Error>(7))
        .task(&fan_out, follow)
        .start()?;
    expect_report(&reports, "could not acknowledge");
    assert!(small.wait(&client, &last, CAP)?.is_some());
    let memory = server.command(&["INFO", "memory"]);
    let used: u64 = memory
        .text()
        .lines()
        .find_map(|line| line.strip_prefix("used_memory:"))
        .ok_or("no figure")?
        .parse()?;
    assert!(used < 13_000_000, "{used}");
    set_limit(&server, "0");
    for id in ids {
        assert!(large.wait(&client, &id, CAP)?.is_some());
    }
    wait_for(&client, |stats| stats.length == 0);
    assert_eq!(runner.activity().done, 44);
    Ok(())
}

#[test]
fn a_follow_up_waits_for_memory_if_its_task_stays_in_the_stream() -> TaskResult {
    let (server, queue) = (Server::start(), Queue::default().delete_on_ack(false));
    let client = Client::builder(server.url(), "shop").queue(queue.clone()).call_limit(CAP).connect()?;
    let (first, second) = (Task::<()>::new("first"), Task::<()>::new("second"));
    let length = || server.command(&["XLEN", "shop:queue"]).int();
    let ((started, starts), (go, may_go)) = (unbounded(), unbounded());
    let run = move |context: &Context, ()| -> TaskResult {
        started.send(())?;
        may_go.recv_timeout(CAP)?;
        Ok(context.then(&second, &())?)
    };
    let (instance, reports) = reporting(&server.url());
    let _runner = instance
        .queue(queue)
        .task(&first, run)
        .task("second", |_: &Context, ()| TaskResult::Ok(()))
        .start()?;
    first.dispatch(&client, &())?;
    starts.recv_timeout(CAP)?;
    set_limit(&server, "1");
    go.send(())?;
    expect_report(&reports, "could not acknowledge");
    assert_eq!(length(), 1);

    set_limit(&server, "0");
    eventually(CAP, || (length() == 2).then_some(()).ok_or("no follow-up"));
    Ok(())
}

#[test]
#[ignore = "slow"]
fn no_schedule_adds_a_task_and_no_batch_opens_until_there_is_room() -> TaskResult {
    let (server, tick) = (Server::start(), Task::<()>::new("tick"));
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
    client.inspector().pause("queue")?;
    set_limit(&server, "1");
    let (instance, reports) = reporting(&server.url());
    let _runner =
        instance.declare(&tick).periodic(&tick, &(), Schedule::every(Duration::from_secs(1))).start()?;
    expect_report(&reports, "could not run the schedule");
    assert!(client.batch(&tick, &()).is_err_and(|error| format!("{error:#}").contains("OOM")));
    assert_eq!(client.stats()?.length, 0);
    set_limit(&server, "0");
    wait_for(&client, |stats| stats.length > 0);
    Ok(())
}

#[test]
fn an_operator_can_pause_cancel_retry_and_purge() -> TaskResult {
    let (server, job) = (Server::start(), Task::<bool>::new("job"));
    let fail =
        |_: &Context, retries| Err(if retries { Retry::after(HOUR, "down") } else { Retry::never("down") });
    let runner = reporting(&server.url())
        .0
        .task(&job, fail)
        .periodic(&job, &true, Schedule::every(1000 * HOUR))
        .start()?;
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
    let failing = job.dispatch(&client, &true)?;
    assert!(job.dispatch_many(&client, [true, false, false]).iter().all(Result::is_ok));
    wait_for(&client, |stats| (stats.failing, stats.dead_letters) == (2, 2));
    eventually(CAP, || client.schedules().ok().and_then(|mut all| all.pop()).ok_or("no schedule"));
    runner.stop(CAP)?;
    let (waiting, delayed) = (job.dispatch(&client, &true)?, job.dispatch_after(&client, &true, HOUR)?);
    assert!(Task::<u8>::new("limited").concurrency(1).dispatch_many(&client, 0..3).iter().all(Result::is_ok));
    let mut batch = client.batch(&job, &true)?;
    batch.add(&job, &true).and(batch.seal())?;

    set_limit(&server, "1");
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
    let (inspector, name) = (client.inspector(), client.schedules()?.remove(0).name);
    assert!(inspector.pause("queue")? && inspector.resume("queue")?);
    client.pause_schedule(&name)?;
    assert!(client.schedules()?[0].paused);
    client.resume_schedule(&name)?;
    assert!(client.retry_task(&failing)?);
    assert_eq!(client.retry_now(None)?, 1);
    for id in [&failing, &waiting, delayed.id()] {
        assert_eq!(client.cancel(id)?, Cancellation::Removed);
    }
    assert!(client.cancel_batch(batch.id())?);
    let letter = client.dead_letters(&DeadLetterFilter::all(), 1)?.remove(0).id;
    client.requeue(&DeadLetterFilter::ids([letter]))?;
    assert_eq!(client.delete_dead_letters(&DeadLetterFilter::all())?, 1);
    assert_eq!(inspector.admit_all("queue", drop)?, 2);
    inspector.purge("queue", TaskState::QUEUED, drop)?;
    let stats = client.stats()?;
    assert_eq!((stats.failing, stats.limited, stats.dead_letters, stats.delayed), (0, 0, 0, 0));
    assert!(stats.length <= 1, "only the batch's final task may be left");
    Ok(())
}

#[test]
fn every_kind_of_dead_letter_is_requeued_on_a_server_and_on_a_cluster() {
    super::on_server_and_cluster(|server, url| {
        let unique =
            r#"{"unique":true,"unique_for":60,"unique_key":"k","unique_lock_value":"v","task_name":"t"}"#;
        for (field, value) in
            [("payload", r#"{"task_name":"t"}"#), ("payload", unique), ("delayed", "invalid")]
        {
            let letter = [
                "XADD",
                "g:queue:dead",
                "*",
                field,
                value,
                "id",
                "",
                "attempts",
                "1",
                "group",
                "g",
                "error",
                "why",
            ];
            server.command(&letter);
        }
        set_limit(server, "1");

        let client = super::client_at(url);
        assert_eq!(client.requeue(&DeadLetterFilter::all())?.tasks, 3);
        let stats = client.stats()?;
        assert_eq!((stats.length, stats.dead_letters), (2, 0));
        assert_eq!(server.command(&["ZCARD", "taskrunner:g:delayed_tasks"]).int(), 1);
        assert_eq!(server.command(&["EXISTS", "taskrunner:unique:k"]).int(), 1);
        Ok(())
    });
}

#[test]
fn a_dead_letter_with_too_many_fields_keeps_its_result_until_there_is_room() -> TaskResult {
    let server = Server::start();
    let mut letter = vec!["XADD", "g:queue:dead", "*", "payload", r#"{"task_name":"t"}"#];
    letter.extend(["field"; 10_000]);
    letter.extend(["id", "1-1", "attempts", "1", "group", "g", "error", "why"]);
    server.command(&letter);
    server.command(&["HSET", "g:queue:records:g", "result:1-1", "dead why"]);
    server.command(&["ZADD", "g:queue:expiries:g", "9999999999999", "result:1-1"]);
    let client = super::client_at(&server.url());

    set_limit(&server, "1");
    assert!(
        client.requeue(&DeadLetterFilter::all()).is_err_and(|error| format!("{error:#}").contains("OOM"))
    );
    assert_eq!(client.result_json("1-1")?, Some(Completion::Failed("why".to_owned())));

    set_limit(&server, "0");
    assert_eq!(client.requeue(&DeadLetterFilter::all())?.tasks, 1);
    assert_eq!(client.result_json("1-1")?, None);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_task_that_waits_for_memory_can_be_cancelled_and_a_stop_costs_it_no_attempt() -> TaskResult {
    let (server, task) = (Server::start(), Task::<()>::new("chain").returning::<u32>(HOUR));
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
    let [cancelled, kept] = [task.dispatch(&client, &())?, task.dispatch(&client, &())?];
    set_limit(&server, "1");
    // Each step would leave a result behind.
    let run = |context: &Context, ()| context.then(Task::<()>::new("next"), &()).map(|()| context.attempt());
    let (instance, reports) = reporting(&server.url());
    let runner = instance.task_with_result(&task, run).start()?;
    expect_report(&reports, "could not acknowledge 2 tasks");
    assert_eq!(client.cancel(&cancelled)?, Cancellation::Requested);
    assert_eq!(task.wait(&client, &cancelled, CAP)?, Some(Completion::Cancelled));
    runner.stop(CAP)?;
    expect_report(&reports, "so they will run again");
    set_limit(&server, "0");
    let _runner = reporting(&server.url()).0.task_with_result(&task, run).start()?;
    assert_eq!(task.wait(&client, &kept, CAP)?, Some(Completion::Succeeded(1)));
    Ok(())
}

#[test]
#[ignore = "slow"]
fn an_instance_stops_fetching_while_too_much_waits_and_any_of_that_can_be_cancelled() -> TaskResult {
    let (server, task) = (Server::start(), Task::<()>::new("large").returning::<String>(HOUR));
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
    let ids = task.dispatch_many(&client, [(); 200]).into_iter().collect::<Result<Vec<_>, _>>()?;
    set_limit(&server, "1");
    let run = |context: &Context, ()| context.sleep(Duration::from_millis(5)).map(|()| "x".repeat(1_000_000));
    let runner = reporting(&server.url()).0.workers(1).batch(1).task_with_result(&task, run).start()?;
    eventually(BULK_CAP, || (runner.activity().done >= 17).then_some(()).ok_or(()));
    // Each takes a round of the backoff, in which the worker could have run many more.
    for id in [&ids[16], &ids[8]] {
        assert_eq!(client.cancel(id)?, Cancellation::Requested);
        assert_eq!(task.wait(&client, id, CAP)?, Some(Completion::Cancelled));
    }
    assert!(runner.activity().done < 40, "{:?}", runner.activity());
    Ok(())
}
