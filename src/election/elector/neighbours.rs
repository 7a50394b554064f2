//! Warns if one process puts the job of `every` and another job into the same group. A group has one leader, so only one of
//! them would run.
//!
//! Several electors with the *same* job are fine: that is how a test runs several instances in one process.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::base::{Instant, defer_on_this_thread, locked, log};
use crate::election::model::Group;
use crate::election::store::{Backend, LeaseStore};

/// A test may start instances of one job with different closures, but it rarely lasts this long.
const LONGER_THAN_A_TEST: Duration = Duration::from_secs(60);

/// The leader work of this process's running electors, the oldest first.
static JOBS: Mutex<BTreeMap<GroupAddress, Vec<ListedJob>>> = Mutex::new(BTreeMap::new());

/// A group on one store.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupAddress {
    store: String,
    group: String,
    lease: String,
}

/// What tells one job of `every` from another.
pub(crate) struct JobSignature {
    /// Such as `every 1h`.
    pub(crate) schedule: String,
    pub(crate) function: TypeId,
}

/// Keeps a job on the list until it is dropped.
pub(super) struct JobListing {
    address: GroupAddress,
    id: u64,
}

struct ListedJob {
    id: u64,
    /// `None` for other leader work.
    signature: Option<JobSignature>,
    /// When the job was listed.
    since: Instant,
    has_warned: bool,
}

impl GroupAddress {
    /// A call of [`warn_if_shared`](Self::warn_if_shared) this long after the start sees the jobs that started at about that time.
    pub(crate) const RECHECK_AFTER: Duration = LONGER_THAN_A_TEST.saturating_add(Duration::from_secs(10));

    pub(crate) fn new(store: &dyn LeaseStore, group: &Group) -> Self {
        let store = match store.backend() {
            Backend::Redis(store) => store.endpoint().location(),
            Backend::Memory(store) => store.location(),
        };
        Self { store, group: group.name().to_owned(), lease: group.lease().to_owned() }
    }

    /// Warns if this process has a job in this group that differs from the group's oldest. Warns once for each job.
    pub(crate) fn warn_if_shared(&self) {
        let Some(job_pair) = self.take_new_conflict() else { return };

        // `every` calls this between its runs. Another thread writes the message, so that a blocked logger delays no run.
        let _defers = defer_on_this_thread();
        log::warn!(
            "group {:?}: this process has different jobs in the group ({job_pair}), but only the leader's job runs; \
             give each job a group of its own, or use periodic tasks",
            self.group
        );
    }

    /// Finds a job that differs from the group's oldest, and describes the two for a warning. Marks the job, so that it
    /// is returned only once.
    fn take_new_conflict(&self) -> Option<String> {
        let mut jobs = locked(&JOBS);
        let (oldest, others) = jobs.get_mut(self)?.split_first_mut()?;
        let now = Instant::now();
        let other = others.iter_mut().find(|job| !job.has_warned && job.differs_from(oldest, now))?;

        other.has_warned = true;
        Some(format!("{} and {}", oldest.description(), other.description()))
    }
}

impl JobListing {
    /// Lists a job, and warns if its group already has a different one.
    pub(super) fn new(address: GroupAddress, signature: Option<JobSignature>) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let job = ListedJob { id, signature, since: Instant::now(), has_warned: false };
        locked(&JOBS).entry(address.clone()).or_default().push(job);
        address.warn_if_shared();
        Self { address, id }
    }
}

impl Drop for JobListing {
    fn drop(&mut self) {
        let mut jobs = locked(&JOBS);
        let Some(group_jobs) = jobs.get_mut(&self.address) else { return };
        group_jobs.retain(|job| job.id != self.id);
        if group_jobs.is_empty() {
            jobs.remove(&self.address);
        }
    }
}

impl ListedJob {
    fn description(&self) -> &str {
        self.signature.as_ref().map_or("other leader work", |job| &job.schedule)
    }

    /// Whether these are two different jobs, rather than two instances of one. `self` must be the newer job.
    fn differs_from(&self, earlier: &Self, now: Instant) -> bool {
        match (&self.signature, &earlier.signature) {
            // Neither is a job of `every`, so there is nothing to compare. Assume that they are the same.
            (None, None) => false,
            // Only one is a job of `every`.
            (Some(_), None) | (None, Some(_)) => true,
            (Some(one), Some(other)) => {
                // Each closure has its own type, even if a test writes the same job twice. So different functions count
                // only once they have run side by side for longer than a test would.
                let has_outlasted_a_test = now >= self.since + LONGER_THAN_A_TEST;
                one.schedule != other.schedule || (one.function != other.function && has_outlasted_a_test)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::MemoryStore;

    fn job<Function: 'static>(schedule: &str) -> ListedJob {
        let signature = JobSignature { schedule: schedule.to_owned(), function: TypeId::of::<Function>() };
        ListedJob { id: 0, signature: Some(signature), since: Instant::from_millis(0), has_warned: false }
    }

    #[test]
    fn another_period_differs_at_once_and_another_function_after_a_minute() {
        struct Billing;
        struct Report;
        let first = job::<Billing>("every 1d");
        let differs = |later: ListedJob| {
            [0, 59_999, 60_000].map(|now| later.differs_from(&first, Instant::from_millis(now)))
        };
        assert_eq!(differs(job::<Billing>("every 1d")), [false, false, false]);
        assert_eq!(differs(job::<Billing>("every 1h")), [true, true, true]);
        assert_eq!(differs(job::<Report>("every 1d")), [false, false, true]);
    }

    #[test]
    fn a_group_is_forgotten_with_its_last_job() {
        let store = MemoryStore::new();
        let address = GroupAddress::new(&store, &Group::new("forgotten").expect("a valid name"));
        let [first, second] = [(); 2].map(|()| JobListing::new(address.clone(), None));
        drop(first);
        assert!(locked(&JOBS).contains_key(&address));
        drop(second);
        assert!(!locked(&JOBS).contains_key(&address));
    }
}
