//! The chores that the leader does for each queue.
//!
//! The *registry* lists the group's queues, with the options of the runners that *serve* them, that is, run their tasks.
//! The leader also does the chores of queues that it does not serve. A queue that leaves the registry is *forgotten*.

use std::time::Duration;

use super::cancellations::Cancellations;
use super::delayed::DelayedScheduler;
use super::periodic::PeriodicScheduler;
use super::pruner::Pruner;
use super::sweeper::Sweeper;
use super::term::LeaderTerm;
use crate::base::Instant;
use crate::runner::backoff::LOOK_FOR_RETRIES_EVERY;
use crate::runner::shared::chores::Chore;
use crate::runner::shared::timings::RunTimes;
use crate::runner::store::{ChoreError, DelayedSet, Registry, Topic};

/// How often the retention is applied, and unused queues forgotten.
const CLEAN_UP_EVERY: Duration = Duration::from_secs(60);
/// How long a consumer without pending entries has to be idle before it is deleted, and how often that is checked.
const CONSUMER_IDLE: Duration = Duration::from_secs(10 * 60);
/// How long after the start of a term, and of each minute, the depth is sampled.
const SAMPLE_DELAY: Duration = Duration::from_secs(1);
/// How long an empty queue stays in the registry after its last use.
const FORGET_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

/// What the chores of one queue remember during a term. Each chore returns when to run it again.
pub(super) struct QueueChores<'a> {
    pub(super) term: LeaderTerm<'a>,
    /// The time spent moving delayed tasks.
    pub(super) schedule_times: &'a RunTimes,
    /// The queue has left the registry, so its chores can end.
    pub(super) is_forgotten: bool,
    pruner: Pruner,
    own_delayed: DelayedScheduler,
    workflow_delayed: DelayedScheduler,
    periodic: PeriodicScheduler,
    sweeper: Sweeper,
    cancellations: Cancellations,
    /// The queue's option, as set by the runners that serve it, if any ever did. `prune` looks it up for `sample_depth`.
    delete_on_ack: Option<bool>,
}

impl AsMut<Self> for QueueChores<'_> {
    fn as_mut(&mut self) -> &mut Self {
        self
    }
}

impl<'a> QueueChores<'a> {
    pub(super) fn new(term: LeaderTerm<'a>, schedule_times: &'a RunTimes) -> Self {
        Self {
            pruner: Pruner::new(term.chores.settings.retention),
            term,
            schedule_times,
            is_forgotten: false,
            own_delayed: DelayedScheduler::of(DelayedSet::Own),
            workflow_delayed: DelayedScheduler::of(DelayedSet::Workflow),
            periodic: PeriodicScheduler::default(),
            sweeper: Sweeper::default(),
            cancellations: Cancellations::default(),
            delete_on_ack: None,
        }
    }

    /// The chores of a term that begins now, in the order in which they run. Their state `S` is this, or contains it.
    pub(super) fn chores<S: AsMut<Self>>() -> Vec<Chore<S>> {
        let now = Instant::now();
        let chore = Chore::<S>::new;
        vec![
            chore(now, |state| state.as_mut().move_own_delayed()).woken_by(Topic::OwnDelayedAdded),
            chore(now, |state| state.as_mut().move_workflow_delayed()).woken_by(Topic::WorkflowDelayed),
            chore(now, |state| move_retries(&mut state.as_mut().term)).woken_by(Topic::RetryAdded),
            chore(now, |state| state.as_mut().run_schedules()).woken_by(Topic::SchedulesChanged),
            chore(now + CLEAN_UP_EVERY, |state| state.as_mut().delete_idle_consumers()),
            chore(now, |state| state.as_mut().prune()),
            chore(now + SAMPLE_DELAY, |state| state.as_mut().sample_depth()),
            chore(now, |state| state.as_mut().sweep_indexes()),
            chore(now, |state| state.as_mut().delete_ended_keys()),
            chore(now, |state| state.as_mut().end_cancelled()).woken_by(Topic::TaskCancelled),
        ]
    }

    /// Restores the queue's entry in the registry if it was lost, and removes it once the queue is empty and unused.
    pub(super) fn keep_registered(&mut self) -> Result<Instant, ChoreError> {
        let registry = self.term.session.registry().read()?;
        match registry.unused_for(&self.term.store().name) {
            Some(unused_for) if unused_for > FORGET_AFTER => self.forget_if_empty(&registry)?,
            Some(_) => {}
            // The queue is not in the registry.
            None => self.register_unless_empty()?,
        }
        Ok(Instant::now() + CLEAN_UP_EVERY)
    }

