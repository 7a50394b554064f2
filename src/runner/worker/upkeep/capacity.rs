//! Applies the *capacity*: the number of workers that the leader has decided on for each instance.
//!
//! A decision stands until the next one, also while nobody leads. It *lapses* while a Go instance leads, which would never
//! replace it.

use std::sync::Arc;
use std::time::Duration;

use super::thread_limit::ThreadLimit;
use crate::base::text::counted;
use crate::base::{Instant, log};
use crate::runner::error::Error;
use crate::runner::settings::Settings;
use crate::runner::store::{BoundedConnection, CapacityDecision, unless_polled};
use crate::runner::worker::instance::Instance;

/// How often the decision is read, in case a message was missed.
const READ_EVERY: Duration = Duration::from_secs(5);
/// How often to check who leads. That takes no command.
const CHECK_LEADER_EVERY: Duration = Duration::from_secs(1);
/// How many decisions a leader may miss before an instance with `autoscale` warns. A deploy explains a few.
const WARN_AFTER_DECISIONS: u32 = 12;
/// However frequent the decisions, a new leader's first one can take this long to arrive.
const WARN_AFTER_AT_LEAST: Duration = Duration::from_secs(15);

/// What this instance knows about the capacity.
#[derive(Default)]
pub(super) struct KnownCapacity {
    decision: Option<CapacityDecision>,
    has_lapsed: bool,
    /// What the present Go leader has decided. Only `autoscale` reads it.
    from_go: Option<u32>,
    excess_warning: log::WarningFlag,
    /// Since when another Rust instance has led without a decision.
    undecided_since: Option<Instant>,
    has_warned_of_leader: bool,
    thread_limit: ThreadLimit,
    registered_queues: usize,
}

impl KnownCapacity {
    /// Reads the last decision, and applies it if it is new. Returns when to read again.
    pub(super) fn read(
        &mut self,
        instance: &Arc<Instance>,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, Error> {
        if let Some(decision) = instance.store.session(connection).capacity().read()?
            && self.decision.is_none_or(|known| decision.replaces(&known))
        {
            self.decision = Some(decision);
            self.has_lapsed = false;
            self.warn_of_excess(instance);
            self.apply(instance)?;
        }
        // Except on a cluster, the poll wakes this chore after a change, so the interval is much longer.
        Ok(Instant::now() + unless_polled(&instance.store, READ_EVERY))
    }

    /// Lets the decision lapse or hold, depending on who leads. It also repeats a resize that has failed. Returns when to check
    /// again.
    pub(super) fn check_leader(&mut self, instance: &Arc<Instance>) -> Result<Instant, Error> {
        if let Some(leader) = instance.elector.status().leader {
            // Only a Go leader has no token.
            self.has_lapsed = leader.token.is_none();
            if !self.has_lapsed {
                self.from_go = None;
            }
        }
        self.warn_of_undecided_leader(instance);
        self.apply(instance)?;
        Ok(Instant::now() + CHECK_LEADER_EVERY)
    }

    /// With `autoscale`, reads and applies the decision of a Go leader. Returns when to run again.
    pub(super) fn follow_go(
        &mut self,
        instance: &Arc<Instance>,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, Error> {
        if instance.settings.autoscale.is_none() {
            return Ok(Instant::NEVER);
        }
        // Go writes the key only at a change, and lets it expire. So a missing key changes nothing.
        if instance.go_leader().is_some()
            && let Some(workers) = instance.store.session(connection).capacity().read_shared()?
        {
            // Until Go decides, the key has the last Rust leader's number.
            if self.from_go.is_some() || self.decided() != Some(workers) {
                self.from_go = Some(workers);
                self.has_lapsed = true;
                self.apply(instance)?;
            }
        }
        Ok(Instant::now() + instance.settings.decide_every.min(READ_EVERY))
    }

    /// Notes how many queues the group has, since leading takes a thread for each.
    pub(super) fn queues_counted(&mut self, registered: usize) {
        self.registered_queues = registered;
    }

    fn apply(&mut self, instance: &Arc<Instance>) -> Result<(), Error> {
        let settings = &instance.settings;
        let workers = self.wanted(settings).clamp(settings.min_workers(), settings.max_workers());
        let workers = workers.min(self.thread_limit.most_workers());
        if workers == instance.pool.target() || instance.stopping.is_set() {
            return Ok(());
        }
        log::debug!("this instance resizes its pool to {}", counted(workers, "worker"));
        self.thread_limit.resize(instance, workers, self.registered_queues.max(instance.queues.len()))
    }

    /// The number of workers, before this instance's own bounds.
    fn wanted(&self, settings: &Settings) -> u32 {
        let decided = self.decided().unwrap_or(settings.workers);
        match (self.has_lapsed, &settings.autoscale) {
            (false, _) => decided,
            (true, None) => settings.workers,
            // The load may still need the last decision, so a lapse only raises it.
            (true, Some(_)) => self.from_go.unwrap_or(decided.max(settings.workers)),
        }
    }

    fn decided(&self) -> Option<u32> {
        self.decision?.workers
    }

    /// Warns once if this instance has `autoscale`, and its leader keeps deciding nothing.
    fn warn_of_undecided_leader(&mut self, instance: &Instance) {
        if instance.settings.autoscale.is_none() || self.has_warned_of_leader {
            return;
        }
        let is_undecided = self.decided().is_none() && !instance.elector.is_leader();
        let rust_leader = instance.elector.status().leader.filter(|leader| leader.token.is_some());
        let Some(leader) = rust_leader.filter(|_| is_undecided) else {
            self.undecided_since = None;
            return;
        };

        let since = self.undecided_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= WARN_AFTER_AT_LEAST.max(WARN_AFTER_DECISIONS * instance.settings.decide_every) {
            self.has_warned_of_leader = true;
            log::warn!(
                "group {:?}: autoscale has no effect, and this instance stays at {}, because the leader {:?} does not \
                 decide on a number; set autoscale on every instance",
                instance.store.keys.group,
                counted(instance.pool.target(), "worker"),
                leader.id,
            );
        }
    }

    /// Warns once if a bound that the user has not set cuts a decision short.
    fn warn_of_excess(&self, instance: &Instance) {
        let Settings { workers, max_workers, .. } = *instance.settings;
        let Some(decided) = self.decided() else { return };
        if decided <= workers || max_workers.is_some() || !self.excess_warning.is_first() {
            return;
        }
        log::warn!(
            "group {:?}: the leader has decided on {decided} workers, but this instance runs {workers}, because \
             max_workers defaults to workers; set max_workers to allow more",
            instance.store.keys.group,
        );
    }
}
