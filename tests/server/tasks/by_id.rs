//! An id finds its task in any queue of the group.

use harness::Proxy;
use taskrunner::runner::{Cancellation, DeadLetterFilter, Retry, Task, TestClient};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

fn mail() -> Task<u32> {
    Task::new("mail").queue("urgent").backoff(|_| HOUR)
}

fn cancel_each_kind(producer: &Client, canceller: &Client) -> TaskResult {
    let limited = mail().concurrency(1);
    let ids = [
        mail().dispatch(producer, &1)?,
        mail().dispatch_after(producer, &2, HOUR)?.id().to_owned(),
        limited.dispatch(producer, &3)?,
        limited.dispatch(producer, &4)?,
    ];
    for id in ids.iter().rev() {
        assert_eq!(canceller.for_queue("queue")?.cancel(id)?, Cancellation::NotFound, "{id}");
        assert_eq!(canceller.cancel(id)?, Cancellation::Removed, "{id}");
        assert_eq!(canceller.cancel(id)?, Cancellation::NotFound, "{id}");
    }
    Ok(())
}

#[test]
fn a_client_that_has_never_heard_of_a_queue_cancels_its_tasks() -> TaskResult {
    on_server_and_cluster(|_, url| cancel_each_kind(&client_at(url), &client_at(url)));
    let client = TestClient::new();
    cancel_each_kind(&client, &client)
}

#[test]
fn a_task_that_needs_a_scan_is_found_in_another_queue() -> TaskResult {
    let server = Server::start();
    let client = client_at(&server.url());
    mail().dispatch_after(&client, &0, HOUR)?;
    // Another program's ids do not say when their tasks are due.
    let fill = r#"for i = 1, 20000 do
        redis.call('ZADD', KEYS[1], 9e9 + i, '{"id":"task-' .. i .. '","task":"mail","time":9000000000,"queue":"urgent","payload":1}')
    end"#;
    server.command(&["EVAL", fill, "1", "g:urgent:delayed:g"]);

    for id in ["task-1", "task-10000", "task-20000"] {
        assert_eq!(client.cancel(id)?, Cancellation::Removed, "{id}");
    }
    Ok(())
}

