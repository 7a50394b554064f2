//! Tasks that wait, as if for another service: how much of the ideal rate each queue reaches.
//!
//! The ideal is the number of workers divided by a task's measured time. The share of it is thus the share of the time for
//! which the workers were busy. All queues get tasks of the same measured length. Tokio's timer cannot
//! wait much less than 2 ms, so `short.rs` measures shorter tasks without the peers.

use std::time::Duration;

use anyhow::{Context, Result};
use harness::bench::report::{self, number};
use peers::ledger::Work;

use crate::goals::{self, medians};
use crate::queues::{CONTENDERS, Queue};
use crate::tables::{self, Results};
use crate::trial::{self, Scenario, Sizes};

pub const LEAST_SHARE: f64 = 0.9;
/// By how much the measured length of a peer's tasks may differ from that of ours.
const MOST_LENGTH_ERROR: f64 = 0.1;
/// How long a backlog takes at the ideal rate.
const IDEAL_DRAIN: Duration = Duration::from_millis(1500);
const KINDS: [(&str, Work); 3] = [
    ("tasks of 2 ms", |_| Duration::from_millis(2)),
    ("tasks of 20 ms", |_| Duration::from_millis(20)),
    ("1% of 200 ms, the rest 2 ms", |id| Duration::from_millis(if id % 100 == 99 { 200 } else { 2 })),
];

pub fn scenarios() -> Vec<Scenario> {
    let scenarios = KINDS.into_iter().flat_map(|(name, work)| {
        [10, 100].map(|workers| Scenario {
            name,
            workers,
            padding: 1000,
            round_trip_ms: Some(1),
            work: Some(work),
        })
    });
    scenarios.collect()
}

/// Prints the table.
pub fn measure(scenarios: &[Scenario], rounds: usize, scale: f64) -> Result<()> {
    tables::header_with_ratio("tasks/s (share of the ideal, measured length)");
    for &scenario in scenarios {
        let fitted =
            CONTENDERS.iter().map(|(name, queue)| fit_backlog(*queue, scenario, scale).context(*name));
        let sizes = fitted.collect::<Result<Vec<_>>>()?;

        let mut result = Results { scenario, trials: Default::default() };
        for round in 0..rounds {
            for index in (0..CONTENDERS.len()).map(|index| (index + round) % CONTENDERS.len()) {
                let (name, queue) = CONTENDERS[index];
                result.trials[index].push(trial::run(queue, scenario, sizes[index]).context(name)?);
            }
        }
        print_row(&result);
    }
    Ok(())
}

/// All queues get the same backlog, except those that would need more than twice the ideal time for it.
fn fit_backlog(queue: &dyn Queue, scenario: Scenario, scale: f64) -> Result<Sizes> {
    let pilot = trial::run(queue, scenario, backlog(scenario, scale / 10.0))?;
    Ok(backlog(scenario, scale * (2.0 * pilot.busy_share).min(1.0)))
}

pub fn backlog(scenario: Scenario, scale: f64) -> Sizes {
    let work = scenario.work.expect("its tasks take time");
    let mean = (0..100).map(work).sum::<Duration>() / 100;
    Sizes::backlog_only((IDEAL_DRAIN.div_duration_f64(mean) * scenario.workers as f64 * scale) as usize)
}

fn print_row(result: &Results) {
    let rates = medians(result, |it| it.drain_rate).map(number);
    let shares = medians(result, |it| 100.0 * it.busy_share).map(number);
    let lengths = medians(result, |it| it.task_ms).map(number);
    let cells =
        (0..CONTENDERS.len()).map(|at| format!("{} ({}%, {} ms)", rates[at], shares[at], lengths[at]));
    report::row(&format!("{}{}", result.scenario, marks(result)), cells.chain([goals::drain_ratio(result)]));
}

fn marks(result: &Results) -> String {
    let [ours, peers @ ..] = medians(result, |it| it.task_ms);
    let is_comparable = peers.iter().all(|peer| (peer / ours - 1.0).abs() <= MOST_LENGTH_ERROR);
    let [share, ..] = medians(result, |it| it.busy_share);
    [
        goals::round_trip(result),
        report::mark(is_comparable, "tasks of the same length in all queues"),
        report::mark(share >= LEAST_SHARE, format!("{LEAST_SHARE} of the ideal rate")),
    ]
    .concat()
}
