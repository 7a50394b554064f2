//! One instance at run time: its threads and its elections. An [`Elector`](super::Elector) has a single election, and
//! [`Shards`](super::Shards) has one for each shard.
//!
//! This folder carries out what `rules` decides. It builds no Redis command. It has three parts, and each begins with a
//! list of its files:
//!
//! | part | job | start reading at |
//! |---|---|---|
//! | `driver` | sleeps, runs the machine, and talks to the store | `EventLoop::run` in `driver/event_loop.rs` |
//! | `work` | runs the user's leader work | `LeaderWork::start` in `work.rs` |
//! | `callbacks` | tells the user, by callbacks and channels | `Callbacks::run` in `callbacks.rs`, and `callbacks/channels.rs` |
//!
//! This file starts them from `settings.rs`, and `stop.rs` ends them. The driver calls the other two parts, which answer
//! through `commands.rs`. They share `handle.rs` (one election, seen from any thread), `thread.rs` and `warnings.rs`.
//!
//! The words of this folder:
//!
//! - The *job* is whatever the user runs during a term. *Leader work* is a job that was given to `lead`, `service`,
//!   `every` or `run`.
//! - A *clean-up* is what the job still does after its term. One that outlasts the grace period is an *overrun*.
//! - A *guard* is a `ReleaseGuard`, which delays the release of the lease until it is dropped.
//! - Callbacks are *awaited* unless the user has set `wait_for_callbacks(false)`.
//!
//! Leader work, spawned jobs and awaited callbacks all hold a guard: the term ends, and the lease is renewed until they are
//! done, within the limits of `rules/machine/releasing/clean_up.rs`. A guard is counted under the lock that the driver holds
//! while it ends the term, so it is either refused or waited for.

mod callbacks;
mod commands;
mod driver;
#[cfg(test)]
mod fixture;
mod handle;
mod settings;
mod stop;
mod thread;
mod warnings;
mod work;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

pub(crate) use super::rules::machine::Participant;
use callbacks::Callbacks;
pub(crate) use callbacks::channels::{EventReceivers, elector_channels};
pub(crate) use callbacks::events::{EventSenders, SUBSCRIPTION_CAPACITY};
use callbacks::queue::CallQueue;
use callbacks::reports::{ReportCallbacks, Reports, ReportsOpen};
pub(crate) use commands::{Command, Subscriber};
use driver::Driver;
pub(crate) use driver::PING_LIMIT;
use driver::election::Election;
pub(crate) use driver::election::ElectionSetup;
pub(crate) use handle::ElectionHandle;
use handle::new_shared_state;
pub(crate) use settings::Settings;
pub(crate) use stop::{SLACK, Stopper};
use thread::ElectorId;
pub(crate) use thread::ThreadRole;
use warnings::Warnings;
pub(crate) use work::WorkKind;
pub(crate) use work::service::{ServiceError, StopResult, service_work};
use work::threads::WorkThreads;
use work::{LeaderWork, OnPromote, WorkFunction};

use super::leadership::CommonState;
use super::model::{Error, ErrorKind, Group, InstanceId, Timing};
use super::store::{Backend, LeaseStore};
use crate::base::{Instant, locked};

/// The settings, queues and driver that all elections of one instance share.
pub(crate) struct Runtime {
    /// Marks this runtime's threads within the process, so that a call from one of them does not wait for itself.
    pub(crate) owner: ElectorId,
    pub(crate) group: Group,
    /// The name by which the store and the other instances know this instance.
    pub(crate) id: InstanceId,
    pub(crate) timing: Timing,
    pub(crate) driver: Driver,
    /// `None` without `on_promote` and `on_demote`.
    pub(crate) calls: Option<Arc<CallQueue>>,
    pub(crate) reports: Reports,
    pub(crate) warnings: Warnings,
    common: Arc<CommonState>,
    work: Option<(WorkKind, WorkFunction)>,
    /// Suppresses the warning about leader work and guards that outlast their lease.
    ignores_late_work: bool,
    /// Whether the shards' coordinator has ended without a stop.
    has_crashed: AtomicBool,
    next_election: AtomicU64,
    /// By the name of their shard.
    elections: Mutex<BTreeMap<Arc<str>, Arc<ElectionHandle>>>,
}

