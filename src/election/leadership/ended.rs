//! A future for the end of a term.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use super::Leadership;

/// # Async jobs
impl Leadership {
    /// A future that completes when the term ends, so that an async job can `select!` on it. It works with any runtime.
    /// In blocking code, use [`lost`](Self::lost).
    ///
    /// Like [`lost`](Self::lost), it may be woken late after a suspend of the machine. It does not hold the release back:
    /// give the job a [guard](Self::hold_release) for that, or block on it in [`lead`](crate::election::Builder::lead), as
    /// [the guide does with tokio](crate::guide::election#using-it-with-tokio).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::pin::pin;
    /// use std::task::{Context, Waker};
    ///
    /// let leadership = taskrunner::election::Leadership::for_test(7);
    /// let mut ended = pin!(leadership.ended());
    /// let mut context = Context::from_waker(Waker::noop());
    /// assert!(ended.as_mut().poll(&mut context).is_pending());
    /// leadership.step_down();
    /// assert!(ended.poll(&mut context).is_ready());
    /// ```
    pub fn ended(&self) -> impl Future<Output = ()> + Send + Unpin + 'static + use<> {
        static LAST_ID: AtomicU64 = AtomicU64::new(0);
        EndOfTerm { leadership: self.unowned(), id: LAST_ID.fetch_add(1, Ordering::Relaxed) }
    }
}

struct EndOfTerm {
    leadership: Leadership,
    /// Names its waker among those of the term.
    id: u64,
}

impl Future for EndOfTerm {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { leadership, id } = &*self;
        leadership.note_wait_by_service_start();
        // Register the waker before the check. Otherwise a term that ended between the two would never wake this future.
        leadership.shared().set_waker(leadership.token(), *id, Some(context.waker().clone()));
        if leadership.is_valid() { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl Drop for EndOfTerm {
    /// Removes the waker, so that a loop that makes a new future each time does not pile them up.
    fn drop(&mut self) {
        self.leadership.shared().set_waker(self.leadership.token(), self.id, None);
    }
}
