//! Configures and starts an instance of a sharded group.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::unbounded;

use super::balancer::Balancer;
use super::coordinator::{Coordinator, ShardsCommand};
use super::handle::{Shards, check_name};
use super::state::SharedShards;
use crate::base::Instant;
use crate::election::leadership::Leadership;
use crate::election::model::{Demotion, Error, RenewErrorPolicy, Strict, WorkResult};
use crate::election::runtime::{
    Runtime, ServiceError, Settings, Started, StopResult, ThreadRole, WorkKind, service_work,
};
use crate::election::store::LeaseStore;

/// Configures [`Shards`]; made by [`Shards::builder`].
#[must_use = "a builder does nothing before start()"]
pub struct ShardsBuilder {
    settings: Settings,
    names: BTreeSet<Arc<str>>,
    max: Option<usize>,
}

impl ShardsBuilder {
    pub(super) fn new(
        store: Result<Box<dyn LeaseStore>, Error>,
        group: String,
        names: BTreeSet<Arc<str>>,
    ) -> Self {
        Self { settings: Settings::new(store, group), names, max: None }
    }

    /// Sets the leader work, which runs on one thread for each held shard and gets the shard's name.
    ///
    /// The rules are those of [`Builder::lead`](crate::election::Builder::lead). If the work fails, only its own shard
    /// moves to another instance.
    ///
    /// Defaults to no work.
    pub fn lead(mut self, work: impl Fn(&str, Leadership) -> WorkResult + Send + Sync + 'static) -> Self {
        self.settings.add_work(WorkKind::Lead, Ok(Arc::new(work)));
        self
    }

