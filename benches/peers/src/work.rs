//! Tasks that wait, as if for another service: how much of the ideal rate each queue reaches.
//!
//! The ideal is the number of workers divided by a task's measured time. The share of it is thus the share of the time for
//! which the workers were busy.

use std::time::Duration;

use anyhow::{Context, Result};

use crate::bounds::wrong_round_trip;
use crate::ledger::Work;
use crate::queues::CONTENDERS;
use crate::report::{median, percentile};
use crate::tables::{self, Results};
use crate::trial::{self, Scenario, Sizes};

const LEAST_SHARE: f64 = 0.9;
const KINDS: [(&str, Work); 3] = [
    ("tasks of 1 ms", |_| Duration::from_millis(1)),
    ("tasks of 20 ms", |_| Duration::from_millis(20)),
    ("1% of 200 ms, the rest 1 ms", |id| Duration::from_millis(if id % 100 == 99 { 200 } else { 1 })),
];

/// Prints the tables, and describes each bound that was missed.
pub fn measure(rounds: usize, scale: f64, link_delay: Duration) -> Result<Vec<String>> {
    let mut results = Vec::new();
    for (name, work) in KINDS {
        for workers in [10, 100] {
            let scenario =
                Scenario { name, workers, padding: 1000, link_delay: Some(link_delay), work: Some(work) };
            eprintln!("measuring: {scenario}");
            let sizes = CONTENDERS.iter().map(|(_, queue)| Sizes::fit(*queue, scenario, scale));
            let sizes = sizes.collect::<Result<Vec<_>>>()?;
            let mut result = Results { scenario, trials: Default::default() };
            for round in 0..rounds {
                for index in (0..CONTENDERS.len()).map(|index| (index + round) % CONTENDERS.len()) {
                    let (name, queue) = CONTENDERS[index];
                    result.trials[index]
                        .push(trial::run(queue, scenario, sizes[index].backlog_only()).context(name)?);
                }
            }
            results.push(result);
        }
    }
    tables::rate_table("share of the ideal rate, %", &results, |it| 100.0 * it.busy_share);
    tables::rate_table("drain, tasks/s", &results, |it| it.drain_rate);
    Ok(results.iter().flat_map(misses).collect())
}

fn misses(Results { scenario, trials }: &Results) -> Vec<String> {
    let round_trip = median(&Vec::from_iter(trials[0].iter().map(|it| it.round_trip_ms)));
    let mut misses = Vec::from_iter(wrong_round_trip(*scenario, 1.0, round_trip));
    let [ours, peers @ ..] =
        trials.each_ref().map(|trials| Vec::from_iter(trials.iter().map(|it| it.busy_share)));
    if median(&ours) < LEAST_SHARE {
        misses.push(format!("{scenario}: it reaches {:.2} of the ideal rate", median(&ours)));
    }
    if peers.iter().any(|peer| percentile(peer, 0) > percentile(&ours, 100)) {
        misses.push(format!("{scenario}: a peer's worst trial is closer to the ideal than its best"));
    }
    misses
}
