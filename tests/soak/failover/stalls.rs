//! Follow-ups between healthy nodes of a cluster, while a third node is frozen.

use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::unbounded;
use harness::{CAP, Server, cluster};
use taskrunner::runner::{Client, Context, Task, TaskRunner};

const CALL_LIMIT: Duration = Duration::from_secs(2);
const FROZEN_FOR: Duration = Duration::from_secs(12);
const SLOTS: i64 = 16384;

/// The name of a queue of the group `shop` on this one of the three nodes.
fn queue_on(nodes: &[Server; 3], node: i64) -> String {
    let node_of =
        |name: &String| nodes[0].command(&["CLUSTER", "KEYSLOT", &format!("shop:{name}")]).int() * 3 / SLOTS;
    (0..).map(|number: u32| format!("q{number}")).find(|name| node_of(name) == node).expect("some name")
}

/// Freezes a node, and returns how long each follow-up between the two others has taken, the slowest last.
fn follow_ups_beside(frozen: i64) -> Vec<Duration> {
    let nodes =
        [(); 3].map(|()| Server::with(&["--cluster-enabled", "yes", "--cluster-node-timeout", "60000"]));
    cluster::join(&nodes.each_ref().map(|node| (node, node.port())));
    let [unreachable, source, target] = [0, 1, 2].map(|offset| queue_on(&nodes, (frozen + offset) % 3));
    let url = nodes[(frozen as usize + 1) % 3].cluster_url();

    let (ran, runs) = unbounded();
    let first = Task::<()>::new("first").queue(&*source);
    let followers = [&unreachable, &target].map(|queue| Task::<bool>::new("second").queue(&**queue));
    let runner = TaskRunner::builder(&url, "shop").call_limit(CALL_LIMIT).on_error(|_| ());
    let _runner = [&unreachable, &source, &target]
        .into_iter()
        .fold(runner, |runner, queue| runner.add_queue(&**queue))
        .task(&first, move |context: &Context, (): ()| {
            context.then(&followers[0], &false)?;
            context.then(&followers[1], &true)
        })
        .task("second", move |_: &Context, is_awaited: bool| if is_awaited { ran.send(()) } else { Ok(()) })
        .start()
        .expect("it starts");

    let client = Client::builder(&url, "shop").connect().expect("valid options");
    let follow_up = || {
        first.dispatch(&client, &()).expect("its node works");
        let dispatched = Instant::now();
        runs.recv_timeout(CAP).expect("the follow-up runs");
        dispatched.elapsed()
    };
    follow_up();

    nodes[frozen as usize].freeze();
    let thaw_at = Instant::now() + FROZEN_FOR;
    let mut times = Vec::new();
    while Instant::now() < thaw_at {
        times.push(follow_up());
        thread::sleep(Duration::from_millis(100));
    }
    nodes[frozen as usize].thaw();
    times.sort();
    times
}

/// Each node has some of the group's own keys, so each takes a turn.
#[test]
#[allow(clippy::print_stdout, reason = "the times show how far they are from their bounds")]
fn a_frozen_node_delays_follow_ups_between_the_others_by_about_one_call_limit() {
    let all_times = [0, 1, 2].map(follow_ups_beside);
    for times in &all_times {
        println!(
            "{} follow-ups: median {:?}, longest {:?}",
            times.len(),
            times[times.len() / 2],
            times.last()
        );
    }
    for times in all_times {
        assert!(times[times.len() / 2] < CALL_LIMIT / 2, "{times:?}");
        assert!(times[times.len() - 1] < CALL_LIMIT * 2, "{times:?}");
    }
}
