//! The entries that the server has delivered to this instance, until it knows how each of them has ended.
//!
//! A delivery is split into [`EntryBatch`]es. The pool keeps one while entries wait for a worker; then each [`FetchedEntry`] does, until
//! its task has run and is settled. [`FetchedBatches`] knows all batches that still exist, and so which entries need heartbeats.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use super::progress::ProgressTracker;
use crate::base::{BlockingCalls, CallStage, Instant, MayKnowEnd, locked, millis};
use crate::redis::Generation;
use crate::runner::model::{Entry, ReturnedEntry};
use crate::runner::threads::StopSignal;

/// The shortest time between two heartbeats, whatever a message asks for.
const SHORTEST_HEARTBEAT: Duration = Duration::from_millis(10);

/// The most bytes in a batch of several entries. One long task keeps its whole batch in memory.
const BATCH_BYTES: usize = 128 << 10;

/// The most entries and bytes in a preview. One script can check that many against their limits.
const PREVIEW_ENTRIES: usize = 200;
const PREVIEW_BYTES: usize = 1 << 20;

/// The deadline of a batch that no server has confirmed. It has passed.
const UNCONFIRMED: Instant = Instant::from_nanos(0);

/// Entries that were delivered together, to one consumer.
#[derive(Debug)]
pub(crate) struct EntryBatch {
    pub(crate) consumer: Arc<str>,
    entries: Vec<TrackedEntry>,
    /// How long an entry may go without a heartbeat, in ms.
    heartbeat_interval: AtomicU64,
    confirmation: Mutex<Confirmation>,
    /// A confirmation has run out before the next one arrived.
    has_lapsed: AtomicBool,
    /// How often the connections had been interrupted when the first of its entries got a permit here.
    admitted_after: OnceLock<u64>,
}

/// The last delivery or heartbeat by which a server has said that this instance holds some entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Confirmation {
    pub(crate) generation: Generation,
    /// No other instance reclaims them before this. It counts from before the request was sent.
    pub(crate) deadline: Instant,
}

#[derive(Debug)]
struct TrackedEntry {
    entry: Entry,
    state: AtomicU8,
    /// It was deleted from the stream: it can be run, but gets no heartbeats.
    is_deleted: AtomicBool,
    /// Another server has delivered it, so its id means nothing to the present one.
    is_foreign: AtomicBool,
    /// Its task has started, and the server has not charged that to its rate yet.
    is_uncharged: AtomicBool,
    /// It has been in a [preview](FetchedBatches::preview).
    is_previewed: AtomicBool,
    /// Its limits have given it a permit since it was fetched.
    is_admitted: AtomicBool,
    /// When this instance learned that somebody has cancelled the task.
    cancelled_at: OnceLock<Instant>,
    /// Set when its task begins.
    run: OnceLock<TaskRun>,
}

/// A run of a task.
#[derive(Debug)]
pub(crate) struct TaskRun {
    pub(crate) task: Arc<str>,
    pub(crate) began: Instant,
    pub(crate) timeout: Option<Duration>,
    /// It is the first run of a task with a deadline to start.
    pub(crate) could_expire: bool,
    /// It holds a lock or a permit, so it must end before another run can take its place.
    pub(crate) is_exclusive: bool,
    /// It has saved a checkpoint.
    is_resumable: AtomicBool,
    /// Wakes the task when it should end. Most tasks never wait for that.
    end: OnceLock<Box<StopSignal>>,
    /// Most tasks report no progress.
    progress: OnceLock<Box<Mutex<ProgressTracker>>>,
    /// Most tasks do not use `interruptible`.
    blocking_calls: OnceLock<Box<BlockingCalls>>,
    /// The task has returned.
    has_ended: AtomicBool,
    /// It was reported that the task runs on although it should end.
    is_reported: AtomicBool,
    pub(crate) may_know_end: MayKnowEnd,
    /// It was asked to end because its entry's confirmation had run out.
    was_cut_off: AtomicBool,
}

impl TaskRun {
    pub(crate) fn new(task: &Arc<str>, began: Instant, timeout: Option<Duration>) -> Self {
        Self {
            task: Arc::clone(task),
            began,
            timeout,
            could_expire: false,
            is_exclusive: false,
            is_resumable: AtomicBool::new(false),
            end: OnceLock::new(),
            progress: OnceLock::new(),
            blocking_calls: OnceLock::new(),
            has_ended: AtomicBool::new(false),
            is_reported: AtomicBool::new(false),
            may_know_end: MayKnowEnd::default(),
            was_cut_off: AtomicBool::new(false),
        }
    }

