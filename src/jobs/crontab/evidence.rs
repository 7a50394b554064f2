//! Whether a machine is broken, judged by all the jobs of its crontab.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

/// Failures on different machines that are this close may have one cause, such as a database that is down.
const SAME_OUTAGE: Duration = Duration::from_secs(5 * 60);
/// One job's failures count as a new outage at most this often, or a flaky job would excuse every other failure.
pub(crate) const OUTAGES_APART: Duration = Duration::from_secs(60 * 60);
const MAX_REMEMBERED: usize = 10_000;

/// What a job says about the health of this machine, with the start of its run here.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    Succeeded(SystemTime),
    /// It has succeeded on another machine since.
    FailedOnlyHere(SystemTime),
}

/// When jobs have begun to fail on other machines. What fails everywhere is no evidence against this one.
#[derive(Default)]
pub(crate) struct FailuresElsewhere(BTreeSet<SystemTime>);

impl FailuresElsewhere {
    pub(crate) fn add(&mut self, at: SystemTime) {
        self.0.insert(at);
        if self.0.len() > MAX_REMEMBERED {
            self.0.pop_first();
        }
    }

    fn has_one_near(&self, at: SystemTime) -> bool {
        self.0.range(at - SAME_OUTAGE..=at + SAME_OUTAGE).next().is_some()
    }
}

/// The first failure, if several jobs have failed only on this machine since its last success. One may just be flaky.
pub(crate) fn failing_since(
    jobs: impl Iterator<Item = Evidence> + Clone,
    elsewhere: &FailuresElsewhere,
) -> Option<SystemTime> {
    let successes =
        jobs.clone().filter_map(|it| if let Evidence::Succeeded(at) = it { Some(at) } else { None });
    let since = successes.max();
    let failures = jobs.filter_map(|it| match it {
        Evidence::FailedOnlyHere(at) if Some(at) > since && !elsewhere.has_one_near(at) => Some(at),
        _ => None,
    });
    failures.clone().min().filter(|_| failures.count() > 1)
}
