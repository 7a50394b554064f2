//! What the threads of one task runner share. It knows none of their code.

pub(crate) mod health;
pub(crate) mod queue;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_channel::select;

use self::health::HealthState;
use self::queue::QueueState;
use super::holding::pool::Pool;
use super::running::handler::Handler;
use super::running::metrics::QueueCounters;
use super::running::suspects::RunningSuspects;
use super::settling::settlement::{Reassignment, Settlement};
use crate::election::{Elector, Leader};
use crate::runner::client::{Hooks, TaskScope};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    DeclaredSchedule, Entry, FailedTaskCallback, NextInstance, RetryLimits, TasksByName,
};
use crate::runner::settings::Settings;
use crate::runner::shared::callbacks::CallbackQueue;
use crate::runner::shared::fetched::{Confirmation, EntryBatch, FetchedEntry};
use crate::runner::shared::timings::SharedReporter;
use crate::runner::shared::wakeups::{Wakeup, Wakeups};
use crate::runner::store::{BoundedConnection, QueueStore, Topic};
use crate::runner::threads::{StopSignal, run_in_parallel};

/// How long a worker waits before it offers a settlement again.
const SHORTEST_SETTLE_PAUSE: Duration = Duration::from_millis(4);
const LONGEST_SETTLE_PAUSE: Duration = Duration::from_millis(64);

/// The state of one task runner.
pub(crate) struct Instance {
    /// The store of the main queue, which also serves for what belongs to the whole group.
    pub(crate) store: Arc<QueueStore>,
    /// The queues that this instance serves: at least one.
    pub(crate) queues: Vec<QueueState>,
    /// By the index of the queue.
    pub(crate) scopes: Vec<Arc<TaskScope>>,
    /// The queues that are always on the metrics page: those that are configured here, and those that a task names.
    pub(crate) monitored: Vec<Arc<QueueStore>>,
    /// The schedules that are declared here, by the queue of their tasks.
    pub(crate) schedules: Vec<QueueSchedules>,
    /// Tells a fetcher that a watcher has found entries, or that entries have been handed back.
    pub(crate) wake_fetcher: Wakeup,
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
    pub(crate) pool: Pool,
    pub(crate) suspects: RunningSuspects,
    pub(crate) timing_reporter: SharedReporter,
    pub(crate) counters: TaskCounters,
    pub(crate) health: HealthState,
}

/// Entries that the server has delivered to one of this instance's consumers.
pub(crate) struct Delivery {
    pub(crate) entries: Vec<Entry>,
    pub(crate) confirmation: Confirmation,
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
    /// The stores of the queues that it serves.
    pub(crate) fn stores(&self) -> Vec<&QueueStore> {
        self.queues.iter().map(|queue| &*queue.store).collect()
    }

    /// The tasks that are running, with their queues.
    pub(crate) fn running(&self) -> impl Iterator<Item = (&QueueState, FetchedEntry)> {
        self.queues
            .iter()
            .flat_map(|queue| queue.fetched.running().into_iter().map(move |fetched| (queue, fetched)))
    }

    /// For how long all workers have been busy without starting a task.
    pub(crate) fn stalled_for(&self) -> Duration {
        let ages =
            Vec::from_iter(self.running().filter_map(|(_, fetched)| Some(fetched.run()?.began.elapsed())));
        // Some worker runs no task.
        if ages.len() < self.pool.threads() {
            return Duration::ZERO;
        }
        ages.into_iter().min().unwrap_or_default()
    }

    /// Whether each queue needs a thread and a connection of its own to wait for entries.
    pub(crate) fn has_watchers(&self) -> bool {
        let has_cap = self.queues.iter().any(|queue| queue.cap.is_some());
        self.queues.len() > 1 && (has_cap || !self.store.reads_queues_together())
    }

    /// This instance's consumers, which are the same in each queue: one that reclaims, one for each fetcher, and perhaps
    /// one that watches.
    pub(crate) fn consumers(&self) -> Vec<String> {
        let last = self.settings.fetchers as usize + usize::from(self.has_watchers());
        (0..=last).map(|number| self.store.keys.consumer(&self.host, number)).collect()
    }

