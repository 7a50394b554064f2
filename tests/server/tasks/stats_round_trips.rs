//! `stats()` reads the group's other queues together.

use harness::{CAP, Proxy, Server, cluster, eventually, wait_until};
use taskrunner::runner::{Client, Context, Error, TaskRunner};

use super::runner_at;

const OTHER_QUEUES: u64 = 8;

/// A runner whose only worker is busy. Each queue has ten tasks, which take an hour on average.
fn with_backlogs(server: &Server, url: &str) -> TaskRunner {
    server.command(&["HSET", "taskrunner:g:metrics", "job_sum", "3600000", "job_count", "1"]);
    let others = Vec::from_iter((0..OTHER_QUEUES).map(|number| format!("other{number}")));
    let builder = runner_at(url).workers(1).task("job", |context: &Context, (): ()| context.sleep(10 * CAP));
    let builder = others.iter().fold(builder, |builder, name| builder.add_queue(name.as_str()));
    let runner = builder.start().expect("it starts");

    for name in others.iter().map(String::as_str).chain(["queue"]) {
        let client = runner.client().for_queue(name).expect("a valid name");
        assert!(client.dispatch_many("job", [(); 10]).iter().all(Result::is_ok));
    }
    wait_until(|| counts_other_queues(runner.client()));
    runner
}

fn counts_other_queues(client: &Client) -> bool {
    client.stats().expect("a reply").predicted_wait.as_secs() / 3600 > 10 * (OTHER_QUEUES - 1)
}

/// The first call also connects, and sends the scripts in full.
#[track_caller]
fn assert_round_trips(url: &str, proxy: &Proxy, most: u64) {
    let client = Client::builder(url, "g").call_limit(CAP).connect().expect("good options");
    eventually(CAP, || {
        let before = proxy.traffic().to_server.chunks;
        assert!(counts_other_queues(&client));
        let trips = proxy.traffic().to_server.chunks - before;
        if trips <= most { Ok(()) } else { Err(trips) }
    });
}

#[test]
fn all_other_queues_share_one_round_trip() {
    let server = Server::start();
    let _runner = with_backlogs(&server, &server.url());
    let proxy = Proxy::to(&server);
    // Four are for this queue and the leader.
    assert_round_trips(&proxy.url(), &proxy, 4 + 1);
}

#[test]
fn on_a_cluster_each_other_queue_takes_one_round_trip() {
    let node = Server::with(&["--cluster-enabled", "yes"]);
    cluster::join(&[(&node, node.port())]);
    let _runner = with_backlogs(&node, &node.cluster_url());
    let proxy = Proxy::to(&node);
    // A queue's own figures are in several slots.
    assert_round_trips(
        &format!("redis-cluster://{}?ephemeral=true", proxy.address()),
        &proxy,
        12 + OTHER_QUEUES,
    );
}

#[test]
fn on_a_cluster_an_idle_queue_reads_no_other() {
    let node = Server::with(&["--cluster-enabled", "yes"]);
    cluster::join(&[(&node, node.port())]);
    let builder = runner_at(&node.cluster_url());
    let builder = (0..OTHER_QUEUES)
        .fold(builder, |builder, number| builder.add_queue(format!("other{number}").as_str()));
    let runner = builder.task("job", |_: &Context, (): ()| Ok::<_, Error>(())).start().expect("it starts");
    wait_until(|| runner.client().inspector().queues().is_ok_and(|all| all.len() as u64 > OTHER_QUEUES));

    let proxy = Proxy::to(&node);
    let client = super::client_at(&format!("redis-cluster://{}?ephemeral=true", proxy.address()));
    eventually(CAP, || {
        let before = proxy.traffic().to_server.chunks;
        let instances = client.stats().expect("a reply").instances;
        let trips = proxy.traffic().to_server.chunks - before;
        if instances == 1 && trips <= 12 { Ok(()) } else { Err((instances, trips)) }
    });
}
