//! What the leader's chores work with.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::closures::ClosureThread;
use crate::base::Instant;
use crate::election::{Group, InstanceId, Leadership};
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, Load, TasksByName};
use crate::runner::settings::{Queue, Settings};
use crate::runner::shared::callbacks::CallbackQueue;
use crate::runner::shared::schedule_watch::ScheduleWatch;
use crate::runner::shared::wakeups::Wakeups;
use crate::runner::store::{ChoreFence, QueueStore, Session, unless_polled};
use crate::runner::threads::StopSignal;

/// What the leader's chores need, in every term.
pub(crate) struct Chores {
    pub(crate) store: Arc<QueueStore>,
    pub(crate) wakeups: Wakeups,
    pub(crate) settings: Arc<Settings>,
    /// All tasks that are declared here, including those that run only elsewhere.
    pub(crate) tasks: Arc<TasksByName<AnyTask>>,
    /// The names of the queues for which this instance declares schedules.
    pub(crate) scheduled_queues: Vec<Arc<str>>,
    pub(crate) started_at: Instant,
    pub(crate) callbacks: CallbackQueue,
    /// Ends the chores when the task runner stops.
    pub(crate) exiting: Arc<StopSignal>,
    pub(crate) schedule_watch: ScheduleWatch,
    pub(crate) policy: Option<Arc<CapacityPolicy>>,
    pub(crate) policy_thread: ClosureThread,
    /// Computes the unique keys of delayed tasks and of stored schedules.
    pub(crate) key_thread: ClosureThread,
    /// Whether any callback receives measurements. If not, the queue's length is not read.
    pub(crate) has_measurement_callback: bool,
    /// The election's group and this instance's id. They are set once the elector has started, which needs the chores
    /// before.
    pub(crate) identity: Arc<OnceLock<(Group, InstanceId)>>,
}

impl Chores {
    /// A stop interrupts calls, and their errors are no news.
    pub(super) fn report_unless_exiting(&self, error: Error) {
        if !self.exiting.is_set() {
            self.callbacks.report(error);
        }
    }
}

/// Decides how many workers each instance runs.
pub(crate) type CapacityPolicy = dyn Fn(&Load) -> u32 + Send + Sync;

/// One term of this leader, for one queue and on one thread.
pub(super) struct LeaderTerm<'a> {
    pub(super) chores: &'a Chores,
    pub(super) fence: ChoreFence<'a>,
    pub(super) session: Session<'a>,
}

impl<'a> LeaderTerm<'a> {
    pub(super) fn new(chores: &'a Chores, session: Session<'a>, leadership: &'a Leadership) -> Self {
        let (group, id) = chores.identity.wait();
        Self { chores, fence: ChoreFence::new(session.store, leadership, group, id), session }
    }

    /// The same term and connection, for another queue of the group.
    pub(super) fn for_queue<'b>(&'b mut self, store: &'b QueueStore) -> LeaderTerm<'b> {
        LeaderTerm {
            chores: self.chores,
            fence: self.fence.for_queue(store),
            session: self.session.for_queue(store),
        }
    }

    pub(super) fn store(&self) -> &'a QueueStore {
        self.session.store
    }

    /// Whether this instance's settings name the queue.
    pub(super) fn is_configured(&self) -> bool {
        self.configurations().next().is_some()
    }

    /// Whether this instance runs the queue's tasks.
    pub(super) fn is_served(&self) -> bool {
        self.configurations().any(|queue| queue.weight > 0)
    }

    /// How long a chore without work sleeps: for `pause`, or until it is woken if the instance's regular poll of the server
    /// checks for its work. That poll covers only the main queue, and only without a cluster.
    pub(super) fn unless_polled(&self, pause: Duration) -> Duration {
        let is_main = self.store().name == self.chores.store.name;
        if is_main { unless_polled(self.store(), pause) } else { pause }
    }

    fn configurations(&self) -> impl Iterator<Item = &Queue> {
        let store = self.store();
        self.chores.settings.queues().filter(|queue| queue.name_in(&store.keys.group) == *store.name)
    }
}
