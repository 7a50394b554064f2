//! What an instance keeps about its job from one term to the next.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use super::period::Period;
use super::warnings::PeriodWarnings;
use crate::base::Backoff;
use crate::election::store::{Backend, LeaseStore};
use crate::election::{Error, Group, GroupAddress, MemoryStore, RedisStore, RetryBackoff};
use crate::jobs::run_log::RunLog;
use crate::records::RunRecord;

/// The default pauses from a period's second failure on. They stay short, since not even a deploy of the fix ends one early.
const DEFAULT_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(5), Duration::from_secs(3 * 60));

pub(super) struct EveryJob {
    store: JobStore,
    pub(super) group: Group,
    pub(super) period: Period,
    pub(super) address: GroupAddress,
    /// The user's `retry_backoff`, if any. Set when the elector starts.
    pub(super) backoff: Arc<OnceLock<RetryBackoff>>,
    /// This instance's last successful run. The record may lack it, after an outage or a loss of data.
    pub(super) last_success: Mutex<Option<RunRecord>>,
    pub(super) warnings: PeriodWarnings,
}

enum JobStore {
    Redis(Box<RedisStore>),
    Memory(MemoryStore),
}

impl EveryJob {
    pub(super) fn new(store: &dyn LeaseStore, group: Group, period: Period) -> Self {
        let address = GroupAddress::new(store, &group);
        let store = match store.backend() {
            Backend::Redis(store) => JobStore::Redis(Box::new(store.clone())),
            Backend::Memory(store) => {
                store.shift_date_of(group.lease());
                JobStore::Memory(store.clone())
            }
        };
        Self {
            store,
            warnings: PeriodWarnings::new(group.name(), period),
            group,
            period,
            address,
            backoff: Arc::default(),
            last_success: Mutex::default(),
        }
    }

    /// How long the group waits after this many failed runs of one period.
    pub(super) fn pause_after(&self, failures: u32) -> Duration {
        self.backoff.get().map_or_else(|| default_pause(failures), |backoff| backoff(failures))
    }

    /// Each term opens its own log, so that a follower keeps no connection for it.
    pub(super) fn open_log(&self) -> Result<RunLog, Error> {
        match &self.store {
            JobStore::Redis(store) => RunLog::open(&**store, self.group.name()),
            JobStore::Memory(store) => RunLog::open(store, self.group.name()),
        }
    }

    /// The store, if a test moves its clock.
    pub(super) fn manual_clock(&self) -> Option<&MemoryStore> {
        match &self.store {
            JobStore::Memory(store) if store.has_manual_clock() => Some(store),
            _ => None,
        }
    }
}

/// The first failure may be that of one machine, so another tries at once.
fn default_pause(failures: u32) -> Duration {
    failures.checked_sub(2).map_or(Duration::ZERO, |earlier_pauses| DEFAULT_BACKOFF.nth(earlier_pauses))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_pause_begins_with_the_second_failure_and_doubles_up_to_its_limit() {
        let pauses = [1, 2, 3, 7, 8, u32::MAX].map(|failures| default_pause(failures).as_secs());
        assert_eq!(pauses, [0, 5, 10, 160, 180, 180]);
    }
}
