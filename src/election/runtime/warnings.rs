//! Keeps recurring errors from flooding the log.

use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::clock::Instant;
use crate::election::model::{Error, ErrorKind, Operation};
use crate::log::{self, WarningLimit};
use crate::panics::locked;

/// Errors that come closer together belong to one outage.
const SHORTEST_OUTAGE_PAUSE: Duration = Duration::from_secs(10);

/// What a warning is about. Each topic is counted by itself, over all shards of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Topic {
    Store(Option<Operation>, ErrorKind),
    DemotionOfShard {
        by_job: bool,
    },
    TokenFarAhead,
    FailedJob(ErrorKind),
    /// Leader work waits for `on_promote`.
    WorkHeldUp,
    /// The clean-up of leader work or a guard has outlasted its lease.
    LateWork,
    LateCallbacks,
    /// A clean-up has outlasted the grace period.
    Overrun,
    UnfinishedCleanUp,
    /// The callback with this name has panicked.
    Panic(&'static str),
}

/// Logs each topic at once, and then once a minute with the count. The shards of an instance share one.
#[derive(Clone)]
pub(crate) struct Warnings(Arc<Mutex<WarningLimit<Topic>>>);

impl Warnings {
    /// While the store is unreachable, errors come at most `wait` apart.
    pub(crate) fn new(wait: Duration) -> Self {
        Self(Arc::new(Mutex::new(WarningLimit::new(SHORTEST_OUTAGE_PAUSE.max(2 * wait)))))
    }

    /// Logs an error of the store.
    pub(crate) fn log(&self, error: &Error) {
        self.log_as(Topic::Store(error.operation(), error.kind()), error);
    }

    pub(super) fn log_as(&self, topic: Topic, message: &impl Display) {
        let warning = locked(&self.0).count(topic, Instant::now());
        log::repeated!(warning, message);
    }

    /// Makes the next error count as new.
    pub(super) fn reset(&self) {
        locked(&self.0).reset();
    }
}