    /// When the task's timeout ends.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timeout.map(|timeout| self.began + timeout)
    }

    /// Set soon after the task should end.
    pub(crate) fn end(&self) -> &StopSignal {
        self.end.get_or_init(Box::default)
    }

    pub(crate) fn blocking_calls(&self) -> &BlockingCalls {
        self.blocking_calls.get_or_init(Box::default)
    }

    /// How far the task's call of `interruptible` has come, if it is in one.
    pub(crate) fn call_stage(&self) -> Option<CallStage> {
        self.blocking_calls.get()?.stage()
    }

    pub(crate) fn progress(&self) -> MutexGuard<'_, ProgressTracker> {
        locked(self.progress.get_or_init(Box::default))
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::SeqCst)
    }

    /// Whether it has saved a checkpoint.
    pub(crate) fn is_resumable(&self) -> bool {
        self.is_resumable.load(Ordering::SeqCst)
    }

    pub(crate) fn set_resumable(&self) {
        self.is_resumable.store(true, Ordering::SeqCst);
    }

    /// Whether [`FetchedEntry::is_cut_off`] has ever said so.
    pub(crate) fn was_cut_off(&self) -> bool {
        self.was_cut_off.load(Ordering::Relaxed)
    }

    /// The task has returned.
    pub(crate) fn set_ended(&self) {
        self.has_ended.store(true, Ordering::Release);
    }

    /// Whether the task ignores its timeout or its cancellation, or has no timeout and has outlasted `hung_after`.
    pub(crate) fn is_hung(&self, hung_after: Duration) -> bool {
        self.is_reported.load(Ordering::Relaxed)
            || self.timeout.is_none() && self.began.elapsed() > hung_after
    }

    /// Records the report that the task runs on although it should end. Returns whether this is the first call.
    pub(crate) fn set_reported(&self) -> bool {
        !self.is_reported.swap(true, Ordering::Relaxed)
    }
}

impl TrackedEntry {
    /// Wakes the task if it waits.
    fn end_wait(&self) {
        self.run.get().and_then(|run| run.end.get()).into_iter().for_each(|end| end.set());
    }
}

const WAITING: u8 = 0;
const RUNNING: u8 = 1;
/// It runs here, although another instance has taken it over.
const RUNNING_LOST: u8 = 2;
/// This instance is done with it.
const RELEASED: u8 = 3;

impl EntryBatch {
    pub(crate) fn new(consumer: &Arc<str>, entries: Vec<Entry>, heartbeat_interval: Duration) -> Arc<Self> {
        let entries = entries.into_iter().map(|entry| TrackedEntry {
            entry,
            state: AtomicU8::new(WAITING),
            is_deleted: AtomicBool::new(false),
            is_foreign: AtomicBool::new(false),
            is_uncharged: AtomicBool::new(false),
            is_previewed: AtomicBool::new(false),
            is_admitted: AtomicBool::new(false),
            cancelled_at: OnceLock::new(),
            run: OnceLock::new(),
        });
        Arc::new(Self {
            consumer: Arc::clone(consumer),
            entries: entries.collect(),
            heartbeat_interval: AtomicU64::new(millis(heartbeat_interval).max(1)),
            confirmation: Mutex::new(Confirmation { generation: 0, deadline: UNCONFIRMED }),
            has_lapsed: AtomicBool::new(false),
            admitted_after: OnceLock::new(),
        })
    }

    /// Splits a delivery into batches of a bounded size.
    pub(crate) fn split(
        consumer: &Arc<str>,
        entries: Vec<Entry>,
        heartbeat_interval: Duration,
    ) -> Vec<Arc<Self>> {
        let mut rest = entries.into_iter();
        let mut batches = Vec::new();
        while rest.len() > 0 {
            let mut bytes = 0;
            let fitting = rest.as_slice().iter().take_while(|entry| {
                bytes += entry.size();
                bytes <= BATCH_BYTES
            });
            // An entry above the limit gets a batch of its own.
            let count = fitting.count().max(1);
            batches.push(Self::new(consumer, rest.by_ref().take(count).collect(), heartbeat_interval));
        }
        batches
    }

