//! How quickly the instances react.

use std::collections::BTreeMap;
use std::time::Duration;

use harness::stalls::{now_us, us};
use harness::{BULK_CAP, eventually};

use crate::chaos::MS;
use crate::chaos::instance::BRIEF_DELAY;
use crate::chaos::record::{Event, Kind, Line, Reader};

/// The fewest samples for a median.
const SAMPLES: usize = 9;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Latency {
    /// From the end of a clean-up until the next term is won.
    Handover,
    /// From a plain dispatch until the task starts.
    Pickup,
    /// From a delayed task's due time until it starts.
    Lateness,
    /// From a task's success until its producer has the result.
    Result,
}

const ALL: [Latency; 4] = [Latency::Handover, Latency::Pickup, Latency::Lateness, Latency::Result];

/// The median of each.
#[derive(Debug)]
pub(super) struct Latencies(BTreeMap<Latency, Duration>);

impl Latencies {
    /// Follows the history from now on, until it has enough samples.
    pub(super) fn measure(history: &mut Reader) -> Self {
        let since = now_us();
        eventually(BULK_CAP, || {
            let mut lines = Vec::from_iter(history.lines().iter().filter(|line| line.at > since));
            lines.sort_by_key(|line| line.at);
            let all = samples(&lines);
            let medians = ALL.into_iter().map(|latency| {
                let mut times = Vec::from_iter(all.iter().filter(|it| it.0 == latency).map(|it| it.1));
                if times.len() < SAMPLES {
                    return Err(format!("too few samples of {latency:?}"));
                }
                times.sort_unstable();
                Ok((latency, Duration::from_micros(times[times.len() / 2])))
            });
            medians.collect::<Result<_, _>>().map(Self)
        })
    }

    /// The margin allows for a noisy machine. Polling would add far more.
    pub(super) fn assert_no_slower_than(&self, before: &Self) {
        for latency in ALL {
            assert!(self.0[&latency] <= 2 * before.0[&latency] + 10 * MS, "{latency:?} has grown");
        }
    }
}

/// The lines are sorted by time. Samples are in microseconds.
fn samples(lines: &[&Line]) -> Vec<(Latency, u64)> {
    // A task can start before its dispatch has returned.
    let mut dispatches = BTreeMap::from_iter(lines.iter().filter_map(|line| match &line.event {
        Event::Dispatched { task, since, .. } => Some((task, *since)),
        _ => None,
    }));
    let mut clean_ups = BTreeMap::new();
    let mut successes = BTreeMap::new();

    let mut samples = Vec::new();
    for Line { at, event, .. } in lines {
        let (latency, from, to) = match event {
            Event::CleanedUp { job, .. } => {
                clean_ups.insert(job, *at);
                continue;
            }
            Event::Succeeded { task } => {
                successes.insert(task, *at);
                continue;
            }
            // A token is the time of its win.
            Event::Led { job, token, .. } => (Latency::Handover, clean_ups.remove(job), *token),
            Event::Started { task, .. } if task.kind == Kind::Plain => {
                (Latency::Pickup, dispatches.remove(task), *at)
            }
            Event::Started { task, .. } if task.kind == Kind::Brief => {
                (Latency::Lateness, dispatches.remove(task), at - us(BRIEF_DELAY))
            }
            Event::Result { task, .. } => (Latency::Result, successes.remove(task), *at),
            _ => continue,
        };
        if let Some(from) = from {
            samples.push((latency, to.saturating_sub(from)));
        }
    }
    samples
}