/// A runtime whose threads run, and which has no election yet. Dropping it stops them.
pub(crate) struct Started {
    pub(crate) runtime: Arc<Runtime>,
    pub(crate) stopper: Stopper,
    pub(crate) store: Box<dyn LeaseStore>,
    /// Keeps the queue of `on_error` open. A further thread that reports errors must hold it.
    pub(crate) reports_open: ReportsOpen,
}

impl Runtime {
    /// Checks the settings, and starts the threads of the driver and the callbacks. No election runs until `add`.
    pub(crate) fn start(settings: Settings) -> Result<Started, Error> {
        let work = settings.work_kind().zip(settings.work()?);
        settings.log_replaced_functions();
        let timing = settings.callbacks.allow_for(settings.options.check()?);
        let group = settings.checked_group()?;
        let wants_job = settings.is_candidate && (work.is_some() || settings.callbacks.on_promote.is_some());
        let Settings { store, identity, callbacks, report_callbacks, ignores_late_work, .. } = settings;
        let id = identity.new_id()?;
        // The builder has kept any error from creating the store until now.
        let store = store?;

        let owner = ElectorId::new();
        let calls = callbacks.rules(timing).map(CallQueue::new).map(Arc::new);
        // Each thread that reports errors holds a clone of `reports_open`. The queue closes when the last is dropped.
        let (reports, reports_open) = Reports::new(&report_callbacks);

        let (session, listener) = store.open_with_listener().map_err(Error::session)?;
        // A DNS look-up can outlive its operation, so a stop waits for those separately.
        let dns_lookups = session.lookups();
        let (driver, threads) = Driver::start(owner, session, listener, calls.clone(), reports_open.clone())?;

        let runtime = Arc::new(Self {
            owner,
            // A fenced write must know if the lease is in memory, where its script cannot check it.
            group: group.in_memory(matches!(store.backend(), Backend::Memory(_))),
            id,
            timing,
            driver,
            calls,
            reports,
            warnings: Warnings::new(timing.wait),
            common: Arc::new(CommonState::new(&*store, timing.log_limit())),
            work,
            ignores_late_work,
            has_crashed: AtomicBool::new(false),
            next_election: AtomicU64::new(0),
            elections: Mutex::default(),
        });

        // If a later thread cannot start, dropping the stopper ends the earlier ones.
        let mut stopper = Stopper::new(Arc::clone(&runtime), threads, dns_lookups);
        runtime.spawn_callback_thread(&mut stopper, callbacks, reports_open.clone())?;
        runtime.spawn_report_thread(&mut stopper, report_callbacks)?;
        stopper.started_with_job = wants_job.then(Instant::now);
        Ok(Started { runtime, stopper, store, reports_open })
    }

    /// Starts the thread of `on_promote` and `on_demote`, if either is set.
    fn spawn_callback_thread(
        &self,
        stopper: &mut Stopper,
        callbacks: Callbacks,
        reports_open: ReportsOpen,
    ) -> Result<(), Error> {
        let Some(calls) = self.calls.clone() else { return Ok(()) };
        stopper.spawn(ThreadRole::Callback, "tr-callbacks", move || {
            callbacks.run(&calls);
            // The report queue stays open until here, so that a panic of the last callback still reaches `on_error`.
            drop(reports_open);
        })?;
        Ok(())
    }

