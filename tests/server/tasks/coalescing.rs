//! A coalescing key has one running and one waiting task, and the waiting one has the latest payload.

mod order;
mod waits;

use std::time::UNIX_EPOCH;

use harness::Gate;
use taskrunner::runner::{Completion, Retry, Task, TestClient};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// The key of a payload is its hundreds.
fn sync() -> Task<u32> {
    Task::new("sync").coalesce_by(|number: &u32| (number / 100).to_string())
}

fn send(task: &Task<u32>, client: &Client, payloads: impl IntoIterator<Item = u32>) -> Result<(), Error> {
    payloads.into_iter().try_for_each(|payload| task.dispatch(client, &payload).map(drop))
}

/// Starts a runner whose handler reports each run, and then calls `work`.
fn start<W: Fn(&Context, u32) -> TaskResult + Send + Sync + 'static>(
    builder: Builder,
    task: &Task<u32>,
    work: W,
) -> Result<(TaskRunner, impl Fn() -> u32 + use<W>), Error> {
    let (sender, runs) = unbounded();
    let handler =
        move |context: &Context, payload| sender.send(payload).map_or(Ok(()), |()| work(context, payload));
    Ok((builder.task(task, handler).start()?, move || runs.recv_timeout(CAP).expect("a task runs")))
}

/// Waits until nothing is stored about any task.
#[track_caller]
fn wait_until_empty(server: &Server, client: &Client) {
    eventually(CAP, || {
        let (stats, keys) = (client.stats().expect("a reply"), server.command(&["KEYS", "*:limit*"]));
        let indexes = server.command(&["KEYS", "*index:g"]);
        let is_empty =
            stats.length + stats.failing == 0 && keys.list().is_empty() && indexes.list().is_empty();
        is_empty.then_some(()).ok_or_else(|| Box::new((stats, keys, indexes)))
    });
}

#[test]
fn only_the_latest_of_the_tasks_that_wait_in_the_queue_runs() {
    on_server_and_cluster(|server, url| {
        let client = client_at(url);
        send(&sync(), &client, [1, 101, 2, 3])?;
        assert!(sync().dispatch_many(&client, [102, 201, 103, 202]).iter().all(Result::is_ok));
        assert_eq!(payloads(&client, TaskState::Waiting), ["3", "103", "202"]);
        assert_eq!(client.stats()?.limited, 0);
        let (_runner, next) = start(runner_at(url).workers(1), &sync(), |_, _| Ok(()))?;
        assert_eq!([next(), next(), next()], [3, 103, 202]);
        wait_until_empty(server, &client);
        Ok(())
    });
}

#[test]
fn busy_keys_get_rising_ids_and_valid_permits_in_a_stream_that_is_ahead_of_the_clock() -> TaskResult {
    let server = Server::start();
    let client = client_at(&server.url());
    server.command(&["XADD", "g:queue", "MAXLEN", "0", "9000000000000-100", "payload", ""]);
    server.command(&["XGROUP", "CREATE", "g:queue", "g", "0"]);
    // The first key is running, so its later tasks wait in its line.
    send(&sync(), &client, [1])?;
    server.command(&["XREADGROUP", "GROUP", "g", "busy", "STREAMS", "g:queue", ">"]);
    let mut ids = Vec::new();
    for part in [&[2, 101, 201][..], &[102], &[3], &[103, 202, 104, 4], &[5, 105], &[203, 6]] {
        for sent in sync().prepare(&client).header("trace", "7").send_many(part) {
            ids.push(sent?.id().to_owned());
        }
    }
    assert!(ids.is_sorted_by(|one, next| one < next), "{ids:?}");
    assert_eq!(payloads(&client, TaskState::Waiting), ["105", "203"]);
    assert_eq!(payloads(&client, TaskState::Limited), ["6"]);
    for entry in server.command(&["XRANGE", "g:queue", "-", "+"]).list() {
        assert!(entry.list()[1].list()[3].text().starts_with(entry.list()[0].text()), "{entry:?}");
    }
    let found = ids.iter().filter(|id| client.inspector().task("queue", id).is_ok_and(|it| it.is_some()));
    assert!(found.eq(&ids[ids.len() - 3..]));
    Ok(())
}

#[test]
fn a_bulk_dispatch_replaces_large_tasks_in_several_scripts() -> TaskResult {
    let server = Server::start();
    let (client, task) =
        (client_at(&server.url()), Task::new("sync").coalesce_by(|it: &(u32, String)| it.0.to_string()));
    let send = |size| task.dispatch_many(&client, (0..6).map(|key| (key, "x".repeat(size))));
    assert!(send(600_000).iter().all(Result::is_ok));
    let before = server.admin().scripts();
    assert!(send(0).iter().all(Result::is_ok));
    assert!(server.admin().scripts() >= before + 3);
    let waiting = payloads(&client, TaskState::Waiting);
    assert_eq!(waiting, Vec::from_iter((0..6).map(|key| format!("[{key},\"\"]"))));
    Ok(())
}