    fn forget_if_empty(&mut self, registry: &Registry) -> Result<(), ChoreError> {
        let mut store = self.term.session.registry();
        if store.is_queue_unused()? {
            self.is_forgotten = store.forget_queue(&self.term.fence, registry)?;
        }
        Ok(())
    }

    /// Registers a queue that is not in the registry, if it has a task, a schedule or a pause. If it has none of those and is
    /// not configured here, its chores end.
    fn register_unless_empty(&mut self) -> Result<(), ChoreError> {
        // Set first, so that an operator can also remove a queue that the leader cannot read.
        self.is_forgotten = !self.term.is_configured();

        let limit = self.term.session.call_limit();
        let mut store = self.term.session.registry();
        if !store.is_queue_unused()? {
            store.register(limit)?;
            self.is_forgotten = false;
        }
        Ok(())
    }

    /// Reports the dead letters that an unfinished pruning has deleted, and the last skipped occurrences.
    pub(super) fn report_remaining(&mut self) {
        self.pruner.report(&self.term);
        self.periodic.planner.skipped.log(self.term.store());
    }

    fn move_own_delayed(&mut self) -> Result<Instant, ChoreError> {
        self.own_delayed.run(&mut self.term, self.schedule_times)
    }

    fn move_workflow_delayed(&mut self) -> Result<Instant, ChoreError> {
        self.workflow_delayed.run(&mut self.term, self.schedule_times)
    }

    fn run_schedules(&mut self) -> Result<Instant, ChoreError> {
        self.periodic.run(&mut self.term)
    }

    fn delete_idle_consumers(&mut self) -> Result<Instant, ChoreError> {
        self.term.session.consumer_group().delete_idle_consumers(&self.term.fence, CONSUMER_IDLE)?;
        Ok(Instant::now() + CONSUMER_IDLE)
    }

    /// Applies the retention of the runners that serve the queue. If none ever did, its dead letters stay.
    /// It also refreshes `delete_on_ack`, which comes from the same options.
    fn prune(&mut self) -> Result<Instant, ChoreError> {
        let store = self.term.store();
        if self.term.is_served() {
            self.delete_on_ack = Some(store.options.delete_on_ack);
        } else {
            let registry = self.term.session.registry().read()?;
            self.delete_on_ack = registry.served(&store.name).map(|queue| queue.delete_on_ack);
            self.pruner.retention = registry.retention(&store.name);
        }

        let next = self.pruner.run(&mut self.term)?;
        // Even without a limit it runs again, since the options may change.
        Ok(next.min(Instant::now() + CLEAN_UP_EVERY))
    }

    /// Records the number of waiting tasks, once in each minute of the server's clock.
    fn sample_depth(&mut self) -> Result<Instant, ChoreError> {
        let until_next_minute =
            self.term.session.history().sample_depth(&self.term.fence, self.delete_on_ack)?;
        Ok(Instant::now() + until_next_minute + SAMPLE_DELAY)
    }

    fn sweep_indexes(&mut self) -> Result<Instant, ChoreError> {
        self.sweeper.run(&mut self.term)
    }

    /// Deletes the copies of idempotency keys whose window has ended.
    fn delete_ended_keys(&mut self) -> Result<Instant, ChoreError> {
        let has_more = self.term.session.dispatch().delete_ended_copies(&self.term.fence)?;
        Ok(Instant::now() + if has_more { Duration::ZERO } else { CLEAN_UP_EVERY })
    }

    fn end_cancelled(&mut self) -> Result<Instant, ChoreError> {
        Ok(self.cancellations.run(&mut self.term)?)
    }
}

/// Moves failed tasks whose next attempt is due back to the stream. Returns when to look again.
pub(super) fn move_retries(term: &mut LeaderTerm<'_>) -> Result<Instant, ChoreError> {
    let began = Instant::now();
    let next = term.session.retries().move_due_as_leader(&term.fence, LOOK_FOR_RETRIES_EVERY)?;
    // Counted from before the call, so that no task is late for the time that it took.
    Ok(began + next.unwrap_or(term.unless_polled(LOOK_FOR_RETRIES_EVERY)))
}
