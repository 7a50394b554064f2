//! Configures and starts an instance of a sharded group.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use crossbeam_channel::unbounded;

use super::balancer::Balancer;
use super::callbacks::{CallQueue, ShardCallbacks};
use super::coordinator::{Coordinator, ShardWork};
use super::handle::{Shards, check_name};
use super::state::SharedShards;
use crate::clock::Instant;
use crate::election::driver::{
    Driver, ElectorId, ReportCallbacks, Reports, Thread, ThreadRole, Warnings, WorkResult,
};
use crate::election::error::Error;
use crate::election::event::Demotion;
use crate::election::identity::Identity;
use crate::election::key::Group;
use crate::election::leadership::Leadership;
use crate::election::options::{Options, RenewErrorPolicy, Strict};
use crate::election::store::LeaseStore;
use crate::log;

/// Configures [`Shards`]; made by [`Shards::builder`].
#[must_use = "a builder does nothing before start()"]
pub struct ShardsBuilder {
    store: Result<Box<dyn LeaseStore>, Error>,
    group: String,
    names: BTreeSet<Arc<str>>,
    identity: Identity,
    options: Options,
    max: Option<usize>,
    is_candidate: bool,
    callbacks: ShardCallbacks,
    report_callbacks: ReportCallbacks,
    work: Option<ShardWork>,
}

impl ShardsBuilder {
    pub(super) fn new(
        store: Result<Box<dyn LeaseStore>, Error>,
        group: String,
        names: BTreeSet<Arc<str>>,
    ) -> Self {
        let (identity, options, callbacks, report_callbacks) = Default::default();
        Self {
            store,
            group,
            names,
            identity,
            options,
            max: None,
            is_candidate: true,
            callbacks,
            report_callbacks,
            work: None,
        }
    }

    /// Sets the leader work, which runs on one thread for each held shard and gets the shard's name.
    ///
    /// The rules are those of [`Builder::lead`](crate::election::Builder::lead). If the work fails, only its own shard
    /// moves to another instance.
    ///
    /// Defaults to no work.
    pub fn lead(mut self, work: impl Fn(&str, Leadership) -> WorkResult + Send + Sync + 'static) -> Self {
        self.work = Some(Arc::new(work));
        self
    }

    /// The most shards that this instance holds at once, including those whose work is still ending. At least 1.
    ///
    /// Defaults to no limit.
    pub fn max_per_instance(mut self, max: usize) -> Self {
        self.max = Some(max);
        self
    }

    /// Sets a callback for promotions. A shard's leader work starts when it has returned.
    ///
    /// If it panics, that shard's term [fails](Leadership::fail), and the shard moves to another instance.
    ///
    /// One thread calls this and [`on_demote`](Self::on_demote) for all shards, so keep both short. A slow callback does not
    /// affect the leases, unless [`wait_for_callbacks`](Self::wait_for_callbacks) is set. Each reported promotion is followed
    /// by its demotion, which goes ahead of any promotions that are waiting. If the callbacks fall more than 256 calls
    /// behind, terms that have already ended are skipped.
    ///
    /// Defaults to no callback.
    pub fn on_promote(mut self, callback: impl FnMut(&str, Leadership) + Send + 'static) -> Self {
        self.callbacks.on_promote = Some(Box::new(callback));
        self
    }

    /// Sets a callback for demotions. The reason is [`SteppedDown`](crate::election::Reason::SteppedDown) when a shard
    /// is rebalanced, removed or drained. If it stops a job, set [`wait_for_callbacks`](Self::wait_for_callbacks).
    ///
    /// Defaults to no callback.
    pub fn on_demote(mut self, callback: impl FnMut(&str, Demotion) + Send + 'static) -> Self {
        self.callbacks.on_demote = Some(Box::new(callback));
        self
    }

    /// Releases each lease only after its `on_demote` has returned; see
    /// [`Builder::wait_for_callbacks`](crate::election::Builder::wait_for_callbacks).
    ///
    /// One thread calls the callbacks, so all shards that end together must fit into one grace period. If they do not, give
    /// each job a [guard](Leadership::hold_release) instead, and let the jobs stop in parallel.
    ///
    /// Defaults to `false`.
    pub fn wait_for_callbacks(mut self, waits: bool) -> Self {
        self.callbacks.are_awaited = waits;
        self
    }

    /// Sets a callback for errors. The name is `None` if the error concerns the whole group. It has its own thread; see
    /// [`Builder::on_error`](crate::election::Builder::on_error).
    ///
    /// Defaults to no callback.
    pub fn on_error(mut self, callback: impl FnMut(Option<&str>, Error) + Send + 'static) -> Self {
        self.report_callbacks.on_error = Some(Box::new(callback));
        self
    }

