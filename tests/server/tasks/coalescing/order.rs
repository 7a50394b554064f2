//! The task that was dispatched later survives, whatever the order of arrival.

use std::time::SystemTime;

use taskrunner::runner::{Batch, DeadLetterFilter};

use super::*;

/// Runs all tasks, and returns their payloads in the order in which they started.
fn drain(server: &Server, url: &str, workers: u32) -> Result<Vec<u32>, Error> {
    let ((note, ran), client) = (noting::<u32>(), client_at(url));
    let runner = runner_at(url).workers(workers).task(sync(), note).start()?;
    wait_until(|| client.stats().is_ok_and(|stats| stats.delayed == 0));
    wait_until_empty(server, &client);
    runner.stop(CAP)?;
    Ok(ran.try_iter().map(|(payload, _)| payload).collect())
}

#[track_caller]
fn assert_rise_to(version: u32, keys: u32, runs: &[u32]) {
    for key in 0..keys {
        let versions = Vec::from_iter(runs.iter().filter(|it| *it / 100 == key).map(|it| it % 100));
        assert!(versions.is_sorted() && versions.ends_with(&[version]), "key {key}: {versions:?}");
    }
}

/// Lets each of these become a dead letter in turn. Even ones are delayed first.
fn give_up(url: &str, payloads: impl IntoIterator<Item = u32>) -> TaskResult {
    let client = client_at(url);
    let (runner, next) = start(runner_at(url), &sync(), |_, _| Err(Retry::never("down").into()))?;
    for payload in payloads {
        let dispatch = sync().prepare(&client);
        if payload % 2 == 0 { dispatch.at(UNIX_EPOCH) } else { dispatch }.send(&payload)?;
        assert_eq!(next(), payload);
        wait_until(|| client.stats().is_ok_and(|stats| stats.length == 0));
    }
    runner.stop(CAP)?;
    Ok(())
}

fn open_batch(client: &Client, members: &[u32]) -> Result<Batch, Error> {
    let mut batch = client.batch(Task::<()>::new("last").queue("other"), &())?;
    batch.add_many(sync(), members)?;
    Ok(batch)
}

#[test]
#[ignore = "slow"]
fn the_newest_of_the_requeued_dead_letters_runs_last() {
    on_server_and_cluster(|server, url| {
        give_up(url, (0..5).flat_map(|key| (1..=4).map(move |version| 100 * key + version)))?;
        assert_eq!(client_at(url).requeue(&DeadLetterFilter::all())?.tasks, 20);
        assert_rise_to(4, 5, &drain(server, url, 10)?);
        Ok(())
    });
}

