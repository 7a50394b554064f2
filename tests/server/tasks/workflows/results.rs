//! A caller gets a task's value, its final error or its cancellation.

use std::error::Error;
use std::thread;
use std::time::Duration;

use harness::{CAP, Proxy, eventually};
use taskrunner::runner::{
    Client, Completion, Context, DeadLetterFilter, ErrorKind, TaskResult, TaskState, TaskWithResult,
    TestClient,
};

use super::{EXPIRIES, HOUR, RECORDS, Shop, act, step};

fn echo() -> TaskWithResult<String, String> {
    step().retries(1).backoff(|_| Duration::ZERO).returning(HOUR)
}

fn run_echo(context: &Context, script: String) -> Result<String, Box<dyn Error + Send + Sync>> {
    act(context, script.clone())?;
    Ok(if script == "huge" { "x".repeat(1 << 20) } else { script })
}

/// Dispatches tasks that end in every way, calls `run`, and checks their results.
fn check_all_endings<T>(client: &Client, run: impl FnOnce() -> T) -> TaskResult {
    let now = |script| echo().dispatch(client, script);
    let later = |delay| echo().dispatch_after(client, "ü \"", delay).map(|task| task.id().to_owned());
    let succeeding = [now("ü \"")?, later(Duration::ZERO)?, step().dispatch(client, "ü \"")?];
    let failing = [
        (now("fail")?, "attempt 2) failed: no luck"),
        (step().dispatch(client, "die")?, "hopeless"),
        (now("huge")?, "attempt 1) failed: could not store the result"),
    ];
    for id in [now("ok")?, later(HOUR)?] {
        assert_eq!(echo().wait(client, &id, Duration::from_millis(5))?, None);
        client.cancel(&id)?;
        assert_eq!(echo().wait(client, &id, CAP)?, Some(Completion::Cancelled));
    }
    let _runner = run();
    for id in succeeding {
        assert_eq!(echo().wait(client, &id, CAP)?, Some(Completion::Succeeded("ü \"".to_owned())));
        let as_number = step().returning::<u32>(HOUR).wait(client, &id, Duration::MAX);
        assert_eq!(as_number.map_err(|error| error.kind()), Err(ErrorKind::Payload));
    }
    for (id, part) in failing {
        let result = echo().wait(client, &id, CAP)?;
        assert!(matches!(&result, Some(Completion::Failed(error)) if error.contains(part)), "{result:?}");
    }
    Ok(())
}

#[test]
fn every_ending_has_its_result_on_a_server_a_cluster_and_the_test_client() -> TaskResult {
    for shop in [Shop::new(), Shop::on_cluster()] {
        check_all_endings(&shop.client, || {
            shop.instance().task_with_result(echo(), run_echo).start().expect("it starts")
        })?;
        let letters = shop.client.dead_letters(&DeadLetterFilter::all(), 10)?;
        assert_eq!(shop.client.requeue(&DeadLetterFilter::all())?.tasks, 3);
        for id in letters.into_iter().filter_map(|letter| letter.task_id) {
            assert_eq!(shop.client.result_json(&id)?, None);
        }
    }
    let client = TestClient::new();
    check_all_endings(&client, || eventually(CAP, || client.run_with_result(echo(), run_echo)))
}

#[test]
fn a_requeue_whose_reply_is_lost_still_deletes_the_failed_result() -> TaskResult {
    let shop = Shop::new();
    let runner = shop.instance().task_with_result(echo(), run_echo).start()?;
    let id = echo().dispatch(&shop.client, "die")?;
    assert!(matches!(echo().wait(&shop.client, &id, CAP)?, Some(Completion::Failed(_))));
    runner.stop(CAP)?;

    let proxy = Proxy::to(&shop.server);
    let operator = Client::builder(shop.url_by(&proxy), "shop").call_limit(CAP).connect()?;
    thread::scope(|scope| {
        let mut requeue = None;
        // Only the script that moves the letter adds to a stream.
        proxy
            .hold_from("XADD", || requeue = Some(scope.spawn(|| operator.requeue(&DeadLetterFilter::all()))));
        proxy.hold_replies();
        shop.wait_for_count("XLEN", "shop:queue", 1);
        proxy.reset_all();
        proxy.pass();
        let lost = requeue.expect("it was started").join().expect("no panic");
        assert_eq!(lost.map_err(|error| error.kind()).err(), Some(ErrorKind::Unknown));
    });

    assert_eq!(operator.requeue(&DeadLetterFilter::all())?.tasks, 0);
    assert_eq!(shop.client.result_json(&id)?, None);
    assert_eq!(shop.count("EXISTS", EXPIRIES), 0);
    Ok(())
}

#[test]
fn waiters_share_one_subscription_do_not_poll_and_learn_of_a_purge() -> TaskResult {
    let shop = Shop::new();
    let client = &shop.client;
    let mut ids =
        echo().dispatch_many(client, vec![String::new(); 20]).into_iter().collect::<Result<Vec<_>, _>>()?;
    ids.push(echo().dispatch_after(client, "", HOUR)?.id().to_owned());
    let (mut admin, channel) = (shop.server.admin(), format!("taskrunner:ended:{RECORDS}"));
    let mut observer = shop.server.admin();
    observer.command(&["SUBSCRIBE", &channel]);
    thread::scope(|scope| {
        let waiters = Vec::from_iter(ids.iter().map(|id| scope.spawn(|| echo().wait(client, id, CAP))));
        eventually(CAP, || {
            let before = admin.scripts();
            // Long enough to see a waiter that polls.
            thread::sleep(Duration::from_millis(300));
            let seen =
                (admin.scripts() - before, admin.command(&["PUBSUB", "NUMSUB", &channel]).list()[1].int());
            (seen == (0, 2)).then_some(()).ok_or(seen)
        });
        client.inspector().purge("queue", TaskState::QUEUED, |_| ())?;
        assert_eq!(observer.read()?.list()[2].text(), format!("result:{}", ids[20]));
        for waiter in waiters {
            assert_eq!(waiter.join().expect("no panic")?, Some(Completion::Cancelled));
        }
        Ok(())
    })
}

#[test]
fn results_are_deleted_after_their_time_with_or_without_an_instance() -> TaskResult {
    let shop = Shop::new();
    let store = |kept_for| {
        let id = step().returning::<()>(kept_for).dispatch(&shop.client, "")?;
        shop.client.cancel(&id).map(|_| id)
    };
    assert!(store(Duration::ZERO).expect_err("too short").to_string().contains("must be from 1s"));
    let (kept, expiring) = (store(HOUR)?, store(Duration::from_secs(1))?);
    assert!([RECORDS, EXPIRIES].iter().all(|key| (3500..=3600).contains(&shop.count("TTL", key))));
    eventually(CAP, || shop.client.result_json(&expiring).expect("the server answers").map_or(Ok(()), Err));
    let _runner = shop.instance().start()?;
    shop.wait_for_count("HLEN", RECORDS, 1);
    assert_eq!(shop.client.result_json(&kept)?, Some(Completion::Cancelled));
    Ok(())
}
