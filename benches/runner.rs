//! The queue's throughput, as a fraction of what plain Redis commands reach.
//!
//! `cargo bench --features runner --bench runner` prints the figures. `-- --quick` is shorter,
//! and `-- --long N` shows whether memory stays flat over N tasks. `-- --schedules` times schedules that are due together.
//!
//! The ceiling is a loop of pipelined XREADGROUP, XACK and XDEL on one connection that ignores the payloads. A rate and
//! its baseline are measured in turn, and the ratio is taken per pair, because the machine's speed varies.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints what it has measured")]

use std::convert::Infallible;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, thread};

use harness::bench::proxy;
use harness::bench::report::{self, Goal, median, number};
use harness::{Reply, Server};
use taskrunner::runner::{Client, Context, Queue, Schedule, Task, TaskRunner};

const GROUP: &str = "bench";
const STREAM: &str = "bench:queue";
/// A task as a client writes it.
const MESSAGE: &str = r#"{"unique":false,"unique_for":0,"unique_key":"","unique_lock_value":"","reservation_timeout":0,"task_name":"nop","payload":{"number":1234567}}"#;
/// For the ratio to the ceiling, with a batch of 100.
const DRAIN_GOAL: Goal = Goal::AtLeast(0.7);
/// For the rate of retries, as a share of the rate of no-op tasks.
const RETRY_GOAL: Goal = Goal::AtLeast(0.2);
/// For bulk dispatch, as a share of the rate of a loop that sends the same bytes. Without unique ids it would be 0.8, and
/// they may cost 40%.
const BULK_GOAL: Goal = Goal::AtLeast(0.5);
/// For the growth of memory in a long run, in kB.
const GROWTH_GOAL: Goal = Goal::AtMost(5000.0);
/// For the time to dispatch due schedules with Redis 1 ms away, as a multiple of that on loopback.
const SCHEDULES_GOAL: Goal = Goal::AtMost(2.0);
/// How many tasks are dispatched in bulk.
const BULK: usize = 500_000;
/// How many of them are sent together.
const BULK_PART: usize = 1000;
/// How often a rate and what it is compared with are measured in turn.
const ROUNDS: usize = 7;
const BULK_ROUNDS: usize = 11;
const WORKERS: u32 = 10;
/// How often a task is tried again at most, by default.
const RETRIES: u32 = 10;

fn main() -> ExitCode {
    const USAGE: &str = "[--long [TASKS] | --schedules]";
    match &report::own_arguments()[..] {
        [] => rates(),
        [flag] if flag == "--schedules" => schedules(),
        [flag] if flag == "--long" => long(10_000_000),
        [flag, tasks] if flag == "--long" => {
            long(tasks.parse().unwrap_or_else(|_| report::exit_with_usage(USAGE)));
        }
        _ => report::exit_with_usage(USAGE),
    }
    report::verdict()
}

fn rates() {
    let tasks = 200_000;
    let batches = if report::is_quick() { &[100][..] } else { &[100, 10, 1000] };
    let server = Server::start();
    report::setup(&server);
    report::header(&["taskrunner", "baseline", "baseline, tasks/s", "ratio (lowest to highest)"]);
    for &batch in batches {
        let goal = (batch == 100).then_some(DRAIN_GOAL);
        compare(&format!("drain, `batch({batch})`"), "`XREADGROUP`, `XACK`, `XDEL`", ROUNDS, goal, || {
            (rate(tasks, || ceiling(&server, tasks, batch)), rate(tasks, || engine(&server, tasks, batch)))
        });
    }
    compare("bulk dispatch", "`XADD` of prepared bytes", BULK_ROUNDS, Some(BULK_GOAL), || {
        (rate(BULK, || send_bulk(&server)), rate(BULK, || dispatch_bulk(&server)))
    });
    let failing = if report::is_quick() { 2_000 } else { 10_000 };
    let count = failing * RETRIES as usize;
    compare("retries without backoff", "tasks that succeed", ROUNDS, Some(RETRY_GOAL), || {
        (rate(count, || engine(&server, count, 100)), rate(count, || retries(&server, failing)))
    });
    println!();
    for threads in [1, 10] {
        let dispatched = if report::is_quick() { 2_000 } else { 20_000 };
        println!(
            "dispatch from {threads} threads: {:.0} /s",
            rate(dispatched, || dispatch(&server, dispatched, threads))
        );
    }
    let late = lateness(&server);
    let (half, worst) = (late[late.len() / 2], late[late.len() - 1]);
    println!("{} delayed tasks begin {half:.2} ms late (worst {worst:.2}), none early", late.len());
}

