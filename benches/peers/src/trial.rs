//! One trial of one queue on a fresh server: dispatch a backlog, drain it, then time single tasks.
//!
//! The queues take turns. Workers are threads in taskrunner, and units of `concurrency` on Tokio in the peers. A small payload
//! holds a number and an empty string, and round trips come from a delaying proxy on the same cores. A drain takes about a
//! second, and is timed from the first start until Redis has the last acknowledgement. Pickup and lateness are measured over
//! 300 tasks, at about 500 a second.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, thread};

use anyhow::{Context, Result, ensure};
use harness::bench::proxy;
use harness::Server;
use peers::ledger::{Ledger, Work};

use crate::cpu::{CpuMeter, seconds_of};
use crate::link::start_proxy;
use crate::queues::{Payload, QUEUE, Queue};

/// Tasks dispatched before timing starts, which open connections and load scripts.
const WARM_UP: usize = 20;
/// Tasks per bulk call.
pub const BULK: usize = 1000;
/// About 500 tasks a second. Not a whole number of milliseconds, so that no timer stays in step with it.
const INTERVAL: Duration = Duration::from_micros(2030);
const DELAY: Duration = Duration::from_millis(200);
pub const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub struct Scenario {
    pub name: &'static str,
    pub workers: usize,
    /// Bytes in the payload beside the task's number.
    pub padding: usize,
    /// Without it, there is no proxy before the server.
    pub round_trip_ms: Option<u32>,
    /// Without it, the tasks are empty.
    pub work: Option<Work>,
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {} workers", self.name, self.workers)
    }
}

/// The number of tasks in each phase.
#[derive(Clone, Copy)]
pub struct Sizes {
    single: usize,
    bulk: usize,
    latency: usize,
}

impl Sizes {
    /// Runs unreported trials to find a backlog that takes about `scale` seconds to drain. The queues differ too much for
    /// one size: it would be over in an instant for some, or take minutes for others.
    pub fn fit(queue: &dyn Queue, scenario: Scenario, scale: f64) -> Result<Self> {
        let scaled = |tasks: f64| (tasks * scale).ceil() as usize;
        let mut pilot = Self { single: 50, bulk: BULK, latency: 0 };
        loop {
            let figures = run(queue, scenario, pilot)?;
            if pilot.bulk as f64 / figures.drain_rate > scale / 3.0 {
                // ChasquiMQ trims its stream at a million entries.
                let bulk = scaled(figures.drain_rate).next_multiple_of(BULK).min(500_000);
                return Ok(Self { single: scaled(figures.single_rate / 5.0), bulk, latency: scaled(300.0) });
            }
            pilot.bulk *= 3;
        }
    }

    pub fn backlog_only(tasks: usize) -> Self {
        Self { single: 0, bulk: tasks.next_multiple_of(BULK), latency: 0 }
    }
}

/// Rates are in tasks per second.
pub struct Figures {
    pub tasks: usize,
    pub round_trip_ms: f64,
    pub single_rate: f64,
    pub bulk_rate: f64,
    pub drain_rate: f64,
    /// The share of the time for which the workers ran tasks, unless those are empty.
    pub busy_share: f64,
    /// The mean length of those tasks.
    pub task_ms: f64,
    /// How many cores were in use during the drain, and how many of them by Redis.
    pub cores: f64,
    pub redis_cores: f64,
    pub pickup_ms: Vec<f64>,
    pub lateness_ms: Vec<f64>,
}