#[test]
#[ignore = "slow"]
fn small_follow_ups_replace_4_mib_of_tasks_and_wait_behind_the_others() -> TaskResult {
    let server = Server::start();
    let (client, task) =
        (client_at(&server.url()), Task::new("sync").coalesce_by(|it: &(u32, String)| it.0.to_string()));
    let send = |size| task.dispatch_many(&client, (0..6).map(|key| (key, "x".repeat(size))));
    let ((sender, runs), (hold, held), follow_up) = (unbounded(), unbounded::<()>(), task.clone());
    let sync = move |_: &Context, (key, text): (u32, String)| {
        sender.send((key, text.len())).map(|()| _ = held.recv_timeout(CAP))
    };
    let fan_out = move |context: &Context, ()| {
        (0..6).chain([5, 5]).try_for_each(|key| context.then(&follow_up, &(key, String::new())))
    };
    let runner = runner_at(&server.url()).workers(7).task("fan-out", fan_out).task(&task, sync).start()?;
    let next = |count| Vec::from_iter((0..count).map(|_| runs.recv_timeout(CAP).expect("a task runs")));
    assert!(send(1).iter().all(Result::is_ok));
    next(6);
    assert!(send(1_100_000).iter().all(Result::is_ok));
    runner.dispatch("fan-out", &())?;
    wait_until(|| client.stats().is_ok_and(|stats| stats.length == 6));
    assert_eq!(client.stats()?.limited, 8);
    drop(hold);
    let mut later = next(8);
    later.sort_by_key(|(key, _)| *key);
    assert_eq!(later, [(0, 0), (1, 0), (2, 0), (3, 0), (4, 1_100_000), (4, 0), (5, 1_100_000), (5, 0)]);
    wait_until_empty(&server, &client);
    Ok(())
}

#[test]
fn a_coalescing_follow_up_counts_as_four_of_the_10_000() -> TaskResult {
    let (client, fan_out) = (TestClient::new(), Task::<()>::new("fan-out"));
    fan_out.dispatch(&client, &())?;
    client.run(&fan_out, |context: &Context, ()| -> TaskResult {
        (0..2499).try_for_each(|_| context.then(sync(), &1))?;
        context.then(Task::<()>::new("plain"), &())?;
        let error = context.then(sync(), &2).expect_err("there is room for only three");
        assert!(error.to_string().contains("a coalescing one counts as 4"), "{error}");
        Ok(context.then(Task::<()>::new("plain"), &())?)
    })?;
    assert_eq!(client.dispatched(sync()), [1]);
    Ok(())
}

#[test]
fn a_busy_key_has_waited_since_its_first_task() {
    on_server_and_cluster(|_, url| {
        let (client, wait) = (client_at(url), Duration::from_millis(500));
        send(&sync(), &client, [1])?;
        wait_until(|| client.stats().is_ok_and(|stats| stats.longest_wait >= Some(wait)));
        send(&sync(), &client, [2, 3])?;
        let stats = client.stats()?;
        assert!(stats.length == 1 && stats.longest_wait.min(stats.oldest) >= Some(wait), "{stats:?}");
        Ok(())
    });
}

#[test]
fn a_dispatch_during_a_run_starts_another_after_it() {
    on_server_and_cluster(|server, url| {
        let (client, gate) = (client_at(url), Gate::new());
        let held = gate.clone();
        let (_runner, next) =
            start(runner_at(url), &sync(), move |_, it| if it == 1 { held.pass() } else { Ok(()) })?;
        send(&sync(), &client, [1])?;
        gate.hold(|| {
            send(&sync(), &client, [2, 3, 4, 101]).expect("they are added");
            assert_eq!([next(), next()], [1, 101]);
            assert_eq!(payloads(&client, TaskState::Limited), ["4"]);
        });
        assert_eq!(next(), 4);
        wait_until_empty(server, &client);
        Ok(())
    });
}

