//! What one instance costs while it holds all shards of a group.

use std::io::{self, BufRead, BufReader, Read};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use harness::Server;
use harness::bench::report::{self, Goal, field, number};
use taskrunner::election::Shards;

use crate::at_rest::{cpu_us, memory_kb};
use crate::candidate::TTL;

pub(crate) const FLAG: &str = "--shards-instance";
/// Per second: a quarter of what a shard needs if each renewal sends its script.
const MOST_BYTES_PER_SHARD: f64 = 146.0;

pub(crate) fn measure(quick: bool) {
    report::header(&[
        "shards",
        "all held after, ms",
        "threads",
        "connections",
        "memory, MiB",
        "CPU, % of a core",
        "CPU per shard, µs/s",
        "Redis CPU, %",
        "commands/s",
        "bytes/s sent",
        "stop, ms",
    ]);
    for (count, mode) in [(100, "callbacks"), (1_000, "callbacks"), (10_000, "callbacks"), (100, "lead")] {
        if !quick || count <= 1_000 {
            let label = format!("{}, {mode}", number(count.into()));
            report::row(&label, observe(count, mode, if quick { TTL / 2 } else { TTL * 3 }));
        }
    }
}

/// The child process. It prints `ready` when it holds all shards, and stops when its input closes.
pub(crate) fn run_instance(mode: &str, url: &str, count: usize) {
    let (promoted, promotions) = crossbeam_channel::unbounded();
    let mut builder = Shards::builder(url, "feeds", (0..count).map(|it| format!("customer-{it}")))
        .ttl(TTL)
        .on_promote(move |_, _| _ = promoted.send(()))
        .on_error(|_, error| eprintln!("{error}"));
    if mode == "lead" {
        builder = builder.lead(|_, leadership| Ok(leadership.sleep(Duration::MAX)?));
    }
    let shards = builder.start().expect("valid options");
    (0..count).for_each(|_| promotions.recv_timeout(TTL * 6).expect("every shard is acquired"));
    println!("ready");
    io::stdin().read_to_end(&mut Vec::new()).expect("the input is readable");
    assert!(promotions.is_empty() && shards.held().len() == count, "a shard was lost");
    shards.stop().expect("a clean stop");
}

fn observe(count: u32, mode: &str, window: Duration) -> Vec<String> {
    let server = Server::start();
    let (mut admin, started) = (server.admin(), Instant::now());
    let mut child = Command::new(env::current_exe().expect("the benchmark has a file"))
        .args([FLAG, mode, &server.url(), &count.to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the instance starts");
    let mut line = String::new();
    BufReader::new(child.stdout.take().expect("piped")).read_line(&mut line).expect("readable");
    let (start, pid) = (started.elapsed(), child.id());
    assert_eq!(line, "ready\n");
    // Start between two rounds of renewals.
    thread::sleep(TTL * 5 / 8);

    let mut counters =
        || [cpu_us(pid), cpu_us(server.pid()), admin.scripts() as f64, admin.bytes_received() as f64];
    let before = counters();
    thread::sleep(window);
    let after = counters();
    let [cpu, redis_cpu, commands, bytes] =
        [0, 1, 2, 3].map(|at| (after[at] - before[at]) / window.as_secs_f64());
    let memory = memory_kb(pid) / 1024.0;
    // Neither the main thread nor the benchmark's own connection counts.
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the process runs").count() - 1;
    let clients = admin.command(&["INFO", "clients"]);
    let clients = field(clients.text(), "connected_clients").and_then(|it| it.parse::<u32>().ok());
    let connections = clients.expect("INFO counts the clients") - 1;

    let stopping = Instant::now();
    // Waiting closes its input.
    assert!(child.wait().expect("it can be waited for").success());
    let stop = stopping.elapsed().as_secs_f64() * 1e3;
    let mut cells = vec![number(start.as_secs_f64() * 1e3), threads.to_string(), connections.to_string()];
    cells.extend([memory, cpu / 1e4, cpu / f64::from(count), redis_cpu / 1e4, commands].map(number));
    let goal = Goal::AtMost(MOST_BYTES_PER_SHARD * f64::from(count));
    cells.push(if count >= 1_000 { goal.cell(bytes) } else { number(bytes) });
    cells.push(number(stop));
    cells
}
