//! Warns if one process gives different jobs the same group. A group has one leader, so only one of them would run.

use std::any::TypeId;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::job::EveryJob;
use super::period::Period;
use crate::base::{Instant, defer_on_this_thread, locked, log};

/// A test may start instances of one job with different closures, but it rarely lasts this long.
const LONGER_THAN_A_TEST: Duration = Duration::from_secs(60);

/// The jobs of this process whose electors are running.
static JOBS: Mutex<Vec<ListedJob>> = Mutex::new(Vec::new());

struct ListedJob {
    id: u64,
    location: String,
    group: String,
    period: Period,
    function: TypeId,
    since: Instant,
    has_warned: bool,
}

/// Keeps a job on the list until it is dropped.
pub(super) struct JobListing {
    id: u64,
}

impl JobListing {
    pub(super) fn new(job: &EveryJob, function: TypeId) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let listed = ListedJob {
            id,
            location: job.location(),
            group: job.group.clone(),
            period: job.period,
            function,
            since: Instant::now(),
            has_warned: false,
        };
        locked(&JOBS).push(listed);
        warn_if_shared(job);
        Self { id }
    }
}

impl Drop for JobListing {
    fn drop(&mut self) {
        locked(&JOBS).retain(|job| job.id != self.id);
    }
}

/// Warns once for each job of this group that differs from the first.
pub(super) fn warn_if_shared(job: &EveryJob) {
    let location = job.location();
    let mut jobs = locked(&JOBS);
    let mut in_group = jobs.iter_mut().filter(|other| other.group == job.group && other.location == location);
    let Some(first) = in_group.next() else { return };
    let Some(later) = in_group.find(|later| !later.has_warned && later.differs_from(first, Instant::now()))
    else {
        return;
    };
    later.has_warned = true;
    let schedules = format!("{} and {}", first.period.text(), later.period.text());
    drop(jobs);

    // A blocked logger must not hold up the next run.
    let _defers = defer_on_this_thread();
    log::warn!(
        "group {:?}: this process has different jobs in the group ({schedules}), but only the leader's job runs; \
         give each job a group of its own, or use periodic tasks",
        job.group
    );
}

impl ListedJob {
    fn differs_from(&self, earlier: &Self, now: Instant) -> bool {
        let has_lasted = now >= self.since + LONGER_THAN_A_TEST;
        self.period != earlier.period || self.function != earlier.function && has_lasted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job<Function: 'static>(seconds: u64) -> ListedJob {
        ListedJob {
            id: 0,
            location: String::new(),
            group: String::new(),
            period: Period::new(Duration::from_secs(seconds)).expect("a valid period"),
            function: TypeId::of::<Function>(),
            since: Instant::from_millis(0),
            has_warned: false,
        }
    }

    #[test]
    fn another_period_differs_at_once_and_another_function_after_a_minute() {
        struct Billing;
        struct Report;
        let differs = |later: ListedJob| {
            [0, 59_999, 60_000].map(|now| later.differs_from(&job::<Billing>(10), Instant::from_millis(now)))
        };
        assert_eq!(differs(job::<Billing>(10)), [false, false, false]);
        assert_eq!(differs(job::<Billing>(20)), [true, true, true]);
        assert_eq!(differs(job::<Report>(10)), [false, false, true]);
    }
}
