//! A queue's throughput, failures and depth over time.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

/// The default of [`Builder::hung_after`](crate::runner::Builder::hung_after).
pub(crate) const DEFAULT_HUNG_AFTER: Duration = Duration::from_secs(10 * 60);

/// How many of the latest samples show a trend.
const TREND_SAMPLES: usize = 6;
/// A smaller increase in depth is noise.
const MIN_GROWTH: u64 = 10;

/// The period that [`Client::history`](crate::runner::Client::history) covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum HistorySpan {
    /// The last hour, in steps of a minute.
    Hour,
    /// The last day, in steps of ten minutes.
    Day,
}

/// A queue's recent throughput, failures and depth.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueHistory {
    /// The time that each point covers.
    pub step: Duration,
    /// One point for each step of the span, oldest first. The last step is still in progress.
    pub points: Vec<HistoryPoint>,
    /// The tasks that have run or were dropped in the last hour, whatever the span, sorted by name.
    pub tasks: Vec<TaskHistory>,
}

/// The recent runs of the tasks with one name. They are counted in steps of ten minutes, so an hour has 50 to 60.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskHistory {
    /// The task's name.
    pub task: String,
    /// The runs that succeeded.
    pub succeeded: u64,
    /// The runs that failed, panicked or timed out, whether or not they were retried.
    pub failed: u64,
    /// The tasks that did not [start in time](crate::runner::Dispatch::expires_at). They are not runs.
    pub expired: u64,
    /// The tasks that a newer one with their coalescing key has replaced. They are not runs either.
    pub replaced: u64,
    /// The average time of a run, or zero.
    pub average: Duration,
    /// The time of the longest run that succeeded, or zero.
    pub longest: Duration,
    /// When a run last succeeded, by the server's clock, to within a few seconds.
    pub last_success: Option<SystemTime>,
}

/// A run that is in progress, as its instance reports it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct RunReport {
    pub(crate) id: String,
    pub(crate) task: String,
    pub(crate) age_ms: u64,
    pub(crate) has_timeout: bool,
    pub(crate) is_cancelled: bool,
    /// It ignores its timeout or cancellation, or has no timeout and has outlasted `hung_after`.
    pub(crate) is_hung: bool,
    /// For how long its progress and checkpoint have stayed the same, which is its age if they never changed. `None` until it
    /// repeats a report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unchanged_ms: Option<u64>,
}

/// A [`RunReport`] that was read back.
#[derive(Clone, Debug)]
pub(crate) struct LongRun {
    pub(crate) report: RunReport,
    pub(crate) host: String,
    pub(crate) started: SystemTime,
    /// When it last reported progress or saved a checkpoint. Only a snapshot reads that.
    pub(crate) progressed_at: Option<SystemTime>,
    /// The last runs of its task, however long ago, if one of them has succeeded.
    pub(crate) usual: Option<TaskHistory>,
}

/// One step of a [`QueueHistory`]. `None` means that nothing was recorded, which is not the same as zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryPoint {
    /// When the step began, by the server's clock.
    pub start: SystemTime,
    /// The runs that succeeded.
    pub succeeded: Option<u64>,
    /// The runs that failed, panicked or timed out, whether or not they were retried.
    pub failed: Option<u64>,
    /// The most waiting and limited tasks that the leader saw. It counts them once a minute.
    pub depth: Option<u64>,
}

impl QueueHistory {
    /// The point since which the depth has kept rising, if it has done so for at least the last five steps and by at
    /// least ten tasks. A single burst is not growth, and a small dip does not end it. The thresholds may change in
    /// later versions.
    #[must_use]
    pub fn growing_since(&self) -> Option<&HistoryPoint> {
        // The current step may have no sample yet.
        let (current, earlier) = self.points.split_last()?;
        let points = if current.depth.is_some() { &self.points } else { earlier };
        // Comparing with the sample before last tolerates a dip.
        let rises = |three: &&[HistoryPoint]| {
            three.iter().all(|point| point.depth.is_some()) && three[0].depth < three[2].depth
        };
        let latest_rises = points.windows(3).rev().take_while(rises).count();
        let samples = latest_rises + 2;
        if samples < TREND_SAMPLES {
            return None;
        }
        let first = &points[points.len() - samples];
        let growth = points.last()?.depth?.saturating_sub(first.depth?);
        (growth >= MIN_GROWTH).then_some(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_steady_recent_rise_is_growth() {
        let cases = [
            ("- 90 5 10 20 30 40 50", Some(5)),
            ("- 5 10 20 30 40 50 -", Some(5)),
            ("5 10 20 30 40 50 - -", None),
            ("5 10 - 20 30 40 50 60", None),
            ("5 10 20 30 40 50 45", Some(5)),
            ("5 10 20 30 40 50 35", None),
            ("0 0 0 0 900 900", None),
            ("1 2 3 4 5 6", None),
            ("-", None),
        ];
        for (depths, expected) in cases {
            let start = SystemTime::UNIX_EPOCH;
            let point = |depth: &str| HistoryPoint {
                start,
                succeeded: None,
                failed: None,
                depth: depth.parse().ok(),
            };
            let history = QueueHistory {
                step: Duration::ZERO,
                points: depths.split(' ').map(point).collect(),
                tasks: Vec::new(),
            };
            assert_eq!(history.growing_since().and_then(|point| point.depth), expected, "{depths}");
        }
    }
}
