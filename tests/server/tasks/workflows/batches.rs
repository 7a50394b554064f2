//! A batch's final task is enqueued once, when the batch is sealed and all its tasks have ended.

use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::{CAP, Proxy, command_proxy, eventually};
use taskrunner::runner::{
    BatchInfo, Client, Completion, Context, DeadLetterFilter, Error, ErrorKind, Queue, Task, TaskResult,
    TaskRunner, TaskState, TestClient,
};

use super::{EXPIRIES, HOUR, RECORDS, Shop, act, expect_report, step};
use crate::ASSEMBLED;

fn last() -> Task<u32> {
    Task::new("last")
}

fn counts(info: &BatchInfo) -> [u64; 3] {
    [info.succeeded, info.dead, info.cancelled]
}

#[track_caller]
fn wait_for_counts(client: &Client, id: &str, expected: [u64; 3]) -> BatchInfo {
    eventually(CAP, || match client.batch_info(id) {
        Ok(Some(info)) if counts(&info) == expected => Ok(info),
        other => Err(other),
    })
}

#[test]
fn the_final_task_learns_how_members_and_follow_ups_in_any_queue_ended_and_a_requeue_counts_nothing()
-> TaskResult {
    for shop in [Shop::new(), Shop::on_cluster()] {
        let (client, (note, notes)) = (&shop.client, unbounded());
        let run_last = move |context: &Context, _| {
            note.send((context.finished_batch(), context.headers().len())).map_err(Box::new)
        };
        let _runner =
            shop.instance().add_queue("a").add_queue("b").task(step(), act).task(last(), run_last).start()?;
        let mut batch = last().prepare(client).header("tenant", "7").batch(&0)?;
        batch.add_many(step().queue("a"), ["ok", "b>a>a>ok", "queue>die"].map(String::from))?;
        let failing = batch.add(step(), "fail")?;
        batch.add(step().queue("unserved"), "ok")?;
        batch.seal()?;
        wait_for_counts(client, batch.id(), [6, 1, 0]);
        assert_eq!(client.requeue(&DeadLetterFilter::all())?.tasks, 1);
        shop.wait_for_payloads("queue", TaskState::Dead, &[r#""die""#]);
        shop.wait_for_payloads("queue", TaskState::Failing, &[r#""fail""#]);
        client.cancel(&failing)?;
        assert!(!wait_for_counts(client, batch.id(), [6, 1, 1]).is_finished && notes.is_empty());
        client.inspector().purge("unserved", TaskState::QUEUED, |_| ())?;
        let info = shop.finished(batch.id());
        assert_eq!((counts(&info), info.total, info.is_cancelled), ([6, 1, 2], Some(9), false));
        assert_eq!(notes.recv_timeout(CAP)?, (Some(info), 1));
    }
    Ok(())
}

#[test]
fn a_batch_finishes_only_when_it_is_sealed_even_if_it_is_empty() -> TaskResult {
    let shop = Shop::new();
    let _runner = shop.instance().task(step(), act).on_failed_task(|_| Ok::<_, String>(())).start()?;
    let (mut empty, mut ended) =
        (shop.client.batch(last().queue("end"), &1)?, shop.client.batch(last().queue("end"), &2)?);
    ended.add_many(step(), ["ok", "die"].map(String::from))?;
    assert_eq!(wait_for_counts(&shop.client, ended.id(), [1, 1, 0]).total, None);
    assert_eq!(shop.count("XLEN", "shop:end"), 0);
    empty.seal().and(ended.seal()).and(ended.seal())?;
    shop.wait_for_payloads("end", TaskState::Waiting, &["1", "2"]);
    assert!(ended.add(step(), "late").expect_err("it is closed").to_string().contains("is sealed"));
    assert!(
        shop.client.batch(last().unique(HOUR), &3).is_err()
            && last().prepare(&shop.client).delay(HOUR).batch(&3).is_err()
    );
    Ok(())
}

#[test]
fn cancelling_a_batch_stops_running_members_skips_waiting_ones_and_runs_the_final_task() -> TaskResult {
    let shop = Shop::new();
    let _runner = shop.instance().task(step(), act).start()?;
    let mut batch = shop.client.batch(last(), &0)?;
    batch.add(step(), "hang")?;
    batch.add_many(step().queue("later"), vec!["die".to_owned(); 50])?;
    batch.seal()?;
    shop.wait_for_payloads("queue", TaskState::Running, &[r#""hang""#]);
    assert!(shop.client.cancel_batch(batch.id())?);
    shop.client.for_queue("later")?.cancel(batch.id())?;
    let _later = shop.instance().add_queue("later").task(step(), act).start()?;
    let info = shop.finished(batch.id());
    assert_eq!((counts(&info), info.is_cancelled, info.final_task_id.is_some()), ([0, 0, 51], true, true));
    for id in [batch.id(), "", "batch-a-", "batch-é-é"] {
        assert!(!shop.client.cancel_batch(id)?);
    }
    shop.wait_for_count("EXISTS", "shop:queue:cancelled:shop", 0);
    shop.wait_for_count("EXISTS", "shop:later:cancelled:shop", 0);
    Ok(())
}

#[test]
fn a_batch_with_an_unknown_member_cannot_be_sealed_and_dropping_it_cancels_it() -> TaskResult {
    let shop = Shop::new();
    let proxy = Proxy::to(&shop.server);
    let mut batch =
        Client::builder(shop.url_by(&proxy), "shop").call_limit(CAP).connect()?.batch(last(), &0)?;
    proxy.hold_replies();
    let added = std::thread::scope(|scope| {
        scope.spawn(|| {
            shop.wait_for_count("XLEN", "shop:queue", 1);
            proxy.reset_all();
            proxy.pass();
        });
        batch.add(step(), "die")
    });
    assert_eq!(added.map_err(|error| error.kind()), Err(ErrorKind::Unknown));
    assert!(
        batch.seal().expect_err("it could finish early").to_string().contains("unknown number of members")
    );
    let id = batch.id().to_owned();
    drop(batch);
    let _runner = shop.instance().task(step(), act).start()?;
    let info = shop.finished(&id);
    assert_eq!((info.is_abandoned, info.dead, info.final_task_id), (true, 0, None));
    shop.wait_for_count("XLEN", "shop:queue", 0);
    assert_eq!(shop.count("XLEN", "shop:queue:dead"), 0, "the member has run");
    Ok(())
}

#[test]
fn a_batch_whose_dispatcher_died_expires_and_is_reported() -> TaskResult {
    let (shop, (report, reports)) = (Shop::new(), unbounded());
    let mut batch = shop.client.batch(last(), &0)?;
    let (final_task, record) = (format!("final:{}", batch.id()), format!("batch:{}", batch.id()));
    let score = shop.server.command(&["ZSCORE", EXPIRIES, &record]).text().parse::<u64>()?;
    let lasts = score / 1000 - std::time::UNIX_EPOCH.elapsed()?.as_secs();
    assert!((86_000..=86_410).contains(&lasts), "{lasts}");
    shop.server.command(&["ZADD", EXPIRIES, "0", &final_task, "0", &record]);
    let _runner = shop.instance().on_error(move |error| _ = report.send(error.to_string())).start()?;
    expect_report(&reports, &format!("batch {} has expired", batch.id()));
    assert_eq!(batch.seal().map_err(|error| error.kind()), Err(ErrorKind::Lost));
    assert_eq!(
        shop.client.wait_for_batch(batch.id(), CAP).map_err(|error| error.kind()),
        Err(ErrorKind::Lost)
    );
    assert_eq!(
        [shop.count("EXISTS", RECORDS), shop.count("EXISTS", EXPIRIES), shop.count("XLEN", "shop:queue")],
        [0; 3]
    );
    Ok(())
}

#[test]
fn another_group_on_the_stream_does_not_count_towards_a_batch() -> TaskResult {
    let (shop, (note, notes)) = (Shop::new(), unbounded());
    let queue = || Queue::new("shop", "queue").delete_on_ack(false);
    let audit = TaskRunner::builder(shop.server.url(), "audit").call_limit(CAP).queue(queue());
    let audit = audit.task(step(), move |_: &Context, _| note.send(())).start()?;
    let mut batch = shop.client.batch(last(), &0)?;
    batch.add(step(), "ok").and(batch.seal())?;
    notes.recv_timeout(CAP)?;
    audit.stop(CAP)?;
    assert_eq!(shop.client.wait_for_batch(batch.id(), Duration::ZERO)?, None);
    let _runner = shop.instance().queue(queue()).task(step(), act).start()?;
    assert_eq!(counts(&shop.finished(batch.id())), [1, 0, 0]);
    Ok(())
}

#[test]
fn another_groups_follow_ups_do_not_join_a_batch_and_only_its_own_group_runs_the_final_task() -> TaskResult {
    let (shop, (note, notes)) = (Shop::new(), unbounded());
    let start = |group: &'static str| {
        let (note, queue) = (note.clone(), Queue::new("shop", "queue").delete_on_ack(false));
        let run_last = move |context: &Context, _| {
            note.send((group, context.finished_batch().map(|batch| counts(&batch)))).map_err(Box::new)
        };
        let work = move |context: &Context, script: String| match &*script {
            "first" => context.then(step(), if group == "shop" { "fail" } else { "ok" }).map_err(Into::into),
            _ => act(context, script),
        };
        TaskRunner::builder(shop.server.url(), group)
            .call_limit(CAP)
            .queue(queue)
            .task(step(), work)
            .task(last(), run_last)
            .start()
    };
    let mut batch = shop.client.batch(last(), &0)?;
    batch.add(step(), "first").and(batch.seal())?;
    let audit = start("audit")?;
    shop.wait_for_count("XLEN", "shop:queue", 2);
    let own = start("shop")?;
    let is_idle =
        |runner: &TaskRunner| runner.stats().is_ok_and(|stats| stats.length == 0 && stats.failing == 1);
    harness::wait_until(|| is_idle(&own) && is_idle(&audit));
    assert!(!wait_for_counts(&shop.client, batch.id(), [1, 0, 0]).is_finished);
    own.cancel(&own.client().failing(1)?[0].id)?;
    assert_eq!(notes.recv_timeout(CAP)?, ("shop", Some([1, 0, 1])));
    harness::wait_until(|| is_idle(&audit));
    assert!(notes.is_empty());
    Ok(())
}

#[test]
fn the_test_client_counts_cancels_and_abandons_batches_like_a_server() -> TaskResult {
    let dispatch = |client: &Client| {
        ["seal", "cancel", "drop"].map(|end| {
            let mut batch = client.batch(last(), &0).expect("it opens");
            let ids = batch
                .add_many(step(), ["ok", "a>queue>ok", "a>die"].map(String::from))
                .expect("they are added");
            client.cancel(&ids[0]).expect("it is cancelled");
            assert!(end == "drop" || batch.seal().is_ok());
            assert!(end != "cancel" || client.cancel_batch(batch.id()).is_ok_and(|was_open| was_open));
            batch.id().to_owned()
        })
    };
    let (shop, fake, (note, notes)) = (Shop::new(), TestClient::new(), unbounded());
    let (real_ids, fake_ids) = (dispatch(&shop.client), dispatch(&fake));
    let _runner = shop.instance().add_queue("a").task(step(), act).start()?;
    while !matches!(fake.run(step(), act), Ok(0)) {}
    let faked = fake_ids.map(|id| fake.wait_for_batch(&id, CAP).expect("no I/O").expect("it has finished"));
    let summary =
        |info: BatchInfo| (counts(&info), info.total, info.is_cancelled, info.final_task_id.is_some());
    assert_eq!(faked.clone().map(summary), real_ids.map(|id| summary(shop.finished(&id))));
    fake.run(last(), |context, _| note.send(context.finished_batch()))?;
    assert_eq!(Vec::from_iter(notes.try_iter().flatten()), [faked[1].clone(), faked[0].clone()]);
    Ok(())
}

#[test]
fn limited_members_follow_ups_and_final_tasks_keep_their_order() -> TaskResult {
    let (shop, (note, notes)) = (Shop::new(), unbounded());
    let ordered = || Task::<u32>::new("ordered").concurrency(1).returning::<Option<u64>>(HOUR);
    let mut batch = shop.client.batch(ordered(), &20)?;
    batch.add_many(ordered(), 0..10).and(batch.seal())?;
    let run = move |context: &Context, number| {
        note.send(number).ok();
        (number < 10).then(|| context.then(ordered(), &(number + 10))).transpose()?;
        Ok::<_, Error>(context.finished_batch().map(|batch| batch.succeeded))
    };
    let _runner = shop.instance().task_with_result(ordered(), run).start()?;
    let last = shop.finished(batch.id()).final_task_id.expect("it was enqueued");
    assert_eq!(ordered().wait(&shop.client, &last, CAP)?, Some(Completion::Succeeded(Some(20))));
    assert_eq!(Vec::from_iter(notes.try_iter()), Vec::from_iter(0..=20));
    Ok(())
}

#[test]
fn the_members_of_a_cancelled_batch_do_not_use_up_their_rate() -> TaskResult {
    let (shop, hourly) = (Shop::new(), step().rate_limit(1, HOUR));
    let mut batch = shop.client.batch(last(), &0)?;
    batch.add_many(&hourly, vec![String::new(); 5]).and(batch.seal())?;
    shop.client.cancel_batch(batch.id())?;
    let _runner = shop.instance().task(hourly, act).start()?;
    assert_eq!(counts(&shop.finished(batch.id())), [0, 0, 5]);
    Ok(())
}

#[test]
fn a_target_that_refuses_holds_up_only_its_own_messages_and_the_follow_ups_of_its_batches() -> TaskResult {
    let shop = Shop::new();
    let mut batch = shop.client.batch(last().queue("bad"), &0)?;
    batch.add(step(), "a>ok").and(batch.seal())?;
    shop.server.command(&["SET", "shop:bad", "of another type"]);
    for script in ["b>1", "bad>2", "b>3"] {
        step().dispatch(&shop.client, script)?;
    }
    let _runner = shop.instance().workers(1).task(step(), act).start()?;
    shop.wait_for_count("XLEN", "shop:b", 2);
    shop.wait_for_count("ZCARD", "shop:queue:outbox:shop", 3);
    assert_eq!(shop.count("XLEN", "shop:a"), 0);
    shop.server.command(&["DEL", "shop:bad"]);
    shop.wait_for_count("ZCARD", "shop:queue:outbox:shop", 0);
    assert_eq!(["shop:a", "shop:b", "shop:bad"].map(|stream| shop.count("XLEN", stream)), [1, 2, 1]);
    assert_eq!(wait_for_counts(&shop.client, batch.id(), [1, 0, 0]).total, Some(2));
    Ok(())
}

#[test]
fn a_count_from_another_queue_counts_once_even_if_its_receipt_is_lost() -> TaskResult {
    let shop = Shop::new();
    let script = std::fs::read(format!("{ASSEMBLED}/runner/store/workflow/deliver.lua"))?;
    let (record, deliveries) = unbounded();
    let proxy = command_proxy::with_script_texts(&shop.server, move |command| {
        if command.get(1) == Some(&script) {
            record.send(command.to_vec()).ok();
        }
    });
    let builder = TaskRunner::builder(proxy.url(), "shop").call_limit(CAP);
    let runner = builder.add_queue("b").task(step(), act).start()?;
    let mut batch = shop.client.batch(step(), "final")?;
    batch.add(step().queue("b"), "member")?;
    let delivery = deliveries.recv_timeout(CAP)?;
    let succeeded =
        || shop.client.batch_info(batch.id()).expect("the server answers").map(|info| info.succeeded);
    eventually(CAP, || succeeded().filter(|count| *count == 1).ok_or("it is not counted"));
    runner.stop(CAP)?;

    // As if the script had failed before its last write.
    assert_eq!(shop.server.command(&["HDEL", RECORDS, "received:b"]).int(), 1);
    let mut connection = redis::Client::open(shop.server.url())?.get_connection_with_timeout(CAP)?;
    connection.set_read_timeout(Some(CAP))?;
    let looks_new: bool = redis::Cmd::new().arg(&delivery).query(&mut connection)?;
    assert_eq!((looks_new, succeeded()), (true, Some(1)));
    Ok(())
}
