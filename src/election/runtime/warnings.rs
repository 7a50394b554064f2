//! Keeps recurring errors from flooding the log.

use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::clock::Instant;
use crate::election::model::{Error, ErrorKind, Operation};
use crate::log::{self, WarningLimit};
use crate::panics::locked;

/// Errors that come closer together belong to one outage of the store.
const SHORTEST_OUTAGE_PAUSE: Duration = Duration::from_secs(10);

type Kind = (Option<Operation>, ErrorKind);

/// Logs each kind of error at once, and then once a minute with the count. The shards of an instance share one.
#[derive(Clone)]
pub(crate) struct Warnings(Arc<Mutex<WarningLimit<Kind>>>);

impl Warnings {
    /// While the store is unreachable, errors come at most `wait` apart.
    pub(crate) fn new(wait: Duration) -> Self {
        Self(Arc::new(Mutex::new(WarningLimit::new(SHORTEST_OUTAGE_PAUSE.max(2 * wait)))))
    }

    pub(crate) fn log(&self, error: &Error) {
        self.log_as((error.operation(), error.kind()), error);
    }

    pub(super) fn log_as(&self, kind: Kind, message: &impl Display) {
        let warning = locked(&self.0).count(kind, Instant::now());
        log::repeated(warning, message);
    }

    /// Makes the next error count as new.
    pub(super) fn reset(&self) {
        locked(&self.0).reset();
    }
}
