//! Compares taskrunner's chains and batches with BullMQ's flows.
//!
//! `cargo run --release --manifest-path benches/peers/Cargo.toml --bin flows` prints a table of
//! benches/README.md. The goal is to be three times as fast. `-- --quick` runs one tiny round.
//!
//! A trial dispatches all workflows to a fresh server, and then starts the workers. It checks that every task ran once,
//! and after those that it depends on.

mod bullmq;
mod taskrunner;

use std::ops::Range;
use std::process::ExitCode;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use peers::ledger::Ledger;
use harness::bench::report::{Goal, median, number, self};
use harness::Server;

const TIMEOUT: Duration = Duration::from_secs(300);
/// For the ratio with dispatch.
const GOAL: Goal = Goal::AtLeast(3.0);

#[derive(Clone, Copy, PartialEq)]
enum Shape {
    /// Five tasks, one after another.
    Chain,
    /// 100 tasks, and then a final one.
    Batch,
}

impl Shape {
    fn tasks(self) -> usize {
        if self == Self::Chain { 5 } else { 101 }
    }
}

type StopWorkers = Box<dyn FnOnce() -> Result<()>>;

trait Engine {
    /// Each workflow is the range of its tasks' numbers.
    fn dispatch(&self, url: &str, shape: Shape, workflows: &[Range<usize>]) -> Result<()>;
    fn start_workers(
        &self,
        url: &str,
        shape: Shape,
        workers: usize,
        ledger: Arc<Ledger>,
    ) -> Result<StopWorkers>;
}

fn main() -> Result<ExitCode> {
    report::refuse_own_arguments();
    let (rounds, tasks) = if report::is_quick() { (1, 505) } else { (3, 25_250) };
    let engines: [&dyn Engine; 2] = [&taskrunner::Taskrunner, &bullmq::BullMq];
    report::setup(&Server::start());
    report::header(&["tasks/s, with dispatch / drain alone", "taskrunner", "BullMQ", "ratio"]);
    for (name, shape) in [("chains of 5", Shape::Chain), ("batches of 100", Shape::Batch)] {
        for workers in [10, 100] {
            let mut trials = [Vec::new(), Vec::new()];
            for index in (0..rounds).flat_map(|round| [round % 2, 1 - round % 2]) {
                trials[index].push(trial(engines[index], shape, workers, tasks)?);
            }
            let [ours, theirs] =
                trials.map(|rates| [0, 1].map(|at| median(&Vec::from_iter(rates.iter().map(|it| it[at])))));
            let ratios = format!("{} / {}", GOAL.cell(ours[0] / theirs[0]), number(ours[1] / theirs[1]));
            let [ours, theirs] = [ours, theirs].map(|rates| rates.map(number).join(" / "));
            report::row(&format!("{name}, {workers} workers"), [ours, theirs, ratios]);
        }
    }
    Ok(report::verdict())
}

/// Returns the tasks per second with and without the time for dispatching.
fn trial(engine: &dyn Engine, shape: Shape, workers: usize, tasks: usize) -> Result<[f64; 2]> {
    let (server, ledger) = (Server::start(), Arc::new(Ledger::new(tasks, 0)));
    let workflows =
        Vec::from_iter((0..tasks).step_by(shape.tasks()).map(|first| first..first + shape.tasks()));
    let began = Instant::now();
    engine.dispatch(&server.url(), shape, &workflows)?;
    let dispatching = began.elapsed();
    let stop = engine.start_workers(&server.url(), shape, workers, Arc::clone(&ledger))?;
    for workflow in &workflows {
        while ledger.start_of(workflow.end - 1).is_none() {
            ensure!(began.elapsed() < TIMEOUT, "workflow {workflow:?} did not finish");
            thread::sleep(Duration::from_millis(20));
        }
    }
    stop()?;
    ledger.verify()?;
    let starts = Vec::from_iter((0..tasks).filter_map(|id| ledger.start_of(id)));
    let is_in_order = |starts: &[Instant]| match shape {
        Shape::Chain => starts.is_sorted(),
        Shape::Batch => starts.iter().max() == starts.last(),
    };
    ensure!(starts.chunks(shape.tasks()).all(is_in_order), "a task ran too early");
    let (first, last) = starts.iter().min().zip(starts.iter().max()).context("no task ran")?;
    Ok([dispatching + (*last - *first), *last - *first].map(|took| tasks as f64 / took.as_secs_f64()))
}