    pub(crate) fn confirmation(&self) -> Confirmation {
        *locked(&self.confirmation)
    }

    pub(crate) fn confirm(&self, confirmation: Confirmation) {
        let mut last = locked(&self.confirmation);
        let is_first = last.deadline == UNCONFIRMED;
        self.has_lapsed.fetch_or(!is_first && last.deadline <= Instant::now(), Ordering::Relaxed);
        *last = confirmation;
    }

    /// Whether its entries have ever gone without a heartbeat for long enough to be reclaimed.
    pub(crate) fn may_be_taken_over(&self) -> bool {
        self.confirmation().deadline <= Instant::now() || self.has_lapsed.load(Ordering::Relaxed)
    }

    /// Whether its entries were taken over from another consumer. Each instance does that as its consumer 0.
    pub(crate) fn is_reclaimed(&self) -> bool {
        self.consumer.ends_with("_0")
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn entry(&self, index: usize) -> &Entry {
        &self.entries[index].entry
    }

    pub(crate) fn entry_mut(&mut self, index: usize) -> &mut Entry {
        &mut self.entries[index].entry
    }

    /// Marks an entry as running. Returns false if it is lost or was withdrawn.
    pub(crate) fn begin(&self, index: usize) -> bool {
        self.change(index, WAITING, RUNNING)
    }

    /// Ends the heartbeats of an entry.
    pub(crate) fn end_heartbeats(&self, index: usize) {
        self.entries[index].state.store(RELEASED, Ordering::Release);
    }

    /// Keeps an entry from being run. Returns false if it runs already, or is released.
    pub(crate) fn withdraw(&self, index: usize) -> bool {
        self.change(index, WAITING, RELEASED)
    }

    /// Another instance has taken over an entry.
    pub(crate) fn set_lost(&self, index: usize) {
        if !self.withdraw(index) {
            self.change(index, RUNNING, RUNNING_LOST);
            self.entries[index].end_wait();
        }
    }

    /// An entry came from another server, and its id means nothing to the present one. It also counts as lost.
    pub(crate) fn set_foreign(&self, index: usize) {
        self.entries[index].is_foreign.store(true, Ordering::Release);
        self.set_lost(index);
    }

    /// Whether the entry has begun the first run of a task with an expiry.
    pub(crate) fn could_expire(&self, index: usize) -> bool {
        self.entries[index].run.get().is_some_and(|run| run.could_expire)
    }

    pub(crate) fn has_started(&self, index: usize) -> bool {
        self.entries[index].run.get().is_some()
    }

    /// Whether the entry runs here although this instance no longer holds it. One that was lost earlier is just released.
    pub(crate) fn is_lost(&self, index: usize) -> bool {
        self.entries[index].state.load(Ordering::Acquire) == RUNNING_LOST
    }

    /// Somebody has cancelled the tasks and batches with these ids.
    pub(crate) fn cancel(&self, task_ids: &HashSet<String>) {
        // Mostly there are none.
        if task_ids.is_empty() {
            return;
        }
        let is_named = |entry: &Entry| {
            task_ids.contains(entry.task_id()) || entry.tag().batch.is_some_and(|id| task_ids.contains(id))
        };
        for tracked in self.entries.iter().filter(|tracked| is_named(&tracked.entry)) {
            tracked.cancelled_at.get_or_init(Instant::now);
            tracked.end_wait();
        }
    }

    pub(crate) fn is_deleted(&self, index: usize) -> bool {
        self.entries[index].is_deleted.load(Ordering::Acquire)
    }

    /// An entry was deleted from the stream. Returns false if that was known.
    pub(crate) fn set_deleted(&self, index: usize) -> bool {
        !self.entries[index].is_deleted.swap(true, Ordering::AcqRel)
    }

    /// Makes heartbeats at least this frequent.
    pub(crate) fn limit_heartbeat_interval(&self, time: Duration) {
        self.heartbeat_interval.fetch_min(millis(time.max(SHORTEST_HEARTBEAT)), Ordering::AcqRel);
    }

    /// Changes an entry's state if it is `from`. Returns whether it was.
    fn change(&self, index: usize, from: u8, to: u8) -> bool {
        self.entries[index].state.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Whether any entry waits for a worker.
    pub(crate) fn has_waiting(&self) -> bool {
        self.entries.iter().any(|tracked| tracked.state.load(Ordering::Acquire) == WAITING)
    }

    /// The entries that need heartbeats.
    pub(crate) fn held(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).filter(|&index| {
            let TrackedEntry { state, is_deleted, .. } = &self.entries[index];
            matches!(state.load(Ordering::Acquire), WAITING | RUNNING) && !is_deleted.load(Ordering::Acquire)
        })
    }

    /// The entries that this instance may yet run or settle.
    pub(crate) fn unsettled(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).filter(|&index| self.entries[index].state.load(Ordering::Acquire) != RELEASED)
    }

