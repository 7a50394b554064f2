//! What taskrunner has to reach in the comparison.

use crate::report::{median, percentile};
use crate::tables::Results;
use crate::trial::{Figures, Scenario};

/// Of the best peer's drain rate.
const LEAST_DRAIN_RATIO: f64 = 0.95;
/// As a share of the round trip that a row names.
const MOST_ROUND_TRIP_ERROR: f64 = 0.2;

/// Describes each bound that taskrunner, the first contender, has missed.
pub fn misses(results: &[Results]) -> Vec<String> {
    let mut misses = Vec::new();
    for result in results {
        let scenario = result.scenario;
        misses.extend(slower_than_a_peer(result));
        if let Some(named_ms) = scenario.name.split_once(" ms").and_then(|(ms, _)| ms.parse().ok()) {
            misses.extend(wrong_round_trip(scenario, named_ms, medians(result, |it| it.round_trip_ms)[0]));
        }
        let [ours, peers @ ..] = medians(result, |it| percentile(&it.lateness_ms, 50));
        if peers.iter().any(|peer| *peer < ours) {
            misses.push(format!("{scenario}: a peer starts delayed tasks sooner"));
        }
    }
    misses
}

/// Describes a drain rate that is too far below the best peer's. Slightly longer tasks do not count against a queue.
pub fn slower_than_a_peer(result: &Results) -> Option<String> {
    let [ours, peers @ ..] =
        medians(result, |it| it.drain_rate * result.scenario.work.map_or(1.0, |_| it.task_ms));
    let ratio = ours / peers.into_iter().fold(0.0, f64::max);
    (ratio < LEAST_DRAIN_RATIO)
        .then(|| format!("{}: it drains {ratio:.2} times as fast as the best peer", result.scenario))
}

/// Describes a measured round trip that is too far from the one that the row names.
pub fn wrong_round_trip(scenario: Scenario, named_ms: f64, measured_ms: f64) -> Option<String> {
    ((measured_ms / named_ms - 1.0).abs() > MOST_ROUND_TRIP_ERROR)
        .then(|| format!("{scenario}: the round trip took {measured_ms:.2} ms, so the row is invalid"))
}

/// For each contender, the median of one figure.
pub fn medians(result: &Results, figure: impl Fn(&Figures) -> f64) -> [f64; 4] {
    result.trials.each_ref().map(|trials| median(&Vec::from_iter(trials.iter().map(&figure))))
}
