//! What the leader's chores work with.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::closures::ClosureThread;
use crate::election::{Group, InstanceId, Leadership};
use crate::runner::model::{AnyTask, Load, TasksByName};
use crate::runner::settings::Settings;
use crate::runner::shared::callbacks::CallbackQueue;
use crate::runner::shared::wakeups::Wakeups;
use crate::runner::store::{ChoreFence, QueueStore};
use crate::runner::threads::StopSignal;

/// What the leader's chores need, in every term.
pub(crate) struct Chores {
    pub(crate) store: Arc<QueueStore>,
    pub(crate) wakeups: Wakeups,
    pub(crate) settings: Arc<Settings>,
    /// All tasks that are declared here, including those that run only elsewhere.
    pub(crate) tasks: Arc<TasksByName<AnyTask>>,
    pub(crate) callbacks: CallbackQueue,
    /// Ends the chores when the task runner stops.
    pub(crate) exiting: Arc<StopSignal>,
    pub(crate) policy: Option<Arc<CapacityPolicy>>,
    pub(crate) policy_thread: ClosureThread,
    /// Computes the unique keys of delayed tasks.
    pub(crate) key_thread: ClosureThread,
    /// Whether any callback receives measurements. If not, the queue's length is not read.
    pub(crate) has_measurement_callback: bool,
    /// The election's group and this instance's id. They are set once the elector has started, which needs the chores
    /// before.
    pub(crate) identity: Arc<OnceLock<(Group, InstanceId)>>,
}

/// Decides how many workers each instance runs.
pub(crate) type CapacityPolicy = dyn Fn(&Load) -> u32 + Send + Sync;

/// One term of this leader, for one queue.
pub(super) struct LeaderTerm<'a> {
    pub(super) chores: &'a Chores,
    pub(super) store: &'a QueueStore,
    pub(super) fence: ChoreFence<'a>,
}

impl<'a> LeaderTerm<'a> {
    pub(super) fn new(chores: &'a Chores, store: &'a QueueStore, leadership: &'a Leadership) -> Self {
        let (group, id) = chores.identity.wait();
        Self { chores, store, fence: ChoreFence::new(store, leadership, group, id) }
    }

    pub(super) fn store(&self) -> &'a QueueStore {
        self.store
    }

    /// Whether this instance serves the queue.
    pub(super) fn is_served(&self) -> bool {
        let store = self.store();
        self.chores
            .settings
            .queues()
            .any(|queue| queue.weight > 0 && queue.name_in(&store.keys.group) == *store.name)
    }

    /// How long a chore without work sleeps. The instance's poll covers only the main queue.
    pub(super) fn unless_polled(&self, pause: Duration) -> Duration {
        if self.store().name == self.chores.store.name { self.store().unless_polled(pause) } else { pause }
    }
}
