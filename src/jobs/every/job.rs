//! What an instance keeps about its job from one term to the next.

use std::sync::{Arc, Mutex, OnceLock};

use super::period::Period;
use super::warnings::PeriodWarnings;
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
