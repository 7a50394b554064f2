//! The worker threads, and the entries that wait for one.
//!
//! - Entries wait in *batches*, and each queue's batches in a *line*, in the order of their arrival. A batch is *exhausted* once
//!   all its entries are taken. [`Turns`] chooses the line from which a free worker takes its next entry.
//! - A queue's *cap* is the most workers that may run its tasks at once. A batch is *startable* unless it is exhausted or
//!   its cap is reached.
//! - The pool should have its *target* number of workers, plus *substitutes* for those whose task ignores its timeout or
//!   its cancellation. Any further workers are *surplus*, and end after their task.
//! - A worker that has to wait for a silent server can be *replaced* by a new thread. It then counts
//!   neither as a worker nor as busy, but a stop still waits for it.
//! - *Room* is how many more entries are worth fetching. A fetcher *reserves* room before it asks the server, so that no
//!   other fetcher fills the same room.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, Thread, ThreadId};
use std::time::Duration;

use super::cap::WorkerCap;
use super::expected::ExpectedTasks;
use crate::base::{Instant, locked};
use crate::runner::error::Error;
use crate::runner::model::{FetchDemand, Startable, Turn, Turns};
use crate::runner::shared::fetched::EntryBatch;
use crate::runner::shared::wakeups::Wakeup;
use crate::runner::threads::{GracePeriod, StopSignal, Threads};

/// An entry that has waited this long starts before its turn. With many distant backlogs, it would otherwise be handed back in
/// each round of turns.
const LONG_WAIT: Duration = Duration::from_millis(125);

/// The worker threads, and the entries that wait for one.
///
/// Waking a thread takes longer than running a small task. So a new batch wakes one worker, which wakes the next one if
/// it finds more entries than it takes.
#[derive(Default)]
pub(crate) struct Pool {
    state: Mutex<PoolState>,
    /// There is nothing to choose, so a worker takes the entries of a batch without the lock.
    has_one_queue: bool,
    /// How many entries wait for a worker.
    waiting: AtomicUsize,
    /// How many workers are processing an entry.
    busy: AtomicU32,
    /// How many entries the fetchers are asking the server for.
    reserved: AtomicU32,
    /// How many entries the workers have finished since the start.
    finished: AtomicU64,
    /// Wakes a fetcher that waits for room.
    room: Wakeup,
    /// Workers wake a fetcher only once `finished` has reached this.
    wake_fetcher_at: AtomicU64,
    /// How many fetchers wait for room.
    fetchers_waiting: AtomicU32,
    /// How many workers have to end, because the pool was made smaller.
    surplus: AtomicU32,
    threads: Threads,
}

#[derive(Debug, Default)]
struct PoolState {
    /// For each queue, the batches with entries that no worker has taken.
    lines: Vec<VecDeque<Arc<SharedBatch>>>,
    turns: Turns,
    expected: ExpectedTasks,
    /// How many workers there should be.
    target: u32,
    /// How many more there should be, to replace workers whose tasks are [overdue](Pool::substitute).
    substitutes: u32,
    /// How many worker threads exist, without the replaced ones.
    workers: u32,
    /// How many are [replaced](Pool::replace_worker) for now.
    replaced: u32,
    /// The parked workers. The last one is woken first, since its core still has its data.
    sleeping: Vec<Thread>,
    /// The worker that was woken and does not run yet.
    waking: Option<ThreadId>,
    is_closed: bool,
}

/// A batch from which workers take entries.
#[derive(Debug)]
pub(crate) struct SharedBatch {
    /// The index of its queue.
    pub(crate) queue: usize,
    pub(crate) batch: Arc<EntryBatch>,
    /// The first entry that no worker has taken. It can be past the end.
    next: AtomicUsize,
    added: Instant,
    cap: Option<Arc<WorkerCap>>,
    /// A task without a handler waits an hour for an instance that has one, and is then given up. If that hour is over for one
    /// of the entries, handing it back would restart the wait, so the whole batch stays.
    pub(super) can_be_returned: bool,
}

