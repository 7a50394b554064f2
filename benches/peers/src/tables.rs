//! The results as Markdown. Every cell is a median over trials, and the best of each row is bold. A missed
//! goal is marked in its row.

use std::slice;

use harness::bench::report::{self, median, number, percentile};

use crate::goals;
use crate::queues::CONTENDERS;
use crate::trial::{Figures, Scenario};

/// The trials of one scenario, in the order of `CONTENDERS`.
pub struct Results {
    pub scenario: Scenario,
    pub trials: [Vec<Figures>; CONTENDERS.len()],
}

pub fn print(results: &[Results]) {
    for alike in results.chunk_by(|a, b| a.scenario.round_trip_ms == b.scenario.round_trip_ms) {
        let round_trip = median(&samples(alike, |it| it.round_trip_ms).concat());
        println!("From the row \"{}\" on, a `PING` took {round_trip:.2} ms.", alike[0].scenario);
    }
    let tasks: f64 = samples(results, |it| it.tasks as f64).concat().iter().sum();
    println!("About {} tasks were dispatched, and each ran exactly once.", number(tasks));

    drain_table(results);
    header("dispatch, tasks/s");
    // No worker runs during dispatch, so scenarios that differ only in workers share a row.
    for alike in results.chunk_by(|a, b| a.scenario.name == b.scenario.name) {
        let name = alike[0].scenario.name;
        report::row(&format!("{name}, one by one"), rate_cells(&samples(alike, |it| it.single_rate)));
        report::row(&format!("{name}, in bulk"), rate_cells(&samples(alike, |it| it.bulk_rate)));
    }
    latency_table("pickup, p50 / p99, ms", results, |it| &it.pickup_ms, |_| String::new());
    latency_table("lateness, p50 / p99, ms", results, |it| &it.lateness_ms, goals::lateness);
}

fn drain_table(results: &[Results]) {
    header_with_ratio("drain, tasks/s");
    for result in results {
        let label = format!("{}{}", result.scenario, goals::round_trip(result));
        let mut cells = rate_cells(&samples(slice::from_ref(result), |it| it.drain_rate));
        cells.push(goals::drain_ratio(result));
        report::row(&label, cells);
    }
}

pub fn header(title: &str) {
    report::header(&[&[title][..], &CONTENDERS.map(|(name, _)| name)].concat());
}

/// Starts a table whose rows end with [`goals::drain_ratio`].
pub fn header_with_ratio(title: &str) {
    report::header(&[&[title][..], &CONTENDERS.map(|(name, _)| name), &[goals::DRAIN_RATIO]].concat());
}

/// For each contender, one figure of each of its trials.
fn samples(results: &[Results], figure: impl Fn(&Figures) -> f64) -> Vec<Vec<f64>> {
    let of = |index: usize| results.iter().flat_map(|it| &it.trials[index]).map(&figure).collect();
    (0..CONTENDERS.len()).map(of).collect()
}

pub fn rate_cells(samples: &[Vec<f64>]) -> Vec<String> {
    let cells = medians(samples, f64::max).into_iter().zip(samples).map(|(cell, rates)| {
        let half_range = (percentile(rates, 100) - percentile(rates, 0)) / 2.0;
        format!("{cell} ±{:.0}%", 100.0 * half_range / median(rates))
    });
    cells.collect()
}

fn latency_table(
    title: &str,
    results: &[Results],
    times: fn(&Figures) -> &[f64],
    mark: fn(&Results) -> String,
) {
    header(title);
    for result in results.chunks(1) {
        let [p50, p99] =
            [50, 99].map(|percent| medians(&samples(result, |it| percentile(times(it), percent)), f64::min));
        let cells = p50.iter().zip(p99).map(|(p50, p99)| format!("{p50} / {p99}"));
        report::row(&format!("{}{}", result[0].scenario, mark(&result[0])), cells);
    }
}

pub fn medians(samples: &[Vec<f64>], better: fn(f64, f64) -> f64) -> Vec<String> {
    let medians = samples.iter().map(|values| median(values));
    let best = number(medians.clone().reduce(better).expect("there are contenders"));
    medians.map(number).map(|cell| if cell == best { format!("**{cell}**") } else { cell }).collect()
}
