//! One task at a time per key: beside GroupMQ, with a large backlog, and next to a very large key.
//!
//! `cargo bench --bench limits` prints a table of src/guide/performance.md. It needs Node.js, and installs GroupMQ with
//! npm. `-- --quick` uses a tenth of the tasks.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints what it has measured")]

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use harness::Server;
use harness::bench::report::{self, Goal, STAGE_LIMIT, median, number, percentile};
use taskrunner::runner::{Builder, Client, Context, Task, TaskRunner};

const KEYS: u64 = 1000;

/// A baseline, and the figure that is compared with it.
type Pair = [f64; 2];

fn per_key() -> Task<u64> {
    Task::new("nop").concurrency_by(1, |number: &u64| (number % KEYS).to_string())
}

fn main() -> ExitCode {
    report::refuse_own_arguments();
    let (unit, server) = (if report::is_quick() { 1000 } else { 10_000 }, Server::start());
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("groupmq");
    fs::create_dir_all(&folder).expect("a folder");
    fs::write(folder.join("groupmq.mjs"), include_str!("groupmq.mjs")).expect("a file");
    output(&folder, "npm install --prefix . --ignore-scripts groupmq@1.1.0 ioredis@6");
    let groupmq = || {
        server.command(&["FLUSHALL"]);
        output(&folder, &format!("node groupmq.mjs {} {} {KEYS}", server.url(), 4 * unit))
            .parse()
            .expect("a number")
    };
    let ours = || drain(emptied(&server), &per_key(), 4 * unit);
    report::setup(&server);
    report::header(&["figure", "baseline", "measured", "ratio (lowest to highest)"]);
    let beside_peer = pairs(7, [&groupmq, &ours]);
    row("tasks/s over 1,000 keys, against GroupMQ", &beside_peer, Some(Goal::AtLeast(2.5)));

    let large = Server::start();
    fill(emptied(&server), &per_key(), 10 * unit);
    fill(&large, &per_key(), 100 * unit);
    let with_backlog = pairs(5, [&|| drain(&server, &per_key(), unit), &|| drain(&large, &per_key(), unit)]);
    row("tasks/s with 1 million held back, against 100,000", &with_backlog, Some(Goal::AtLeast(0.5)));
    drop(large);

    let waits = pairs(3, [&|| wait_beside(&server, 0), &|| wait_beside(&server, 10 * unit)]);
    row("p99 wait in ms beside a key with 100,000 tasks, against none", &waits, None);
    let added = median(&Vec::from_iter(waits.iter().map(|[alone, beside]| beside - alone)));
    report::row("ms that this key adds", [String::new(), Goal::AtMost(20.0).cell(added), String::new()]);

    let unique = Task::new("nop").unique(Duration::from_secs(3600));
    let lined_up = Goal::AtLeast(50.0).cell(drain_line(emptied(&server), &unique, unit));
    report::row("tasks/s of 10 ms that wait for one unique lock", [String::new(), lined_up, String::new()]);

    let metered = Task::new("nop").rate_limit(1_000_000, Duration::from_secs(1)).burst(1000);
    let [serial, metered] =
        [Task::new("nop").concurrency(1), metered].map(|task| number(drain(emptied(&server), &task, unit)));
    println!(
        "\nA single key runs {serial} tasks a second, and a rate limit allows {metered} starts a second."
    );
    report::verdict()
}

/// Runs two trials, each going first in turn.
fn pairs(rounds: usize, trials: [&dyn Fn() -> f64; 2]) -> Vec<Pair> {
    let pair = |round: usize| {
        let mut pair = [round % 2, 1 - round % 2].map(|index| trials[index]());
        pair.rotate_left(round % 2);
        pair
    };
    (0..rounds).map(pair).collect()
}

/// The goal is for the median ratio.
fn row(label: &str, pairs: &[Pair], goal: Option<Goal>) {
    let of = |side: usize| number(median(&Vec::from_iter(pairs.iter().map(|pair| pair[side]))));
    let ratios = Vec::from_iter(pairs.iter().map(|[baseline, measured]| measured / baseline));
    report::row(label, [of(0), of(1), report::ratio_cell(&ratios, goal)]);
}

fn emptied(server: &Server) -> &Server {
    server.command(&["FLUSHALL"]);
    server
}

fn group(server: &Server) -> (Client, Builder) {
    let client = Client::builder(server.url(), "bench").connect().expect("a client");
    (client, TaskRunner::builder(server.url(), "bench").workers(10))
}

fn fill(server: &Server, task: &Task<u64>, count: u64) {
    assert!(task.dispatch_many(&group(server).0, 0..count).iter().all(Result::is_ok));
}

/// Adds this many tasks to the backlog, and runs as many. Returns the tasks a second.
fn drain(server: &Server, task: &Task<u64>, measured: u64) -> f64 {
    fill(server, task, measured);
    rate(group(server).1.task(task, |_: &Context, _| Ok::<(), String>(())), measured)
}

/// The same for tasks of 10 ms from a producer that does not know that they are unique.
fn drain_line(server: &Server, task: &Task<u64>, measured: u64) -> f64 {
    fill(server, &Task::new("nop"), measured);
    rate(
        group(server).1.task(task, |context: &Context, _| context.sleep(Duration::from_millis(10))),
        measured,
    )
}

/// The tasks a second of a new runner, until it has run this many.
fn rate(builder: Builder, measured: u64) -> f64 {
    let from = Instant::now();
    let runner = builder.start().expect("it starts");
    while runner.activity().done < measured {
        assert!(from.elapsed() < STAGE_LIMIT, "{:?}", runner.activity());
        thread::sleep(Duration::from_millis(2));
    }
    measured as f64 / from.elapsed().as_secs_f64()
}

/// The p99 from dispatch to start of the other keys, in ms, while this many tasks of key 0 are dispatched and run.
fn wait_beside(server: &Server, large: u64) -> f64 {
    let ((client, builder), (began, starts)) = (group(emptied(server)), crossbeam_channel::unbounded());
    let note = move |_: &Context, key| if key == 0 { Ok(()) } else { began.send(Instant::now()) };
    let _runner = builder.task(per_key(), note).start().expect("it starts");
    thread::scope(|scope| {
        scope.spawn(|| {
            assert!(per_key().dispatch_many(&client, (0..large).map(|_| 0)).iter().all(Result::is_ok));
        });
        let waits = (1..KEYS).map(|key| {
            thread::sleep(Duration::from_millis(2));
            let from = Instant::now();
            per_key().dispatch(&client, &key).expect("it is dispatched");
            (starts.recv_timeout(STAGE_LIMIT).expect("it starts") - from).as_secs_f64() * 1e3
        });
        percentile(&Vec::from_iter(waits), 99)
    })
}

fn output(folder: &Path, line: &str) -> String {
    let (program, arguments) = line.split_once(' ').expect("a command");
    let output = Command::new(program)
        .args(arguments.split(' '))
        .current_dir(folder)
        .stderr(Stdio::inherit())
        .output();
    let output = output.expect("Node.js and npm are installed");
    assert!(output.status.success(), "`{line}` has failed");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}