impl SharedBatch {
    /// How many entries no worker has taken.
    fn left(&self) -> usize {
        self.batch.len().saturating_sub(self.next.load(Ordering::Relaxed))
    }

    /// Takes the next entry, and returns its index.
    fn take(&self) -> Option<usize> {
        if self.left() == 0 {
            return None;
        }

        // Other workers may have taken the rest since that check.
        let index = self.next.fetch_add(1, Ordering::Relaxed);
        (index < self.batch.len()).then_some(index)
    }

    /// Exhausts the batch, so that no worker starts its remaining entries, and frees their room under the cap. Returns how
    /// many remained.
    fn take_all(&self) -> usize {
        let next = self.next.swap(self.batch.len(), Ordering::Relaxed);
        let count = self.batch.len().saturating_sub(next);
        if let Some(cap) = &self.cap {
            cap.remove_entries(count);
        }
        count
    }

    /// Whether its queue's cap allows no further worker.
    fn is_capped(&self) -> bool {
        self.cap.as_ref().is_some_and(|cap| cap.is_reached())
    }
}

impl PoolState {
    /// How many workers there should be, including substitutes.
    fn wanted_workers(&self) -> u32 {
        self.target.saturating_add(self.substitutes)
    }

    /// Workers can take entries without the lock, so a batch stays listed after its last entry is taken.
    fn pop_exhausted_batches(&mut self) {
        for line in &mut self.lines {
            while line.pop_front_if(|shared| shared.left() == 0).is_some() {}
        }
    }

    /// The first batch of the queue whose turn it is. The last free worker leaves an [expected](ExpectedTasks) task its turn.
    fn next_in_turn(&mut self, busy: u32, now: Instant) -> Option<Arc<SharedBatch>> {
        let is_last_free = self.workers > 1 && busy + 1 >= self.workers;
        let delayed_by = |queue| self.expected.delayed_by(queue, now).filter(|_| is_last_free);
        let fronts = self.lines.iter().filter_map(VecDeque::front).filter(|shared| !shared.is_capped());
        let startable = fronts.map(|shared| Startable {
            queue: shared.queue,
            has_waited_long: shared.added + LONG_WAIT <= now,
        });
        let queue = self.turns.start(startable, delayed_by)?;
        self.lines[queue].front().cloned()
    }

    /// For each queue, how many entries a free worker could take now. Those that cannot be handed back may wait for long, and
    /// do not count.
    fn at_hand(&self) -> Vec<usize> {
        let left = |shared: &Arc<SharedBatch>| {
            (!shared.is_capped() && shared.can_be_returned).then(|| shared.left())
        };
        self.lines.iter().map(|line| line.iter().filter_map(left).sum()).collect()
    }
}

impl Pool {
    /// A pool without workers, for queues with these weights.
    pub(crate) fn new(weights: Vec<u32>, is_strict: bool) -> Self {
        let state = PoolState {
            lines: vec![VecDeque::new(); weights.len()],
            expected: ExpectedTasks::new(weights.len()),
            turns: Turns::new(weights, is_strict),
            ..PoolState::default()
        };
        Self { has_one_queue: state.lines.len() == 1, state: Mutex::new(state), ..Self::default() }
    }

