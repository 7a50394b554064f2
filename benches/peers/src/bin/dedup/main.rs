//! Compares taskrunner's idempotency keys, coalescing and debouncing with BullMQ's deduplication.
//!
//! `cargo run --release --manifest-path benches/peers/Cargo.toml --bin dedup` prints two tables. The goals are that
//! taskrunner reaches the lowest ratio that `main` lists for each row, and frees each key's memory after its window.
//! `-- --quick` runs one tiny round.
//!
//! A trial dispatches from one thread to a fresh server without workers, and checks how many tasks are stored.
//!
//! Coalescing and debouncing replace a waiting task, for which the script has a shortcut. It does not apply if the task has a
//! result, a batch, an idempotency key or another limit, or is held back with more than 1 KiB. In bulk, one such task keeps up
//! to 100 others from the shortcut.
//!
//! BullMQ's coalescing only drops the new job. The row "Redis commands alone" shows how close tuning could bring a replacement.
//! It only just reaches BullMQ's rate.

mod bullmq;
mod floor;
mod taskrunner;

use std::ops::Range;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::bench::report::{Goal, median, number, self};
use harness::Server;

/// Tasks per bulk call.
const BULK: usize = 1000;
/// How many keys the coalescing and debounced tasks share.
const KEYS: usize = 100;
/// A window or a quiet time that outlasts every trial.
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy)]
enum Mode {
    /// Each task has its own key, which is remembered for this window.
    Idempotent(Duration),
    Coalesce,
    Debounce,
}

/// A task's payload is its number. In the idempotent mode, that is also its key.
trait Producer {
    fn dispatch(&self, number: usize) -> Result<()>;
    fn dispatch_many(&self, numbers: Range<usize>) -> Result<()>;
    fn stored_tasks(&self, server: &Server) -> Result<usize>;
    /// Deletes the tasks, and leaves what remembers their keys.
    fn delete_tasks(&self, server: &Server);
}

type Connect = fn(&str, Mode) -> Result<Box<dyn Producer>>;

const ENGINES: [Connect; 2] = [taskrunner::connect, bullmq::connect];

fn main() -> Result<ExitCode> {
    report::refuse_own_arguments();
    let (rounds, single, bulk, window) =
        if report::is_quick() { (1, 500, 2000, 2) } else { (5, 10_000, 50_000, 15) };
    report::setup(&Server::start());
    report::header(&["dispatches/s", "taskrunner", "BullMQ", "ratio"]);
    // With the lowest ratios one by one, where a round trip dominates both sides, and in bulk.
    let modes = [
        ("idempotency key", Mode::Idempotent(HOUR), [0.9, 2.0]),
        // Not 1.0, since a replacement's commands alone, without any logic, only tie with BullMQ.
        ("coalescing", Mode::Coalesce, [0.5, 0.7]),
        ("debouncing", Mode::Debounce, [1.0, 1.0]),
    ];
    for (name, mode, lowest) in modes {
        for (how, is_bulk, tasks) in [("one by one", false, single), ("in bulk", true, bulk)] {
            let [ours, theirs] = take_turns(
                rounds,
                || trial(taskrunner::connect, mode, is_bulk, tasks),
                || trial(bullmq::connect, mode, is_bulk, tasks),
            )?;
            let ratio = Goal::AtLeast(lowest[usize::from(is_bulk)]).cell(ours / theirs);
            report::row(&format!("{name}, {how}"), [number(ours), number(theirs), ratio]);
        }
    }
    let [floor, theirs] = take_turns(
        rounds,
        || floor::replace(single),
        || trial(bullmq::connect, Mode::Coalesce, false, single),
    )?;
    report::row("coalescing, Redis commands alone", [floor, theirs, floor / theirs].map(number));
    // A single `XADD`, which no dispatch with a key can beat.
    let rates = (0..rounds).map(|_| taskrunner::send_plain(single)).collect::<Result<Vec<_>>>()?;
    report::row("no key, one by one", [number(median(&rates)), String::new(), String::new()]);
    let rates = (0..rounds).map(|_| taskrunner::send_texts(single)).collect::<Result<Vec<_>>>()?;
    report::row("`send_text`", [number(median(&rates)), String::new(), String::new()]);

    let [ours, theirs] = ENGINES.map(|connect| memory(connect, bulk, Duration::from_secs(window)));
    let (ours, theirs) = (ours?, theirs?);
    report::header(&["bytes of Redis memory per key", "taskrunner", "BullMQ"]);
    let held = [&ours, &theirs].map(|memory| {
        number(memory.held) + &report::mark(memory.is_in_time, "measured before the first key expires")
    });
    report::row("within the window", held);
    let left = number(ours.left) + &report::mark(ours.is_freed(), "under 5% of that");
    report::row("after the window", [left, number(theirs.left)]);
    Ok(report::verdict())
}

