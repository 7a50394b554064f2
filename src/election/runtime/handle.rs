//! How any thread reaches one election.

use std::sync::Arc;

use super::commands::{Command, Commands, ElectionId};
use super::leader_work::LeaderWork;
use super::reports::Reports;
use crate::clock::Instant;
use crate::election::leadership::SharedState;
use crate::election::model::{Error, Group};
use crate::log;

pub(crate) struct ElectionHandle {
    pub(crate) number: ElectionId,
    pub(crate) group: Group,
    /// Empty for an elector.
    pub(crate) shard: Arc<str>,
    pub(crate) shared: Arc<SharedState>,
    pub(crate) commands: Commands,
    pub(crate) leader_work: LeaderWork,
    /// Whether not to log leader work and guards that outlast their lease. That is harmless for the task runner, which fences
    /// its writes, and for the command line, whose keepers stop a command in time.
    pub(crate) ignores_late_work: bool,
    pub(crate) reports: Reports,
}

impl ElectionHandle {
    /// Reports an error from a thread other than the driver's. Only the event needs the driver, which may have ended.
    pub(super) fn warn(self: &Arc<Self>, error: Error) {
        self.log(&error);
        self.announce(error);
    }

    /// Like [`warn`](Self::warn), without the log.
    pub(super) fn announce(self: &Arc<Self>, error: Error) {
        self.record(&error);
        self.commands.send(Command::Announce(error));
    }

    pub(super) fn log(&self, error: &Error) {
        log::warn!("group {:?}: {error}", self.group.name());
    }

    /// Shows an error in the status, and passes it to `on_error`.
    pub(super) fn record(self: &Arc<Self>, error: &Error) {
        let last = (error.clone(), Instant::now());
        self.shared.update_status(|status| {
            status.counters.errors += 1;
            status.last_error = Some(last);
        });
        self.reports.error(Some(Arc::clone(self)), error.clone());
    }
}
