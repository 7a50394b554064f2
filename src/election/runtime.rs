//! One instance at run time: its threads and its elections. An [`Elector`](super::Elector) has a single election, and
//! [`Shards`](super::Shards) has one for each shard. Both start here, and end in `stop`.
//!
//! This folder carries out what `rules` decides. It builds no Redis command.
//!
//! Leader work, guards and awaited callbacks hold a release back in the same way: the term ends, and the lease is
//! renewed until they are done. A guard is counted under the lock that the driver holds while it ends the term, so it is
//! either refused or waited for. By default, callbacks only postpone the release by up to the safety margin. That needs
//! no renewal, because a lease always outlasts its term by that much.

mod callbacks;
mod commands;
mod driver;
mod handle;
mod settings;
mod stop;
mod thread;
mod warnings;
mod work;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

pub(crate) use callbacks::events::{EventReceivers, EventSenders, SUBSCRIPTION_CAPACITY};
use callbacks::queue::CallQueue;
use callbacks::reports::{Reports, ReportsOpen};
pub(crate) use callbacks::rules::CallbackWait;
pub(crate) use commands::{Command, Subscriber};
use driver::Driver;
pub(crate) use driver::PING_LIMIT;
use driver::election::Election;
pub(crate) use handle::ElectionHandle;
pub(crate) use settings::{Settings, WorkKind};
pub(crate) use stop::{SLACK, Stopper};
use thread::ElectorId;
#[cfg(test)]
pub(crate) use thread::IS_FORKED;
pub(crate) use thread::ThreadRole;
use warnings::Warnings;
pub(crate) use work::service::{ServiceError, StopResult, service_work};
use work::threads::WorkThreads;
use work::{LeaderWork, WorkFunction};

use super::leadership::CommonState;
use super::model::{Error, Group, InstanceId, Timing};
use super::store::{Backend, LeaseStore};
use crate::base::locked;

pub(crate) struct Runtime {
    pub(crate) owner: ElectorId,
    pub(crate) group: Group,
    pub(crate) id: InstanceId,
    pub(crate) timing: Timing,
    pub(crate) driver: Driver,
    /// `None` without `on_promote` and `on_demote`.
    pub(crate) calls: Option<Arc<CallQueue>>,
    pub(crate) reports: Reports,
    pub(crate) warnings: Warnings,
    common: Arc<CommonState>,
    work: Option<WorkFunction>,
    ignores_late_work: bool,
    /// Whether the shards' coordinator has ended without a stop.
    has_crashed: AtomicBool,
    last_election: AtomicU64,
    /// By the name of their shard.
    elections: Mutex<BTreeMap<Arc<str>, Arc<ElectionHandle>>>,
}

/// A runtime whose threads run, and which has no election yet. Dropping it stops them.
pub(crate) struct Started {
    pub(crate) runtime: Arc<Runtime>,
    pub(crate) stopper: Stopper,
    pub(crate) store: Box<dyn LeaseStore>,
    /// For a further thread that reports errors.
    pub(crate) reports_open: ReportsOpen,
}

impl Runtime {
    /// Checks the settings and starts the threads.
    pub(crate) fn start(mut settings: Settings) -> Result<Started, Error> {
        let work = settings.work()?;
        settings.log_replaced_functions();
        let Settings {
            store, group, identity, options, callbacks, report_callbacks, ignores_late_work, ..
        } = settings;
        let timing = options.check()?;
        let group = Group::new(&group)?;
        let id = identity.new_id()?;
        let store = store?;

        let owner = ElectorId::new();
        let calls = callbacks.rules(timing).map(CallQueue::new).map(Arc::new);
        let (reports, reports_open) = Reports::new(&report_callbacks);
        let (session, listener) = store.open_with_listener().map_err(Error::session)?;
        let lookups = session.lookups();
        let (driver, threads) = Driver::start(owner, session, listener, calls.clone(), reports_open.clone())?;
        let runtime = Arc::new(Self {
            owner,
            group: group.in_memory(matches!(store.backend(), Backend::Memory(_))),
            id,
            timing,
            driver,
            calls: calls.clone(),
            reports: reports.clone(),
            warnings: Warnings::new(timing.wait),
            common: Arc::default(),
            work,
            ignores_late_work,
            has_crashed: AtomicBool::new(false),
            last_election: AtomicU64::new(0),
            elections: Mutex::default(),
        });

        let mut stopper = Stopper::new(Arc::clone(&runtime), threads, lookups);
        if let Some(calls) = calls {
            let reports_open = reports_open.clone();
            stopper.spawn(ThreadRole::Callback, "tr-callbacks", move || {
                callbacks.run(&calls);
                drop(reports_open);
            })?;
        }
        if !report_callbacks.is_empty() {
            let group = runtime.group.clone();
            let warnings = runtime.warnings.clone();
            stopper.spawn(ThreadRole::Callback, "tr-reports", move || {
                report_callbacks.run(&group, &reports, &warnings);
            })?;
        }
        Ok(Started { runtime, stopper, store, reports_open })
    }

    /// Begins an election. `shard` is empty for an elector, and `configure` sets what only its kind of election has.
    pub(crate) fn add(
        &self,
        group: Group,
        shard: Arc<str>,
        events: EventSenders,
        configure: impl FnOnce(Election) -> Election,
    ) -> Arc<ElectionHandle> {
        let number = self.last_election.fetch_add(1, Ordering::Relaxed);
        let commands = self.driver.commands(number);
        let has_on_promote = self.calls.as_ref().is_some_and(|calls| calls.rules.has_on_promote);
        let threads = WorkThreads::new(self.owner);
        let handle = Arc::new(ElectionHandle {
            number,
            shared: commands.shared_state(group.clone(), Arc::clone(&self.common), threads.clone()),
            leader_work: LeaderWork::new(
                self.owner,
                commands.clone(),
                self.work.clone(),
                has_on_promote,
                threads,
            ),
            ignores_late_work: self.ignores_late_work,
            reports: self.reports.clone(),
            warnings: self.warnings.clone(),
            shard: Arc::clone(&shard),
            group,
            commands,
        });
        self.elections().insert(shard, Arc::clone(&handle));
        let election =
            Election::new(Arc::clone(&handle), self.id.clone(), self.timing, events, self.calls.clone());
        self.driver.add(configure(election));
        handle
    }

    pub(crate) fn elections(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, Arc<ElectionHandle>>> {
        locked(&self.elections)
    }

    /// Fails if a thread has panicked, or if the user's code has outlived its grace period or may have done so.
    pub(crate) fn check_health(&self) -> Result<(), Error> {
        for (shard, election) in self.elections().iter() {
            election.shared.check_health().map_err(|error| match shard.is_empty() {
                true => error,
                false => Error::new(error.kind(), format!("shard {shard:?}: {error}")),
            })?;
        }
        self.check_crashed()?;
        if let Some(error) = self.common.unstopped_job.get() {
            return Err(error.clone());
        }
        self.calls.as_ref().map_or(Ok(()), |calls| calls.check_health())
    }

    pub(crate) fn set_crashed(&self) {
        self.has_crashed.store(true, Ordering::Release);
    }

    pub(crate) fn check_crashed(&self) -> Result<(), Error> {
        if self.has_crashed.load(Ordering::Acquire) { Err(Error::crashed()) } else { Ok(()) }
    }

    fn callback_wait(&self) -> CallbackWait {
        self.calls.as_ref().map_or(CallbackWait::Never, |calls| calls.rules.wait)
    }
}