    /// Withdraws all entries that wait. This delivery of them does not count as an attempt.
    fn withdraw_all(&self) -> Vec<ReturnedEntry> {
        let withdrawn = (0..self.len()).filter(|index| self.withdraw(*index)).map(|index| self.entry(index));
        withdrawn.map(Entry::returned).collect()
    }
}

/// An entry that runs here or is being settled. It keeps its batch in memory, and so the heartbeats going.
#[derive(Clone, Debug)]
pub(crate) struct FetchedEntry {
    pub(crate) batch: Arc<EntryBatch>,
    pub(crate) index: usize,
}

impl FetchedEntry {
    pub(crate) fn entry(&self) -> &Entry {
        self.batch.entry(self.index)
    }

    pub(crate) fn id(&self) -> &Arc<str> {
        &self.entry().id
    }

    /// Whether another server has delivered it. Then it must not be acknowledged or changed on the present one.
    pub(crate) fn is_foreign(&self) -> bool {
        self.batch.entries[self.index].is_foreign.load(Ordering::Acquire)
    }

    /// Whether the task was delivered before, as this entry or another.
    pub(crate) fn may_have_run(&self) -> bool {
        let entry = self.entry();
        // A follow-up has the field `retry` even in its first entry. An entry with a permit may be a limit's copy.
        let is_first_entry = || entry.enqueued_ms().is_some() && entry.permit().is_none();
        self.batch.is_reclaimed()
            || entry.retried().is_some_and(|it| !it.group.is_empty() || !is_first_entry())
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.batch.entries[self.index].state.load(Ordering::Acquire) == RELEASED
    }

    /// Whether its task has started, and the server has not yet charged that start to its rate limit.
    pub(crate) fn is_uncharged(&self) -> bool {
        self.batch.entries[self.index].is_uncharged.load(Ordering::Acquire)
    }

    pub(crate) fn set_uncharged(&self, is_uncharged: bool) {
        self.batch.entries[self.index].is_uncharged.store(is_uncharged, Ordering::Release);
    }

    /// Its limits have given it a permit, in a call that began after this many interruptions of the connections.
    pub(crate) fn set_admitted(&self, interruptions: u64) {
        self.batch.admitted_after.get_or_init(|| interruptions);
        self.batch.entries[self.index].is_admitted.store(true, Ordering::Release);
    }

    /// Whether it has got a permit here. A further interruption voids that, since a failover may have lost the permit.
    pub(crate) fn is_admitted(&self, interruptions: u64) -> bool {
        self.batch.entries[self.index].is_admitted.load(Ordering::Acquire)
            && self.batch.admitted_after.get() == Some(&interruptions)
    }

    /// Names this attempt in a message.
    pub(crate) fn describe(&self, task: &str, queue: &str) -> String {
        let entry = self.entry();
        format!("task {task:?} ({} in queue {queue:?}, attempt {})", entry.task_id(), entry.attempt())
    }

    /// The task begins.
    pub(crate) fn begin(&self, run: TaskRun) -> &TaskRun {
        self.batch.entries[self.index].run.get_or_init(|| run)
    }

    /// The run of a task that has begun.
    pub(crate) fn run(&self) -> Option<&TaskRun> {
        self.batch.entries[self.index].run.get()
    }

    /// For how long the run may go on without another heartbeat. Only an exclusive one has to end before it is taken over. Nobody
    /// takes over a deleted entry, or one that no server has delivered.
    pub(crate) fn time_held(&self) -> Duration {
        if !self.run().is_some_and(|run| run.is_exclusive) {
            return Duration::MAX;
        }
        let deadline = self.batch.confirmation().deadline;
        if deadline == UNCONFIRMED || self.batch.is_deleted(self.index) {
            Duration::MAX
        } else {
            deadline.time_left()
        }
    }

