//! What the threads of one task runner share: its settings, its stop signals, its reports, and the state of each part.
//!
//! It imports only that state from the parts, and none of their threads' code.

pub(crate) mod health;
pub(crate) mod poll_permit;
pub(crate) mod queue;
mod server;
pub(super) mod settler_load;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use self::health::HealthState;
use self::poll_permit::PollPermit;
use self::queue::QueueState;
use super::holding::pool::Pool;
use super::intake::state::Fetchers;
use super::running::handler::Handler;
use super::running::metrics::QueueCounters;
use super::running::suspects::RunningSuspects;
use super::settling::settlement::{Reassignment, Settlement};
use crate::election::{Elector, Leader};
use crate::redis::CallError;
use crate::runner::client::{Hooks, TaskScope};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{DeclaredSchedule, FailedTaskCallback, NextInstance, RetryLimits, TasksByName};
use crate::runner::settings::Settings;
use crate::runner::shared::callbacks::CallbackQueue;
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::shared::schedule_watch::ScheduleWatch;
use crate::runner::shared::timings::SharedReporter;
use crate::runner::shared::wakeups::Wakeups;
use crate::runner::store::{BoundedConnection, NextAdmission, QueueStore, Topic};
use crate::runner::threads::{StopSignal, map_in_parallel};

/// The state of one task runner.
pub(crate) struct Instance {
    /// The store of the main queue, which also serves for what belongs to the whole group.
    pub(crate) store: Arc<QueueStore>,
    /// The queues that this instance serves: at least one.
    pub(crate) queues: Vec<QueueState>,
    /// One for each queue, in the order of `queues`.
    pub(crate) scopes: Vec<Arc<TaskScope>>,
    /// The queues that are always on the metrics page: those that are configured here, and those that a task names.
    pub(crate) monitored: Vec<Arc<QueueStore>>,
    /// The schedules that are declared here, by the queue of their tasks.
    pub(crate) schedules: Vec<QueueSchedules>,
    pub(crate) fetchers: Fetchers,
    pub(crate) wakeups: Wakeups,
    pub(crate) settings: Arc<Settings>,
    pub(crate) handlers: TasksByName<Handler>,
    pub(crate) hooks: Hooks,
    pub(crate) failed_task_callback: Option<Box<FailedTaskCallback>>,
    pub(crate) callbacks: CallbackQueue,
    pub(crate) elector: Arc<Elector>,
    /// The host's name in consumers and records.
    pub(crate) host: String,
    /// The elector's id.
    pub(crate) id: String,
    /// Ends fetching and reclaiming.
    pub(crate) stopping: Arc<StopSignal>,
    /// Asks the running tasks to end.
    pub(crate) interrupting: Arc<StopSignal>,
    /// Ends all calls and threads.
    pub(crate) exiting: Arc<StopSignal>,
    pub(crate) schedule_watch: ScheduleWatch,
    pub(crate) pool: Pool,
    pub(crate) suspects: RunningSuspects,
    pub(crate) timing_reporter: SharedReporter,
    pub(crate) poll_permit: PollPermit,
    pub(crate) counters: TaskCounters,
    pub(crate) health: HealthState,
}

pub(crate) type QueueSchedules = (Arc<QueueStore>, Vec<DeclaredSchedule>);

/// What has happened since the start. The handlers count their own runs.
#[derive(Debug, Default)]
pub(crate) struct TaskCounters {
    pub(crate) failed: AtomicU64,
    /// By the index of the queue.
    pub(crate) queues: Vec<QueueCounters>,
}

impl Instance {
    /// The stores of the queues that this instance serves.
    pub(crate) fn stores(&self) -> Vec<&QueueStore> {
        self.queues.iter().map(|queue| &*queue.store).collect()
    }

    /// The tasks that are running, with their queues.
    pub(crate) fn running(&self) -> impl Iterator<Item = (&QueueState, FetchedEntry)> {
        self.queues
            .iter()
            .flat_map(|queue| queue.fetched.running().into_iter().map(move |fetched| (queue, fetched)))
    }

    /// For how long all workers have been busy without starting a task: the age of the newest run, or zero if any
    /// worker runs no task.
    pub(crate) fn stalled_for(&self) -> Duration {
        let ages =
            Vec::from_iter(self.running().filter_map(|(_, fetched)| Some(fetched.run()?.began.elapsed())));
        if ages.len() < self.pool.threads() {
            return Duration::ZERO;
        }
        ages.into_iter().min().unwrap_or_default()
    }

