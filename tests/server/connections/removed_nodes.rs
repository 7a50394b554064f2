//! Any one working node of a cluster's URL is enough, for every kind of connection.

use harness::command_line::taskrunner;
use harness::{CAP, Server, cluster, eventually, run, wait_until};
use taskrunner::runner::{Context, TaskResult, TaskRunner};

#[test]
fn nodes_that_are_down_or_were_removed_are_passed_over() {
    // `redis-cli --cluster del-node` resets a node and leaves it running, so it is like one that has never joined.
    let [first, second, working] = [(); 3].map(|()| Server::with(&["--cluster-enabled", "yes"]));
    cluster::join(&[(&working, working.port())]);
    let mut down = [(); 4].map(|()| Server::start());
    down.iter_mut().for_each(Server::kill);
    let nodes = down.iter().chain([&first, &second, &working]).map(|node| node.address().to_string());
    let url = format!("redis-cluster://{}?ephemeral=true", Vec::from_iter(nodes).join(","));

    let note = |_: &Context, (): ()| -> TaskResult { Ok(()) };
    let runner = TaskRunner::builder(&*url, "shop").call_limit(CAP).task("note", note).start();
    let runner = runner.expect("it starts");
    runner.dispatch("note", &()).expect("it is dispatched");

    // Nothing is published at a removed node. One subscription is the election's, and one the queue's.
    eventually(CAP, || {
        let counts = [&first, &second, &working]
            .map(|node| node.command(&["CLIENT", "LIST", "TYPE", "pubsub"]).text().lines().count());
        if counts == [0, 0, 2] { Ok(()) } else { Err(counts) }
    });

    wait_until(|| !working.command(&["KEYS", "*:term"]).list().is_empty());
    for command in ["groups", "status --group shop", "check --group shop"] {
        let output = run(taskrunner(&Vec::from_iter(command.split(' '))).args(["--redis", &url]));
        assert!(String::from_utf8_lossy(&output.stdout).contains("shop"), "{command}: {output:?}");
    }
}
