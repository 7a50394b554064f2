//! Threads that are joined together, and the signal and the deadline that end them.

use std::cell::Cell;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, select};

use super::error::Error;
use crate::base::{
    Instant, JoinableThread, PerProcess, defer_on_this_thread, locked, must_defer, named_thread,
};
use crate::redis::{Deadline, Waker};

/// The longest single wait, so that no system clock overflows.
const LONGEST_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// Ends waits for channels and calls of the server. It is set once and stays set.
pub(crate) struct StopSignal {
    is_set: AtomicBool,
    /// Dropped when the signal is set, which disconnects the receiver.
    sender: Mutex<Option<Sender<()>>>,
    receiver: Receiver<()>,
    /// The deadlines of the calls in progress.
    calls: PerProcess<Mutex<Vec<Weak<Deadline>>>>,
}

impl Default for StopSignal {
    fn default() -> Self {
        let (sender, receiver) = bounded(0);
        Self {
            is_set: AtomicBool::new(false),
            sender: Mutex::new(Some(sender)),
            receiver,
            calls: PerProcess::default(),
        }
    }
}

impl StopSignal {
    /// Sets the signal and ends all calls in progress.
    pub(crate) fn set(&self) {
        self.is_set.store(true, Ordering::Release);
        locked(&self.sender).take();
        let now = Instant::now();
        locked(self.calls.get())
            .drain(..)
            .filter_map(|call| call.upgrade())
            .for_each(|call| call.shorten(now));
    }

    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// A channel for `select!` that disconnects when the signal is set. Nothing is ever sent on it.
    pub(crate) fn receiver(&self) -> &Receiver<()> {
        &self.receiver
    }

    /// Waits for the signal, at most this long. Returns whether it is set.
    pub(crate) fn wait(&self, limit: Duration) -> bool {
        self.receiver.recv_timeout(limit).ok();
        self.is_set()
    }

    /// The deadline of a call, which the signal shortens. `None` if the signal is already set.
    pub(crate) fn deadline(&self, limit: Duration, waker: &Waker) -> Option<Arc<Deadline>> {
        let deadline = Arc::new(Deadline::new(Instant::now() + limit, waker));
        let mut calls = locked(self.calls.get());
        // Checked under the lock, so that `set` cannot miss this call.
        if self.is_set() {
            return None;
        }
        calls.retain(|call| call.strong_count() > 0);
        calls.push(Arc::downgrade(&deadline));
        Some(deadline)
    }
}

impl fmt::Debug for StopSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StopSignal").field("is_set", &self.is_set()).finish_non_exhaustive()
    }
}

thread_local! {
    /// The id of the `Threads` that the current thread belongs to.
    static GROUP: Cell<Option<u64>> = const { Cell::new(None) };
}

/// A group of threads that are joined together.
#[derive(Debug)]
pub(crate) struct Threads {
    id: u64,
    state: Mutex<ThreadsState>,
}

#[derive(Debug, Default)]
struct ThreadsState {
    threads: Vec<JoinableThread>,
    /// No more threads are spawned.
    is_closed: bool,
}

impl Default for Threads {
    fn default() -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), state: Mutex::default() }
    }
}

impl Threads {
    /// Spawns a thread, whose name has at most 15 bytes. Fails after [`join`](Self::join).
    pub(crate) fn spawn(&self, name: &str, body: impl FnOnce() + Send + 'static) -> Result<(), Error> {
        let mut state = locked(&self.state);
        if state.is_closed {
            return Err(Error::stopped());
        }
        // This frees their stacks, which the new thread may need.
        state.threads.retain(|thread| !thread.has_ended());
        let id = self.id;
        let spawned = JoinableThread::spawn(name, move || {
            GROUP.set(Some(id));
            body();
        });
        let thread = spawned.map_err(|error| Error::system(&format!("the thread {name}"), error))?;
        state.threads.push(thread);
        Ok(())
    }