#[test]
fn a_failed_task_makes_way_for_a_later_one() {
    on_server_and_cluster(|server, url| {
        let client = client_at(url);
        let (sender, errors) = unbounded();
        let builder = runner_at(url).on_error(move |error| _ = sender.send(error.to_string()));
        let (_runner, next) = start(builder, &sync(), |context, payload| match payload {
            1 => Err(Retry::after(HOUR, "down").into()),
            // This one is replaced before it fails.
            2 => send(&sync(), context.client(), [3])
                .map_err(Into::into)
                .and(Err(Retry::after(HOUR, "down").into())),
            _ => Ok(()),
        })?;
        send(&sync(), &client, [1])?;
        wait_until(|| payloads(&client, TaskState::Failing) == ["1"]);
        send(&sync(), &client, [2])?;
        assert_eq!([next(), next(), next()], [1, 2, 3]);
        wait_until(|| errors.try_iter().any(|error| error.contains("unless a later task replaces it")));
        wait_until_empty(server, &client);
        Ok(())
    });
}

#[test]
fn a_busy_key_runs_although_the_queue_is_never_empty() -> TaskResult {
    let server = Server::start();
    let (client, filler) = (client_at(&server.url()), Task::<u32>::new("filler"));
    let (change, fill) = (filler.clone(), filler.clone());
    send(&filler, &client, 0..5)?;
    send(&sync(), &client, [1])?;
    // Each of these puts the key's task behind the others again.
    let builder =
        runner_at(&server.url()).workers(1).batch(1).task(&change, move |context: &Context, number| {
            send(&fill, context.client(), [number]).and(send(&sync(), context.client(), [2]))
        });
    let (_runner, next) = start(builder, &sync(), |_, _| Ok(()))?;
    assert_eq!(next(), 2);
    Ok(())
}

#[test]
fn a_task_keeps_the_place_of_the_one_that_it_replaces_under_another_limit() -> TaskResult {
    let server = Server::start();
    let (client, task) = (client_at(&server.url()), sync().concurrency(1));
    send(&task, &client, [1, 101, 201, 301, 102, 202, 2, 302, 103])?;
    let (_runner, next) = start(runner_at(&server.url()), &task, |_, _| Ok(()))?;
    assert_eq!([next(), next(), next(), next()], [2, 103, 202, 302]);
    wait_until_empty(&server, &client);
    Ok(())
}

#[test]
fn a_replaced_task_is_cancelled_for_its_waiter_and_its_batch() {
    let check = |client: &Client| -> TaskResult {
        let task = sync().returning::<()>(HOUR);
        let mut batch = client.batch(Task::<()>::new("last").queue("other"), &())?;
        let id = batch.add(&task, &1)?;
        batch.seal()?;
        task.dispatch(client, &2)?;
        assert_eq!(task.wait(client, &id, CAP)?, Some(Completion::Cancelled));
        assert_eq!(
            client.wait_for_batch(batch.id(), CAP)?.map(|it| (it.total, it.cancelled)),
            Some((Some(1), 1))
        );
        Ok(())
    };
    on_server_and_cluster(|_, url| {
        client_at(url).inspector().pause("queue")?;
        let _runner = runner_at(url).start()?;
        check(&client_at(url))
    });
    check(&TestClient::new()).expect("it passes on a test client");
}

#[test]
#[ignore = "slow"]
fn follow_ups_and_delayed_tasks_and_those_of_other_producers_coalesce_too() {
    on_server_and_cluster(|server, url| {
        let (client, gate) = (client_at(url), Gate::new());
        let held = gate.clone();
        let fan_out =
            |context: &Context, ()| (0..2250).try_for_each(|it| context.then(sync(), &(10 + it % 90)));
        let builder = runner_at(url).task("fan-out", fan_out);
        let (_runner, next) =
            start(builder, &sync(), move |_, it| if it == 1 { held.pass() } else { Ok(()) })?;
        send(&sync(), &client, [1])?;
        gate.hold(|| {
            let becomes = |payload| wait_until(|| payloads(&client, TaskState::Limited) == [payload]);
            send(&Task::new("sync"), &client, [2, 3]).expect("they are added");
            becomes("3");
            sync().dispatch_at(&client, &4, UNIX_EPOCH).expect("it is added");
            becomes("4");
            Task::<()>::new("fan-out").dispatch(&client, &()).expect("it is added");
            becomes("99");
        });
        assert_eq!([next(), next()], [1, 99]);
        wait_until_empty(server, &client);
        Ok(())
    });
}

#[test]
fn an_older_payload_replaces_no_newer_one() -> TaskResult {
    let server = Server::start();
    let (client, url) = (client_at(&server.url()), server.url());
    send(&sync(), &client, [1])?;
    let (runner, next) = start(runner_at(&url), &sync(), |_, _| Err(Retry::never("down").into()))?;
    assert_eq!(next(), 1);
    runner.stop(CAP)?;
    // One that is in the queue before the latest, and one that comes back after it.
    send(&Task::new("sync"), &client, [2])?;
    let held = sync().debounce(HOUR, HOUR);
    send(&held, &client, [3])?;
    assert_eq!(client.requeue(&taskrunner::runner::DeadLetterFilter::all())?.tasks, 1);
    let _running = start(runner_at(&url), &held, |_, _| Ok(()))?;
    wait_until(|| client.stats().is_ok_and(|stats| stats.length == 0));
    assert_eq!(payloads(&client, TaskState::Limited), ["3"]);
    Ok(())
}