/// Prints a row. `pair` measures the baseline's rate, then ours.
fn compare(label: &str, baseline: &str, rounds: usize, goal: Option<Goal>, pair: impl Fn() -> (f64, f64)) {
    let (baselines, ratios): (Vec<_>, Vec<_>) =
        (0..rounds).map(|_| pair()).map(|(baseline, ours)| (baseline, ours / baseline)).unzip();
    report::row(label, [baseline.to_owned(), number(median(&baselines)), report::ratio_cell(&ratios, goal)]);
}

fn sorted(values: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values
}

/// How many a second; what it returns is how long it took.
fn rate(tasks: usize, run: impl FnOnce() -> Duration) -> f64 {
    tasks as f64 / run().as_secs_f64()
}

/// A stream of this many messages, as a client writes them.
fn fill(server: &Server, tasks: usize) {
    server.command(&["DEL", STREAM]);
    add(server, tasks);
    server.command(&["XGROUP", "CREATE", STREAM, GROUP, "0-0"]);
}

fn add(server: &Server, tasks: usize) {
    let script = "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'payload', ARGV[2]) end";
    let mut left = tasks;
    while left > 0 {
        let now = left.min(10_000);
        server.command(&["EVAL", script, "1", STREAM, &now.to_string(), MESSAGE]);
        left -= now;
    }
}

/// The most that one connection can do.
fn ceiling(server: &Server, tasks: usize, batch: usize) -> Duration {
    fill(server, tasks);
    let (mut stream, mut replies) = connect(server);
    let (mut ids, mut done) = (Vec::<String>::new(), 0);
    let from = Instant::now();
    while done < tasks {
        let mut request = Vec::new();
        if !ids.is_empty() {
            pack(&mut request, ["XACK", STREAM, GROUP].into_iter().chain(ids.iter().map(String::as_str)));
            pack(&mut request, ["XDEL", STREAM].into_iter().chain(ids.iter().map(String::as_str)));
        }
        let count = batch.to_string();
        pack(&mut request, ["XREADGROUP", "GROUP", GROUP, "raw", "COUNT", &count, "STREAMS", STREAM, ">"]);
        stream.write_all(&request).expect("the server reads");
        if !ids.is_empty() {
            done += ids.len();
            assert_eq!(receive(&mut replies, 0, &mut ids), ids.len(), "each was pending");
            receive(&mut replies, 0, &mut ids);
            ids.clear();
        }
        receive(&mut replies, 0, &mut ids);
    }
    from.elapsed()
}

fn connect(server: &Server) -> (TcpStream, BufReader<TcpStream>) {
    let stream = TcpStream::connect(server.address()).expect("the server listens");
    stream.set_nodelay(true).expect("a socket option");
    let replies = BufReader::with_capacity(256 * 1024, stream.try_clone().expect("a descriptor"));
    (stream, replies)
}

/// The depth at which the reply of XREADGROUP has the ids of entries: streams, a stream, its entries, an entry.
const DEPTH_OF_IDS: usize = 4;

/// Reads one reply, and notes the ids in it. Returns the number that it is, or has, if it begins with one.
fn receive(replies: &mut BufReader<TcpStream>, depth: usize, ids: &mut Vec<String>) -> usize {
    let mut line = String::new();
    replies.read_line(&mut line).expect("the server answers");
    let (kind, number) = line.trim_end().split_at(1);
    match (kind, number.parse()) {
        ("*", Ok(length)) => {
            for _ in 0..length {
                receive(replies, depth + 1, ids);
            }
            length
        }
        ("$", Ok(length)) => {
            let mut text = vec![0; length + 2];
            replies.read_exact(&mut text).expect("the server goes on");
            text.truncate(length);
            if depth == DEPTH_OF_IDS {
                ids.push(String::from_utf8(text).expect("an id is text"));
            }
            length
        }
        (":", Ok(number)) => number,
        // Nothing is left.
        ("*", Err(_)) => 0,
        _ => panic!("{line}"),
    }
}

fn pack<'a>(request: &mut Vec<u8>, words: impl IntoIterator<Item = &'a str>) {
    let words: Vec<_> = words.into_iter().collect();
    let mut command = redis::cmd(words[0]);
    command.arg(&words[1..]);
    command.write_packed_command(request);
}

fn runner(server: &Server, batch: usize) -> TaskRunner {
    TaskRunner::builder(server.url(), GROUP)
        .queue(Queue::new("bench", "queue"))
        .workers(WORKERS)
        .batch(u32::try_from(batch).expect("a small number"))
        .task("nop", |_: &Context, _: serde::de::IgnoredAny| Ok::<(), Infallible>(()))
        .on_error(|error| panic!("{}", error.to_string()))
        .start()
        .expect("it starts")
}

