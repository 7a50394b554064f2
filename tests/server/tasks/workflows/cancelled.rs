//! What becomes of the members of a cancelled or dropped batch.

use crossbeam_channel::unbounded;
use harness::CAP;
use taskrunner::runner::{Client, Context, ErrorKind, Task, TaskResult, TaskState, TestClient};

use super::{HOUR, Shop, act, step};

fn last() -> Task<u32> {
    Task::new("last")
}

#[test]
fn a_dropped_batch_can_be_built_again_at_once_and_its_unique_members_run() -> TaskResult {
    let unique = step().unique_by(HOUR, String::clone);
    let build = |client: &Client| -> Result<_, taskrunner::runner::Error> {
        let mut batch = client.batch(last(), &0)?;
        batch.add_many(&unique, (0..3).map(|number| number.to_string()))?;
        batch.add_many(unique.clone().queue("b"), (0..2).map(|number| number.to_string()))?;
        Ok(batch)
    };
    let rebuild = |client: &Client| {
        drop(build(client)?);
        let mut batch = build(client)?;
        assert_eq!(build(client).map(drop).map_err(|error| error.kind()), Err(ErrorKind::Duplicate));
        // That attempt has taken no lock, and so has released none.
        assert_eq!(unique.dispatch(client, "0").map_err(|error| error.kind()), Err(ErrorKind::Duplicate));
        batch.seal().map(|()| batch.id().to_owned())
    };
    for shop in [Shop::new(), Shop::on_cluster()] {
        let id = rebuild(&shop.client)?;
        let _runner = shop.instance().add_queue("b").task(&unique, act).start()?;
        assert_eq!(shop.finished(&id).succeeded, 5);
    }
    let client = TestClient::new();
    rebuild(&client)?;
    assert_eq!(client.run(&unique, act)?, 5);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn thousands_of_members_end_in_every_place_between_other_tasks_that_stay() -> TaskResult {
    let shop = Shop::new();
    let kinds = [step(), step().queue("unserved"), step().queue("unserved").concurrency(1)];
    let _runner = shop.instance().task(step(), act).start()?;
    let mut batch = shop.client.batch(last().queue("end"), &0)?;
    for task in kinds.iter().cycle().take(9) {
        batch.add_many(task, vec!["fail".to_owned(); 400])?;
        task.dispatch(&shop.client, "fail")?;
    }
    batch.seal()?;
    shop.wait_for_count("ZCARD", "shop:queue:retries:shop", 1203);
    shop.client.cancel_batch(batch.id())?;
    assert_eq!(shop.finished(batch.id()).cancelled, 3600);
    let [main, other] = [shop.client.stats()?, shop.client.for_queue("unserved")?.stats()?];
    assert_eq!((main.failing, other.waiting, other.limited), (3, 4, 2));
    shop.wait_for_count("EXISTS", "shop:unserved:cancelled:shop", 0);
    Ok(())
}

#[test]
fn members_that_were_lost_count_as_cancelled_once_no_other_runs() -> TaskResult {
    let (shop, (note, notes), (end, ends)) = (Shop::new(), unbounded(), unbounded::<()>());
    let mut batch = shop.client.batch(last(), &0)?;
    for queue in ["queue", "b"] {
        let id = batch.add(step().queue(queue), "ok")?;
        shop.server.command(&["XDEL", &format!("shop:{queue}"), &id]);
    }
    batch.add(Task::<()>::new("deaf"), &()).and(batch.seal())?;
    let run_last = move |context: &Context, _| {
        note.send(context.finished_batch().map(|batch| batch.cancelled)).map_err(Box::new)
    };
    let (began, begins) = unbounded();
    let deaf = move |_: &Context, ()| -> TaskResult {
        began.send(())?;
        Ok(ends.recv_timeout(CAP)?)
    };
    let _runner = shop.instance().task("deaf", deaf).task(last(), run_last).start()?;
    // A task that is fetched but has not begun would end at once.
    begins.recv_timeout(CAP)?;
    assert!(shop.client.cancel_batch(batch.id())?);
    harness::wait_until(|| {
        shop.server
            .command(&["HGET", super::RECORDS, &format!("batch:{}", batch.id())])
            .text()
            .contains(r#""b":true"#)
    });
    assert!(!shop.client.batch_info(batch.id())?.expect("it is kept").is_finished);
    end.send(())?;
    assert_eq!(notes.recv_timeout(CAP)?, Some(3));
    Ok(())
}

#[test]
fn members_that_are_added_after_the_cancellation_end_when_the_batch_is_sealed() -> TaskResult {
    let shop = Shop::new();
    let _runner = shop.instance().task(step(), act).start()?;
    let mut batch = shop.client.batch(last().queue("end"), &0)?;
    shop.client.cancel_batch(batch.id())?;
    batch.add(step().queue("new"), "ok").and(batch.seal())?;
    assert_eq!(shop.finished(batch.id()).cancelled, 1);
    shop.wait_for_count("XLEN", "shop:new", 0);
    Ok(())
}

#[test]
fn a_task_that_is_handed_back_after_it_was_cancelled_ends_without_a_handler() -> TaskResult {
    let shop = Shop::new();
    let task = Task::<()>::new("unknown").unique(HOUR);
    let id = task.dispatch(&shop.client, &())?;
    shop.server.command(&["XGROUP", "CREATE", "shop:queue", "shop", "0"]);
    shop.server.command(&["XREADGROUP", "GROUP", "shop", "other", "STREAMS", "shop:queue", ">"]);
    assert_eq!(shop.client.cancel(&id)?, taskrunner::runner::Cancellation::Requested);
    let _runner = shop.instance().start()?;
    shop.server.command(&["XCLAIM", "shop:queue", "shop", "shop:unknown:unknown", "0", &id]);
    shop.wait_for_count("EXISTS", "taskrunner:unique:unknown", 0);
    assert_eq!(shop.count("XLEN", "shop:queue"), 0);
    Ok(())
}

#[test]
fn on_a_cluster_a_unique_task_that_fails_before_it_hears_of_its_cancellation_releases_its_lock() -> TaskResult
{
    let (shop, task) = (Shop::on_cluster(), Task::<()>::new("late").unique(HOUR).backoff(|_| HOUR));
    let (end, ends) = unbounded::<()>();
    let _runner = shop.instance().task(&task, move |_: &Context, ()| ends.recv_timeout(CAP)).start()?;
    let id = task.dispatch(&shop.client, &())?;
    shop.wait_for_payloads("queue", TaskState::Running, &["null"]);
    shop.server.command(&["ZADD", "{shop:queue}:cancelled:shop", "1e15", &id]);
    drop(end);
    shop.wait_for_count("EXISTS", "taskrunner:unique:late", 0);
    shop.wait_for_count("EXISTS", "{shop:queue}:ended-locks:shop", 0);
    assert_eq!(shop.client.stats()?.failing, 0);
    Ok(())
}

#[test]
fn a_follow_up_that_is_in_an_outbox_at_the_cancellation_never_reaches_its_new_queue() -> TaskResult {
    let shop = Shop::new();
    // Nobody forwards while another has the lease.
    shop.server.command(&["HSET", super::RECORDS, "forwarder", "1"]);
    shop.server.command(&["ZADD", super::EXPIRIES, "9999999999999", "forwarder"]);
    let mut batch = shop.client.batch(last(), &0)?;
    batch.add(step(), "new>ok").and(batch.seal())?;
    let _runner = shop.instance().task(step(), act).start()?;
    shop.wait_for_count("ZCARD", "shop:queue:outbox:shop", 1);
    shop.client.cancel_batch(batch.id())?;
    shop.server.command(&["HDEL", super::RECORDS, "forwarder"]);
    shop.wait_for_count("ZCARD", "shop:queue:outbox:shop", 0);
    let info = shop.finished(batch.id());
    assert_eq!((info.succeeded, info.cancelled, shop.count("XLEN", "shop:new")), (1, 1, 0));
    Ok(())
}

#[test]
fn the_unique_follow_up_of_a_rebuilt_batch_waits_for_the_lock_of_the_dropped_one() -> TaskResult {
    let (shop, next) = (Shop::new(), Task::<()>::new("next").unique(HOUR));
    let ((end, ends), follow_up) = (unbounded::<()>(), next.clone());
    let runner = shop.instance().task("first", move |context: &Context, ()| context.then(&follow_up, &()));
    let (begin, begins) = unbounded();
    let hold = move |_: &Context, ()| begin.send(()).map(|()| _ = ends.recv_timeout(CAP));
    let _runner = runner.task(&next, hold).start()?;
    let mut batch = shop.client.batch(last(), &0)?;
    batch.add(Task::<()>::new("first"), &())?;
    begins.recv_timeout(CAP)?;
    shop.wait_for_count("ZCARD", "shop:queue:outbox:shop", 0);
    drop(batch);
    let mut batch = shop.client.batch(last(), &0)?;
    batch.add(Task::<()>::new("first"), &()).and(batch.seal())?;
    shop.wait_for_count("ZCARD", "shop:queue:outbox:shop", 1);
    // A pass that has ended has deleted the lease, and left the follow-up.
    shop.server.command(&["HSETNX", super::RECORDS, "forwarder", "expired"]);
    harness::eventually(CAP, || {
        (shop.server.command(&["HEXISTS", super::RECORDS, "forwarder"]).int() == 0)
            .then_some(())
            .ok_or("no pass")
    });
    assert_eq!(shop.count("ZCARD", "shop:queue:outbox:shop"), 1);
    drop(end);
    let info = shop.finished(batch.id());
    assert_eq!((info.succeeded, info.cancelled), (2, 0));
    Ok(())
}