#[test]
#[ignore = "slow"]
fn a_dead_letter_that_is_requeued_behind_a_newer_one_does_not_run() -> TaskResult {
    let server = Server::start();
    let client = client_at(&server.url());
    give_up(&server.url(), 1..=3)?;
    let mut letters = client.dead_letters(&DeadLetterFilter::all(), 3)?;
    letters.sort_by(|one, other| other.payload.cmp(&one.payload));
    for letter in letters {
        client.requeue(&DeadLetterFilter::ids([letter.id]))?;
        Task::<()>::new("pause").dispatch(&client, &())?;
    }
    // The older ones get their turn only once the newest has ended.
    let pause = |context: &Context, ()| -> TaskResult {
        wait_until(|| context.client().stats().is_ok_and(|stats| stats.length < 6));
        Ok(())
    };
    let (note, ran) = noting::<u32>();
    let _runner = runner_at(&server.url()).workers(1).task("pause", pause).task(sync(), note).start()?;
    wait_until_empty(&server, &client);
    assert_eq!(Vec::from_iter(ran.try_iter().map(|(payload, _)| payload)), [3]);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_newest_of_the_tasks_that_are_due_together_runs_last() {
    on_server_and_cluster(|server, url| {
        let client = client_at(url);
        let all = (0..20).flat_map(|key| (1..=3).map(move |version| 100 * key + version));
        assert!(sync().prepare(&client).at(SystemTime::now()).send_many(all).iter().all(Result::is_ok));
        assert_rise_to(3, 20, &drain(server, url, 10)?);
        Ok(())
    });
}

#[test]
fn a_delayed_task_that_becomes_due_gives_way_to_a_newer_one() {
    let dispatch = |client: &Client| {
        sync().dispatch_at(client, &1, UNIX_EPOCH)?;
        send(&sync(), client, [2, 101])?;
        sync().dispatch_at(client, &102, UNIX_EPOCH).map(drop)
    };
    on_server_and_cluster(|server, url| {
        let client = client_at(url);
        dispatch(&client)?;
        assert_eq!(client.stats()?.delayed, 2);
        client.inspector().pause("queue")?;
        let leader = runner_at(url).start()?;
        wait_until(|| client.stats().is_ok_and(|stats| stats.delayed == 0));
        leader.stop(CAP)?;
        client.inspector().resume("queue")?;
        assert_rise_to(2, 2, &drain(server, url, 1)?);
        Ok(())
    });
    let (client, (note, ran)) = (TestClient::new(), noting::<u32>());
    dispatch(&client).and_then(|()| client.run(sync(), note)).expect("they run");
    assert_rise_to(2, 2, &Vec::from_iter(ran.try_iter().map(|(payload, _)| payload)));
}

#[test]
#[ignore = "slow"]
fn a_follow_up_from_another_queue_is_as_old_as_the_end_of_its_run() -> TaskResult {
    let server = Server::start();
    let (client, task) = (client_at(&server.url()), sync().queue("other"));
    // While this record lasts, nobody else forwards the outbox.
    server.command(&["HSET", "g:queue:records:g", "forwarder", "another"]);
    server.command(&["ZADD", "g:queue:expiries:g", "9000000000000", "forwarder"]);
    send(&task, &client, [101])?;
    let fan_out =
        |context: &Context, ()| [1, 102].iter().try_for_each(|it| context.then(sync().queue("other"), it));
    let runner = runner_at(&server.url()).task("fan-out", fan_out).start()?;
    runner.dispatch("fan-out", &())?;
    wait_until(|| client.stats().is_ok_and(|stats| stats.outbox == 2));
    send(&task, &client, [2])?;
    server.command(&["HDEL", "g:queue:records:g", "forwarder"]);
    wait_until(|| client.stats().is_ok_and(|stats| stats.outbox == 0));
    let waiting = client.inspector().list("other", &TaskQuery::new(TaskState::Waiting))?;
    assert_eq!(Vec::from_iter(waiting.tasks.into_iter().filter_map(|it| it.payload)), ["2", "102"]);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_member_replaces_a_task_from_outside_only_once_its_batch_is_sealed() {
    let dispatch = |client: &Client| {
        send(&sync(), client, [1, 101, 201, 301])?;
        drop(open_batch(client, &[2, 3])?);
        let mut cancelled = open_batch(client, &[102])?;
        client.cancel_batch(cancelled.id())?;
        cancelled.seal()?;
        let (mut sealed, dropped) = (open_batch(client, &[202, 302])?, open_batch(client, &[203, 303])?);
        send(&sync(), client, [304])?;
        sealed.seal().map(|()| drop(dropped))
    };
    on_server_and_cluster(|server, url| {
        dispatch(&client_at(url))?;
        let mut runs = drain(server, url, 1)?;
        runs.sort_unstable();
        assert_eq!(runs, [1, 101, 202, 304]);
        Ok(())
    });
    let client = TestClient::new();
    dispatch(&client).expect("they are added");
    assert_eq!(client.dispatched(sync()), [1, 101, 202, 304]);
}

#[test]
#[ignore = "slow"]
fn a_failed_task_makes_no_way_for_a_member_of_an_open_batch() -> TaskResult {
    let (server, gate) = (Server::start(), Gate::new());
    let (client, held) = (client_at(&server.url()), gate.clone());
    let work = move |_: &Context, it| {
        if it == 1 { held.pass().and(Err(Retry::after(HOUR, "down").into())) } else { Ok(()) }
    };
    let (_runner, next) = start(runner_at(&server.url()), &sync(), work)?;
    let mut batch = open_batch(&client, &[])?;
    send(&sync(), &client, [1])?;
    gate.hold(|| _ = batch.add(sync(), &2).expect("it is added"));
    wait_until(|| payloads(&client, TaskState::Failing) == ["1"]);
    batch.seal()?;
    assert_eq!([next(), next()], [1, 2]);
    wait_until_empty(&server, &client);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn an_older_task_waits_until_the_member_of_an_open_batch_has_run() -> TaskResult {
    let (server, gate) = (Server::start(), Gate::new());
    let (client, held) = (client_at(&server.url()), gate.clone());
    give_up(&server.url(), [1])?;
    let (_runner, next) =
        start(runner_at(&server.url()), &sync(), move |_, it| if it == 2 { held.pass() } else { Ok(()) })?;
    let _batch = open_batch(&client, &[2])?;
    gate.hold(|| {
        client.requeue(&DeadLetterFilter::all()).expect("a reply");
        wait_until(|| payloads(&client, TaskState::Limited) == ["1"]);
    });
    wait_until_empty(&server, &client);
    send(&sync(), &client, [3])?;
    assert_eq!([next(), next()], [2, 3]);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_member_keeps_the_turn_of_the_task_that_it_replaces() -> TaskResult {
    let server = Server::start();
    let client = client_at(&server.url());
    server.command(&["XGROUP", "CREATE", "g:queue", "g", "0", "MKSTREAM"]);
    send(&sync(), &client, [1, 101])?;
    open_batch(&client, &[2])?.seal()?;
    // The group reads past the place of the key's first task.
    server.command(&["XREADGROUP", "GROUP", "g", "busy", "COUNT", "1", "STREAMS", "g:queue", ">"]);
    open_batch(&client, &[3])?.seal()?;
    assert_eq!(payloads(&client, TaskState::Waiting), ["2"]);
    assert_eq!(payloads(&client, TaskState::Limited), ["3"]);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_member_keeps_the_place_of_the_task_that_it_replaces_under_another_limit() -> TaskResult {
    let server = Server::start();
    let (client, task) = (client_at(&server.url()), sync().concurrency(1));
    send(&task, &client, [1, 101, 201])?;
    let mut batch = open_batch(&client, &[])?;
    batch.add_many(&task, [102, 2])?;
    batch.seal()?;
    let (_runner, next) = start(runner_at(&server.url()), &task, |_, _| Ok(()))?;
    assert_eq!([next(), next(), next()], [2, 102, 201]);
    wait_until_empty(&server, &client);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn delayed_and_other_follow_ups_of_one_run_keep_their_order() -> TaskResult {
    let survivors = |queue: &str| -> Result<Vec<String>, Error> {
        let server = Server::start();
        let (client, task) = (client_at(&server.url()), sync().queue(queue).debounce(HOUR, HOUR));
        let (follow_up, delay) = (task.clone(), Duration::from_millis(1));
        let fan_out = move |context: &Context, ()| {
            context.then(&follow_up, &1)?;
            context.then_after(&follow_up, &2, delay)?;
            context.then_after(&follow_up, &101, delay)?;
            context.then(&follow_up, &102)
        };
        let mut batch = open_batch(&client, &[])?;
        batch.add(Task::<()>::new("fan-out"), &())?;
        let builder = runner_at(&server.url()).add_queue("other").task("fan-out", fan_out);
        let _running = start(builder, &task, |_, _| Ok(()))?;
        wait_until(|| client.batch_info(batch.id()).is_ok_and(|it| it.is_some_and(|it| it.cancelled == 2)));
        let held = client.inspector().list(queue, &TaskQuery::new(TaskState::Limited))?;
        Ok(held.tasks.into_iter().filter_map(|it| it.payload).collect())
    };
    assert_eq!([survivors("queue")?, survivors("other")?], [["2", "102"]; 2]);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_requeue_skips_the_letters_of_keys_that_have_succeeded_since() {
    on_server_and_cluster(|server, url| {
        let (client, all) = (client_at(url), DeadLetterFilter::all());
        let remembers = || !server.command(&["KEYS", "*dead-keys*"]).list().is_empty();
        give_up(url, [1, 102, 201, 301, 401])?;
        send(&sync(), &client, [3, 103, 303, 403])?;
        drain(server, url, 1)?;
        give_up(url, [5])?;
        let requeued = client.requeue(&all)?;
        assert_eq!((requeued.tasks, drain(server, url, 1)?), (2, vec![201, 5]));
        assert_eq!(payloads(&client, TaskState::Dead), ["401", "301", "102", "1"]);

        let letters = client.dead_letters(&all, 9)?;
        assert!(requeued.superseded.iter().rev().eq(letters.iter().map(|letter| &letter.id)));
        client.requeue(&DeadLetterFilter::ids([&letters[0].id]))?;
        client.requeue(&all.clone().task_id(letters[1].task_id.as_ref().expect("an id")))?;
        assert_eq!(drain(server, url, 1)?, [401, 301]);
        assert!(remembers());
        client.delete_dead_letters(&all)?;
        assert!(!remembers());
        Ok(())
    });
}

#[test]
#[ignore = "slow"]
fn a_key_is_forgotten_with_its_last_dead_letter_whoever_deletes_that() {
    on_server_and_cluster(|server, url| {
        let remembers = || !server.command(&["KEYS", "*dead-keys*"]).list().is_empty();
        give_up(url, [1, 3])?;
        assert!(remembers());
        client_at(url).inspector().purge("queue", &[TaskState::Dead], drop)?;
        assert!(!remembers());
        give_up(url, [5])?;
        server.command(&["DEL", "g:queue:dead"]);
        let _leader = runner_at(url).start()?;
        wait_until(|| !remembers());
        Ok(())
    });
}

#[test]
#[ignore = "slow"]
fn of_the_debounced_tasks_that_are_due_together_only_the_newest_runs() -> TaskResult {
    let (server, task) = (Server::start(), sync().debounce(HOUR, 2 * HOUR));
    let client = client_at(&server.url());
    assert!(task.prepare(&client).delay(Duration::from_millis(1)).send_many(1..=3).iter().all(Result::is_ok));
    let _running = start(runner_at(&server.url()), &task, |_, _| Ok(()))?;
    wait_until(|| client.stats().is_ok_and(|stats| (stats.delayed, stats.length) == (0, 0)));
    assert_eq!(payloads(&client, TaskState::Limited), ["3"]);

    for (minutes, expected) in
        [(&[9, 9, 9][..], &[3][..]), (&[9, 99], &[1, 2]), (&[9, 59, 109, 159], &[3, 4])]
    {
        let (client, (note, ran)) = (TestClient::new(), noting::<u32>());
        for (version, minutes) in (1..).zip(minutes) {
            task.dispatch_after(&client, &version, HOUR / 60 * *minutes)?;
        }
        client.run(&task, note)?;
        assert_eq!(Vec::from_iter(ran.try_iter().map(|(payload, _)| payload)), expected);
    }
    Ok(())
}