/// The task engine, from its start until the stream is empty.
fn engine(server: &Server, tasks: usize, batch: usize) -> Duration {
    fill(server, tasks);
    let mut admin = server.admin();
    let from = Instant::now();
    let runner = runner(server, batch);
    while admin.command(&["XLEN", STREAM]) != Reply::Int(0) {
        thread::sleep(Duration::from_millis(2));
    }
    let took = from.elapsed();
    runner.stop(Duration::from_secs(10)).expect("it stops");
    assert_eq!(runner.activity().done, tasks as u64);
    took
}

/// Tasks that fail as often as they can and then succeed. Each retry is due at once.
fn retries(server: &Server, tasks: usize) -> Duration {
    fill(server, tasks);
    let fails = |context: &Context, _: serde::de::IgnoredAny| match context.attempt() {
        attempt if attempt > RETRIES => Ok(()),
        _ => Err(std::io::Error::other("no luck")),
    };
    let from = Instant::now();
    let runner = TaskRunner::builder(server.url(), GROUP)
        .queue(Queue::new("bench", "queue"))
        .workers(WORKERS)
        .task(Task::new("nop").retries(RETRIES).backoff(|_| Duration::ZERO), fails)
        .start()
        .expect("it starts");
    while runner.activity().done < tasks as u64 {
        thread::sleep(Duration::from_millis(2));
    }
    let took = from.elapsed();
    runner.stop(Duration::from_secs(10)).expect("it stops");
    assert_eq!(runner.activity().failed, tasks as u64 * u64::from(RETRIES));
    took
}

fn dispatch(server: &Server, tasks: usize, threads: usize) -> Duration {
    server.command(&["DEL", STREAM]);
    let client = Client::builder(server.url(), GROUP).queue(Queue::new("bench", "queue")).task("nop");
    let client = client.connect().expect("a good description");
    let from = Instant::now();
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                for number in 0..tasks / threads {
                    client.dispatch("nop", &number).expect("it is dispatched");
                }
            });
        }
    });
    from.elapsed()
}

/// By how many ms delayed tasks begin after their time, sorted.
fn lateness(server: &Server) -> Vec<f64> {
    const TASKS: usize = 500;
    server.command(&["DEL", STREAM]);
    let (begun, of_begun) = crossbeam_channel::unbounded();
    let runner = TaskRunner::builder(server.url(), GROUP)
        .queue(Queue::new("bench", "queue"))
        .task("note", move |_: &Context, due: SystemTime| begun.send((SystemTime::now(), due)))
        .start()
        .expect("it starts");
    let from = SystemTime::now() + Duration::from_secs(1);
    for task in 0..TASKS {
        let due = from + Duration::from_micros(4100) * u32::try_from(task).expect("a small number");
        runner.dispatch_at("note", &due, due).expect("it is dispatched");
    }
    let late = of_begun.iter().take(TASKS).map(|(begun, due)| {
        let late = begun.duration_since(due).expect("no task begins early");
        late.as_secs_f64() * 1e3
    });
    let late = sorted(late);
    runner.stop(Duration::from_secs(10)).expect("it stops");
    late
}

fn schedules() {
    let (count, rounds) = if report::is_quick() { (1000, 1) } else { (10_000, 5) };
    let server = Server::start();
    let delay = proxy::calibrate(&server, Duration::from_millis(1)).expect("the proxy answers");
    let proxy = proxy::start(&server, delay);
    let urls = [server.url(), format!("redis://{}?ephemeral=true", proxy.address)];
    report::setup(&server);
    report::header(&["ms until all are dispatched", "loopback", "1 ms away", "ratio (lowest to highest)"]);

    let pairs =
        Vec::from_iter((0..rounds).map(|_| urls.each_ref().map(|url| dispatch_due(&server, url, count))));
    let [near, far] = [0, 1].map(|at| number(median(&Vec::from_iter(pairs.iter().map(|pair| pair[at])))));
    let ratios = Vec::from_iter(pairs.iter().map(|[near, far]| far / near));
    let label = format!("{} schedules that are due together", number(count as f64));
    report::row(&label, [near, far, report::ratio_cell(&ratios, Some(SCHEDULES_GOAL))]);
}

