//! Tasks that do nothing, which show each queue's own overhead.

use anyhow::{Context, Result};

use crate::queues::CONTENDERS;
use crate::tables::{self, Results};
use crate::trial::{self, Scenario, Sizes};

pub fn scenarios() -> Vec<Scenario> {
    let variants = [
        ("empty, loopback, small", 0, None),
        ("empty, loopback, 1 kB", 1000, None),
        ("empty, 1 ms away", 0, Some(1)),
        ("empty, 5 ms away", 0, Some(5)),
    ];
    let scenarios = variants.into_iter().flat_map(|(name, padding, round_trip_ms)| {
        [10, 100].map(|workers| Scenario { name, padding, round_trip_ms, workers, work: None })
    });
    scenarios.collect()
}

/// Prints the tables.
pub fn measure(scenarios: &[Scenario], rounds: usize, scale: f64) -> Result<()> {
    let mut results = Vec::new();
    let mut sizes = Vec::new();
    for &scenario in scenarios {
        eprintln!("sizing: {scenario}");
        let fitted =
            CONTENDERS.iter().map(|(name, queue)| Sizes::fit(*queue, scenario, scale).context(*name));
        sizes.push(fitted.collect::<Result<Vec<_>>>()?);
        results.push(Results { scenario, trials: Default::default() });
    }

    // A machine's speed drifts, so the rows take turns, like the contenders.
    let mut order = Vec::from_iter(0..CONTENDERS.len());
    for round in 1..=rounds {
        eprintln!("measuring: round {round} of {rounds}");
        for (result, sizes) in results.iter_mut().zip(&sizes) {
            for &index in &order {
                let (name, queue) = CONTENDERS[index];
                result.trials[index].push(trial::run(queue, result.scenario, sizes[index]).context(name)?);
            }
        }
        order.rotate_left(1);
    }
    tables::print(&results);
    Ok(())
}