    /// Whether the run should end, because its heartbeats have not arrived and another instance is about to take it over.
    /// Once it has said so, it always does.
    pub(crate) fn is_cut_off(&self) -> bool {
        let Some(run) = self.run() else { return false };
        if self.time_held().is_zero() {
            run.was_cut_off.store(true, Ordering::Relaxed);
        }
        run.was_cut_off()
    }

    /// Since when this instance knows that somebody has cancelled the task.
    pub(crate) fn cancelled_at(&self) -> Option<Instant> {
        self.batch.entries[self.index].cancelled_at.get().copied()
    }

    /// This instance is done with the entry. If it is still pending, an instance takes it over after the reclaim delay, which
    /// counts from the last heartbeat.
    pub(crate) fn end_heartbeats(&self) {
        self.batch.end_heartbeats(self.index);
    }
}

/// All batches with entries that are not settled, and the entries that are to be handed back.
///
/// An entry's heartbeats end with its state, see [`EntryBatch::held`]. A batch is forgotten once all its entries are settled.
#[derive(Debug, Default)]
pub(crate) struct FetchedBatches {
    batches: Mutex<Vec<FetchedBatch>>,
    /// By consumer.
    returned: Mutex<BTreeMap<Arc<str>, Vec<ReturnedEntry>>>,
    is_previewing: Mutex<bool>,
    preview_ended: Condvar,
}

#[derive(Debug)]
struct FetchedBatch {
    /// Whoever runs or settles an entry keeps the batch in memory.
    batch: Weak<EntryBatch>,
    last_heartbeat: Instant,
}

/// A batch that needs a heartbeat now.
pub(crate) struct DueHeartbeat {
    pub(crate) batch: Arc<EntryBatch>,
    /// When it had the heartbeat before this one.
    last_heartbeat: Instant,
}

/// Lets the next preview begin when it is dropped.
struct PreviewGuard<'a>(&'a FetchedBatches);

impl Drop for PreviewGuard<'_> {
    fn drop(&mut self) {
        *locked(&self.0.is_previewing) = false;
        self.0.preview_ended.notify_all();
    }
}

impl FetchedBatches {
    /// Adds entries that a request of this time has brought. It counts as their first heartbeat.
    pub(crate) fn add(&self, batch: &Arc<EntryBatch>, asked_at: Instant) {
        let fetched = FetchedBatch { batch: Arc::downgrade(batch), last_heartbeat: asked_at };
        locked(&self.batches).push(fetched);
    }

    /// Returns the batches that need a heartbeat at `now`, and when the next one is due. The heartbeats count as sent.
    pub(crate) fn due(&self, now: Instant) -> (Vec<DueHeartbeat>, Instant) {
        let mut due = Vec::new();
        let mut next = Instant::NEVER;
        locked(&self.batches).retain_mut(|fetched| {
            let Some(batch) = fetched.batch.upgrade() else { return false };
            let every = Duration::from_millis(batch.heartbeat_interval.load(Ordering::Acquire));
            if fetched.last_heartbeat + every <= now {
                // A deleted or lost entry needs no heartbeat, but timeouts and stops must still find its running task.
                if batch.unsettled().next().is_none() {
                    return false;
                }
                if batch.held().next().is_some() {
                    due.push(DueHeartbeat { batch, last_heartbeat: fetched.last_heartbeat });
                }
                fetched.last_heartbeat = now;
            }
            next = next.min(fetched.last_heartbeat + every);
            true
        });
        (due, next)
    }

    /// The heartbeat failed, and is still due.
    pub(crate) fn heartbeat_failed(&self, due: &DueHeartbeat) {
        let mut batches = locked(&self.batches);
        let fetched = batches.iter_mut().find(|fetched| fetched.batch.as_ptr() == Arc::as_ptr(&due.batch));
        if let Some(fetched) = fetched {
            fetched.last_heartbeat = due.last_heartbeat;
        }
    }

    pub(crate) fn all(&self) -> Vec<Arc<EntryBatch>> {
        locked(&self.batches).iter().filter_map(|fetched| fetched.batch.upgrade()).collect()
    }

    /// Somebody has cancelled the tasks with these ids, which may be here.
    pub(crate) fn cancel(&self, task_ids: &HashSet<String>) {
        self.all().iter().for_each(|batch| batch.cancel(task_ids));
    }

