//! The failures of some work since it last did well, and how they are counted.

use std::collections::{BTreeMap, HashMap};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::error_pattern::error_pattern;
use crate::base::text::excerpt;
use crate::lua::constants::{MAX_KEY_STREAKS, MAX_STREAK_CAUSES};
use crate::runner::text::cause;

pub(super) const EXAMPLE_CHARS: usize = 300;
/// How many coalescing keys of a task an instance follows between two reports.
const MAX_KEYS: usize = 500;

/// A period in which most attempts at some work have failed. Times are by the server's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Streak {
    pub(crate) failed: u64,
    /// The successes in between.
    pub(crate) succeeded: u64,
    /// The first failure.
    pub(crate) since: SystemTime,
    pub(crate) last_failure: SystemTime,
    pub(crate) last_success: Option<SystemTime>,
    /// An example of the commonest error, or nothing.
    pub(crate) error: String,
}

/// The streaks of the tasks with one name.
#[derive(Clone, Debug, Default)]
pub(crate) struct TaskStreaks {
    pub(crate) runs: Option<Streak>,
    /// Here a failure is an expiry, and a success is a start.
    pub(crate) starts: Option<Streak>,
    pub(crate) keys: BTreeMap<String, Streak>,
}

/// For each pattern of error, its count and its latest example.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct ErrorTally(BTreeMap<String, (u64, String)>);

/// How the runs of one task have ended on an instance since its last report.
#[derive(Debug, Default, Serialize)]
pub(crate) struct OutcomeReport {
    errors: ErrorTally,
    /// By coalescing key. A key that has had a success has `None`.
    keys: HashMap<String, Option<ErrorTally>>,
}

impl ErrorTally {
    /// A new cause inherits the count of the rarest one, so that a common cause always gets in.
    fn add(&mut self, error: &str) {
        let pattern = error_pattern(error);
        let replaced = match self.0.len() < MAX_STREAK_CAUSES || self.0.contains_key(&pattern) {
            true => Some(&pattern),
            false => self.0.iter().min_by_key(|(_, (count, _))| *count).map(|(rarest, _)| rarest),
        };
        let count = replaced.cloned().and_then(|it| self.0.remove(&it)).map_or(0, |(count, _)| count);
        self.0.insert(pattern, (count + 1, excerpt(cause(error), EXAMPLE_CHARS)));
    }

    fn total(&self) -> u64 {
        self.0.values().map(|(count, _)| count).sum()
    }

    pub(crate) fn commonest(self) -> String {
        self.0.into_values().max().unwrap_or_default().1
    }
}

impl OutcomeReport {
    /// Adds a failed run, or a success of a coalescing key.
    pub(crate) fn add(&mut self, key: Option<String>, error: Option<&str>) {
        error.into_iter().for_each(|error| self.errors.add(error));
        let Some(key) = key.filter(|key| self.keys.len() < MAX_KEYS || self.keys.contains_key(key)) else {
            return;
        };
        match (self.keys.entry(key).or_insert_with(|| Some(ErrorTally::default())), error) {
            (Some(errors), Some(error)) => errors.add(error),
            (errors, _) => *errors = None,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.errors.0.is_empty() && self.keys.is_empty()
    }

    /// Of the failing keys, it keeps those with the most failures.
    pub(crate) fn bounded(mut self) -> Self {
        let mut failing = Vec::from_iter(self.keys.extract_if(|_, errors| errors.is_some()));
        failing.sort_by_key(|(_, errors)| errors.as_ref().map(ErrorTally::total));
        self.keys.extend(failing.into_iter().rev().take(MAX_KEY_STREAKS));
        self
    }
}

/// The commonest of a few errors, of which the newest comes first and wins a tie.
pub(crate) fn commonest_error(errors: &[String]) -> String {
    let patterns = Vec::from_iter(errors.iter().map(|error| error_pattern(error)));
    let count = |at: &usize| patterns.iter().filter(|pattern| **pattern == patterns[*at]).count();
    (0..errors.len()).rev().max_by_key(count).map(|at| errors[at].clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bounded_report_has_the_commonest_error_and_the_worst_key() {
        let mut report = OutcomeReport::default();
        for number in 0..1000 {
            report.add(Some(number.to_string()), Some(&"x".repeat(number % 100)));
            if number > 100 {
                report.add(Some("7".to_owned()), Some(&format!("order {number} is locked")));
            }
        }
        assert_eq!((report.keys.len(), report.errors.0.len()), (MAX_KEYS, MAX_STREAK_CAUSES));
        let OutcomeReport { errors, keys } = report.bounded();
        assert!(keys.len() == MAX_KEY_STREAKS && keys.contains_key("7"));
        assert_eq!((errors.total(), &*errors.commonest()), (1899, "order 999 is locked"));
    }
}
