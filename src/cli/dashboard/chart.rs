//! The geometry of a queue's charts. Each step of the history is one unit wide, and a chart is 100 units high.

use super::problems::Tone;
use super::text;
use crate::runner::{HistoryPoint, QueueHistory};

pub(crate) struct Chart {
    pub(crate) title: &'static str,
    pub(crate) tone: Tone,
    pub(crate) headline: String,
    pub(crate) peak: String,
    /// An SVG path with one bar for each measured step.
    pub(crate) path: String,
    /// The tooltip of each step.
    pub(crate) labels: Vec<String>,
}

impl Chart {
    pub(crate) fn all(history: &QueueHistory, waiting: u64) -> [Self; 3] {
        let sum = |value: fn(&HistoryPoint) -> Option<u64>| {
            history.points.iter().filter_map(value).fold(0, u64::saturating_add)
        };
        let (succeeded, failed) = (sum(|point| point.succeeded), sum(|point| point.failed));
        let percent = 100.0 * failed as f64 / succeeded.saturating_add(failed).max(1) as f64;
        let succeeded = format!("{} succeeded", text::counted(succeeded, "run"));
        let failed = format!("{} failed ({percent:.1}%)", text::counted(failed, "run"));
        let rate = match history.step.as_secs() / 60 {
            1 => "per minute".to_owned(),
            minutes => format!("per {minutes} minutes"),
        };
        let depth = format!("{} now", text::number(waiting));
        // The runs of the current step are still being counted, and would look like a drop.
        let finished = &history.points[..history.points.len().saturating_sub(1)];
        let runs =
            |point: &HistoryPoint| point.succeeded.unwrap_or(0).saturating_add(point.failed.unwrap_or(0));
        // With their own peak for a scale, a few failures would fill the chart.
        let most_runs = finished.iter().map(runs).max().unwrap_or(0);
        let (points, waiting) = (&history.points, "waiting or limited");
        [
            Self::new(("Throughput", Tone::Good), succeeded, (&rate, most_runs), finished, |point| {
                point.succeeded
            }),
            Self::new(("Failures", Tone::Critical), failed, (&rate, most_runs), finished, |point| {
                point.failed
            }),
            Self::new(("Depth", Tone::Active), depth, (waiting, 0), points, |point| point.depth),
        ]
    }

    /// The full height stands for `top`, or for the peak if that is higher.
    fn new(
        (title, tone): (&'static str, Tone),
        headline: String,
        (unit, top): (&str, u64),
        points: &[HistoryPoint],
        value: fn(&HistoryPoint) -> Option<u64>,
    ) -> Self {
        let values: Vec<_> = points.iter().map(value).collect();
        let amount = |value: Option<u64>| {
            value.map_or("no data".to_owned(), |it| format!("{} {unit}", text::number(it)))
        };
        let label =
            |point: &HistoryPoint| format!("{}: {}", text::timestamp(point.start), amount(value(point)));
        let peak = format!("Peak: {}", amount(values.iter().copied().flatten().max()));
        Self {
            title,
            tone,
            headline,
            peak,
            path: bars(&values, top),
            labels: points.iter().map(label).collect(),
        }
    }
}

/// Zero is drawn as a thin line, to tell it from a step without data.
fn bars(values: &[Option<u64>], top: u64) -> String {
    let peak = values.iter().copied().flatten().fold(top.max(1), u64::max);
    let bar = |(x, value): (usize, &Option<u64>)| {
        let height = 1 + (u128::from((*value)?) * 99).div_ceil(peak.into());
        Some(format!("M{x} 100v-{height}h1V100z"))
    };
    values.iter().enumerate().filter_map(bar).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_few_failures_are_a_low_bar_on_the_scale_of_all_runs() {
        assert_eq!(super::bars(&[Some(4)], 100), "M0 100v-5h1V100z");
    }

    #[test]
    fn a_gap_a_zero_and_a_small_value_look_different() {
        let path = super::bars(&[Some(0), None, Some(1), Some(u64::MAX)], 0);
        assert_eq!(path, "M0 100v-1h1V100zM2 100v-2h1V100zM3 100v-100h1V100z");
    }
}