    /// Sets a service that runs once for each held shard. `start` gets the shard's name.
    ///
    /// The rules are those of [`Builder::service`](crate::election::Builder::service). Each shard has its own thread, so
    /// shards start and stop in parallel, and a failure moves only its own shard.
    ///
    /// Rebalancing may need to move a shard whose `start` is still running:
    ///
    /// - If `start` waits on its `Leadership` or checks it repeatedly, rebalancing ends the term to make it return.
    /// - Otherwise, rebalancing waits up to five minutes for `start` to return.
    ///
    /// The compiler infers `StartKind` and `StopKind` from the return types of `start` and `stop`.
    ///
    /// Defaults to no service.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::{sync::mpsc, time::Duration};
    /// use taskrunner::election::{MemoryStore, Shards};
    /// # struct Consumer;
    /// # impl Consumer {
    /// #     fn start(_topic: &str) -> std::io::Result<Self> { Ok(Self) }
    /// #     fn close(self) {}
    /// # }
    ///
    /// let (started, topics) = mpsc::channel();
    /// let start = move |topic: &str, _| Consumer::start(topic).inspect(|_| _ = started.send(topic.to_owned()));
    /// let shards = Shards::builder(MemoryStore::new(), "consumers", ["orders", "refunds"])
    ///     .service(start, Consumer::close)
    ///     .start()?;
    /// while topics.recv_timeout(Duration::from_secs(10))? != "orders" {}
    /// shards.stop()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn service<S, E, R, StartKind, StopKind>(
        mut self,
        start: impl Fn(&str, Leadership) -> Result<S, E> + Send + Sync + 'static,
        stop: impl Fn(S) -> R + Send + Sync + 'static,
    ) -> Self
    where
        E: ServiceError<StartKind>,
        R: StopResult<StopKind>,
    {
        self.settings.add_work(WorkKind::Service, Ok(service_work(start, stop)));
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
    /// One thread calls this and [`on_demote`](Self::on_demote) for all shards, so keep both short. The rules are those of
    /// [`Builder::on_promote`](crate::election::Builder::on_promote). A demotion goes ahead of any promotions that are
    /// waiting. If a term ends while its promotion waits behind slow calls, neither callback is called for it.
    ///
    /// Defaults to no callback.
    pub fn on_promote(mut self, callback: impl FnMut(&str, Leadership) + Send + 'static) -> Self {
        self.settings.note_setter("on_promote");
        self.settings.callbacks.on_promote = Some(Box::new(callback));
        self
    }

    /// Sets a callback for demotions. The reason is [`SteppedDown`](crate::election::Reason::SteppedDown) when a shard
    /// is rebalanced, removed or drained.
    ///
    /// The rules are those of [`Builder::on_demote`](crate::election::Builder::on_demote). All shards that end together
    /// share one grace period. While a callback is stuck, this instance keeps only the shards that have started.
    ///
    /// Defaults to no callback.
    pub fn on_demote(mut self, callback: impl FnMut(&str, Demotion) + Send + 'static) -> Self {
        self.settings.note_setter("on_demote");
        self.settings.callbacks.on_demote = Some(Box::new(callback));
        self
    }

    /// Whether each release waits for the callbacks; see
    /// [`Builder::wait_for_callbacks`](crate::election::Builder::wait_for_callbacks).
    ///
    /// One thread calls the callbacks, so all shards that end together must fit into one grace period. If they do not, use
    /// [`service`](Self::service), which stops them in parallel.
    ///
    /// Defaults to `true`.
    pub fn wait_for_callbacks(mut self, waits: bool) -> Self {
        self.settings.callbacks.only_notify = !waits;
        self
    }

    /// Sets a callback for errors. The name is `None` if the error concerns the whole group. It has its own thread; see
    /// [`Builder::on_error`](crate::election::Builder::on_error).
    ///
    /// Defaults to no callback.
    pub fn on_error(mut self, callback: impl FnMut(Option<&str>, Error) + Send + 'static) -> Self {
        self.settings.note_setter("on_error");
        self.settings.report_callbacks.on_error = Some(Box::new(callback));
        self
    }

    /// The duration of each lease; see [`Builder::ttl`](crate::election::Builder::ttl).
    ///
    /// Defaults to 5 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.settings.options.ttl = ttl;
        self
    }

    /// How long this instance avoids a shard after an error; see [`Builder::wait`](crate::election::Builder::wait).
    ///
    /// Defaults to 6 s.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.settings.options.wait = wait;
        self
    }

    /// The longest random delay of a request; see [`Builder::jitter`](crate::election::Builder::jitter).
    ///
    /// Defaults to 5 ms.
    pub fn jitter(mut self, jitter: Duration) -> Self {
        self.settings.options.jitter = jitter;
        self
    }

    /// How early a term ends; see [`Builder::safety_margin`](crate::election::Builder::safety_margin).
    ///
    /// Defaults to a twentieth of ttl.
    pub fn safety_margin(mut self, margin: Duration) -> Self {
        self.settings.options.safety_margin = Some(margin);
        self
    }

    /// What a failed renewal does; see [`Builder::renew_error`](crate::election::Builder::renew_error).
    ///
    /// Defaults to [`RenewErrorPolicy::Demote`].
    pub fn renew_error(mut self, policy: RenewErrorPolicy) -> Self {
        self.settings.options.renew_error = policy;
        self
    }

    /// Strict mode for each shard; see [`Builder::strict`](crate::election::Builder::strict).
    ///
    /// Defaults to not strict.
    pub fn strict(mut self, strict: Strict) -> Self {
        self.settings.options.strict = Some(strict);
        self
    }

    /// How long to wait for work to end; see [`Builder::grace_period`](crate::election::Builder::grace_period).
    ///
    /// Defaults to ttl.
    pub fn grace_period(mut self, grace_period: Duration) -> Self {
        self.settings.options.grace_period = Some(grace_period);
        self
    }

    /// Takes a shard from a job that hangs; see [`Builder::heartbeat`](crate::election::Builder::heartbeat).
    ///
    /// Defaults to none.
    pub fn heartbeat(mut self, max_silence: Duration) -> Self {
        self.settings.options.max_silence = Some(max_silence);
        self
    }

    /// The prefix of this instance's id; see [`Builder::name`](crate::election::Builder::name).
    ///
    /// Defaults to no name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.settings.identity.name = Some(name.into());
        self
    }

    /// Text published with each held shard, which other instances read with [`Shards::holder`]; see
    /// [`Builder::metadata`](crate::election::Builder::metadata).
    ///
    /// Defaults to none.
    pub fn metadata(mut self, metadata: impl Into<String>) -> Self {
        self.settings.identity.metadata = Some(metadata.into());
        self
    }

    /// Whether to contend from the start; see [`Builder::candidate`](crate::election::Builder::candidate).
    ///
    /// Defaults to `true`.
    pub fn candidate(mut self, is_candidate: bool) -> Self {
        self.settings.is_candidate = is_candidate;
        self
    }

    /// Does not log leader work that outlasts its lease. The command line uses this, because it stops its child
    /// processes in time by other means.
    #[cfg(feature = "cli")]
    pub(crate) fn ignore_late_work(mut self) -> Self {
        self.settings.ignores_late_work = true;
        self
    }

    /// Checks the options and names, and joins the group in the background. To learn whether that has worked, call
    /// [`Shards::wait_until_ready`].
    ///
    /// # Errors
    ///
    /// As [`Builder::start`](crate::election::Builder::start).
    pub fn start(self) -> Result<Shards, Error> {
        self.check_shards()?;
        let is_candidate = self.settings.is_candidate;
        let has_service = self.settings.work_kind() == Some(WorkKind::Service);
        let Started { runtime, mut stopper, store, reports_open } = Runtime::start(self.settings)?;

        let state = SharedShards::default();
        let started_at = Instant::now();
        // The balancer decides which shards this instance contends for.
        let mut balancer = Balancer::new(&runtime.id, runtime.timing, self.max, started_at);
        balancer.set_candidate(is_candidate);
        for name in &self.names {
            balancer.add(name);
        }

        // The coordinator runs the balancer on its own thread and connection, so that balancing never delays a renewal.
        let coordinator = Coordinator {
            runtime: Arc::clone(&runtime),
            started_at,
            has_service,
            balancer,
            session: store.open_membership().map_err(Error::session)?,
            state: state.clone(),
            reports: unbounded(),
            draining: Vec::new(),
            waiting: Vec::new(),
            recovered_at: None,
            stop_began_at: Instant::NEVER,
            stop_by: Instant::NEVER,
        };

        let (commands, command_receiver) = unbounded();
        let stop_sender = commands.clone();
        // A stop goes through the coordinator. Sending fails only if the coordinator has ended already.
        stopper.on_stop = Some(Box::new(move |deadline| _ = stop_sender.send(ShardsCommand::Stop(deadline))));
        // A stop also waits for the DNS look-ups of the coordinator's connection.
        stopper.lookups.push(coordinator.session.lookups());

        let coordinator_ended = stopper.spawn(ThreadRole::Engine, "tr-shards", move || {
            coordinator.run(&command_receiver);
            // `reports_open` keeps the thread that calls `on_error` running, so it must outlast the coordinator.
            drop(reports_open);
        })?;
        Ok(Shards { stopper, runtime, names: Mutex::new(self.names), state, commands, coordinator_ended })
    }

    /// Checks the settings that only shards have. The runtime checks the others.
    fn check_shards(&self) -> Result<(), Error> {
        if self.max == Some(0) {
            return Err(Error::options(
                "max_per_instance must be at least 1; use candidate(false) to hold nothing",
            ));
        }
        self.names.iter().try_for_each(|name| check_name(name))
    }
}

impl fmt::Debug for ShardsBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardsBuilder")
            .field("group", &self.settings.group)
            .field("shards", &self.names.len())
            .field("options", &self.settings.options)
            .finish_non_exhaustive()
    }
}
