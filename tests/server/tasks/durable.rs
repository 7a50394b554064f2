//! Durable dispatch: `Ok` means that the replicas have the task.

use std::time::SystemTime;

use harness::{Cluster, Replicas};
use taskrunner::runner::{Client, Task};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// Dispatches in every way: four tasks to the stream, and two delayed ones.
fn dispatch_in_every_way(client: &Client) -> Vec<Result<(), Error>> {
    let (plain, unique) = (Task::<u32>::new("plain"), Task::<u32>::new(unique_group("unique")).unique(HOUR));
    let mut results = vec![
        plain.dispatch(client, &1).map(drop),
        unique.dispatch(client, &2).map(drop),
        plain.dispatch_after(client, &3, HOUR).map(drop),
        plain.dispatch_at(client, &4, SystemTime::now() + HOUR).map(drop),
    ];
    results.extend(plain.dispatch_many(client, [5, 6]).into_iter().map(|result| result.map(drop)));
    assert_eq!(unique.dispatch(client, &7).expect_err("the dispatch fails").kind(), ErrorKind::Duplicate);
    results
}

#[track_caller]
fn assert_all_unknown(client: &Client, cause: &str) {
    for result in dispatch_in_every_way(client) {
        let error = result.expect_err("the dispatch fails");
        assert!(error.kind() == ErrorKind::Unknown && error.to_string().contains(cause), "{error}");
    }
}

fn client(url: &str, replicas: u32, limit: Duration) -> Client {
    Client::builder(url, "g").wait_for_replicas(replicas).call_limit(limit).connect().expect("good options")
}

#[test]
fn a_dispatch_succeeds_only_once_enough_replicas_have_the_task() {
    let servers = Replicas::start(2);
    let url = servers.master.url();
    servers.cut(1);
    dispatch_in_every_way(&client(&url, 1, CAP)).into_iter().for_each(Result::unwrap);
    assert_eq!(servers.replica(0).command(&["XLEN", "g:queue"]).int(), 4);
    assert_eq!(servers.replica(0).command(&["ZCARD", "taskrunner:g:delayed_tasks"]).int(), 2);
    assert_all_unknown(&client(&url, 2, Duration::from_secs(1)), "a failover could lose it");
}

#[test]
#[ignore = "slow"]
fn on_a_cluster_the_replicas_of_the_right_node_count() {
    let cluster = Cluster::start();
    dispatch_in_every_way(&client(&cluster.url(), 2, CAP)).into_iter().for_each(Result::unwrap);
    assert_all_unknown(&client(&cluster.url(), 3, Duration::from_secs(1)), "a failover could lose it");
}

#[test]
fn a_user_who_may_not_wait_learns_that() {
    let server = Server::start();
    server.command(&["ACL", "SETUSER", "default", "-wait"]);
    assert_all_unknown(&client(&server.url(), 1, CAP), "refused WAIT");
    dispatch_in_every_way(&client(&server.url(), 0, CAP)).into_iter().for_each(Result::unwrap);
}

#[test]
fn a_batch_that_could_not_be_opened_durably_is_not_left_open() {
    let server = Server::start();
    let (durable, observer) =
        (client(&server.url(), 1, Duration::from_secs(1)), client(&server.url(), 0, CAP));
    // On a busy machine, the call can also time out before it has reached the server.
    eventually(CAP, || {
        server.command(&["FLUSHALL"]);
        let error = durable.batch(Task::<u32>::new("zip"), &1).expect_err("there is no replica");
        let has_arrived = error.to_string().contains("a failover could lose it");
        if has_arrived { Ok(()) } else { Err(error) }
    });
    assert_eq!(observer.unfinished_batches(10).expect("it answers").len(), 0);
    assert_eq!(server.command(&["XLEN", "g:queue"]).int(), 0, "its final task must not run");
}

#[test]
fn a_runner_dispatches_durably_and_an_unconfirmed_task_still_runs() {
    let (fixture, (note, ran)) = (QueueFixture::new("durable"), noting::<u32>());
    let runner = fixture
        .builder()
        .call_limit(CALL_LIMIT)
        .wait_for_replicas(1)
        .task(Task::new("note"), note)
        .start()
        .expect("good options");
    assert_eq!(
        runner.client().dispatch("note", &1).expect_err("the dispatch fails").kind(),
        ErrorKind::Unknown
    );
    assert_eq!(ran.recv_timeout(CAP), Ok((1, 1)));
}