    /// Whether the current thread is one of these.
    pub(crate) fn has_current(&self) -> bool {
        GROUP.get() == Some(self.id)
    }

    /// Waits until all threads have ended or the grace period is over, and returns how many still run. The current
    /// thread is neither waited for nor counted.
    pub(crate) fn join(&self, grace: &GracePeriod) -> usize {
        let threads = {
            let mut state = locked(&self.state);
            state.is_closed = true;
            // Taken out, so that the wait holds no lock.
            std::mem::take(&mut state.threads)
        };
        let (mut left, mut running) = (Vec::new(), 0);
        for thread in threads {
            if thread.is_current() {
                left.push(thread);
            } else if grace.wait_for(&thread) {
                thread.join();
            } else {
                left.push(thread);
                running += 1;
            }
        }
        locked(&self.state).threads.append(&mut left);
        running
    }
}

/// How long a stop waits for threads. Another thread can shorten it during the wait.
#[derive(Debug)]
pub(crate) struct GracePeriod {
    end: Mutex<Instant>,
    /// Wakes the waiting thread after the end has changed.
    shortened: (Sender<()>, Receiver<()>),
}

impl GracePeriod {
    pub(crate) fn until(end: Instant) -> Self {
        Self { end: Mutex::new(end), shortened: bounded(1) }
    }

    pub(crate) fn of(length: Duration) -> Self {
        Self::until(Instant::now() + length)
    }

    pub(crate) fn end(&self) -> Instant {
        *locked(&self.end)
    }

    /// Ends it at `end`, if that is earlier.
    pub(crate) fn shorten(&self, end: Instant) {
        let mut current = locked(&self.end);
        *current = (*current).min(end);
        drop(current);
        // If the channel is full, the waiting thread is about to look anyway.
        self.shortened.0.try_send(()).ok();
    }

    /// Waits until the thread has ended. Returns whether it has.
    fn wait_for(&self, thread: &JoinableThread) -> bool {
        loop {
            let left = self.end().saturating_duration_since(Instant::now());
            if left.is_zero() {
                return thread.has_ended();
            }
            select! {
                recv(thread.ended()) -> _ => return true,
                recv(self.shortened.1) -> _ => {}
                default(left.min(LONGEST_WAIT)) => {}
            }
        }
    }
}

/// Runs `there` on a new thread and `here` on this one at the same time. If the system refuses the thread, runs both
/// here, one after the other.
pub(crate) fn run_in_parallel<A: Send, B>(
    thread: thread::Builder,
    there: impl Fn() -> A + Sync,
    here: impl FnOnce() -> B,
) -> (thread::Result<A>, B) {
    thread::scope(|scope| match thread.spawn_scoped(scope, &there) {
        Ok(thread) => {
            let done = here();
            (thread.join(), done)
        }
        Err(_) => (Ok(there()), here()),
    })
}

