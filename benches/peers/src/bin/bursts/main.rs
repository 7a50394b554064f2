//! Compares taskrunner with BullMQ when thousands of tasks fail for good, or thousands of schedules are due together.
//!
//! `cargo run --release --manifest-path benches/peers/Cargo.toml --bin bursts` prints the figures. The goal is to be at least
//! as fast with Redis 1 ms away. `-- --quick` runs one small round.
//!
//! BullMQ's workers promote a scheduler's job as they fetch, so it has no separate dispatch to time. For both queues, a trial
//! of schedules therefore lasts from the due time until the last task has started.

mod bullmq;
mod taskrunner;

use std::process::ExitCode;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use harness::bench::proxy;
use harness::bench::report::{self, Goal, median, number};
use harness::{Admin, Server};
use peers::ledger::Ledger;

const WORKERS: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(300);
/// For our rate as a multiple of BullMQ's.
const GOAL: Goal = Goal::AtLeast(1.0);

type StopWorkers = Box<dyn FnOnce() -> Result<()>>;

/// Returns the tasks per second.
type Measure = fn(&dyn Engine, &Trial) -> Result<f64>;

trait Engine {
    /// Dispatches the tasks, and starts workers on which each one fails for good.
    fn start_failing(&self, trial: &Trial) -> Result<StopWorkers>;
    /// How many failed tasks the server has stored.
    fn failed(&self, admin: &mut Admin) -> i64;
    /// Stores a schedule for each task, with this expression in UTC, and starts the workers.
    fn start_scheduled(&self, trial: &Trial, cron: &str) -> Result<StopWorkers>;
}

struct Trial {
    /// The set-up connects to it directly.
    server: Server,
    /// The workers' way to the server.
    url: String,
    tasks: usize,
    ledger: Arc<Ledger>,
}

fn main() -> Result<ExitCode> {
    report::refuse_own_arguments();
    let (rounds, tasks) = if report::is_quick() { (1, 500) } else { (3, 10_000) };
    let engines: [&dyn Engine; 2] = [&taskrunner::Taskrunner, &bullmq::BullMq];
    let rows: [(&str, Measure); 2] =
        [("tasks that fail for good", failures), ("schedules that are due together", schedules)];
    let far = proxy::calibrate(&Server::start(), Duration::from_millis(1))?;
    report::setup(&Server::start());
    report::header(&["tasks/s, 100 workers", "taskrunner", "BullMQ", "ratio (lowest to highest)"]);

    for (name, measure) in rows {
        for (distance, delay) in [("loopback", None), ("1 ms away", Some(far))] {
            let mut rates = [Vec::new(), Vec::new()];
            for index in (0..rounds).flat_map(|round| [round % 2, 1 - round % 2]) {
                let server = Server::start();
                let proxy = delay.map(|delay| proxy::start(&server, delay));
                let url = proxy
                    .as_ref()
                    .map_or(server.url(), |proxy| format!("redis://{}?ephemeral=true", proxy.address));
                let trial = Trial { server, url, tasks, ledger: Arc::new(Ledger::new(tasks, 0)) };
                rates[index].push(measure(engines[index], &trial)?);
                trial.ledger.verify()?;
            }

            let ratios = Vec::from_iter(rates[0].iter().zip(&rates[1]).map(|(ours, theirs)| ours / theirs));
            let [ours, theirs] = rates.map(|rates| number(median(&rates)));
            let ratio = report::ratio_cell(&ratios, delay.and(Some(GOAL)));
            report::row(&format!("{} {name}, {distance}", number(tasks as f64)), [ours, theirs, ratio]);
        }
    }
    Ok(report::verdict())
}

/// From the first task's start until the last failure is stored.
fn failures(engine: &dyn Engine, trial: &Trial) -> Result<f64> {
    let mut admin = trial.server.admin();
    let stop = engine.start_failing(trial)?;
    wait_until(|| engine.failed(&mut admin) >= trial.tasks as i64)?;
    let ended = Instant::now();
    stop()?;

    let first = starts(trial).min().context("no task ran")?;
    Ok(trial.tasks as f64 / (ended - first).as_secs_f64())
}

fn schedules(engine: &dyn Engine, trial: &Trial) -> Result<f64> {
    // BullMQ stores its schedulers one by one, and must be done before they are due.
    let now = UNIX_EPOCH.elapsed()?;
    let second = now.as_secs() + 8 + trial.tasks as u64 / 1000;
    let due = Instant::now() + (Duration::from_secs(second) - now);
    let daily = format!("{} {} {} * * *", second % 60, second / 60 % 60, second / 3600 % 24);

    let stop = engine.start_scheduled(trial, &daily)?;
    ensure!(Instant::now() + Duration::from_secs(1) < due, "the set-up took too long; use an idle machine");
    for id in 0..trial.tasks {
        wait_until(|| trial.ledger.start_of(id).is_some())?;
    }
    stop()?;

    let last = starts(trial).max().context("no task ran")?;
    Ok(trial.tasks as f64 / (last - due).as_secs_f64())
}

fn starts(trial: &Trial) -> impl Iterator<Item = Instant> {
    (0..trial.tasks).filter_map(|id| trial.ledger.start_of(id))
}

fn wait_until(mut is_done: impl FnMut() -> bool) -> Result<()> {
    let began = Instant::now();
    while !is_done() {
        ensure!(began.elapsed() < TIMEOUT, "the tasks did not finish");
        thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}