/// The ms from the due time of this many schedules until the last one's task is in the stream. The queue is paused.
fn dispatch_due(server: &Server, url: &str, count: usize) -> f64 {
    server.command(&["FLUSHALL"]);
    let client = Client::builder(server.url(), GROUP).connect().expect("valid options");
    client.inspector().pause("queue").expect("it is paused");
    let mut builder = TaskRunner::builder(url, GROUP).declare("nop");
    for number in 0..count {
        let schedule = Schedule::cron("*/5 * * * * *", "Europe/Berlin").name(number.to_string());
        builder = builder.periodic("nop", &number, schedule);
    }
    let runner = builder.start().expect("it starts");

    // The second occurrence counts, since the first may come while the runner is starting.
    let began = Instant::now();
    while server.command(&["XLEN", STREAM]).int() < 2 * count as i64 {
        assert!(began.elapsed() < report::STAGE_LIMIT, "the schedules do not run");
        thread::sleep(Duration::from_millis(100));
    }
    runner.stop(Duration::from_secs(10)).expect("it stops");

    let entries = server.command(&["XRANGE", STREAM, "-", "+"]);
    let due_of = |entry: &Reply| entry.list()[1].list()[3].text().parse::<u64>().expect("a time");
    let due = due_of(&entries.list()[0]) + 5000;
    let second = Vec::from_iter(entries.list().iter().filter(|entry| due_of(entry) == due));
    assert_eq!(second.len(), count, "each schedule adds one task");
    let (added, _) = second[count - 1].list()[0].text().split_once('-').expect("an id");
    (added.parse::<u64>().expect("a time") - due) as f64
}

/// The bytes of a dispatch in bulk, made once and sent again and again.
fn send_bulk(server: &Server) -> Duration {
    server.command(&["DEL", STREAM]);
    let (mut stream, mut replies) = connect(server);
    let mut request = Vec::new();
    (0..BULK_PART).for_each(|_| pack(&mut request, ["XADD", STREAM, "*", "payload", MESSAGE]));
    let from = Instant::now();
    for _ in 0..BULK / BULK_PART {
        stream.write_all(&request).expect("the server reads");
        (0..BULK_PART).for_each(|_| _ = receive(&mut replies, 0, &mut Vec::new()));
    }
    from.elapsed()
}

fn dispatch_bulk(server: &Server) -> Duration {
    server.command(&["DEL", STREAM]);
    let client = Client::builder(server.url(), GROUP).queue(Queue::new("bench", "queue")).task("nop");
    let client = client.connect().expect("a good description");
    let from = Instant::now();
    let results = client.dispatch_many("nop", (0..BULK).map(|_| Number { number: 1_234_567 }));
    let took = from.elapsed();
    assert!(results.len() == BULK && results.iter().all(Result::is_ok));
    took
}

#[derive(serde::Serialize)]
struct Number {
    number: u32,
}

/// Many tasks, and the memory of this process at each million.
fn long(tasks: usize) {
    const STEP: usize = 1_000_000;
    const KEPT: i64 = 100_000;
    let server = Server::start();
    fill(&server, 0);
    server.command(&["XGROUP", "CREATE", STREAM, GROUP, "0-0", "MKSTREAM"]);
    let runner = runner(&server, 100);
    let (mut added, mut next, from, mut first) = (0, STEP as u64, Instant::now(), None);
    while runner.activity().done < tasks as u64 {
        if added < tasks && server.command(&["XLEN", STREAM]).int() < KEPT {
            let now = (tasks - added).min(20_000);
            add(&server, now);
            added += now;
        } else {
            thread::sleep(Duration::from_millis(5));
        }
        if runner.activity().done >= next {
            let memory = memory_kb();
            first.get_or_insert(memory);
            println!("{next} tasks, {:.0} s: {memory} kB", from.elapsed().as_secs_f64());
            next += STEP as u64;
        }
    }
    runner.stop(Duration::from_secs(10)).expect("it stops");
    let (first, last) = (first.unwrap_or_else(memory_kb), memory_kb());
    println!(
        "{:.0} tasks /s with those that add them; {first} kB at first, {last} kB at last",
        tasks as f64 / from.elapsed().as_secs_f64()
    );
    let growth = last.saturating_sub(first);
    println!("growth: {growth} kB{}", GROWTH_GOAL.mark(growth as f64));
}

/// The memory that this process has made and holds, without what the kernel maps of its files.
fn memory_kb() -> u64 {
    let rollup = fs::read_to_string("/proc/self/smaps_rollup").expect("Linux has it");
    let line = rollup.lines().find_map(|line| line.strip_prefix("Anonymous:")).expect("Linux tells it");
    line.split_whitespace().next().expect("a number").parse().expect("a number")
}
