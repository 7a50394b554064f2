//! Applies the *capacity*: the number of workers that the leader has decided on for each instance.
//!
//! A decision stands until the next one, also while nobody leads. It *lapses* under a leader that would never replace it: a Go
//! instance, or an elector that is no task runner.

use std::sync::Arc;
use std::time::Duration;

use super::leader_check::LeaderCheck;
use crate::base::text::counted;
use crate::base::{Instant, log};
use crate::runner::error::Error;
use crate::runner::settings::Settings;
use crate::runner::store::{BoundedConnection, CapacityDecision, unless_polled};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::running::resize_pool;

/// How often the decision is read, in case a message was missed.
const READ_EVERY: Duration = Duration::from_secs(5);
/// How often to check who leads. That takes no command.
const CHECK_LEADER_EVERY: Duration = Duration::from_secs(1);

/// What this instance knows about the capacity.
#[derive(Default)]
pub(super) struct KnownCapacity {
    decision: Option<CapacityDecision>,
    has_lapsed: bool,
    has_warned_of_excess: bool,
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
    pub(super) fn check_leader(
        &mut self,
        instance: &Arc<Instance>,
        leader_check: &LeaderCheck,
    ) -> Result<Instant, Error> {
        if let Some(leader) = instance.elector.status().leader {
            let is_go = leader.token.is_none();
            let has_decided = self.decision.is_some_and(|decision| Some(decision.token) == leader.token);
            self.has_lapsed = is_go || (leader_check.is_no_runner(&leader.id) && !has_decided);
        }
        self.apply(instance)?;
        Ok(Instant::now() + CHECK_LEADER_EVERY)
    }

    fn apply(&self, instance: &Arc<Instance>) -> Result<(), Error> {
        let settings = &instance.settings;
        let workers = self.wanted(settings).clamp(1, settings.max_workers());
        if workers == instance.pool.target() || instance.stopping.is_set() {
            return Ok(());
        }
        log::debug!("this instance now runs {}", counted(workers, "worker"));
        resize_pool(instance, workers)
    }

    /// The number of workers, before this instance's own bounds.
    fn wanted(&self, settings: &Settings) -> u32 {
        self.decided().filter(|_| !self.has_lapsed).unwrap_or(settings.workers)
    }

    fn decided(&self) -> Option<u32> {
        self.decision?.workers
    }

    /// Warns once if a bound that the user has not set cuts a decision short.
    fn warn_of_excess(&mut self, instance: &Instance) {
        let Settings { workers, max_workers, .. } = *instance.settings;
        let Some(decided) = self.decided() else { return };
        if decided <= workers || max_workers.is_some() || self.has_warned_of_excess {
            return;
        }
        self.has_warned_of_excess = true;
        log::warn!(
            "group {:?}: the leader has decided on {decided} workers, but this instance runs {workers}, because \
             max_workers defaults to workers; set max_workers to allow more",
            instance.store.keys.group,
        );
    }
}