    /// Makes a call for each item, usually a queue. On a cluster they run in parallel, so that a hung node cannot use up the
    /// time of the others.
    pub(crate) fn call_each<T: Sync, R: Send>(
        &self,
        items: &[T],
        call: &(impl Fn(&T) -> R + Sync),
    ) -> Vec<R> {
        if items.len() < 2 || self.store.reads_queues_together() {
            return items.iter().map(call).collect();
        }
        let (first, second) = items.split_at(items.len() / 2);
        let thread = std::thread::Builder::new().name("tr-call".to_owned());
        let (rest, mut results) =
            run_in_parallel(thread, || self.call_each(second, call), || self.call_each(first, call));
        results.extend(rest.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        results
    }

    /// Wakes whoever acts on a topic.
    pub(crate) fn wake(&self, topic: Topic) {
        self.wakeups.wake(topic);
        for queue in &self.queues {
            queue.wakeups.wake(topic);
        }
    }

    /// Starts the upkeep of a queue's records, after this instance has written one. The server's own notification needs a
    /// permission, and takes a moment.
    pub(crate) fn note_records(&self, queue: &QueueState) {
        if !queue.has_records.swap(true, Ordering::Relaxed) {
            self.wakeups.wake(Topic::UpkeepNeeded);
        }
    }

    /// Adds a delivery to the pool, and begins its heartbeats. The tasks with the ids in `cancelled` will not run.
    ///
    /// Returns the last of the batches that it is split into.
    pub(crate) fn accept(
        &self,
        queue: &QueueState,
        consumer: &Arc<str>,
        delivery: Delivery,
        cancelled: &HashSet<String>,
    ) -> Option<Arc<EntryBatch>> {
        let priority = if self.settings.is_strict { queue.store.options.weight } else { 0 };
        let mut batches = EntryBatch::split(consumer, delivery.entries, queue.heartbeat_interval());

        for batch in &batches {
            batch.confirm(delivery.confirmation);
            batch.cancel(cancelled);
            queue.fetched.add(batch);

            // A stop has closed the pool, and hands the withdrawn entries back.
            let is_added = self.pool.add(queue.index, priority, queue.cap.as_ref(), batch);
            if !is_added {
                queue.fetched.withdraw(batch);
            }
        }
        batches.pop()
    }

    /// Lets the workers begin no more tasks, and withdraws the entries that wait for one.
    pub(crate) fn close_pool(&self) {
        for shared in self.pool.close() {
            self.queues[shared.queue].fetched.withdraw(&shared.batch);
        }
    }

    /// Asks the running tasks to end.
    pub(crate) fn interrupt_tasks(&self) {
        self.interrupting.set();
        for queue in &self.queues {
            queue.fetched.end_waits();
        }
    }

    /// The limits of a task with this many retries.
    pub(crate) fn retry_limits(&self, queue: &QueueState, retries: u32) -> RetryLimits {
        let callback_pause = queue.store.options.reclaim_delay;
        RetryLimits {
            retries,
            callback_tries: self.settings.failed_task_tries,
            callback_pause,
            is_spared: false,
        }
    }

    /// Creates the stream and the consumer group, if they do not exist.
    pub(crate) fn create_group(
        &self,
        queue: &QueueState,
        connection: &mut BoundedConnection,
    ) -> Result<(), Error> {
        let stream = &queue.store.keys.stream;
        let group = &queue.store.keys.group;

        // Read first: another thread can see the new group before this one has the reply.
        let had_group = queue.has_group.load(Ordering::Acquire);
        if queue.store.session(connection).consumer_group().create()? {
            if had_group {
                let what = format!(
                    "the group {group:?} of the stream {stream:?} was deleted or lost in a restart, and was created again: all entries left in the \
                         stream are delivered again, including those that run or, in a queue that keeps them, are done, and \
                         their attempts are counted from 1; do not delete the group of a queue in use",
                );
                self.callbacks.report(Error::new(ErrorKind::Lost, what));
            }
            queue.has_group.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// The leader, if it is an instance of the Go version. Only that has no token.
    pub(crate) fn go_leader(&self) -> Option<Leader> {
        self.elector.status().leader.filter(|leader| leader.token.is_none())
    }

    /// Sends a settlement to the queue's [settler](super::settling::run), and waits while its channel is full.
    ///
    /// If the settler has panicked, the entry stays pending, and another instance runs it again.
    pub(crate) fn settle(&self, queue: &QueueState, mut settlement: Settlement) {
        // Workers poll a full channel. A blocked send would wake a worker for each settlement that is taken, which takes
        // longer than a short task.
        let mut pause = SHORTEST_SETTLE_PAUSE;
        loop {
            let Err(error) = queue.settlements.try_send(settlement) else { return };
            let is_full = error.is_full();
            settlement = error.into_inner();
            if !is_full || self.stopping.wait(pause) {
                break;
            }
            pause = (2 * pause).min(LONGEST_SETTLE_PAUSE);
        }

        // During a stop the send blocks, so that the stop's flush cannot overtake it. It fails if the settler is gone.
        select! {
            send(queue.settlements, settlement) -> sent => if sent.is_err() {
                queue.unsettled.fetch_add(1, Ordering::Relaxed);
            },
            recv(self.exiting.receiver()) -> _ => {}
        }
    }

    /// Hands an entry back to the group. This delivery does not count.
    pub(super) fn reassign(&self, queue: &QueueState, entry: FetchedEntry, to: NextInstance) {
        self.settle(queue, Settlement::Reassign(Reassignment { entry, to }));
    }

    /// A connection for a worker's own calls. It counts against the limit for dispatches, so that many workers cannot take the
    /// connections that heartbeats need.
    pub(super) fn worker_connection(&self, queue: &QueueState) -> BoundedConnection {
        queue.store.client_connection(&self.exiting, self.settings.call_limit, self.settings.max_connections)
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

    /// Counts and reports a task that became the dead letter with this id. `task` is its name, if it ran here.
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

    /// Reports a panic that has ended a thread of the task runner. Without a vital thread this instance runs no more
    /// tasks.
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
        self.health.thread_panic.get_or_init(|| error.clone());
        self.callbacks.report(error);
        if is_vital {
            // After an error this instance does not lead, either.
            self.elector.step_down(Duration::MAX).ok();
        }
    }
}
