//! The queue against itself with a larger backlog or more queues, and on request against an earlier commit's.
//!
//! `cargo bench --bench versions` prints figures of src/guide/performance.md. `-- COMMIT` also compares with that commit,
//! which needs the git history. `-- --quick` has one pair of trials for each row, with a tenth of the tasks.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints what it has measured")]

mod trial;

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use harness::Server;
use harness::bench::proxy;
use harness::bench::release;
use harness::bench::report::Goal::{self, AtLeast, AtMost};
use harness::bench::report::{self, median, number, percentile};
use harness::replicas::wait_for_replicas;
use taskrunner::runner::{Builder, Context, Queue, Task, TaskRunner};

const MESSAGE: &str = r#"{"unique":false,"unique_for":0,"unique_key":"","unique_lock_value":"","reservation_timeout":0,"task_name":"nop","payload":{"number":1234567}}"#;
const PAIRS: usize = 15;
/// A drain's rate varies almost twofold from trial to trial, so its median needs more pairs.
const DRAIN_PAIRS: usize = 80;
/// The label, the kind of trial, its number of tasks, and the lowest ratio to an earlier commit.
const RATES: [(&str, &str, u32, f64); 6] = [
    ("tasks/s under a limit of 1 for each of 100 keys", "limits", 20_000, 0.95),
    ("tasks/s in a batch, with results and follow-ups", "workflows", 40_000, 0.95),
    ("single dispatches/s", "single", 5000, 0.97),
    ("the same to 100 coalescing keys", "coalescing", 5000, 0.95),
    ("tasks/s dispatched in bulk", "bulk", 200_000, 0.97),
    ("the same with similar payloads of 1.5 kB", "bulk-large", 50_000, 0.97),
];

/// A program, the kind of its trial, and the number of tasks.
type Trial<'a> = (&'a Path, &'a str, u32);
/// A trial's result, the process's peak memory in kB, the server's bytes per waiting task, and the peak without the
/// mapped code, whose resident part depends on the page cache.
type Figures = [f64; 4];

fn main() -> ExitCode {
    let old = match &report::own_arguments()[..] {
        [first, ..] if first == "trial" => {
            trial::run(|kind, builder| match kind {
                "queues" => three_queues(builder),
                _ => builder,
            });
            return ExitCode::SUCCESS;
        }
        [] => None,
        [commit] if !commit.starts_with('-') => {
            Some((commit.clone(), release::build(commit, "benches/versions/trial.rs")))
        }
        _ => report::exit_with_usage("[COMMIT]"),
    };
    let new = env::current_exe().expect("its own path");
    let server = Server::start();
    report::setup(&server);
    if let Some((commit, old)) = old {
        report::header(&["figure", &commit, "this build", "ratio (lowest to highest)"]);
        compare_builds(&server, &old, &new);
        compare_with_replica(&old, &new);
    }
    report::header(&["figure", "baseline", "measured", "ratio (lowest to highest)"]);
    compare_loads(&server, &new);
    urgent_behind_bulk(&server);
    report::verdict()
}

fn compare_builds(server: &Server, old: &Path, new: &Path) {
    let both = |kind, tasks| pairs(server, PAIRS, [(old, kind, tasks), (new, kind, tasks)]);
    let drain = pairs(server, DRAIN_PAIRS, [(old, "drain", 100_000), (new, "drain", 100_000)]);
    row("no-op tasks/s", &drain, 0, Some(AtLeast(0.97)));
    // Ten times as large fetches take about 2.5 MB more at full speed.
    row("peak heap and stacks meanwhile, kB", &drain, 3, Some(AtMost(2.5)));
    row("the same with the program's code, kB", &drain, 1, None);
    for (label, kind, tasks, least) in RATES {
        row(label, &both(kind, tasks), 0, Some(AtLeast(least)));
    }
    row("pickup, µs", &both("pickup", 300), 0, Some(AtMost(1.1)));
    row("the same with 1 ms added to the round trip", &both("pickup-remote", 300), 0, Some(AtMost(1.1)));
}