#[test]
fn a_debounced_task_waits_for_its_quiet_time() {
    on_server_and_cluster(|server, url| {
        let (client, quiet) = (client_at(url), Duration::from_millis(300));
        let task = sync().debounce(quiet, HOUR);
        let (_runner, next) = start(runner_at(url), &task, |_, _| Ok(()))?;
        send(&task, &client, [1])?;
        std::thread::sleep(quiet / 2);
        let before = std::time::Instant::now();
        send(&task, &client, [2])?;
        // A machine that has stalled runs the first one, too, and may have admitted it before the second came.
        let is_in_time = payloads(&client, TaskState::Limited) == ["2"];
        while next() != 2 {}
        assert!(!is_in_time || before.elapsed() >= quiet, "{:?}", before.elapsed());
        wait_until_empty(server, &client);

        let id = sync().debounce(HOUR, 2 * HOUR).queue("other").dispatch(&client, &1)?;
        let limit =
            client.inspector().task("other", &id)?.and_then(|task| task.limit).expect("it is held back");
        assert_eq!(limit.to_string(), "the latest task per key, after 1h of quiet or 2h at most");
        Ok(())
    });
}

#[test]
fn a_key_that_is_never_quiet_runs_after_the_maximum() -> TaskResult {
    let server = Server::start();
    let (client, task) =
        (client_at(&server.url()), sync().debounce(Duration::from_secs(1), Duration::from_secs(1)));
    let (note, ran) = noting::<u32>();
    let _runner = runner_at(&server.url()).task(&task, note).start()?;
    eventually(CAP, || task.dispatch(&client, &1).map(|_| ran.try_recv()).expect("it is added"));
    Ok(())
}

#[test]
fn a_test_client_coalesces_like_a_server() -> TaskResult {
    let (client, runs) = (TestClient::new(), Mutex::new(Vec::new()));
    send(&sync(), &client, [1, 101, 2])?;
    send(&Task::new("sync"), &client, [102])?;
    let work = |context: &Context, payload: u32| -> TaskResult {
        runs.lock().expect("no panic with it").push(payload);
        if payload == 2 {
            send(&sync(), context.client(), [3, 4]).map_or(Ok(()), |()| Err("down".into()))
        } else {
            Ok(())
        }
    };
    assert!(client.run(sync(), work).is_err());
    assert_eq!(client.run(sync(), work)?, 2);
    assert_eq!(runs.into_inner()?, [2, 102, 4]);
    Ok(())
}

#[test]
fn options_that_contradict_each_other_are_refused() {
    let client = TestClient::new();
    for (task, expected) in [
        (sync().unique(HOUR), "remove the lock"),
        (sync().concurrency_by(2, u32::to_string), "keep one"),
        (Task::new("sync").debounce(HOUR, HOUR), "without coalesce_by"),
        (sync().debounce(Duration::ZERO, HOUR), "from 1ms to 28 days"),
        (sync().debounce(2 * HOUR, HOUR), "the shorter first"),
        (Task::new("sync").coalesce_by(|_| String::new()), "is empty"),
    ] {
        for dispatch in [task.prepare(&client), task.prepare(&client).delay(HOUR)] {
            let error = dispatch.send(&1).expect_err("refused").to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
    assert!(client.batch(sync(), &1).is_err());
}

#[test]
fn a_requeued_task_gives_way_to_a_later_one_that_is_running() -> TaskResult {
    let (server, gate) = (Server::start(), Gate::new());
    let (client, held) = (client_at(&server.url()), gate.clone());
    let work =
        move |_: &Context, payload| if payload == 1 { Err(Retry::never("down").into()) } else { held.pass() };
    let (_runner, next) = start(runner_at(&server.url()), &sync(), work)?;
    send(&sync(), &client, [1])?;
    assert_eq!(next(), 1);
    wait_until(|| client.stats().is_ok_and(|stats| stats.length == 0));
    send(&sync(), &client, [2])?;
    gate.hold(|| {
        assert_eq!(client.requeue(&taskrunner::runner::DeadLetterFilter::all()).expect("a reply").tasks, 1);
        wait_until(|| client.stats().is_ok_and(|stats| stats.length == 1));
        assert_eq!(payloads(&client, TaskState::Limited), [""; 0]);
    });
    wait_until_empty(&server, &client);
    Ok(())
}
