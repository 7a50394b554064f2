//! The worker threads, and the entries that wait for one.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, Thread, ThreadId};
use std::time::Duration;

use super::cap::{CappedWorker, WorkerCap};
use crate::clock::Instant;
use crate::panics::locked;
use crate::runner::error::Error;
use crate::runner::shared::fetched::EntryBatch;
use crate::runner::shared::wakeups::Wakeup;
use crate::runner::threads::{GracePeriod, StopSignal, Threads};

/// The worker threads, and the entries that wait for one.
///
/// To wake a thread takes longer than to run a small task. So a new batch wakes one worker, which wakes the next one if
/// it finds more entries than it takes. Workers take entries from a batch without the lock.
#[derive(Default)]
pub(crate) struct Pool {
    state: Mutex<PoolState>,
    /// How many entries wait for a worker.
    waiting: AtomicUsize,
    busy: AtomicU32,
    /// How many entries the fetchers are asking the server for.
    reserved: AtomicU32,
    finished: AtomicU64,
    /// Wakes a fetcher that waits for room.
    room: Wakeup,
    /// Workers wake a fetcher only once `finished` has reached this.
    room_at: AtomicU64,
    /// How many fetchers wait for room.
    fetchers_waiting: AtomicU32,
    /// How many workers have to end, because the pool was made smaller.
    excess: AtomicU32,
    threads: Threads,
}

#[derive(Debug, Default)]
struct PoolState {
    /// The batches with entries that no worker has taken.
    batches: VecDeque<Arc<SharedBatch>>,
    /// How many workers there should be.
    target: u32,
    /// How many there are beyond that, in the place of workers whose tasks do not end when they should.
    substitutes: u32,
    /// How many there are.
    workers: u32,
    /// The last one is woken first, since its core still has its data.
    sleeping: Vec<Thread>,
    /// The worker that was woken and does not run yet.
    waking: Option<ThreadId>,
    is_closed: bool,
}

/// A batch from which workers take entries.
#[derive(Debug)]
pub(crate) struct SharedBatch {
    pub(crate) queue: usize,
    pub(crate) batch: Arc<EntryBatch>,
    /// The first entry that no worker has taken. It can be past the end.
    next: AtomicUsize,
    added: Instant,
    priority: u32,
    cap: Option<Arc<WorkerCap>>,
    /// A batch with a higher priority has arrived, so the workers have to leave this one.
    is_overtaken: AtomicBool,
}

impl SharedBatch {
    /// An entry that has waited its hour for a handler stays, because handing it back would restart that wait.
    pub(crate) fn can_return_to(&self, queue: usize) -> bool {
        self.queue == queue && (0..self.batch.len()).all(|index| !self.batch.entry(index).has_waited)
    }

    /// How many entries no worker has taken.
    fn left(&self) -> usize {
        self.batch.len().saturating_sub(self.next.load(Ordering::Relaxed))
    }

    fn take(&self) -> Option<usize> {
        if self.left() == 0 {
            return None;
        }
        // Other workers may have taken the rest since.
        Some(self.next.fetch_add(1, Ordering::Relaxed)).filter(|index| *index < self.batch.len())
    }

    /// Takes all entries that are left, and returns how many.
    fn take_all(&self) -> usize {
        let count = self.batch.len().saturating_sub(self.next.swap(self.batch.len(), Ordering::Relaxed));
        self.cap.iter().for_each(|cap| cap.remove_entries(count));
        count
    }

    fn is_startable(&self) -> bool {
        self.left() > 0 && !self.cap.as_ref().is_some_and(|cap| cap.is_reached())
    }
}

impl PoolState {
    fn most_workers(&self) -> u32 {
        self.target.saturating_add(self.substitutes)
    }
}