    /// Sets the target number of workers. Each new thread runs a closure from `make_worker`, and surplus workers end after
    /// their task.
    pub(crate) fn resize<B: FnOnce() + Send + 'static>(
        &self,
        target: u32,
        make_worker: impl Fn() -> B,
    ) -> Result<(), Error> {
        let mut state = self.lock();
        state.target = target;
        self.spawn_missing(state, make_worker)
    }

    /// Keeps one substitute for each of the `overdue` tasks, but at most doubles the pool. If there were more substitutes
    /// before, the surplus workers end as in [`resize`](Self::resize).
    ///
    /// A task is *overdue* if it still runs a while after its timeout or its cancellation, and so blocks its worker.
    pub(crate) fn substitute<B: FnOnce() + Send + 'static>(
        &self,
        overdue: usize,
        make_worker: impl Fn() -> B,
    ) -> Result<(), Error> {
        let mut state = self.lock();
        let substitutes = u32::try_from(overdue).unwrap_or(u32::MAX).min(state.target);
        if state.substitutes == substitutes || state.is_closed {
            return Ok(());
        }
        state.substitutes = substitutes;
        self.spawn_missing(state, make_worker)
    }

    /// Gives the calling worker's place to a new thread, which runs `replacement`. The caller must be [busy](Self::take), and
    /// counts as replaced until it drops the guard. The pool then has a surplus worker.
    ///
    /// Returns `None` if `most_replaced` workers are already replaced, or the pool is closed.
    pub(crate) fn replace_worker(
        &self,
        most_replaced: u32,
        replacement: impl FnOnce() + Send + 'static,
    ) -> Result<Option<ReplacedWorker<'_>>, Error> {
        let mut state = self.lock();
        if state.is_closed || state.replaced >= most_replaced {
            return Ok(None);
        }

        self.threads.spawn(&format!("tr-work-{}", state.workers + state.replaced), replacement)?;
        state.replaced += 1;
        self.busy.fetch_sub(1, Ordering::SeqCst);
        drop(state);
        self.room.wake();
        Ok(Some(ReplacedWorker(self)))
    }

    /// Starts threads until the pool has the wanted number. Then wakes the sleeping workers, so that any surplus ends, and
    /// a fetcher, since there may be more room.
    ///
    /// If a thread cannot be started, it lowers the wanted number to the workers that exist, and returns the error.
    fn spawn_missing<B: FnOnce() + Send + 'static>(
        &self,
        mut state: MutexGuard<'_, PoolState>,
        make_worker: impl Fn() -> B,
    ) -> Result<(), Error> {
        let mut spawned = Ok(());
        while state.workers < state.wanted_workers() {
            // A surplus worker that has not ended yet may have the same name.
            spawned = self.threads.spawn(&format!("tr-work-{}", state.workers), make_worker());
            if spawned.is_err() {
                state.target = state.target.min(state.workers);
                state.substitutes = state.workers - state.target;
                break;
            }
            state.workers += 1;
        }

        self.publish_surplus(&state);
        Self::wake_all(state);
        self.room.wake();
        spawned
    }

    /// How many workers there should be, without substitutes.
    pub(crate) fn target(&self) -> u32 {
        self.lock().target
    }

    /// How many workers there are, without substitutes. This includes the surplus.
    pub(crate) fn regular_threads(&self) -> u32 {
        let state = self.lock();
        state.workers.saturating_sub(state.substitutes)
    }

    /// How many workers there are, including substitutes.
    pub(crate) fn threads(&self) -> usize {
        self.lock().workers as usize
    }

    /// How many workers run a task now.
    pub(crate) fn busy(&self) -> u32 {
        self.busy.load(Ordering::Acquire)
    }

    /// How many entries were finished since the start.
    pub(crate) fn finished(&self) -> u64 {
        self.finished.load(Ordering::SeqCst)
    }

    /// Idle workers minus waiting entries. It is negative if more entries wait than workers are idle.
    pub(crate) fn idle(&self) -> i64 {
        let state = self.lock();
        // Surplus workers take no more entries.
        let workers = state.workers.min(state.wanted_workers());
        let waiting = self.waiting.load(Ordering::SeqCst);
        let busy = self.busy.load(Ordering::SeqCst);

        let entries = waiting.saturating_add(busy as usize);
        i64::from(workers) - i64::try_from(entries).unwrap_or(i64::MAX)
    }

    /// Reserves room for entries before they are fetched, or returns `None` if there is no room.
    ///
    /// `fetch_count` gets the number of [idle](Self::idle) workers and of entries already reserved, and returns for how
    /// many entries to reserve room. The room stays reserved until the result is dropped.
    pub(crate) fn reserve(&self, fetch_count: impl Fn(i64, u32) -> u32) -> Option<Reservation<'_>> {
        let idle = self.idle();
        let mut count = 0;
        let add = |reserved: u32| {
            count = fetch_count(idle, reserved);
            (count > 0).then_some(reserved + count)
        };
        self.reserved.try_update(Ordering::SeqCst, Ordering::SeqCst, add).ok()?;

        // Another fetcher can use the room that is left.
        if self.has_unreserved_worker(idle) {
            self.wake_fetcher();
        }
        Some(Reservation { pool: self, count })
    }

    /// Lets a fetcher sleep until the workers have [finished](Self::finished) `finished_goal` entries since the start.
    ///
    /// It returns earlier if something else may have made room, `timeout` passes or `stop` is set.
    pub(crate) fn wait_for_room(&self, finished_goal: u64, timeout: Duration, stop: &StopSignal) {
        self.wake_fetcher_at.store(finished_goal, Ordering::SeqCst);
        self.fetchers_waiting.fetch_add(1, Ordering::SeqCst);

        // Workers wake only a fetcher that is counted in `fetchers_waiting`. Room that they made earlier has woken nobody.
        let has_room = self.finished() >= finished_goal || self.has_unreserved_worker(self.idle());
        if !has_room {
            self.room.wait(stop, timeout);
        }
        self.fetchers_waiting.fetch_sub(1, Ordering::SeqCst);
    }

    /// Whether a worker would stay idle even after all fetches in flight have arrived.
    fn has_unreserved_worker(&self, idle: i64) -> bool {
        idle > i64::from(self.reserved.load(Ordering::SeqCst))
    }

    /// From which queues to fetch, in which order, and how much from each.
    pub(crate) fn plan_fetch(&self, demand: &FetchDemand) -> Vec<Turn> {
        let mut state = self.lock();
        let (at_hand, expected) = (state.at_hand(), state.expected.queues(Instant::now()));
        state.turns.plan_fetch(demand, &at_hand, &expected)
    }

    /// The queues that [overtake](Turns::overtaking) the waiting entries. An expected task is *awaited* if a worker stays free.
    pub(crate) fn overtaking_queues(&self) -> Option<Vec<usize>> {
        let state = self.lock();
        let awaited =
            if state.sleeping.is_empty() { Vec::new() } else { state.expected.queues(Instant::now()) };
        state.turns.overtaking(&state.at_hand(), &awaited, state.target)
    }

    /// A rate-limited task of this queue is starting, and its limit allows the next after this time.
    pub(crate) fn expect_task(&self, queue: usize, time: Duration) {
        self.lock().expected.next_allowed_in(queue, time, Instant::now());
    }

    /// Whether an entry of this queue has waited for `time` and still cannot start, because workers are lacking or the
    /// queue's cap is reached. The caller then hands entries back, so a batch that cannot be handed back does not count.
    pub(crate) fn is_stalled_for(&self, queue: usize, time: Duration) -> bool {
        let is_full = self.idle() < 0;
        let is_stalled = |shared: &Arc<SharedBatch>| {
            shared.left() > 0
                && (is_full || shared.is_capped())
                && shared.added.elapsed() >= time
                && shared.can_be_returned
        };
        self.lock().lines[queue].iter().any(is_stalled)
    }

    /// Wakes a fetcher if one waits for room.
    fn wake_fetcher(&self) {
        if self.fetchers_waiting.load(Ordering::SeqCst) > 0 {
            self.room.wake();
        }
    }

    /// Adds a batch to its queue's line. Returns false if the pool is closed.
    pub(super) fn add(&self, queue: usize, cap: Option<&Arc<WorkerCap>>, batch: &Arc<EntryBatch>) -> bool {
        let mut state = self.lock();
        if state.is_closed {
            return false;
        }

        self.waiting.fetch_add(batch.len(), Ordering::SeqCst);
        if let Some(cap) = cap {
            cap.add_entries(batch.len());
        }

        let shared = SharedBatch {
            queue,
            batch: Arc::clone(batch),
            next: AtomicUsize::new(0),
            added: Instant::now(),
            cap: cap.cloned(),
            can_be_returned: (0..batch.len()).all(|index| !batch.entry(index).has_waited),
        };
        state.lines[queue].push_back(Arc::new(shared));
        self.wake_worker(state);
        true
    }

    /// Lets the workers take no more entries, and end after the task that they run. Returns the batches with entries
    /// that no worker has taken.
    pub(crate) fn close(&self) -> Vec<Arc<SharedBatch>> {
        let mut state = self.lock();
        state.is_closed = true;
        Self::wake_all(state);
        self.remove_waiting(|_| true)
    }

    /// Removes the batches for which `should_remove` is true, so that no worker takes their remaining entries. Returns them.
    pub(super) fn remove_waiting(
        &self,
        should_remove: impl Fn(&SharedBatch) -> bool,
    ) -> Vec<Arc<SharedBatch>> {
        let mut state = self.lock();
        let mut batches = Vec::new();
        for line in &mut state.lines {
            batches.extend(line.iter().filter(|shared| should_remove(shared)).cloned());
            line.retain(|shared| !should_remove(shared));
        }

        let count = batches.iter().map(|shared| shared.take_all()).sum();
        self.waiting.fetch_sub(count, Ordering::SeqCst);
        self.wake_fetcher();
        batches
    }

    /// Closes the pool, and waits for its threads until `grace` ends. Returns how many still run, see [`Threads::join`].
    pub(crate) fn join(&self, grace: &GracePeriod) -> usize {
        self.close();
        self.threads.join(grace)
    }

    /// Whether the current thread is a worker, which runs a task or the callback for failed tasks.
    pub(crate) fn has_current(&self) -> bool {
        self.threads.has_current()
    }

    /// Unlocks the pool. If entries wait, it wakes a sleeping worker, unless one is waking already: each wakes the next.
    fn wake_worker(&self, mut state: MutexGuard<'_, PoolState>) {
        if state.waking.is_some() || self.waiting.load(Ordering::SeqCst) == 0 {
            return;
        }
        let Some(worker) = state.sleeping.pop() else { return };
        state.waking = Some(worker.id());
        drop(state);
        worker.unpark();
    }

    /// Unlocks the pool, and wakes all sleeping workers.
    fn wake_all(mut state: MutexGuard<'_, PoolState>) {
        let workers = std::mem::take(&mut state.sleeping);
        drop(state);
        for worker in workers {
            worker.unpark();
        }
    }

    /// Parks the calling worker without the lock until it is woken, and then locks again. It may also wake by itself.
    fn sleep(&self, mut state: MutexGuard<'_, PoolState>, now: Instant) -> MutexGuard<'_, PoolState> {
        let worker = thread::current();
        let id = worker.id();
        state.sleeping.push(worker);
        // If entries wait, it may be staying free for an expected task. A fetcher then has to look for that.
        let awaits_task_until =
            state.expected.next_change(now).filter(|_| self.waiting.load(Ordering::SeqCst) > 0);
        drop(state);

        match awaits_task_until {
            Some(until) => {
                self.room.wake();
                thread::park_timeout(until.time_left());
            }
            None => thread::park(),
        }

        // Clearing `waking` lets `wake_worker` wake the next worker. One that woke by itself is still listed in `sleeping`.
        let mut state = self.lock();
        if state.waking == Some(id) {
            state.waking = None;
        } else if let Some(position) = state.sleeping.iter().rposition(|worker| worker.id() == id) {
            state.sleeping.remove(position);
        }
        state
    }

    /// Waits for the calling worker's next entry. `None` tells the worker to end, because the pool is closed or has surplus
    /// workers.
    pub(crate) fn take(&self, last: Option<WorkerRun>) -> Option<TakenEntry<'_>> {
        // The last batch is dropped here, since it gets heartbeats for as long as it exists.
        let mut last_start = None;
        if let Some(WorkerRun { shared, started_at }) = last {
            if self.has_one_queue
                && shared.cap.is_none()
                && self.surplus.load(Ordering::Relaxed) == 0
                && let Some(index) = shared.take()
            {
                return Some(self.begin(WorkerRun { shared, started_at }, index));
            }
            last_start = Some((shared.queue, started_at));
        }

        let mut state = self.lock();
        loop {
            state.pop_exhausted_batches();
            if state.is_closed || state.workers > state.wanted_workers() {
                state.workers -= 1;
                self.publish_surplus(&state);
                // This worker may have been woken for entries that another has to take now.
                self.wake_worker(state);
                return None;
            }
            let now = Instant::now();
            if let Some((queue, started_at)) = last_start.take() {
                state.expected.run_ended(queue, now.saturating_duration_since(started_at));
            }
            let Some(shared) = state.next_in_turn(self.busy(), now) else {
                state = self.sleep(state, now);
                continue;
            };
            // A worker without the lock may have taken the last entry meanwhile.
            let Some(index) = shared.take() else { continue };

            let taken = self.begin(WorkerRun { shared, started_at: now }, index);
            self.wake_worker(state);
            return Some(taken);
        }
    }

    /// Counts the calling worker as busy with this entry. For a queue with a cap, the caller holds the lock.
    fn begin(&self, run: WorkerRun, index: usize) -> TakenEntry<'_> {
        let shared = &run.shared;
        if let Some(cap) = &shared.cap {
            cap.add_worker();
        }
        // In this order, so that `idle` never misses the entry.
        self.busy.fetch_add(1, Ordering::SeqCst);
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        TakenEntry { busy: BusyWorker { pool: self, cap: shared.cap.clone() }, run, index }
    }

    /// Lets the workers see without the lock whether any of them has to end.
    fn publish_surplus(&self, state: &PoolState) {
        self.surplus.store(state.workers.saturating_sub(state.wanted_workers()), Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, PoolState> {
        locked(&self.state)
    }
}

/// An entry that a worker has taken.
pub(crate) struct TakenEntry<'a> {
    pub(crate) run: WorkerRun,
    /// Its index in the batch.
    pub(crate) index: usize,
    pub(crate) busy: BusyWorker<'a>,
}

