//! What an instance keeps about its job from one term to the next.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, SystemTime};

use super::period::Period;
use crate::base::log::{self, WarningLimit};
use crate::base::{Instant, locked};
use crate::election::store::{Backend, LeaseStore};
use crate::election::{Error, Group, GroupAddress, MemoryStore, RedisStore, RetryBackoff};
use crate::jobs::run_log::RunLog;
use crate::records::RunRecord;

pub(super) struct EveryJob {
    store: JobStore,
    pub(super) group: Group,
    pub(super) period: Period,
    pub(super) address: GroupAddress,
    /// Set when the elector starts.
    pub(super) backoff: Arc<OnceLock<RetryBackoff>>,
    /// This instance's last successful run. The record may lack it, after an outage or a loss of data.
    pub(super) last_success: Mutex<Option<RunRecord>>,
    skipped: Mutex<SkippedPeriods>,
}

enum JobStore {
    Redis(Box<RedisStore>),
    Memory(MemoryStore),
}

struct SkippedPeriods {
    total: u64,
    warnings: WarningLimit<()>,
}

impl EveryJob {
    pub(super) fn new(store: &dyn LeaseStore, group: Group, period: Period) -> Self {
        let address = GroupAddress::new(store, group.name());
        let store = match store.backend() {
            Backend::Redis(store) => JobStore::Redis(Box::new(store.clone())),
            Backend::Memory(store) => {
                store.shift_date_of(group.lease());
                JobStore::Memory(store.clone())
            }
        };
        Self {
            store,
            group,
            period,
            address,
            backoff: Arc::default(),
            last_success: Mutex::default(),
            skipped: Mutex::new(SkippedPeriods { total: 0, warnings: WarningLimit::new(Duration::MAX) }),
        }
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

    /// Warns if a run has lasted through whole periods, at most once a minute.
    pub(super) fn warn_of_skipped_periods(&self, started_at: SystemTime, took: Duration) {
        let count = self.period.count_between(started_at, started_at + took);
        if count == 0 {
            return;
        }

        let mut skipped = locked(&self.skipped);
        skipped.total += count;
        let total = skipped.total;
        let should_warn = skipped.warnings.count((), Instant::now()).is_some();
        drop(skipped);

        if should_warn {
            let periods = if count == 1 { "period" } else { "periods" };
            log::warn!(
                "group {:?}: skipped {count} {periods} ({total} so far on this instance), because a run took {took:.1?} \
                 and one is due {}; shorten the runs, or lengthen the period",
                self.group.name(),
                self.period.text()
            );
        }
    }
}
