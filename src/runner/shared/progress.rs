//! Whether a run's progress and checkpoint still change.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use crate::runner::model::Progress;

/// What one run has reported. Each `age` is how long the run has lasted so far.
#[derive(Debug, Default)]
pub(crate) struct ProgressTracker {
    /// The digests of the latest progress and the latest checkpoint.
    latest: [Option<u64>; 2],
    has_repeated: bool,
    /// The run's age at its last change. Its opening reports are none, or a run that never moves would have one.
    changed_at: Duration,
}

impl ProgressTracker {
    pub(crate) fn note_progress(&mut self, progress: Progress, age: Duration) {
        self.note(0, (progress.done, progress.total), age);
    }

    pub(crate) fn note_checkpoint(&mut self, json: &str, age: Duration) {
        self.note(1, json, age);
    }

    /// For how long neither has changed. `None` until the run repeats a report.
    pub(crate) fn unchanged_for(&self, age: Duration) -> Option<Duration> {
        self.has_repeated.then(|| age.saturating_sub(self.changed_at))
    }

    fn note(&mut self, kind: usize, value: impl Hash, age: Duration) {
        let mut hasher = DefaultHasher::new();
        value.hash(&mut hasher);
        let digest = hasher.finish();

        match self.latest[kind].replace(digest) {
            Some(before) if before == digest => self.has_repeated = true,
            None if !self.has_repeated => {}
            _ => self.changed_at = age,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_counts_from_the_last_change_of_progress_or_checkpoint() {
        // One report each second. Digits are progress, and letters are checkpoints.
        let cases = [
            ("3", None),
            ("1a2b", None),
            ("3333", Some(4)),
            ("3a3a", Some(4)),
            ("1233", Some(1)),
            ("3334", Some(0)),
            ("3a3b3", Some(1)),
            ("a1a2a", Some(1)),
            ("333a3", Some(1)),
        ];
        for (reports, expected) in cases {
            let (mut tracker, mut age) = (ProgressTracker::default(), Duration::ZERO);
            for report in reports.chars() {
                age += Duration::from_secs(1);
                match report.to_digit(10) {
                    Some(done) => tracker.note_progress(Progress { done: done.into(), total: 10 }, age),
                    None => tracker.note_checkpoint(&report.to_string(), age),
                }
            }
            assert_eq!(tracker.unchanged_for(age), expected.map(Duration::from_secs), "{reports}");
        }
    }
}
