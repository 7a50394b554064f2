//! What all elections of one instance have in common.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::base::DeferredCalls;
use crate::base::log::WarnOnce;
use crate::election::model::Error;
use crate::election::store::{LeaseStore, SessionPool};

pub(crate) struct CommonState {
    /// Wakes the futures of terms that have ended.
    pub(crate) wakers: Arc<DeferredCalls>,
    /// Whether a job on the user's own thread has called `alive()`. Every later term is then watched from its start, so that
    /// a job that never starts is noticed, too.
    pub(crate) sends_heartbeats: AtomicBool,
    /// The warnings about the heartbeat that were logged.
    pub(crate) heartbeat_warnings: WarnOnce,
    /// Why a job of an earlier term may still run. Nothing can tell us that it has ended, so this is never cleared.
    pub(crate) unstopped_job: OnceLock<Error>,
    /// How long a callback waits for the log.
    pub(crate) log_limit: Duration,
    pub(crate) checkpoint_sessions: SessionPool,
}

impl CommonState {
    pub(crate) fn new(store: &dyn LeaseStore, log_limit: Duration) -> Self {
        Self {
            wakers: DeferredCalls::new("tr-wake"),
            sends_heartbeats: AtomicBool::new(false),
            heartbeat_warnings: WarnOnce::new(),
            unstopped_job: OnceLock::new(),
            log_limit,
            checkpoint_sessions: SessionPool::new(store),
        }
    }
}
