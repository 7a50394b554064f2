//! How long it takes from a dispatch to its result, and whether a batch's cost per task depends on its size.
//!
//! `cargo bench --features runner --bench workflows` prints the figures. The goals are a median
//! wait of 1 ms, and that the large batch costs at most 1.5 times as much per task. `-- --quick` is small.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints what it has measured")]

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use harness::Server;
use harness::bench::report::{self, Goal, STAGE_LIMIT, median, number, percentile};
use taskrunner::runner::{Client, Completion, Context, Task, TaskRunner};

const GROUP: &str = "bench";

fn main() -> Result<ExitCode> {
    report::refuse_own_arguments();
    let (calls, sizes) = if report::is_quick() { (100, [300, 3000]) } else { (5000, [100_000, 1_000_000]) };
    report::setup(&Server::start());
    let waits = round_trips(calls)?;
    report::header(&["ms", "p50", "p99"]);
    report::row(
        "dispatch to result",
        [Goal::AtMost(1.0).cell(median(&waits)), number(percentile(&waits, 99))],
    );

    let mut costs = [Vec::new(), Vec::new()];
    for index in [0, 1].repeat(3) {
        costs[index].push(micros_per_member(sizes[index])?);
    }
    let costs = costs.map(|costs| median(&costs));
    report::header(&["tasks in the batch", "µs per task", "tasks/s"]);
    for (size, cost) in sizes.into_iter().zip(costs) {
        report::row(&number(size.into()), [Goal::AtMost(1.5 * costs[0]).cell(cost), number(1e6 / cost)]);
    }
    Ok(report::verdict())
}

/// The ms from each dispatch until the caller has its result, one call at a time.
fn round_trips(calls: u32) -> Result<Vec<f64>> {
    let (server, double) = (Server::start(), Task::<u32>::new("double").returning::<u32>(STAGE_LIMIT));
    let runner = TaskRunner::builder(server.url(), GROUP);
    let _runner = runner.task_with_result(&double, |_: &Context, value| anyhow::Ok(2 * value)).start()?;
    let client = Client::builder(server.url(), GROUP).connect()?;
    let call = |value| {
        let began = Instant::now();
        let result = double.wait(&client, &double.dispatch(&client, &value)?, STAGE_LIMIT)?;
        ensure!(result == Some(Completion::Succeeded(2 * value)), "{value} gave {result:?}");
        Ok(began.elapsed().as_secs_f64() * 1e3)
    };
    (0..calls).map(call).collect()
}

/// From opening a batch until it has finished. The workers start once it is sealed, so Redis holds all its members.
fn micros_per_member(size: u32) -> Result<f64> {
    let (server, task) = (Server::start(), Task::<u32>::new("nothing"));
    let (client, began) = (Client::builder(server.url(), GROUP).connect()?, Instant::now());
    let mut batch = client.batch(&task, &size)?;
    batch.add_many(&task, 0..size)?;
    batch.seal()?;
    let _runner =
        TaskRunner::builder(server.url(), GROUP).task(task, |_: &Context, _| anyhow::Ok(())).start()?;
    let finished = client.wait_for_batch(batch.id(), STAGE_LIMIT)?.context("the batch did not finish")?;
    ensure!(finished.succeeded == u64::from(size), "{finished:?}");
    Ok(began.elapsed().as_secs_f64() * 1e6 / f64::from(size))
}