    /// Starts the thread of `on_error` and `on_new_leader`, if either is set.
    fn spawn_report_thread(&self, stopper: &mut Stopper, callbacks: ReportCallbacks) -> Result<(), Error> {
        if callbacks.is_empty() {
            return Ok(());
        }
        let group = self.group.clone();
        let reports = self.reports.clone();
        let warnings = self.warnings.clone();
        let log_limit = self.timing.log_limit();
        let run = move || callbacks.run(&group, &reports, &warnings, log_limit);
        stopper.spawn(ThreadRole::Reports, "tr-reports", run)?;
        Ok(())
    }

    /// Begins an election on the driver's thread, and returns the handle through which other threads reach it.
    pub(crate) fn add(&self, setup: ElectionSetup) -> Arc<ElectionHandle> {
        let handle = Arc::new(self.new_handle(&setup));
        self.elections().insert(Arc::clone(&setup.shard), Arc::clone(&handle));

        let election =
            Election::new(setup, Arc::clone(&handle), self.id.clone(), self.timing, self.calls.clone());
        self.driver.add(election);
        handle
    }

    /// Numbers a new election, and builds the parts of it that the driver shares with other threads.
    fn new_handle(&self, setup: &ElectionSetup) -> ElectionHandle {
        let number = self.next_election.fetch_add(1, Ordering::Relaxed);
        let commands = self.driver.commands(number);
        let threads = WorkThreads::new(self.owner);
        let shared = new_shared_state(
            setup.group.clone(),
            self.id.clone(),
            &commands,
            threads.clone(),
            Arc::clone(&self.common),
        );

        let rules = self.calls.as_ref().map(|calls| calls.rules).filter(|rules| rules.has_on_promote);
        let on_promote =
            rules.map(|rules| if rules.is_awaited { OnPromote::Awaited } else { OnPromote::OnlyNotifies });
        let leader_work = LeaderWork::new(self.owner, self.work.clone(), on_promote, threads);

        ElectionHandle {
            number,
            group: setup.group.clone(),
            shard: Arc::clone(&setup.shard),
            shared,
            commands,
            leader_work,
            ignores_late_work: self.ignores_late_work,
            reports: self.reports.clone(),
            warnings: self.warnings.clone(),
        }
    }

    pub(crate) fn elections(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, Arc<ElectionHandle>>> {
        locked(&self.elections)
    }

    /// Fails if one of our threads has panicked, or if the user's code has outlived its grace period. Also fails after
    /// a clean-up has panicked.
    pub(crate) fn check_health(&self) -> Result<(), Error> {
        for (shard, election) in self.elections().iter() {
            match election.shared.check_health() {
                Ok(()) => {}
                // An elector's only election has no shard name to add.
                Err(error) if shard.is_empty() => return Err(error),
                Err(error) => return Err(Error::new(error.kind(), format!("shard {shard:?}: {error}"))),
            }
        }

        self.check_crashed()?;
        // The job of a panicked clean-up may still run. Nothing tells us when it ends, so this error stays.
        if let Some(error) = self.common.unstopped_job.get() {
            return Err(error.clone());
        }
        if let Some(calls) = &self.calls {
            calls.check_health()?;
        }
        Ok(())
    }

    /// Notes that the shards' coordinator has ended unexpectedly, so that `health()` and `stop()` fail.
    pub(crate) fn set_crashed(&self) {
        self.has_crashed.store(true, Ordering::Release);
    }

    /// Fails if the shards' coordinator has ended unexpectedly. A crash of the driver shows in each election instead.
    pub(crate) fn check_crashed(&self) -> Result<(), Error> {
        if self.has_crashed.load(Ordering::Acquire) { Err(Error::crashed()) } else { Ok(()) }
    }

    /// Notes that a call returns this error to the program, which therefore needs no line on standard error.
    pub(crate) fn note_returned(&self, error: &Error) {
        if error.kind() == ErrorKind::Permanent {
            self.reports.unheard.note_listener();
        }
    }

    fn awaits_callbacks(&self) -> bool {
        self.calls.as_ref().is_some_and(|calls| calls.rules.is_awaited)
    }
}
