//! A backlog beside three trickles, against the same beside three empty queues; and how long the trickles' tasks wait.
//!
//! The trickles' tasks are always empty. At 2 ms each, they would by themselves keep over a third of the workers busy.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use harness::bench::report::{self, Goal, median, number};

use crate::link::{Distance, Link};

const SHARE_OF_THE_RATE: Goal = Goal::AtLeast(0.7);
/// In round trips, against an earlier commit.
const ADDED_WAIT: Goal = Goal::AtMost(2.0);

/// The trial, as built against an earlier commit.
pub(crate) struct Earlier {
    pub(crate) commit: String,
    pub(crate) program: PathBuf,
}

#[derive(Clone, Copy)]
struct Row {
    name: &'static str,
    link: fn(Distance) -> Link,
    distance: Distance,
    /// Enough tasks to outlast a trial.
    backlog: u32,
    task_ms: u32,
    /// Tasks a second in each of the three queues.
    trickle: u32,
    /// The runner's fetches take up to 75 round trips to reach their full size, with or without trickles.
    warm_up_ms: u32,
    /// The builder's `batch`, or 0 for its default.
    batch: u32,
}

struct Figures {
    rate: f64,
    wait_ms: f64,
}

/// The trials of one row.
#[derive(Default)]
struct Results {
    beside_empty: Vec<Figures>,
    beside_trickles: Vec<Figures>,
    earlier: Vec<Figures>,
}

/// Prints two tables.
pub(crate) fn measure(distances: [Distance; 2], earlier: Option<&Earlier>) {
    report::header(&[
        "a backlog, tasks/s",
        "beside empty queues",
        "beside trickles",
        "ratio (lowest to highest)",
    ]);
    let results = rows(distances).map(|row| {
        let results = run_rounds(row, earlier);
        print_rates(row, &results);
        (row, results)
    });

    let mut columns = vec!["a trickle's median wait", "ms", "round trips"];
    if let Some(earlier) = earlier {
        columns.extend([&earlier.commit, "round trips more than there"]);
    }
    report::header(&columns);
    results.iter().for_each(|(row, results)| print_waits(*row, results));
}

fn rows([close, far]: [Distance; 2]) -> [Row; 6] {
    let name = "empty tasks";
    let close = Row {
        name,
        link: Link::to_server,
        distance: close,
        backlog: 250_000,
        task_ms: 0,
        trickle: 600,
        warm_up_ms: 500,
        batch: 0,
    };
    let far = Row { distance: far, trickle: 20, warm_up_ms: 2000, ..close };
    let slow = |row| Row { name: "tasks of 2 ms", backlog: 16_000, task_ms: 2, ..row };
    [
        close,
        Row { name: "empty tasks with `batch(200)`", batch: 200, ..close },
        slow(close),
        far,
        slow(far),
        Row { name: "empty tasks on a cluster", link: Link::to_cluster, ..far },
    ]
}

fn run_rounds(row: Row, earlier: Option<&Earlier>) -> Results {
    let rounds = match earlier {
        _ if report::is_quick() => 1,
        // Each round has a third trial.
        Some(_) => 3,
        None => 5,
    };
    let program = env::current_exe().expect("its own path");
    let link = (row.link)(row.distance);

    let mut results = Results::default();
    for round in 0..rounds {
        let mut pair =
            [(&mut results.beside_empty, Row { trickle: 0, ..row }), (&mut results.beside_trickles, row)];
        pair.rotate_left(round % 2);
        for (trials, row) in pair {
            trials.push(run_trial(&program, &link, row));
        }
        if let Some(earlier) = earlier {
            results.earlier.push(run_trial(&earlier.program, &link, row));
        }
    }
    results
}

fn run_trial(program: &Path, link: &Link, row: Row) -> Figures {
    link.server.command(&["FLUSHALL"]);
    let mut command = Command::new(program);
    command.args(["trial", &link.near, &link.far]);
    command.args(
        [row.backlog, row.task_ms, row.trickle, row.warm_up_ms, row.batch].map(|number| number.to_string()),
    );
    let output = command.stderr(Stdio::inherit()).output().expect("it starts");
    assert!(output.status.success(), "{command:?} has failed");

    let printed = String::from_utf8_lossy(&output.stdout);
    let (rate, wait_ms) = printed.trim().split_once(' ').expect("two figures");
    Figures { rate: rate.parse().expect("a number"), wait_ms: wait_ms.parse().expect("a number") }
}

fn print_rates(row: Row, results: &Results) {
    let rate = |trials: &[Figures]| number(median(&Vec::from_iter(trials.iter().map(|it| it.rate))));
    let pairs = results.beside_empty.iter().zip(&results.beside_trickles);
    let ratios = Vec::from_iter(pairs.map(|(empty, trickles)| trickles.rate / empty.rate));
    let ratio = report::ratio_cell(&ratios, Some(SHARE_OF_THE_RATE));
    report::row(&label(row), [rate(&results.beside_empty), rate(&results.beside_trickles), ratio]);
}

fn print_waits(row: Row, results: &Results) {
    let wait = |trials: &[Figures]| median(&Vec::from_iter(trials.iter().map(|it| it.wait_ms)));
    let wait_ms = wait(&results.beside_trickles);

    let mut cells = vec![number(wait_ms), number(wait_ms / row.distance.round_trip_ms)];
    if !results.earlier.is_empty() {
        let earlier_ms = wait(&results.earlier);
        cells.push(format!("{} ms", number(earlier_ms)));
        cells.push(ADDED_WAIT.cell((wait_ms - earlier_ms) / row.distance.round_trip_ms));
    }
    report::row(&label(row), cells);
}

fn label(row: Row) -> String {
    format!("{}, {}, trickles of {}/s", row.name, row.distance, row.trickle)
}