#[test]
fn an_id_that_two_queues_have_is_refused_with_both_names() -> TaskResult {
    let server = Server::start();
    let client = client_at(&server.url());
    let id = mail().dispatch(&client, &1)?;
    server.command(&["XADD", "g:queue", &id, "payload", r#"{"task_name":"mail","payload":2}"#]);

    let error = client.cancel(&id).expect_err("it is refused").to_string();
    assert!(error.contains(r#"["queue", "urgent"]"#), "{error}");
    assert_eq!(["g:queue", "g:urgent"].map(|stream| server.command(&["XLEN", stream]).int()), [1, 1]);
    Ok(())
}

#[test]
fn a_failing_task_is_retried_and_a_dead_one_is_requeued_by_its_id() {
    on_server_and_cluster(|_, url| {
        let (client, (ran, runs)) = (client_at(url), unbounded());
        let run = move |context: &Context, _| -> TaskResult {
            ran.send(context.attempt())?;
            Err(if context.attempt() == 1 { "down".into() } else { Retry::never("gone").into() })
        };
        let _runner = runner_at(url).add_queue("urgent").task(mail(), run).start()?;
        let urgent = client.for_queue("urgent")?;
        // Its id is a UUID, which no dead letter has.
        let id = mail().dispatch_after(&client, &1, Duration::from_millis(1))?.id().to_owned();

        for by_id in [DeadLetterFilter::ids([&id]), DeadLetterFilter::all().task_id(&id)] {
            assert_eq!(runs.recv_timeout(CAP), Ok(1));
            wait_until(|| urgent.stats().is_ok_and(|stats| stats.failing == 1));
            assert!(client.retry_task(&id)?);
            assert_eq!(runs.recv_timeout(CAP), Ok(2));
            wait_until(|| urgent.stats().is_ok_and(|stats| (stats.dead_letters, stats.length) == (1, 0)));

            assert_eq!(client.requeue(&DeadLetterFilter::all())?.tasks, 0, "a call in bulk keeps its queue");
            assert_eq!(client.dead_letters(&by_id, 10)?.len(), 1);
            assert_eq!(client.requeue(&by_id)?.tasks, 1);
        }
        Ok(())
    });
}

#[test]
fn the_id_of_a_letter_that_a_client_has_listed_means_no_other_letter() -> TaskResult {
    let server = Server::start();
    let client = client_at(&server.url());
    mail().dispatch(&client, &1)?;
    for stream in ["g:queue:dead", "g:urgent:dead"] {
        server.command(&["XADD", stream, "5-0", "payload", "{}", "error", "bad"]);
    }

    for deleted in [1, 0] {
        assert_eq!(client.delete_dead_letters(&DeadLetterFilter::ids(["5-0"]))?, deleted);
    }
    assert_eq!(
        ["g:queue:dead", "g:urgent:dead"].map(|stream| server.command(&["XLEN", stream]).int()),
        [0, 1]
    );
    Ok(())
}

#[test]
fn a_repeated_deletion_takes_no_letter_whose_task_has_the_deleted_ones_id() -> TaskResult {
    let server = Server::start();
    for (letter, task) in [("7-0", "5-0"), ("9-0", "7-0")] {
        server.command(&[
            "XADD",
            "g:queue:dead",
            letter,
            "payload",
            "{}",
            "id",
            task,
            "group",
            "g",
            "error",
            "bad",
        ]);
    }
    for deleted in [1, 0] {
        assert_eq!(client_at(&server.url()).delete_dead_letters(&DeadLetterFilter::ids(["7-0"]))?, deleted);
    }
    Ok(())
}

#[test]
fn a_delayed_task_of_go_is_cancelled_although_two_queues_could_get_it() -> TaskResult {
    let server = Server::start();
    for main in ["queue", "other"] {
        server.command(&["HSET", "taskrunner:g:queues", main, "1798775668960 1798775668960"]);
    }
    let task = r#"{"id":"of-go","task":"mail","time":4102444800,"payload":1}"#;
    server.command(&["ZADD", "taskrunner:g:delayed_tasks", "4102444800", task]);

    assert_eq!(client_at(&server.url()).cancel("of-go")?, Cancellation::Removed);
    Ok(())
}

#[test]
fn a_lookup_that_fails_is_an_error_and_not_an_empty_result() -> TaskResult {
    let server = Server::start();
    let client = client_at(&server.url());
    let id = mail().dispatch(&client, &1)?;
    server.command(&["SET", "g:urgent:dead", "no stream"]);

    let error = client.requeue(&DeadLetterFilter::ids([id])).expect_err("that queue may have it");
    assert!(error.to_string().contains("\"urgent\""), "{error}");
    Ok(())
}

/// The round trips of a cancellation, a retry and a requeue in a group with this many queues.
fn round_trips(queues: u32) -> Result<u64, Error> {
    let server = Server::start();
    let proxy = Proxy::to(&server);
    let (producer, client) = (client_at(&server.url()), client_at(&proxy.url()));
    let dispatch = |queue: u32| mail().prepare(&producer).queue(format!("queue-{queue}")).send(&1);
    (1..queues).try_for_each(|queue| dispatch(queue).map(drop))?;

    // A busy machine adds calls that are due once a second.
    let mut fewest = u64::MAX;
    for _ in 0..10 {
        let (sent, before) = (dispatch(1)?, proxy.traffic().round_trips);
        assert!(!client.retry_task(sent.id())?);
        assert_eq!(client.requeue(&DeadLetterFilter::ids([sent.id()]))?.tasks, 0);
        assert_eq!(client.cancel(sent.id())?, Cancellation::Removed);
        fewest = fewest.min(proxy.traffic().round_trips - before);
    }
    Ok(fewest)
}

#[test]
fn a_call_by_id_takes_no_more_round_trips_with_ten_queues_than_with_two() -> TaskResult {
    assert_eq!(round_trips(10)?, round_trips(2)?);
    Ok(())
}