impl Pool {
    /// Sets the number of workers. New ones run what `body` returns; surplus ones end after the task that they run.
    pub(crate) fn resize<B: FnOnce() + Send + 'static>(
        &self,
        target: u32,
        body: impl Fn() -> B,
    ) -> Result<(), Error> {
        let mut state = self.lock();
        state.target = target;
        self.spawn_missing(state, body)
    }

    /// Lets other workers take the place of those whose tasks do not end when they should: at most as many as there should
    /// be workers.
    pub(crate) fn substitute<B: FnOnce() + Send + 'static>(
        &self,
        overdue: usize,
        body: impl Fn() -> B,
    ) -> Result<(), Error> {
        let mut state = self.lock();
        let substitutes = u32::try_from(overdue).unwrap_or(u32::MAX).min(state.target);
        if state.substitutes == substitutes || state.is_closed {
            return Ok(());
        }
        state.substitutes = substitutes;
        self.spawn_missing(state, body)
    }

    fn spawn_missing<B: FnOnce() + Send + 'static>(
        &self,
        mut state: MutexGuard<'_, PoolState>,
        body: impl Fn() -> B,
    ) -> Result<(), Error> {
        let mut spawned = Ok(());
        while state.workers < state.most_workers() && spawned.is_ok() {
            // A surplus worker that has not ended yet may have the same name.
            spawned = self.threads.spawn(&format!("tr-work-{}", state.workers), body());
            match spawned {
                Ok(()) => state.workers += 1,
                Err(_) => {
                    state.target = state.target.min(state.workers);
                    state.substitutes = state.workers - state.target;
                }
            }
        }
        self.count_excess(&state);
        Self::wake_all(state);
        self.room.wake();
        spawned
    }

    /// How many workers there should be.
    pub(crate) fn target(&self) -> u32 {
        self.lock().target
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

    /// Idle workers minus waiting entries.
    pub(crate) fn idle(&self) -> i64 {
        let state = self.lock();
        let workers = state.workers.min(state.most_workers());
        let entries =
            self.waiting.load(Ordering::SeqCst).saturating_add(self.busy.load(Ordering::SeqCst) as usize);
        i64::from(workers) - i64::try_from(entries).unwrap_or(i64::MAX)
    }

    /// Reserves room for entries before they are fetched. `fetch_count` decides for how many; it gets the number of
    /// [idle](Self::idle) workers and that of entries already reserved. Returns `None` if it returns 0.
    pub(crate) fn reserve(&self, fetch_count: impl Fn(i64, u32) -> u32) -> Option<Reservation<'_>> {
        let idle = self.idle();
        let mut reserved = self.reserved.load(Ordering::SeqCst);
        loop {
            let count = fetch_count(idle, reserved);
            if count == 0 {
                return None;
            }
            let sum = reserved.saturating_add(count);
            match self.reserved.compare_exchange(reserved, sum, Ordering::SeqCst, Ordering::SeqCst) {
                Ok(_) => {
                    if idle > i64::from(sum) {
                        self.wake_fetcher();
                    }
                    return Some(Reservation { pool: self, count: sum - reserved });
                }
                Err(now) => reserved = now,
            }
        }
    }

    /// Waits until the workers have [finished](Self::finished) this many entries, something else may have made room,
    /// `timeout` passes or `stop` is set.
    pub(crate) fn wait_for_room(&self, finished: u64, timeout: Duration, stop: &StopSignal) {
        self.room_at.store(finished, Ordering::SeqCst);
        let _waiting = WaitingFetcher::new(self);
        // Either may have happened before this fetcher was counted.
        if self.finished() >= finished || self.idle() > i64::from(self.reserved.load(Ordering::SeqCst)) {
            return;
        }
        self.room.wait(stop, timeout);
    }

    /// The lowest priority among the entries that would start if all workers came free at once. One that cannot be handed
    /// back does not count, since it may wait for long.
    pub(crate) fn lowest_next_priority(&self) -> Option<u32> {
        let state = self.lock();
        let (mut lowest, mut entries) = (None, 0);
        for shared in state.batches.iter().filter(|it| it.is_startable() && it.can_return_to(it.queue)) {
            lowest = Some(shared.priority);
            entries += shared.left();
            if entries >= state.target as usize {
                break;
            }
        }
        lowest
    }

    /// Whether an entry of this queue has waited this long while no worker is free, or while its cap is reached.
    pub(crate) fn is_stalled_for(&self, queue: usize, time: Duration) -> bool {
        let is_full = self.idle() < 0;
        let is_stalled = |shared: &Arc<SharedBatch>| {
            shared.left() > 0
                && (is_full || !shared.is_startable())
                && shared.added.elapsed() >= time
                && shared.can_return_to(queue)
        };
        self.lock().batches.iter().any(is_stalled)
    }

    fn wake_fetcher(&self) {
        if self.fetchers_waiting.load(Ordering::SeqCst) > 0 {
            self.room.wake();
        }
    }

    /// Adds a batch for the workers, ahead of those with a lower priority. Returns false if the pool is closed.
    pub(crate) fn add(
        &self,
        queue: usize,
        priority: u32,
        cap: Option<&Arc<WorkerCap>>,
        batch: &Arc<EntryBatch>,
    ) -> bool {
        let mut state = self.lock();
        if state.is_closed {
            return false;
        }
        if batch.len() == 0 {
            return true;
        }
        self.waiting.fetch_add(batch.len(), Ordering::SeqCst);
        cap.iter().for_each(|cap| cap.add_entries(batch.len()));
        let at = state.batches.partition_point(|other| other.priority >= priority);
        state.batches.range(at..).for_each(|later| later.is_overtaken.store(true, Ordering::Relaxed));
        let shared = SharedBatch {
            queue,
            batch: Arc::clone(batch),
            next: AtomicUsize::new(0),
            added: Instant::now(),
            priority,
            cap: cap.cloned(),
            is_overtaken: AtomicBool::new(false),
        };
        state.batches.insert(at, Arc::new(shared));
        Self::wake_worker(state);
        true
    }

    /// Lets the workers take no more entries, and end after the task that they run. Returns the batches with entries
    /// that no worker has taken.
    pub(crate) fn close(&self) -> Vec<Arc<SharedBatch>> {
        let mut state = self.lock();
        state.is_closed = true;
        Self::wake_all(state);
        self.take_waiting(|_| true)
    }

    /// Takes the entries of some batches that no worker has taken, and returns those batches.
    pub(crate) fn take_waiting(&self, is_taken: impl Fn(&SharedBatch) -> bool) -> Vec<Arc<SharedBatch>> {
        let mut state = self.lock();
        let batches = Vec::from_iter(state.batches.iter().filter(|shared| is_taken(shared)).cloned());
        state.batches.retain(|shared| !is_taken(shared));
        self.waiting.fetch_sub(batches.iter().map(|shared| shared.take_all()).sum(), Ordering::SeqCst);
        self.wake_fetcher();
        batches
    }

    /// Closes the pool and joins its threads, see [`Threads::join`].
    pub(crate) fn join(&self, grace: &GracePeriod) -> usize {
        self.close();
        self.threads.join(grace)
    }

    /// Whether the current thread is a worker, which runs a task or the callback for failed tasks.
    pub(crate) fn has_current(&self) -> bool {
        self.threads.has_current()
    }

    /// Wakes a worker if one sleeps and none is waking.
    fn wake_worker(mut state: MutexGuard<'_, PoolState>) {
        if state.waking.is_some() {
            return;
        }
        let Some(worker) = state.sleeping.pop() else { return };
        state.waking = Some(worker.id());
        drop(state);
        worker.unpark();
    }

    fn wake_all(mut state: MutexGuard<'_, PoolState>) {
        let workers = std::mem::take(&mut state.sleeping);
        drop(state);
        workers.iter().for_each(Thread::unpark);
    }

    /// Releases the lock until this worker is woken. It may also return earlier.
    fn sleep(&self, mut state: MutexGuard<'_, PoolState>) -> MutexGuard<'_, PoolState> {
        let worker = thread::current();
        let id = worker.id();
        state.sleeping.push(worker);
        drop(state);
        thread::park();
        let mut state = self.lock();
        if state.waking == Some(id) {
            state.waking = None;
        } else if let Some(at) = state.sleeping.iter().rposition(|worker| worker.id() == id) {
            state.sleeping.remove(at);
        }
        state
    }

    /// Waits for a batch with entries that no worker has taken. `None` tells the worker to end.
    pub(crate) fn next_batch(&self) -> Option<(Arc<SharedBatch>, Option<CappedWorker>)> {
        let mut state = self.lock();
        loop {
            while state.batches.front().is_some_and(|shared| shared.left() == 0) {
                state.batches.pop_front();
            }
            let has_more =
                state.batches.len() > 1 || state.batches.front().is_some_and(|shared| shared.left() > 1);
            if state.is_closed || state.workers > state.most_workers() {
                state.workers -= 1;
                self.count_excess(&state);
                // This worker may have been woken for entries that another one has to take now.
                if !state.batches.is_empty() {
                    Self::wake_worker(state);
                }
                return None;
            }
            if state.batches.front().is_some_and(|shared| shared.cap.is_some()) {
                // Finished batches would pile up behind one that has reached its cap.
                state.batches.retain(|shared| shared.left() > 0);
            }
            if let Some(shared) = state.batches.iter().find(|shared| shared.is_startable()) {
                shared.is_overtaken.store(false, Ordering::Relaxed);
                let shared = (Arc::clone(shared), shared.cap.as_ref().map(WorkerCap::enter));
                if has_more {
                    Self::wake_worker(state);
                }
                return Some(shared);
            }
            state = self.sleep(state);
        }
    }

    /// Takes the next entry of a batch. `None` if there is no other, another batch comes first, or a worker has to end.
    pub(crate) fn take<'a>(&'a self, shared: &'a SharedBatch) -> Option<(usize, BusyWorker<'a>)> {
        if self.excess.load(Ordering::Relaxed) > 0 || shared.is_overtaken.load(Ordering::Relaxed) {
            return None;
        }
        let index = shared.take()?;
        // In this order, so that `idle` never misses the entry.
        self.busy.fetch_add(1, Ordering::SeqCst);
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        Some((index, BusyWorker(self, shared.cap.as_deref())))
    }

    fn count_excess(&self, state: &PoolState) {
        self.excess.store(state.workers.saturating_sub(state.most_workers()), Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, PoolState> {
        locked(&self.state)
    }
}

/// Counts a fetcher that waits for room.
struct WaitingFetcher<'a>(&'a Pool);

