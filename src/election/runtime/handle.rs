//! How any thread reaches one election.

use std::fmt::Display;
use std::sync::Arc;

use super::callbacks::reports::Reports;
use super::commands::{Command, Commands, ElectionId};
use super::warnings::{Topic, Warnings};
use super::work::LeaderWork;
use crate::base::{Instant, log};
use crate::election::leadership::SharedState;
use crate::election::model::{Error, Group};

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
    pub(super) warnings: Warnings,
}

impl ElectionHandle {
    /// Logs and announces the panic of a callback.
    pub(super) fn callback_panicked(self: &Arc<Self>, callback: &'static str, panic: &str) {
        let error = Error::panicked(callback, panic);
        self.log_counted(Topic::Panic(callback), &error);
        self.announce(error);
    }

    /// Reports an error from a thread other than the driver's. Only the event needs the driver, which may have ended.
    pub(super) fn announce(self: &Arc<Self>, error: Error) {
        self.record(&error);
        self.commands.send(Command::Announce(error));
    }

    pub(super) fn log(&self, error: &Error) {
        log::warn!("group {:?}: {error}", self.group.name());
    }

    /// Logs what can happen in every term, or to every shard. Repetitions are only counted.
    pub(super) fn log_counted(&self, topic: Topic, message: &impl Display) {
        self.warnings.log_as(topic, &format_args!("group {:?}: {message}", self.group.name()));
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