    /// All tasks that run here.
    pub(crate) fn running(&self) -> Vec<FetchedEntry> {
        let runs = |tracked: &TrackedEntry| {
            tracked.run.get().is_some_and(|run| !run.has_ended.load(Ordering::Acquire))
        };
        let of_batch = |batch: Arc<EntryBatch>| {
            let running: Vec<_> = (0..batch.len()).filter(|index| runs(&batch.entries[*index])).collect();
            running.into_iter().map(move |index| FetchedEntry { batch: Arc::clone(&batch), index })
        };
        self.all().into_iter().flat_map(of_batch).collect()
    }

    /// Shows `visit` the next entries whose tasks have not started, the oldest first, unless `wanted` has been among them. They
    /// end before the first batch that `is_confirmed` rejects. Workers can still take them meanwhile.
    ///
    /// `confirm` runs right before that, so that it can renew the batches' confirmations.
    ///
    /// Each entry is shown only once. To keep their order, this first waits for the preview of another thread, and does nothing if
    /// that outlasts `limit`.
    pub(crate) fn preview(
        &self,
        wanted: &FetchedEntry,
        limit: Duration,
        confirm: impl FnOnce(),
        is_confirmed: impl Fn(&EntryBatch) -> bool,
        visit: impl FnOnce(&[FetchedEntry]),
    ) {
        let tracked = &wanted.batch.entries[wanted.index];
        let has_answer = || tracked.is_admitted.load(Ordering::Acquire) || wanted.is_settled();
        let must_wait = |is_previewing: &mut bool| *is_previewing && !has_answer();
        let waited = self.preview_ended.wait_timeout_while(locked(&self.is_previewing), limit, must_wait);
        let (mut is_previewing, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if *is_previewing || tracked.is_previewed.load(Ordering::Relaxed) {
            return;
        }
        *is_previewing = true;
        drop(is_previewing);

        let _guard = PreviewGuard(self);
        confirm();
        visit(&self.next_preview(is_confirmed));
    }

    fn next_preview(&self, is_confirmed: impl Fn(&EntryBatch) -> bool) -> Vec<FetchedEntry> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for batch in self.all() {
            for (index, tracked) in batch.entries.iter().enumerate() {
                let is_unstarted = matches!(tracked.state.load(Ordering::Acquire), WAITING | RUNNING)
                    && tracked.run.get().is_none();
                if !is_unstarted || tracked.is_previewed.load(Ordering::Relaxed) {
                    continue;
                }
                bytes += tracked.entry.size();
                if entries.len() == PREVIEW_ENTRIES || bytes > PREVIEW_BYTES || !is_confirmed(&batch) {
                    return entries;
                }
                tracked.is_previewed.store(true, Ordering::Relaxed);
                entries.push(FetchedEntry { batch: Arc::clone(&batch), index });
            }
        }
        entries
    }

    /// Wakes the tasks that wait and are [cut off](FetchedEntry::is_cut_off). Returns when the next one will be unless its
    /// heartbeat succeeds, at least if that is within `horizon`.
    pub(crate) fn end_cut_off_waits(&self, horizon: Duration) -> Instant {
        let mut next = Instant::NEVER;
        if self.all().iter().all(|batch| batch.confirmation().deadline.time_left() > horizon) {
            return next;
        }
        for fetched in self.running() {
            if fetched.is_cut_off() {
                fetched.batch.entries[fetched.index].end_wait();
            } else {
                next = next.min(Instant::now() + fetched.time_held());
            }
        }
        next
    }

    /// Wakes all tasks that wait.
    pub(crate) fn end_waits(&self) {
        self.all().iter().flat_map(|batch| &batch.entries).for_each(TrackedEntry::end_wait);
    }

    /// Wakes those that have saved a checkpoint.
    pub(crate) fn end_resumable_waits(&self) {
        for fetched in self.running() {
            if fetched.run().is_some_and(TaskRun::is_resumable) {
                fetched.batch.entries[fetched.index].end_wait();
            }
        }
    }

    /// Withdraws the entries of a batch that wait for a worker, so that they are handed back.
    pub(crate) fn withdraw(&self, batch: &EntryBatch) {
        self.return_later(&batch.consumer, batch.withdraw_all());
    }

