//! How three queues load the three nodes of a cluster.
//!
//! `cargo bench --bench cluster` prints the figures. Its goal is that a node's commands do not grow with
//! the tasks of another node. `-- --quick` has a tenth of the tasks.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints what it has measured")]

use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use harness::bench::report::{self, Goal, STAGE_LIMIT, number};
use harness::{Server, eventually};
use taskrunner::runner::{Context, Queue, Task, TaskResult, TaskRunner};

const SLOTS_PER_NODE: i64 = 5462;
/// A trial lasts this long, so that each has as many periodic chores. Only a slow machine needs longer for the tasks.
const TRIAL: Duration = Duration::from_secs(10);
/// By how many commands the chores of two trials may differ. One for each fetch of another node would be several times as many.
const TOLERANCE: f64 = 100.0;

fn main() -> ExitCode {
    report::refuse_own_arguments();
    let unit = if report::is_quick() { 10_000 } else { 100_000 };
    let nodes = start_cluster();
    report::setup(&nodes[0]);
    let queues = [0, 1, 2].map(|node| queue_on(&nodes[0], node));
    let task = Task::<u64>::new("nop");
    let runner = TaskRunner::builder(nodes[0].cluster_url(), "bench")
        .queue(Queue::named(&queues[0]))
        .add_queue(Queue::named(&queues[1]))
        .add_queue(Queue::named(&queues[2]))
        .workers(10)
        .task(&task, |_: &Context, _| TaskResult::Ok(()))
        .start()
        .expect("it starts");
    // Each node's CPU time in µs, and its number of commands.
    let trial = |tasks: [u64; 3]| {
        let (began, before) = (Instant::now(), nodes.each_ref().map(usage));
        let done = runner.activity().done + tasks.iter().sum::<u64>();
        for (queue, count) in queues.iter().zip(tasks) {
            let sent = task.prepare(runner.client()).queue(queue).send_many(0..count);
            sent.into_iter().for_each(|sent| _ = sent.expect("it is added"));
        }
        eventually(
            STAGE_LIMIT,
            || if runner.activity().done == done { Ok(()) } else { Err("tasks are left") },
        );
        thread::sleep(TRIAL.saturating_sub(began.elapsed()));
        [0, 1, 2].map(|node| {
            let (after, before) = (usage(&nodes[node]), before[node]);
            (after.0 - before.0, after.1 - before.1)
        })
    };
    // The first trial opens the connections.
    let [_, at_rest] = [[1; 3], [0; 3]].map(trial);
    report::header(&["tasks of each node", "node 1", "node 2", "node 3"]);
    report::row("none", at_rest.map(|(_, commands)| format!("{commands} commands")));
    for tasks in [[1, 1, 1], [4, 0, 0], [0, 4, 0], [0, 0, 4]].map(|shares| shares.map(|share| share * unit)) {
        let used = trial(tasks);
        let cell = |node: usize| match tasks[node] {
            0 => {
                let goal = Goal::AtMost(at_rest[node].1 + TOLERANCE);
                format!("{} commands{}", used[node].1, goal.mark(used[node].1))
            }
            tasks => format!("{} µs a task", number(used[node].0 / tasks as f64)),
        };
        let label = tasks.map(|count| if count == 0 { "0".to_owned() } else { number(count as f64) });
        report::row(&label.join(" / "), (0..3).map(cell));
    }
    report::verdict()
}

/// Three primaries without replicas.
fn start_cluster() -> [Server; 3] {
    let nodes = [(); 3].map(|()| Server::with(&["--cluster-enabled", "yes"]));
    for (node, first) in nodes.iter().zip([0, SLOTS_PER_NODE, 2 * SLOTS_PER_NODE]) {
        let slots = Vec::from_iter((first..16384.min(first + SLOTS_PER_NODE)).map(|slot| slot.to_string()));
        node.command(&Vec::from_iter(
            ["CLUSTER", "ADDSLOTS"].into_iter().chain(slots.iter().map(String::as_str)),
        ));
        node.command(&["CLUSTER", "MEET", "127.0.0.1", &nodes[0].port().to_string()]);
    }
    for node in &nodes {
        eventually(STAGE_LIMIT, || match node.command(&["CLUSTER", "INFO"]) {
            info if report::field(info.text(), "cluster_state") == Some("ok") => Ok(()),
            info => Err(info),
        });
    }
    nodes
}

/// The name of a queue whose stream is on this node.
fn queue_on(any: &Server, node: i64) -> String {
    let slot = |name: &String| any.command(&["CLUSTER", "KEYSLOT", &format!("bench:{name}")]).int();
    let mut names = (0..100).map(|number| format!("queue-{number}"));
    names.find(|name| slot(name) / SLOTS_PER_NODE == node).expect("names spread over the nodes")
}

/// A node's CPU time in µs, and its number of commands, since its start.
fn usage(node: &Server) -> (f64, f64) {
    let info = node.command(&["INFO"]);
    let value =
        |name| report::field(info.text(), name).and_then(|it| it.parse::<f64>().ok()).expect("INFO has it");
    ((value("used_cpu_sys") + value("used_cpu_user")) * 1e6, value("total_commands_processed"))
}
