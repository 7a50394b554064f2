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
    /// give the job a [guard](Self::hold_release) for that, or block on it in [`lead`](crate::election::Builder::lead), as below.
    ///
    /// # With tokio
    ///
    /// The elector has its own threads, so it works alongside any runtime. Block on the async job in `lead`, and let
    /// this future cancel it. The whole program is the repository's `src/guide/shop/examples/async_job.rs`.
    ///
    /// ```text
    /// let runtime = tokio::runtime::Handle::current();
    /// let elector = Elector::builder(&url, "invoices")
    ///     .safety_margin(Duration::from_secs(1)) // Covers the clean-up if Redis is unreachable.
    ///     .heartbeat(Duration::from_secs(10))
    ///     .lead(move |leadership| {
    ///         runtime.block_on(async {
    ///             let result = tokio::select! {
    ///                 () = leadership.ended() => Ok(()),
    ///                 result = send_invoices_forever(&leadership) => result,
    ///             };
    ///             flush_and_close().await;
    ///             result?;
    ///             Ok(leadership.check()?) // A cancelled job has not succeeded.
    ///         })
    ///     })
    ///     .start()?;
    /// // ... await the signal to stop ...
    /// tokio::task::spawn_blocking(move || elector.stop()).await??;
    /// ```
    ///
    /// Use `spawn_blocking` for calls that block, such as the elector's `stop`, `step_down`, `set_candidate`,
    /// `wait_for_leadership`, `run`, `health` and `current_leader`. Dropping the elector blocks too.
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
