//! The geometry of a queue's charts. Each step of the history is one unit wide, and the peak is 100 units high.

use taskrunner::runner::{HistoryPoint, QueueHistory};

use super::problems::Tone;
use super::text;

pub(crate) struct Chart {
    pub(crate) title: &'static str,
    pub(crate) tone: Tone,
    pub(crate) headline: String,
    /// What the full height stands for.
    pub(crate) scale: String,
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
        [
            Self::new("Throughput", Tone::Good, succeeded, &rate, history, |point| point.succeeded),
            Self::new("Failures", Tone::Critical, failed, &rate, history, |point| point.failed),
            Self::new("Depth", Tone::Active, depth, "waiting or limited", history, |point| point.depth),
        ]
    }

    fn new(
        title: &'static str,
        tone: Tone,
        headline: String,
        unit: &str,
        history: &QueueHistory,
        value: fn(&HistoryPoint) -> Option<u64>,
    ) -> Self {
        let values: Vec<_> = history.points.iter().map(value).collect();
        let amount = |value: Option<u64>| {
            value.map_or("no data".to_owned(), |it| format!("{} {unit}", text::number(it)))
        };
        let label =
            |point: &HistoryPoint| format!("{}: {}", text::timestamp(point.start), amount(value(point)));
        let peak = values.iter().copied().flatten().max();
        let scale = format!("Peak: {}", amount(peak));
        Self {
            title,
            tone,
            headline,
            scale,
            path: bars(&values),
            labels: history.points.iter().map(label).collect(),
        }
    }
}

/// Zero is drawn as a thin line, to tell it from a step without data.
fn bars(values: &[Option<u64>]) -> String {
    let peak = values.iter().copied().flatten().fold(1, u64::max);
    let bar = |(x, value): (usize, &Option<u64>)| {
        let height = 1 + (u128::from((*value)?) * 99).div_ceil(peak.into());
        Some(format!("M{x} 100v-{height}h1V100z"))
    };
    values.iter().enumerate().filter_map(bar).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_gap_a_zero_and_a_small_value_look_different() {
        let path = super::bars(&[Some(0), None, Some(1), Some(u64::MAX)]);
        assert_eq!(path, "M0 100v-1h1V100zM2 100v-2h1V100zM3 100v-100h1V100z");
    }
}
