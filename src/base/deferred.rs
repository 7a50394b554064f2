//! Runs user code on behalf of threads that must never wait for it.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::clock::Instant;
use super::fork::PerProcess;
use super::panics::{caught, locked};
use super::thread::named_thread;

/// How many bytes the waiting calls of one queue may hold.
const CAPACITY: usize = 4 << 20;
/// What a call counts for, apart from its data.
const CALL_BYTES: usize = 64;
/// How long the thread waits for another call, so that a burst needs only one thread.
const IDLE_LIMIT: Duration = Duration::from_millis(50);
/// How often a waiting thread checks whether it must go on.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// The longest wait of a flush.
const FLUSH_LIMIT: Duration = Duration::from_millis(250);

thread_local! {
    static MUST_DEFER: Cell<bool> = const { Cell::new(false) };
}

/// Marks the calling thread as one that the logger and the destructors of users' errors must not hold up.
/// The mark lasts until the result is dropped.
#[must_use]
pub(crate) fn defer_on_this_thread() -> impl Drop {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            MUST_DEFER.set(self.0);
        }
    }
    Restore(MUST_DEFER.replace(true))
}

pub(crate) fn must_defer() -> bool {
    MUST_DEFER.get()
}

/// A bounded queue of calls, which run in order on a thread that exists only while there are any.
pub(crate) struct DeferredCalls {
    thread_name: &'static str,
    state: PerProcess<Mutex<DeferredState>>,
    changed: PerProcess<Condvar>,
}

#[derive(Default)]
struct DeferredState {
    waiting: VecDeque<DeferredCall>,
    bytes: usize,
    pushed: u64,
    finished: u64,
    /// [`DeferredCalls::wait_for_marked`] waits until this many calls have finished.
    marked: u64,
    has_thread: bool,
    /// When the call in progress began.
    busy_since: Option<Instant>,
    /// When the call in progress was queued.
    running_queued_at: Option<Instant>,
    is_flushing: bool,
}

struct DeferredCall {
    bytes: usize,
    queued_at: Instant,
    call: Box<dyn FnOnce() + Send>,
}

impl DeferredCalls {
    pub(crate) fn new(thread_name: &'static str) -> Arc<Self> {
        Arc::new(Self { thread_name, state: PerProcess::default(), changed: PerProcess::default() })
    }

    /// Queues a call that holds this many bytes. Returns false if the queue is full.
    ///
    /// If the system refuses a thread, the caller runs the call itself: that is when its message matters most.
    pub(crate) fn push(self: &Arc<Self>, bytes: usize, call: impl FnOnce() + Send + 'static) -> bool {
        let mut state = locked(self.state.get());
        if state.bytes >= CAPACITY {
            return false;
        }
        if !state.has_thread {
            let queue = Arc::clone(self);
            if named_thread(self.thread_name).spawn(move || queue.run()).is_err() {
                drop(state);
                caught(call).ok();
                return true;
            }
            state.has_thread = true;
            state.is_flushing = false;
        }
        let bytes = CALL_BYTES + bytes;
        state.waiting.push_back(DeferredCall { bytes, queued_at: Instant::now(), call: Box::new(call) });
        state.bytes += bytes;
        state.pushed += 1;
        self.changed.get().notify_all();
        true
    }

    /// Whether no call waits behind the one in progress.
    pub(crate) fn is_empty(&self) -> bool {
        locked(self.state.get()).waiting.is_empty()
    }

    /// Makes [`wait_for_marked`](Self::wait_for_marked) wait for all calls so far.
    pub(crate) fn mark(&self) {
        let mut state = locked(self.state.get());
        state.marked = state.pushed;
    }

    /// Waits for the marked calls, but only until the oldest unfinished call is `limit` old. So a queue that
    /// is blocked or far behind is not waited for, and the waits of many callers do not add up.
    ///
    /// It also ends as soon as `must_go_on` returns true.
    pub(crate) fn wait_for_marked(&self, limit: Duration, must_go_on: impl Fn() -> bool) {
        let state = locked(self.state.get());
        let oldest = state.running_queued_at.or(state.waiting.front().map(|call| call.queued_at));
        let Some(oldest) = oldest else { return };
        let marked = state.marked;
        drop(state);

        let until = oldest + limit;
        while Instant::now() < until && !must_go_on() {
            let state = locked(self.state.get());
            if state.finished >= marked {
                return;
            }
            drop(self.changed.get().wait_timeout(state, until.time_left().min(CHECK_INTERVAL)));
        }
    }

    /// Waits briefly for the calls so far, and for the thread's end unless more follow. A call that has been blocked for
    /// a while is not waited for.
    pub(crate) fn flush(&self) {
        let mut state = locked(self.state.get());
        state.is_flushing = true;
        self.changed.get().notify_all();
        let limit = FLUSH_LIMIT.saturating_sub(state.busy_since.map_or(Duration::ZERO, |it| it.elapsed()));
        let last = state.pushed;
        let is_pending = |it: &mut DeferredState| it.has_thread && (it.finished < last || it.pushed == last);
        drop(self.changed.get().wait_timeout_while(state, limit, is_pending));
    }

    fn run(&self) {
        let mut state = locked(self.state.get());
        loop {
            let is_idle = |it: &mut DeferredState| it.waiting.is_empty() && !it.is_flushing;
            let woken = self.changed.get().wait_timeout_while(state, IDLE_LIMIT, is_idle);
            state = woken.unwrap_or_else(PoisonError::into_inner).0;
            let Some(DeferredCall { bytes, queued_at, call }) = state.waiting.pop_front() else { break };
            (state.bytes, state.busy_since) = (state.bytes - bytes, Some(Instant::now()));
            state.running_queued_at = Some(queued_at);
            drop(state);
            // The program's panic hook has shown a panic.
            caught(call).ok();
            state = locked(self.state.get());
            (state.finished, state.busy_since) = (state.finished + 1, None);
            state.running_queued_at = None;
            self.changed.get().notify_all();
        }
        state.has_thread = false;
        self.changed.get().notify_all();
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::{bounded, unbounded};

    use super::*;
    use servers::{CAP, wait_until};

    #[test]
    fn calls_behind_a_blocked_one_are_bounded_and_run_in_order() {
        let (calls, (unblock, blocked), (done, order)) =
            (DeferredCalls::new("test"), bounded::<()>(0), unbounded());
        calls.push(0, move || panic!("as planned: {:?}", blocked.recv()));
        let accepted = (0..10).filter(|&number| {
            let done = done.clone();
            calls.push(CAPACITY / 4, move || done.send(number).expect("it is read"))
        });
        assert_eq!(accepted.count(), 4);
        calls.flush();
        drop(unblock);
        assert_eq!([(); 4].map(|()| order.recv_timeout(CAP).expect("it runs")), [0, 1, 2, 3]);
        wait_until(|| Arc::strong_count(&calls) == 1);
        assert!(calls.push(0, move || done.send(4).expect("it is read")));
        assert_eq!(order.recv_timeout(CAP), Ok(4), "a new thread takes over");
    }
}