    /// Whether each queue needs a *watcher*: a thread with its own connection that waits for entries while the queue is
    /// empty.
    ///
    /// Otherwise a fetcher blocks on all queues at once. A cluster does not allow that, and a blocked fetcher would not
    /// notice that a queue's cap has room again.
    pub(crate) fn has_watchers(&self) -> bool {
        let has_cap = self.queues.iter().any(|queue| queue.cap.is_some());
        self.queues.len() > 1 && (has_cap || !self.store.reads_queues_together())
    }

    /// Whether the fetcher has an [assistant](super::intake::fetch::assist). Two small fetches keep a light queue waiting less
    /// than a large one does.
    pub(crate) fn has_assistant(&self) -> bool {
        let has_defaults = self.settings.fetchers.is_none() && self.settings.batch.is_none();
        has_defaults && self.queues.len() > 1 && !self.has_watchers()
    }

    /// Prepares for the next task of a queue's limits: upkeep admits it in time, and a worker may stay free for it.
    pub(crate) fn plan_admission(&self, queue: &QueueState, next: NextAdmission) {
        if let Some(timer) = next.timer {
            queue.upkeep.admission_due_in(timer);
        }
        // Without a timer, the next task is admitted already. At its cap, the queue could not use a further worker.
        if next.is_awaited && queue.room_for(1) > 0 {
            self.pool.expect_task(queue.index, next.timer.unwrap_or_default());
        }
    }

    /// The names of this instance's consumers, which are the same in each queue. Number 0 claims, one follows for each
    /// fetcher with its assistant, and the watchers, if there are any, share one more.
    pub(crate) fn consumers(&self) -> Vec<String> {
        let last = self.settings.fetchers() as usize + usize::from(self.has_watchers());
        (0..=last).map(|number| self.store.keys.consumer(&self.host, number)).collect()
    }

    /// The consumer that owns the entries which this instance has claimed, whichever thread did so.
    pub(super) fn claiming_consumer(&self) -> String {
        self.store.keys.consumer(&self.host, 0)
    }

    /// Calls `call` for each item, and returns the results in order. On a cluster the calls run in parallel, so that a hung node
    /// cannot use up the time of the others.
    pub(crate) fn call_in_isolation<T: Sync, R: Send>(
        &self,
        items: &[T],
        call: &(impl Fn(&T) -> R + Sync),
    ) -> Vec<R> {
        if self.store.has_several_servers() {
            map_in_parallel(items, call)
        } else {
            items.iter().map(call).collect()
        }
    }

    /// Wakes whoever acts on a topic.
    pub(crate) fn wake(&self, topic: Topic) {
        self.wakeups.wake(topic);
        for queue in &self.queues {
            queue.wakeups.wake(topic);
        }
    }

    /// Wakes every chore that waits for a notification.
    pub(super) fn wake_all(&self) {
        for topic in Topic::ALL {
            self.wake(topic);
        }
    }

    /// Notes that this instance has written a record, and wakes the chore that prunes records unless the queue was
    /// known to have some. The server's own notification needs a permission, and takes a moment.
    pub(crate) fn note_records(&self, queue: &QueueState) {
        let is_first = queue.upkeep.record_written();
        if is_first {
            self.request_upkeep(queue);
        }
    }

    /// Wakes the thread for a queue's records, or the chore that starts it.
    pub(crate) fn request_upkeep(&self, queue: &QueueState) {
        // The thread may be starting just now, so it is woken in any case.
        queue.wakeups.wake(Topic::UpkeepNeeded);
        if !queue.upkeep.has_record_thread() {
            self.wakeups.wake(Topic::UpkeepNeeded);
        }
    }

    /// Lets the workers begin no more tasks, and withdraws the entries that still wait for a worker.
    pub(crate) fn close_pool(&self) {
        for shared in self.pool.close() {
            self.queues[shared.queue].fetched.withdraw(&shared.batch);
        }
    }

    /// Asks the running tasks to end, and wakes those that wait so that they notice.
    pub(crate) fn interrupt_tasks(&self) {
        self.interrupting.set();
        for queue in &self.queues {
            queue.fetched.end_waits();
        }
    }

    /// The same for the tasks that have saved a checkpoint, or do so later.
    pub(crate) fn interrupt_resumable_tasks(&self) {
        for (scope, queue) in self.scopes.iter().zip(&self.queues) {
            scope.interrupting_resumable.set();
            queue.fetched.end_resumable_waits();
        }
    }

    /// How often a task with this many retries may run, and how often the callback for failed tasks is tried after
    /// that.
    pub(crate) fn retry_limits(&self, queue: &QueueState, retries: u32) -> RetryLimits {
        let callback_pause = queue.store.options.reclaim_delay;
        RetryLimits {
            retries,
            callback_tries: self.settings.failed_task_tries,
            callback_pause,
            is_spared: false,
        }
    }

