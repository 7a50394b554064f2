//! A bulk operation waits for the replicas once for each round trip, and not for each task.
//!
//! A single server stands for a cluster's node. The keys and steps are those of a cluster.

use harness::command_line::taskrunner;
use taskrunner::runner::DeadLetterFilter;

use super::*;

const TASKS: u32 = 100;

/// Fails if `operation` waits for the replica more than once for every four tasks.
#[track_caller]
fn assert_few_waits(servers: &Replicas, operation: impl FnOnce()) {
    let before = servers.master.admin().calls("wait");
    operation();
    let waits = servers.master.admin().calls("wait") - before;
    assert!((1..=u64::from(TASKS) / 4).contains(&waits), "{waits}");
}

fn unique() -> Task<u32> {
    Task::<u32>::new("unique").unique_by(HOUR, u32::to_string).retries(0)
}

#[test]
fn unique_tasks_on_a_cluster() {
    let servers = Replicas::start(1);
    let client = client(&servers.master.cluster_url());
    assert_few_waits(&servers, || {
        let results = unique().dispatch_many(&client, (0..TASKS).flat_map(|number| [number; 2]));
        let kinds = results.into_iter().map(|result| result.err().map(|error| error.kind()));
        assert_eq!(Vec::from_iter(kinds), [None, Some(ErrorKind::Duplicate)].repeat(TASKS as usize));
    });
    assert_eq!(servers.replica(0).command(&["XLEN", "g:queue"]).int(), i64::from(TASKS));
}

#[test]
fn a_requeue_on_a_cluster() -> TaskResult {
    let servers = Replicas::start(1);
    let url = servers.master.cluster_url();
    let fail = |_: &Context, _| -> TaskResult { Err("it fails".into()) };
    let runner =
        TaskRunner::builder(&url, "g").call_limit(CAP).on_error(|_| ()).task(unique(), fail).start()?;
    unique().dispatch_many(runner.client(), 0..TASKS).into_iter().try_for_each(|it| it.map(drop))?;
    wait_until(|| servers.master.command(&["XLEN", "g:queue:dead"]).int() == i64::from(TASKS));
    runner.stop(CAP)?;

    assert_few_waits(&servers, || {
        let requeued = client(&url).requeue(&DeadLetterFilter::all()).expect("it succeeds");
        assert_eq!(requeued.tasks, u64::from(TASKS));
    });
    let length = |stream| servers.replica(0).command(&["XLEN", stream]).int();
    assert_eq!((length("g:queue"), length("g:queue:dead")), (i64::from(TASKS), 0));
    Ok(())
}

#[test]
fn cancellations() {
    let servers = Replicas::start(1);
    for url in [servers.master.url(), servers.master.cluster_url()] {
        let ids =
            plain().dispatch_many(&client(&url), 0..TASKS).into_iter().map(|it| it.expect("it succeeds"));
        let ids = Vec::from_iter(ids);
        assert_few_waits(&servers, || {
            let mut arguments = vec!["queue", "cancel", "--redis", &url, "--group", "g"];
            arguments.extend(ids[1..].iter().map(String::as_str));
            assert!(taskrunner(&arguments).output().expect("it starts").status.success());
        });

        let client = client(&url);
        plain().dispatch(&client, &0).expect("it succeeds");
        let before = servers.master.admin().calls("wait");
        client.cancel(&ids[0]).expect("it succeeds");
        // A slow replica takes a second one.
        assert!((1..=2).contains(&(servers.master.admin().calls("wait") - before)));
    }
}