fn compare_with_replica(old: &Path, new: &Path) {
    let primary = Server::with(&["--repl-diskless-sync-delay", "0"]);
    let _replica = Server::with(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
    wait_for_replicas(&primary, 1);
    let both = |kind, tasks| pairs(&primary, PAIRS, [(old, kind, tasks), (new, kind, tasks)]);
    row("single dispatches/s with a replica", &both("single", 5000), 0, None);
    row("tasks/s dispatched in bulk with a replica", &both("bulk", 200_000), 0, Some(AtLeast(0.7)));
}

fn compare_loads(server: &Server, program: &Path) {
    let against_drain = |count, drained, kind, tasks| {
        pairs(server, count, [(program, "drain", drained), (program, kind, tasks)])
    };
    let retries = against_drain(PAIRS, 100_000, "retries", 5000);
    row("retries/s without backoff, against no-op tasks/s", &retries, 0, Some(AtLeast(0.2)));
    let backoff = against_drain(PAIRS, 100_000, "backoff", 5000);
    row("the same with a backoff of 1 ms, which goes through the leader", &backoff, 0, Some(AtLeast(0.2)));

    let backlog = against_drain(3, 100_000, "drain", 1_000_000);
    row("tasks/s with a backlog of 1 million, against 100,000", &backlog, 0, Some(AtLeast(1.0 / 1.5)));
    row("peak memory meanwhile, kB", &backlog, 1, Some(AtMost(1.5)));
    row("Redis memory per waiting task, bytes", &backlog, 2, Some(AtMost(1.5)));

    let queues = against_drain(PAIRS, 200_000, "queues", 200_000);
    row("tasks/s from three queues, against one", &queues, 0, Some(AtLeast(0.9)));
}

/// The number of tasks for this run.
fn scaled(tasks: u32) -> u32 {
    if report::is_quick() { tasks / 10 } else { tasks }
}

fn three_queues(builder: Builder) -> Builder {
    builder.add_queue(Queue::named("urgent").weight(6)).queue(Queue::default().weight(3)).add_queue("bulk")
}

/// Prints how soon an urgent task starts in strict priority.
fn urgent_behind_bulk(server: &Server) {
    const LIMIT: Duration = Duration::from_secs(60);
    server.command(&["FLUSHALL"]);
    fill(server, "bench:bulk", scaled(1_300_000));
    let ((began, starts), urgent) = (crossbeam_channel::unbounded(), Task::new("urgent").queue("urgent"));
    let builder = three_queues(TaskRunner::builder(server.plain_url(), "bench")).strict_priority();
    let builder = builder.task("nop", |_: &Context, _: serde::de::IgnoredAny| Ok::<(), String>(()));
    let runner = builder.task(&urgent, move |_, ()| began.send(Instant::now())).start().expect("it starts");
    let mut waits = Vec::new();
    while runner.activity().done < scaled(300_000).into() {
        thread::sleep(Duration::from_millis(10));
        let from = Instant::now();
        urgent.dispatch(runner.client(), &()).expect("it is dispatched");
        waits.push((starts.recv_timeout(LIMIT).expect("it starts") - from).as_secs_f64() * 1e3);
    }
    let (half, worst) = (number(median(&waits)), number(percentile(&waits, 100)));
    let mark = AtMost(10.0).mark(median(&waits));
    println!(
        "\nIn strict priority, an urgent task behind 1 million bulk tasks starts after {half} ms{mark} (worst {worst} of {}).",
        waits.len()
    );
}

fn fill(server: &Server, stream: &str, tasks: u32) {
    let add = "for i = 1, ARGV[2] do redis.call('XADD', KEYS[1], '*', 'payload', ARGV[1]) end";
    for added in (0..tasks).step_by(5000) {
        server.command(&["EVAL", add, "1", stream, MESSAGE, &(tasks - added).min(5000).to_string()]);
    }
}

/// Runs the baseline and the candidate, each going first in turn.
fn pairs(server: &Server, count: usize, trials: [Trial<'_>; 2]) -> Vec<[Figures; 2]> {
    let pair = |round: usize| {
        let mut pair = [round % 2, 1 - round % 2].map(|index| run(server, trials[index]));
        pair.rotate_left(round % 2);
        pair
    };
    let count = if report::is_quick() { 1 } else { count };
    (0..count).map(pair).collect()
}

fn run(server: &Server, (program, kind, tasks): Trial<'_>) -> Figures {
    let tasks = scaled(tasks);
    server.command(&["FLUSHALL"]);
    let used = || -> f64 {
        let info = server.command(&["INFO", "memory"]);
        report::field(info.text(), "used_memory").and_then(|bytes| bytes.parse().ok()).expect("INFO has it")
    };
    let empty = used();
    let tenths: &[_] = match kind {
        "queues" => &[("bench:urgent", 6), ("bench:queue", 3), ("bench:bulk", 1)],
        "drain" | "retries" | "backoff" => &[("bench:queue", 10)],
        _ => &[],
    };
    tenths.iter().for_each(|(stream, tenths)| fill(server, stream, tasks / 10 * tenths));
    let per_task = (used() - empty) / f64::from(tasks);
    let proxy = (kind == "pickup-remote").then(|| proxy::start(server, Duration::from_micros(500)));
    let url = match &proxy {
        Some(proxy) => format!("redis://127.0.0.1:{}", proxy.address.port()),
        // It needs a leader, which otherwise waits one ttl after the flush.
        None if kind == "backoff" => server.url(),
        None => server.plain_url(),
    };
    let printed = output(Command::new(program).args(["trial", kind, &url, &tasks.to_string()]));
    let figures: Vec<f64> = printed.split(' ').map(|figure| figure.parse().expect("a number")).collect();
    [figures[0], figures[1], per_task, figures[2]]
}

fn output(command: &mut Command) -> String {
    let output = command.stderr(Stdio::inherit()).output().expect("it starts");
    assert!(output.status.success(), "{command:?} has failed");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Prints one figure of the pairs. The goal is for its median ratio.
fn row(label: &str, pairs: &[[Figures; 2]], figure: usize, goal: Option<Goal>) {
    let of = |side: usize| number(median(&Vec::from_iter(pairs.iter().map(|pair| pair[side][figure]))));
    let ratios = Vec::from_iter(pairs.iter().map(|[baseline, new]| new[figure] / baseline[figure]));
    report::row(label, [of(0), of(1), report::ratio_cell(&ratios, goal)]);
}