    /// The leader, if it is an instance of the Go version. Only such a leader has no fencing token.
    pub(crate) fn go_leader(&self) -> Option<Leader> {
        self.elector.status().leader.filter(|leader| leader.token.is_none())
    }

    /// Passes an entry's outcome to the queue's `tr-settle`, which writes it to the server. Blocks while that thread is
    /// behind.
    pub(crate) fn settle(&self, queue: &QueueState, settlement: Settlement) {
        queue.settler.send(settlement, &self.stopping, &self.exiting);
    }

    /// Has the queue's `tr-settle` hand an entry back, without counting this delivery as an attempt. `to` says who may
    /// take the entry over, and when.
    pub(super) fn reassign(&self, queue: &QueueState, entry: FetchedEntry, to: NextInstance) {
        self.settle(queue, Settlement::Reassign(Reassignment { entry, to }));
    }

    /// A connection for a worker's own calls. It counts against the limit for dispatches, so that many workers cannot take the
    /// connections that heartbeats need.
    pub(super) fn worker_connection(&self, queue: &QueueState) -> BoundedConnection {
        queue.store.client_connection(&self.exiting, self.settings.call_limit, self.settings.max_connections)
    }

    /// Whether the user wants to be called for a task that has failed for good.
    pub(super) fn has_failure_callback(&self) -> bool {
        self.failed_task_callback.is_some() || self.hooks.dead_letter.is_some()
    }

    /// Whether [`identify_server`](Self::identify_server) has to ask.
    pub(super) fn must_identify_server(&self, queue: &QueueState) -> bool {
        self.has_failure_callback() && !queue.server.is_known_in(queue.store.generation())
    }

    /// Makes sure that the server is known before it delivers entries, if a late worker will need that. It takes one round trip
    /// in each generation.
    pub(super) fn identify_server(
        &self,
        queue: &QueueState,
        connection: &mut BoundedConnection,
    ) -> Result<(), CallError> {
        if self.must_identify_server(queue) {
            queue.server.ask(&queue.store, connection)?;
        }
        Ok(())
    }

    /// Reports an error, unless this stop signal is set: then the stop has caused it.
    pub(crate) fn report_unless(&self, stop: &StopSignal, error: Error) {
        if !stop.is_set() {
            self.callbacks.report(error);
        }
    }

    /// Reports an entry that was deleted from the stream before its task had ended.
    pub(crate) fn report_deleted(&self, queue: &QueueState, id: &str) {
        let what = format!(
            "the entry {id} was deleted from the stream {:?} before its task had ended; when you trim the stream, keep \
             pending entries",
            queue.store.keys.stream,
        );
        self.callbacks.report_of(Some(&"deleted entries".into()), Error::new(ErrorKind::Lost, what));
    }

    /// Counts and reports a task that became the dead letter with this id. `task` is the task's name, if it ran here.
    pub(crate) fn report_dead_letter(&self, queue: &QueueState, task: Option<&str>, id: &str, why: &str) {
        self.counters.queues[queue.index].dead_letters.fetch_add(1, Ordering::Relaxed);
        let requeue = queue.store.keys.dead_letter_command(&format!("requeue {id}"));
        let what = format!("{why}; it is a dead letter now, and `{requeue}` runs it again");
        let name = task.unwrap_or("dead letters").into();
        self.callbacks.report_of(Some(&name), Error::new(ErrorKind::Lost, what));
    }

    /// Reports a panic of the task runner's own code in a worker, which goes on.
    pub(crate) fn report_worker_panic(&self, task: &str, panic: &str) {
        let what =
            format!("the task runner panicked while it ran task {task}, which is tried again: {panic}");
        self.callbacks.report(Error::new(ErrorKind::System, what));
    }

    /// Reports a panic that has ended a thread of the task runner, and fails the health check. If the thread
    /// `is_vital`, this instance also starts no more tasks, interrupts the running ones, and gives up leadership for
    /// good.
    pub(crate) fn report_thread_panic(&self, name: &str, is_vital: bool) {
        let consequence = if is_vital {
            // Tasks that began now would not be acknowledged, or would be run elsewhere at the same time.
            self.stopping.set();
            self.close_pool();
            self.interrupt_tasks();
            "this instance begins no more tasks and gives up leadership"
        } else {
            "the other threads go on"
        };
        let what = format!(
            "the thread {name} of the task runner has panicked, and {consequence}; stop the task runner and build a new one"
        );
        let error = Error::new(ErrorKind::System, what);
        self.health.thread_panicked(&error);
        self.callbacks.report(error);
        if is_vital {
            // An error can be ignored, since this instance does not lead in that case either.
            self.elector.step_down(Duration::MAX).ok();
        }
    }
}