/// What a worker tells the pool about its entry when it takes the next.
pub(crate) struct WorkerRun {
    pub(crate) shared: Arc<SharedBatch>,
    /// Only a pool with several queues keeps this up to date.
    started_at: Instant,
}

/// Counts a worker that runs a task, in the pool and against its queue's cap.
pub(crate) struct BusyWorker<'a> {
    pool: &'a Pool,
    cap: Option<Arc<WorkerCap>>,
}

impl Drop for BusyWorker<'_> {
    /// Counts the worker's entry as finished, and wakes a fetcher once the total that it waits for is reached.
    fn drop(&mut self) {
        let pool = self.pool;
        if let Some(cap) = &self.cap {
            cap.remove_worker();
            cap.remove_entries(1);
        }

        // In this order, so that a fetcher never counts an entry as finished without the room that it has left.
        pool.busy.fetch_sub(1, Ordering::SeqCst);
        let finished = pool.finished.fetch_add(1, Ordering::SeqCst) + 1;
        if finished >= pool.wake_fetcher_at.load(Ordering::SeqCst) {
            pool.wake_fetcher();
        }
    }
}

/// A worker whose place another thread has taken.
pub(crate) struct ReplacedWorker<'a>(&'a Pool);

impl Drop for ReplacedWorker<'_> {
    /// Counts it as a busy worker again.
    fn drop(&mut self) {
        let Self(pool) = self;
        let mut state = pool.lock();
        state.replaced -= 1;
        state.workers += 1;
        pool.busy.fetch_add(1, Ordering::SeqCst);
        pool.publish_surplus(&state);
        // An idle worker has to end now, even if this one never finishes.
        Pool::wake_all(state);
    }
}

/// Room for entries that are being fetched.
pub(crate) struct Reservation<'a> {
    pool: &'a Pool,
    pub(crate) count: u32,
}

impl Drop for Reservation<'_> {
    /// Frees the reserved room, and wakes a fetcher to use whatever the fetch has not filled.
    fn drop(&mut self) {
        self.pool.reserved.fetch_sub(self.count, Ordering::SeqCst);
        self.pool.wake_fetcher();
    }
}

#[cfg(test)]
mod tests;