/// Calls `call` for all items at the same time, each on its own thread, and returns the results in order.
pub(crate) fn map_in_parallel<T: Sync, R: Send>(items: &[T], call: &(impl Fn(&T) -> R + Sync)) -> Vec<R> {
    if items.len() < 2 {
        return items.iter().map(call).collect();
    }

    // A new thread takes one half, and each half splits again until every item has a thread.
    let (first, second) = items.split_at(items.len() / 2);
    let defers = must_defer();
    let map_second = || {
        let _defers = defers.then(defer_on_this_thread);
        map_in_parallel(second, call)
    };
    let thread = named_thread("tr-call");
    let (rest, mut results) = run_in_parallel(thread, map_second, || map_in_parallel(first, call));
    results.extend(rest.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
    results
}

#[cfg(test)]
mod tests {
    use super::*;
    use servers::CAP;

    const SHORT: Duration = Duration::from_millis(20);

    #[test]
    fn the_stop_signal_ends_waits_and_calls_and_lets_none_begin() {
        let stop = Arc::new(StopSignal::default());
        let waker = Waker::new().expect("a socket pair");
        let deadline = stop.deadline(Duration::from_secs(60), &waker).expect("not set yet");
        let waits = thread::spawn({
            let stop = Arc::clone(&stop);
            move || stop.wait(Duration::from_secs(60))
        });
        stop.set();
        assert!(waits.join().expect("no panic"));
        assert_eq!(deadline.remaining(), None);
        assert!(stop.deadline(Duration::from_secs(60), &waker).is_none());
        assert!(stop.is_set() && stop.wait(Duration::MAX));
    }

    /// A group with one thread, which ends when this sender is dropped.
    fn one_that_waits() -> (Arc<Threads>, Sender<()>) {
        let (threads, (go, gone)) = (Arc::<Threads>::default(), bounded::<()>(0));
        threads.spawn("tr-test", move || gone.recv().unwrap_or(())).expect("a thread");
        (threads, go)
    }

    #[test]
    fn all_are_waited_for_and_those_counted_that_have_not_ended() {
        let (threads, go) = one_that_waits();
        threads.spawn("tr-test", || ()).expect("a thread");
        threads.spawn("tr-test", || panic!("as planned")).expect("a thread");
        assert!(!threads.has_current());
        // On a slow machine the other two may take several looks.
        assert!((0..1000).any(|_| threads.join(&GracePeriod::of(SHORT)) == 1));
        assert!(threads.spawn("tr-test", || ()).is_err(), "no more are spawned");
        drop(go);
        assert_eq!(threads.join(&GracePeriod::of(CAP)), 0);
    }

    #[test]
    fn one_of_them_waits_for_the_others_and_not_for_itself() {
        let (threads, go) = one_that_waits();
        let (count, counts) = bounded(2);
        let own = Arc::clone(&threads);
        let body = move || {
            assert!(own.has_current());
            count.send(own.join(&GracePeriod::of(SHORT))).expect("there is room");
            drop(go);
            count.send(own.join(&GracePeriod::of(CAP))).expect("there is room");
        };
        threads.spawn("tr-test", body).expect("a thread");
        assert_eq!(counts.recv_timeout(CAP / 2), Ok(1));
        assert_eq!(counts.recv_timeout(CAP / 2), Ok(0));
        assert_eq!(threads.join(&GracePeriod::of(CAP)), 0);
    }

    #[test]
    fn while_one_waits_long_nobody_else_has_to() {
        let (threads, go) = one_that_waits();
        let long = GracePeriod::of(CAP);
        thread::scope(|scope| {
            let waits = scope.spawn(|| threads.join(&long));
            while !locked(&threads.state).is_closed {
                thread::sleep(Duration::from_millis(1));
            }
            let from = Instant::now();
            threads.join(&GracePeriod::of(Duration::ZERO));
            threads.spawn("tr-test", || ()).expect_err("no more are spawned");
            assert!(Instant::now().saturating_duration_since(from) < CAP / 2);
            // Nor has the first one, once its grace period is shortened.
            long.shorten(Instant::now());
            long.shorten(Instant::now() + CAP);
            assert_eq!(waits.join().expect("no panic"), 1);
            assert!(Instant::now().saturating_duration_since(from) < CAP / 2);
        });
        drop(go);
    }

    #[test]
    fn two_things_are_done_in_parallel_or_one_after_the_other_if_no_thread_can_be_made() {
        let (give, take) = bounded(0);
        let there = || take.recv_timeout(CAP);
        let (found, here) =
            run_in_parallel(thread::Builder::new(), there, || give.send_timeout(7, CAP).is_ok());
        assert_eq!((found.expect("no panic"), here), (Ok(7), true));
        // No system has this much memory.
        let impossible = thread::Builder::new().stack_size(1 << 60);
        let own = thread::current().id();
        let (found, here) = run_in_parallel(impossible, || thread::current().id(), || 8);
        assert_eq!((found.expect("no panic"), here), (own, 8));
        let (found, ()) = run_in_parallel(thread::Builder::new(), || panic!("as planned"), || ());
        found.expect_err("it panics");
    }
}
