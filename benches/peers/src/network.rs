//! How much of its drain rate taskrunner keeps over a round trip of 1 ms.
//!
//! The machine's speed changes within seconds, by more than the network costs. So this compares adjacent trials of the same
//! backlog, instead of two rows of the drain table.

use std::time::Duration;

use anyhow::Result;

use crate::bounds::wrong_round_trip;
use crate::queues::CONTENDERS;
use crate::report::{self, median, percentile};
use crate::trial::{self, Scenario, Sizes};

const LEAST_RATIO: f64 = 0.8;

/// Prints a table, and describes each bound that was missed.
pub fn measure(pairs: usize, scale: f64, link_delay: Duration) -> Result<Vec<String>> {
    let (queue, mut misses) = (CONTENDERS[0].1, Vec::new());
    report::header(&["share of the drain rate on loopback", "median", "lower quartile", "upper quartile"]);
    for workers in [10, 100] {
        let loopback = Scenario { name: "small", workers, padding: 0, link_delay: None };
        let remote = Scenario { name: "1 ms round trip", link_delay: Some(link_delay), ..loopback };
        let sizes = Sizes::fit(queue, loopback, scale)?.backlog_only();
        let run = |scenario: Scenario| trial::run(queue, scenario, sizes);
        let (mut ratios, mut round_trips) = (Vec::new(), Vec::new());
        for pair in 0..pairs {
            let (near, far);
            match pair % 2 {
                0 => (near, far) = (run(loopback)?, run(remote)?),
                _ => (far, near) = (run(remote)?, run(loopback)?),
            }
            ratios.push(far.drain_rate / near.drain_rate);
            round_trips.push(far.round_trip_ms);
        }
        misses.extend(wrong_round_trip(remote, median(&round_trips)));
        report::row(&remote.to_string(), [50, 25, 75].map(|at| format!("{:.2}", percentile(&ratios, at))));
        if median(&ratios) < LEAST_RATIO {
            misses.push(format!("{remote}: it keeps {:.2} of its rate on loopback", median(&ratios)));
        }
    }
    Ok(misses)
}