/// Runs both trials in each round, in alternating order. Returns the median of each.
fn take_turns(
    rounds: usize,
    ours: impl Fn() -> Result<f64>,
    theirs: impl Fn() -> Result<f64>,
) -> Result<[f64; 2]> {
    let trials: [&dyn Fn() -> Result<f64>; 2] = [&ours, &theirs];
    let mut rates = [Vec::new(), Vec::new()];
    for index in (0..rounds).flat_map(|round| [round % 2, 1 - round % 2]) {
        rates[index].push(trials[index]()?);
    }
    Ok(rates.map(|rates| median(&rates)))
}

/// Returns the dispatches per second.
fn trial(connect: Connect, mode: Mode, is_bulk: bool, tasks: usize) -> Result<f64> {
    let server = Server::start();
    let producer = connect(&server.url(), mode)?;
    let dispatch = |mut numbers: Range<usize>| match is_bulk {
        true => in_bulk(&*producer, numbers),
        false => numbers.try_for_each(|number| producer.dispatch(number)),
    };
    // This loads the scripts. Its repeat below must add nothing.
    dispatch(0..KEYS)?;
    let began = Instant::now();
    dispatch(KEYS..KEYS + tasks)?;
    let took = began.elapsed();
    dispatch(0..KEYS)?;
    let expected = if matches!(mode, Mode::Idempotent(_)) { KEYS + tasks } else { KEYS };
    let stored = producer.stored_tasks(&server)?;
    ensure!(stored == expected, "{stored} tasks are stored instead of {expected}");
    Ok(tasks as f64 / took.as_secs_f64())
}

fn in_bulk(producer: &dyn Producer, numbers: Range<usize>) -> Result<()> {
    let end = numbers.end;
    numbers.step_by(BULK).try_for_each(|first| producer.dispatch_many(first..end.min(first + BULK)))
}

/// Bytes per remembered key, without its task.
struct Memory {
    held: f64,
    left: f64,
    /// Whether `held` was measured before any key had expired.
    is_in_time: bool,
}

impl Memory {
    /// The server's own statistics and buffers account for a little.
    fn is_freed(&self) -> bool {
        self.left < self.held / 20.0
    }
}

fn memory(connect: Connect, keys: usize, window: Duration) -> Result<Memory> {
    let server = Server::start();
    let used = || -> Result<f64> {
        let info = server.command(&["INFO", "memory"]);
        let bytes: f64 =
            report::field(info.text(), "used_memory").context("INFO has no used_memory")?.parse()?;
        Ok(bytes / keys as f64)
    };
    // The producer is gone before each reading, so that its connection's buffers do not count.
    let fill = |numbers| -> Result<()> {
        let producer = connect(&server.url(), Mode::Idempotent(window))?;
        in_bulk(&*producer, numbers)?;
        producer.delete_tasks(&server);
        Ok(())
    };
    fill(0..KEYS)?;
    server.command(&["FLUSHALL"]);
    let (before, began) = (used()?, Instant::now());
    fill(0..keys)?;
    let held = used()? - before;
    let is_in_time = began.elapsed() < window;
    thread::sleep(window);
    // Nothing reads the keys, so the server has to find them by itself.
    loop {
        thread::sleep(Duration::from_secs(1));
        let memory = Memory { held, left: (used()? - before).max(0.0), is_in_time };
        if memory.is_freed() || began.elapsed() > 3 * window {
            return Ok(memory);
        }
    }
}