    /// Withdraws all entries that wait for a worker.
    pub(crate) fn withdraw_all(&self) {
        self.all().iter().for_each(|batch| self.withdraw(batch));
    }

    /// Adds entries of a consumer that have to be handed back.
    pub(crate) fn return_later(&self, consumer: &Arc<str>, entries: Vec<ReturnedEntry>) {
        if !entries.is_empty() {
            locked(&self.returned).entry(Arc::clone(consumer)).or_default().extend(entries);
        }
    }

    /// The ids of a consumer's entries that wait or run here, or are about to be handed back.
    pub(crate) fn ids_of(&self, consumer: &str) -> Vec<Arc<str>> {
        let mut ids = Vec::new();
        for batch in self.all().iter().filter(|batch| *batch.consumer == *consumer) {
            ids.extend(batch.held().map(|index| Arc::clone(&batch.entry(index).id)));
        }
        ids.extend(locked(&self.returned).get(consumer).into_iter().flatten().map(|(id, _)| Arc::clone(id)));
        ids
    }

    /// Takes the entries of one consumer that have to be handed back.
    pub(crate) fn take_returned(&self) -> Option<(Arc<str>, Vec<ReturnedEntry>)> {
        locked(&self.returned).pop_first()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(ids: &[&str]) -> Arc<EntryBatch> {
        let entry = |id: &&str| Entry {
            id: (*id).into(),
            fields: Default::default(),
            deliveries: 2,
            has_waited: false,
        };
        EntryBatch::new(&"c".into(), ids.iter().map(entry).collect(), Duration::from_millis(100))
    }

    #[test]
    fn an_entry_is_run_once_and_not_after_it_was_lost_or_withdrawn() {
        let batch = batch(&["1-0", "2-0", "3-0"]);
        assert!(batch.begin(0) && !batch.begin(0));
        batch.set_lost(0);
        batch.set_lost(1);
        assert!(batch.is_lost(0) && !batch.begin(1));
        assert_eq!(batch.withdraw_all(), [("3-0".into(), 1)]);
        assert!(!batch.begin(2));
        batch.end_heartbeats(0);
        assert!(!batch.is_lost(0) && batch.held().count() == 0);
    }

    #[test]
    fn entries_that_wait_or_run_need_heartbeats_and_those_that_have_ended_do_not() {
        let (fetched, batch) = (FetchedBatches::default(), batch(&["1-0", "2-0"]));
        fetched.add(&batch, Instant::now());
        let now = Instant::now();
        let ms = |millis| now + Duration::from_millis(millis);
        assert!(fetched.due(now).0.is_empty());
        let (due, next) = fetched.due(ms(101));
        assert_eq!((due.len(), due[0].batch.held().count(), next), (1, 2, ms(201)));
        // It fails, and is still due.
        fetched.heartbeat_failed(&due[0]);
        assert_eq!(fetched.due(ms(101)).0.len(), 1);
        assert_eq!(fetched.due(ms(102)).1, ms(201));
        // A task asks for more.
        batch.limit_heartbeat_interval(Duration::from_millis(30));
        assert_eq!(fetched.due(ms(110)).1, ms(131));
        assert!(batch.begin(0));
        batch.end_heartbeats(0);
        assert_eq!(Vec::from_iter(fetched.due(ms(131)).0[0].batch.held()), [1]);
        // A deleted entry can be run, but gets no heartbeats.
        assert!(batch.set_deleted(1) && !batch.set_deleted(1));
        assert!(batch.held().count() == 0 && batch.has_waiting());
        assert!(batch.withdraw(1));
        assert!(fetched.due(ms(900)).0.is_empty());
        assert!(locked(&fetched.batches).is_empty());
    }

    #[test]
    fn a_stop_still_wakes_a_running_task_whose_entry_was_deleted() {
        let fetched = FetchedBatches::default();
        let batch = batch(&["1-0"]);
        fetched.add(&batch, Instant::now());
        let now = Instant::now();

        assert!(batch.begin(0));
        let entry = FetchedEntry { batch: Arc::clone(&batch), index: 0 };
        let end = entry.begin(TaskRun::new(&"task".into(), now, None)).end();

        batch.set_deleted(0);
        assert!(fetched.due(now + Duration::from_secs(1)).0.is_empty(), "it gets no heartbeat");
        assert_eq!(fetched.running().len(), 1);
        fetched.end_waits();
        assert!(end.is_set());
    }
}
