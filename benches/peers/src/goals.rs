//! What taskrunner, the first contender, should reach. Each goal has a function that returns the mark for a row.

use crate::report::{mark, median, percentile};
use crate::tables::Results;
use crate::trial::Figures;

/// Of the best peer's drain rate.
const LEAST_DRAIN_RATIO: f64 = 0.95;
/// As a share of the round trip that a row names.
const MOST_ROUND_TRIP_ERROR: f64 = 0.2;

/// Marks a drain rate that is too far below the best peer's. Slightly longer tasks do not count against a queue.
pub fn drain(result: &Results) -> String {
    let [ours, peers @ ..] =
        medians(result, |it| it.drain_rate * result.scenario.work.map_or(1.0, |_| it.task_ms));
    let ratio = ours / peers.into_iter().fold(0.0, f64::max);
    mark(ratio >= LEAST_DRAIN_RATIO, format!("{LEAST_DRAIN_RATIO} of the best peer's rate, not {ratio:.2}"))
}

/// Marks a row in which a peer starts delayed tasks sooner.
pub fn lateness(result: &Results) -> String {
    let [ours, peers @ ..] = medians(result, |it| percentile(&it.lateness_ms, 50));
    mark(peers.iter().all(|peer| ours <= *peer), "the lowest median")
}

/// Marks a measured round trip that is too far from the intended one, which makes the row invalid.
pub fn round_trip(result: &Results, intended_ms: f64) -> String {
    let [measured_ms, ..] = medians(result, |it| it.round_trip_ms);
    let is_close = (measured_ms / intended_ms - 1.0).abs() <= MOST_ROUND_TRIP_ERROR;
    mark(is_close, format!("a round trip of {intended_ms} ms, not {measured_ms:.2}"))
}

/// For each contender, the median of one figure.
pub fn medians(result: &Results, figure: impl Fn(&Figures) -> f64) -> [f64; 4] {
    result.trials.each_ref().map(|trials| median(&Vec::from_iter(trials.iter().map(&figure))))
}
