//! What taskrunner, the first contender, should reach. Each goal has a function that returns the mark or the cell for a row.

use harness::bench::report::{Goal, mark, median, percentile, ratio_cell};

use crate::queues::{CONTENDERS, FIRST_PEER};
use crate::tables::Results;
use crate::trial::Figures;

/// Of the best peer's drain rate.
pub const EMPTY_TASKS: Goal = Goal::AtLeast(1.1);
/// Tasks that wait have an ideal rate, which a peer may reach.
const WAITING_TASKS: Goal = Goal::AtLeast(0.95);
/// As a share of the round trip that a row names.
const MOST_ROUND_TRIP_ERROR: f64 = 0.2;

/// The heading of the column with [`drain_ratio`].
pub const DRAIN_RATIO: &str = "ratio to the best peer";

/// Our drain rate over the best peer's, as the median and the range of the rounds. The trials of one round are seconds
/// apart, so a drift in the machine's speed affects both. Slightly longer tasks do not count against a queue.
pub fn drain_ratio(result: &Results) -> String {
    let are_empty = result.scenario.work.is_none();
    let speed = |trial: &Figures| if are_empty { trial.drain_rate } else { trial.drain_rate * trial.task_ms };

    let speeds = result.trials.each_ref().map(|trials| Vec::from_iter(trials.iter().map(speed)));
    ratio_to_best_peer(&speeds, if are_empty { EMPTY_TASKS } else { WAITING_TASKS })
}

/// The same from each contender's speed in each round.
pub fn ratio_to_best_peer(speeds: &[Vec<f64>], goal: Goal) -> String {
    let peers = speeds[FIRST_PEER..].iter();
    let best_peer = peers.max_by(|a, b| median(a).total_cmp(&median(b))).expect("there are peers");

    let ratios = Vec::from_iter(speeds[0].iter().zip(best_peer).map(|(ours, theirs)| ours / theirs));
    ratio_cell(&ratios, Some(goal))
}

/// Marks a row in which a peer starts delayed tasks sooner.
pub fn lateness(result: &Results) -> String {
    let lateness = medians(result, |it| percentile(&it.lateness_ms, 50));
    mark(lateness[FIRST_PEER..].iter().all(|peer| lateness[0] <= *peer), "the lowest median")
}

/// Marks a measured round trip that is too far from the intended one, which makes the row invalid.
pub fn round_trip(result: &Results) -> String {
    let Some(intended_ms) = result.scenario.round_trip_ms.map(f64::from) else { return String::new() };
    let [measured_ms, ..] = medians(result, |it| it.round_trip_ms);
    let is_close = (measured_ms / intended_ms - 1.0).abs() <= MOST_ROUND_TRIP_ERROR;
    mark(is_close, format!("a round trip of {intended_ms} ms, not {measured_ms:.2}"))
}

/// For each contender, the median of one figure.
pub fn medians(result: &Results, figure: impl Fn(&Figures) -> f64) -> [f64; CONTENDERS.len()] {
    result.trials.each_ref().map(|trials| median(&Vec::from_iter(trials.iter().map(&figure))))
}
