//! How any thread reaches one election.

use std::fmt::Display;
use std::sync::Arc;

use super::callbacks::reports::Reports;
use super::commands::{Command, Commands, ElectionId};
use super::warnings::{Topic, Warnings};
use super::work::LeaderWork;
use super::work::threads::WorkThreads;
use crate::base::Instant;
use crate::election::leadership::{CommonState, DriverLink, SharedState};
use crate::election::model::{Error, Group, InstanceId};

/// The parts of an election that the driver shares with other threads.
pub(crate) struct ElectionHandle {
    pub(crate) number: ElectionId,
    pub(crate) group: Group,
    /// Empty for an elector.
    pub(crate) shard: Arc<str>,
    pub(crate) shared: Arc<SharedState>,
    pub(crate) commands: Commands,
    pub(crate) leader_work: LeaderWork,
    /// Whether not to log a clean-up that outlasts its lease. That is harmless for the task runner, which fences
    /// its writes, and for the command line, whose keepers stop a command in time.
    pub(crate) ignores_late_work: bool,
    pub(crate) reports: Reports,
    pub(super) warnings: Warnings,
}

impl ElectionHandle {
    /// Logs and publishes the panic of a callback.
    pub(super) fn callback_panicked(self: &Arc<Self>, callback: &'static str, panic: &str) {
        let error = Error::panicked(callback, panic);
        self.log_counted(Topic::Panic(callback), &error);
        self.publish_error(error);
    }

    /// Passes an error to the status, the `on_error` callback and the channels. The driver must not call this, since it
    /// could block on its own message queue.
    ///
    /// The first two get the error directly, so that it arrives even after the driver has ended. The driver owns the
    /// channels.
    pub(super) fn publish_error(self: &Arc<Self>, error: Error) {
        self.record_error(&error);
        self.commands.send(Command::SendErrorEvent(error));
    }

    /// Logs a warning that can recur in every term, or for every shard. Repetitions are only counted.
    pub(super) fn log_counted(&self, topic: Topic, message: &impl Display) {
        self.warnings.log_as(topic, &format_args!("group {:?}: {message}", self.group.name()));
    }

    /// Shows an error in the status, and passes it to `on_error`.
    pub(super) fn record_error(self: &Arc<Self>, error: &Error) {
        let last_error = (error.clone(), Instant::now());
        self.shared.update_status(|status| {
            status.counters.errors += 1;
            status.last_error = Some(last_error);
        });
        let affected_election = Some(Arc::clone(self));
        self.reports.error(affected_election, error.clone());
    }
}

/// Creates the state behind an election's `Leadership` values. The `leadership` module cannot import the runtime, so it
/// gets a function for each command that it sends, and one that spawns a job's threads.
///
/// The commands that end a term use `send_surely`. If one were lost, the driver would keep renewing a lease that
/// the job has given up. The other commands are dropped if the driver is held up.
pub(super) fn new_shared_state(
    group: Group,
    id: InstanceId,
    commands: &Commands,
    threads: WorkThreads,
    common: Arc<CommonState>,
) -> Arc<SharedState> {
    let driver = commands.clone();
    let done_with_term = move |token| driver.send_surely(Command::DoneWithTerm { token });

    let driver = commands.clone();
    let fail =
        Box::new(move |token, error, if_ended| driver.send_surely(Command::Fail { token, error, if_ended }));

    let driver = commands.clone();
    let work_returned = Box::new(move |token| driver.send_surely(Command::WorkReturned { token }));

    let driver = commands.clone();
    let fence_ahead = Box::new(move |highest| driver.send_surely(Command::FenceAhead { highest }));

    let driver = commands.clone();
    let ask = Box::new(move |operation, done| driver.send(Command::Ask { operation, done }));

    let driver = commands.clone();
    let report = Box::new(move |error| driver.send(Command::ReportDelay(error)));

    let driver = commands.clone();
    let renew_now = Box::new(move || driver.send(Command::RenewNow));

    let spawn = Box::new(move |name: &str, body| threads.spawn(name, body));
    let link =
        DriverLink { group, id, ask, fail, work_returned, fence_ahead, report, renew_now, spawn, common };
    Arc::new(SharedState::new(done_with_term).with_link(link))
}