impl<'a> WaitingFetcher<'a> {
    fn new(pool: &'a Pool) -> Self {
        pool.fetchers_waiting.fetch_add(1, Ordering::SeqCst);
        Self(pool)
    }
}

impl Drop for WaitingFetcher<'_> {
    fn drop(&mut self) {
        self.0.fetchers_waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Counts a worker that runs a task.
pub(crate) struct BusyWorker<'a>(&'a Pool, Option<&'a WorkerCap>);

impl Drop for BusyWorker<'_> {
    fn drop(&mut self) {
        let pool = self.0;
        self.1.iter().for_each(|cap| cap.remove_entries(1));
        // In this order, so that a fetcher never counts an entry as finished without the room that it has left.
        pool.busy.fetch_sub(1, Ordering::SeqCst);
        if pool.finished.fetch_add(1, Ordering::SeqCst) + 1 >= pool.room_at.load(Ordering::SeqCst) {
            pool.wake_fetcher();
        }
    }
}

/// Room for entries that are being fetched.
pub(crate) struct Reservation<'a> {
    pool: &'a Pool,
    count: u32,
}

impl Reservation<'_> {
    pub(crate) fn count(&self) -> u32 {
        self.count
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.pool.reserved.fetch_sub(self.count, Ordering::SeqCst);
        self.pool.wake_fetcher();
    }
}

#[cfg(test)]
mod tests;