pub fn run(queue: &dyn Queue, scenario: Scenario, sizes: Sizes) -> Result<Figures> {
    let server = Server::start();
    let mut admin = server.admin();
    let proxy = scenario.round_trip_ms.map(|ms| start_proxy(&server, ms)).transpose()?;
    let port = proxy.as_ref().map_or(server.port(), |proxy| proxy.address.port());
    let round_trip_ms = proxy::round_trip_ms(port)?;
    // On a new server, a group would otherwise wait for its first leader, and so would its delayed tasks.
    let url = format!("redis://127.0.0.1:{port}?ephemeral=true");

    let mut tasks = 0;
    let [mut warm_up, mut single, bulk, immediate, delayed] =
        [WARM_UP, sizes.single, sizes.bulk, sizes.latency, sizes.latency].map(|count| {
            tasks += count;
            tasks - count..tasks
        });
    let ledger = Arc::new(Ledger::new(tasks, scenario.padding).with_work(scenario.work));
    let payload = |id| Payload { id, padding: "x".repeat(scenario.padding) };

    let producer = queue.producer(&url, QUEUE)?;
    warm_up.try_for_each(|id| producer.dispatch(payload(id)))?;
    let from = Instant::now();
    single.try_for_each(|id| producer.dispatch(payload(id)))?;
    let single_rate = rate(sizes.single, from.elapsed());

    let backlog = bulk.end;
    let from = Instant::now();
    for first in bulk.step_by(BULK) {
        producer.dispatch_many((first..first + BULK).map(payload).collect())?;
    }
    let bulk_rate = rate(sizes.bulk, from.elapsed());
    let mut unfinished = || queue.unfinished(&mut admin, QUEUE);
    ensure!(unfinished() == backlog as i64, "Redis does not hold every dispatched task");

    let stop = queue.start_workers(&url, &[QUEUE], scenario.workers, Arc::clone(&ledger))?;
    let (cpu, redis_before) = (CpuMeter::start()?, seconds_of(server.pid())?);
    let drained = wait_for("the backlog to drain", || (unfinished() == 0).then(Instant::now))?;
    let (cores, redis_seconds) = (cpu.busy_cores()?, seconds_of(server.pid())? - redis_before);
    let task_ms = ledger.mean_length().unwrap_or_default().as_secs_f64() * 1e3;
    let first_start = (0..backlog).filter_map(|id| ledger.start_of(id)).min().context("no task ran")?;
    let drain_rate = rate(backlog, drained - first_start);
    let busy_share = ledger.busy_workers().unwrap_or_default() / scenario.workers as f64;

    let pickup_ms = latencies(&ledger, immediate, Duration::ZERO, |id| producer.dispatch(payload(id)))?;
    let lateness_ms = latencies(&ledger, delayed, DELAY, |id| producer.dispatch_after(payload(id), DELAY))?;

    wait_for("the last acknowledgement", || (unfinished() == 0).then_some(()))?;
    stop()?;
    ledger.verify()?;
    Ok(Figures {
        tasks,
        round_trip_ms,
        single_rate,
        bulk_rate,
        drain_rate,
        busy_share,
        task_ms,
        cores,
        redis_cores: redis_seconds / (drained - first_start).as_secs_f64(),
        pickup_ms,
        lateness_ms,
    })
}

fn rate(tasks: usize, took: Duration) -> f64 {
    tasks as f64 / took.as_secs_f64()
}

/// Dispatches at a steady pace. Returns the milliseconds from each call to its task's start, minus the delay.
fn latencies(
    ledger: &Ledger,
    ids: Range<usize>,
    delay: Duration,
    dispatch: impl Fn(usize) -> Result<()>,
) -> Result<Vec<f64>> {
    let mut next = Instant::now();
    let mut calls = Vec::new();
    for id in ids {
        next += INTERVAL;
        thread::sleep(next.saturating_duration_since(Instant::now()));
        calls.push((id, Instant::now()));
        dispatch(id)?;
    }
    let latency = |(id, called): (usize, Instant)| {
        let started = wait_for("a task to start", || ledger.start_of(id))?;
        Ok(((started - called).as_secs_f64() - delay.as_secs_f64()) * 1e3)
    };
    calls.into_iter().map(latency).collect()
}

pub fn wait_for<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> Result<T> {
    let from = Instant::now();
    loop {
        if let Some(value) = check() {
            return Ok(value);
        }
        ensure!(from.elapsed() < TIMEOUT, "timed out waiting for {what}");
        thread::sleep(Duration::from_millis(5));
    }
}