    /// The duration of each lease; see [`Builder::ttl`](crate::election::Builder::ttl).
    ///
    /// Defaults to 5 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl = ttl;
        self
    }

    /// How long this instance avoids a shard after an error; see [`Builder::wait`](crate::election::Builder::wait).
    ///
    /// Defaults to 6 s.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.options.wait = wait;
        self
    }

    /// The longest random delay of a request; see [`Builder::jitter`](crate::election::Builder::jitter).
    ///
    /// Defaults to 5 ms.
    pub fn jitter(mut self, jitter: Duration) -> Self {
        self.options.jitter = jitter;
        self
    }

    /// How early a term ends; see [`Builder::safety_margin`](crate::election::Builder::safety_margin).
    ///
    /// Defaults to a twentieth of ttl.
    pub fn safety_margin(mut self, margin: Duration) -> Self {
        self.options.safety_margin = Some(margin);
        self
    }

    /// What a failed renewal does; see [`Builder::renew_error`](crate::election::Builder::renew_error).
    ///
    /// Defaults to [`RenewErrorPolicy::Demote`].
    pub fn renew_error(mut self, policy: RenewErrorPolicy) -> Self {
        self.options.renew_error = policy;
        self
    }

    /// Strict mode for each shard; see [`Builder::strict`](crate::election::Builder::strict).
    ///
    /// Defaults to not strict.
    pub fn strict(mut self, strict: Strict) -> Self {
        self.options.strict = Some(strict);
        self
    }

    /// How long to wait for work to end; see [`Builder::grace_period`](crate::election::Builder::grace_period).
    ///
    /// Defaults to ttl.
    pub fn grace_period(mut self, grace_period: Duration) -> Self {
        self.options.grace_period = Some(grace_period);
        self
    }

    /// Takes a shard from a job that hangs; see [`Builder::heartbeat`](crate::election::Builder::heartbeat).
    ///
    /// Defaults to none.
    pub fn heartbeat(mut self, max_silence: Duration) -> Self {
        self.options.max_silence = Some(max_silence);
        self
    }

    /// The prefix of this instance's id; see [`Builder::name`](crate::election::Builder::name).
    ///
    /// Defaults to no name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.identity.name = Some(name.into());
        self
    }

    /// Text published with each held shard, which other instances read with [`Shards::holder`]; see
    /// [`Builder::metadata`](crate::election::Builder::metadata).
    ///
    /// Defaults to none.
    pub fn metadata(mut self, metadata: impl Into<String>) -> Self {
        self.identity.metadata = Some(metadata.into());
        self
    }

    /// Whether to contend from the start; see [`Builder::candidate`](crate::election::Builder::candidate).
    ///
    /// Defaults to `true`.
    pub fn candidate(mut self, is_candidate: bool) -> Self {
        self.is_candidate = is_candidate;
        self
    }

    /// Checks the options and names, and joins the group in the background. To learn whether that has worked, call
    /// [`Shards::wait_until_ready`].
    ///
    /// # Errors
    ///
    /// As [`Builder::start`](crate::election::Builder::start).
    pub fn start(self) -> Result<Shards, Error> {
        let timing = self.options.check()?;
        let (has_work, waits_for_callbacks) =
            (self.work.is_some(), self.callbacks.are_awaited && !self.callbacks.is_empty());
        if self.max == Some(0) {
            return Err(Error::options(
                "max_per_instance must be at least 1; use candidate(false) to hold nothing",
            ));
        }
        self.names.iter().try_for_each(|name| check_name(name))?;
        let (group, id, store) = (Group::new(&self.group)?, self.identity.new_id()?, self.store?);
        let group = group.in_memory(store.is_in_memory());
        let (owner, started_at) = (ElectorId::new(), Instant::now());
        let mut balancer = Balancer::new(&id, timing, self.max, started_at);
        balancer.set_candidate(self.is_candidate);
        self.names.iter().for_each(|name| balancer.add(name));
        let (state, calls) = (SharedShards::default(), Arc::new(CallQueue::default()));
        let coordinator = Coordinator {
            owner,
            group: group.clone(),
            id: id.clone(),
            timing,
            started_at,
            balancer,
            session: store.open_membership().map_err(Error::session)?,
            driver: Driver::start(owner, store)?,
            state: state.clone(),
            calls: Arc::clone(&calls),
            errors: Reports::default(),
            common: Arc::default(),
            warnings: Warnings::new(timing.wait),
            work_waits: has_work && self.callbacks.on_promote.is_some(),
            waits_for_callbacks,
            work: self.work,
            reports: unbounded(),
            last_election: 0,
            draining: Vec::new(),
            waiting: Vec::new(),
            stop_by: Instant::NEVER,
        };
        let (reports, common, name) =
            (coordinator.errors.clone(), Arc::clone(&coordinator.common), self.group.clone());
        let on_panic = move |error: Error| log::warn!("group {name:?}: {error}");
        let mut callbacks = Vec::from_iter(self.report_callbacks.start(owner, &reports, on_panic)?);
        if self.callbacks.is_empty() {
            calls.close();
        } else {
            let reports = reports.clone();
            let body = move || self.callbacks.run(&self.group, &calls, &reports);
            callbacks.push(Thread::spawn(owner, ThreadRole::Callback, "tr-callbacks", body)?);
        }
        let lookups = [coordinator.driver.lookups().clone(), coordinator.session.lookups()];
        let (driver, (commands, received)) = (coordinator.driver.handle(), unbounded());
        let coordinator =
            Thread::spawn(owner, ThreadRole::Engine, "tr-shards", move || coordinator.run(&received))?;
        Ok(Shards {
            owner,
            group,
            id,
            timing,
            has_work,
            waits_for_callbacks,
            names: Mutex::new(self.names),
            state,
            commands,
            driver,
            coordinator_ended: coordinator.ended(),
            callbacks_ended: callbacks.iter().map(Thread::ended).collect(),
            reports,
            common,
            threads: Mutex::new(callbacks.into_iter().chain([coordinator]).collect()),
            lookups,
            stop_by: OnceLock::new(),
            is_outcome_reported: AtomicBool::new(false),
        })
    }
}

impl fmt::Debug for ShardsBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardsBuilder")
            .field("group", &self.group)
            .field("shards", &self.names.len())
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}
