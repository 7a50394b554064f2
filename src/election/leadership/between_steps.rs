//! What a job calls between its steps, to notice the end of its term and to show that it does not hang.

use std::time::Duration;

use crossbeam_channel::Receiver;

use super::Leadership;
use crate::base::Instant;
use crate::election::model::Error;

/// # Between the steps of a job
impl Leadership {
    /// Waits between two steps of your work, and fails as soon as the term ends. Use it with `?` in place of `thread::sleep`.
    ///
    /// To a [`heartbeat`](crate::election::Builder::heartbeat), this wait is a sign of life, on any thread. A thread that is not part
    /// of the job should therefore wait with [`lost()`](Self::lost)`.recv_timeout(duration)`.
    ///
    /// # Errors
    ///
    /// [`NotLeading`](crate::election::ErrorKind::NotLeading) once the term has ended.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, ErrorKind, MemoryStore};
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "demo").start()?;
    /// let leadership = elector.wait_for_leadership(None)?;
    /// leadership.sleep(Duration::from_millis(10))?;
    /// elector.stop()?;
    /// let error = leadership.sleep(Duration::from_secs(60)).expect_err("the term has ended");
    /// assert_eq!(error.kind(), ErrorKind::NotLeading);
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    pub fn sleep(&self, duration: Duration) -> Result<(), Error> {
        let end = Instant::now() + duration;
        self.note_sleep(end);
        self.note_wait_by_service_start();
        self.wait_until(end)
    }

    /// Whether the lease was restored since the last call. The store may then have lost what the job has written.
    #[cfg(feature = "runner")]
    pub(crate) fn take_restore(&self) -> bool {
        self.shared.restores(self.token).try_recv().is_ok()
    }

    /// Sleeps until `end`, or until the lease is restored.
    pub(crate) fn sleep_unless_restored(&self, end: Instant) -> Result<(), Error> {
        self.note_sleep(end);
        self.wait_until_or(end, &self.shared.restores(self.token))
    }

    /// Counts a sleep as a sign of life. After the term it fails at once, so it is none.
    fn note_sleep(&self, end: Instant) {
        let mut state = self.shared.lock();
        if state.term_with(self.token).is_some()
            && let Some(heartbeat) = state.heartbeat_of(self.token)
        {
            heartbeat.note_sleep(end);
        }
    }

    /// Fails once the term has ended. Call it with `?` between the steps of your work, as in the [example above](Self).
    /// For a `bool`, use [`is_valid`](Self::is_valid).
    ///
    /// # Errors
    ///
    /// [`NotLeading`](crate::election::ErrorKind::NotLeading) once the term has ended.
    pub fn check(&self) -> Result<(), Error> {
        if self.is_valid() { Ok(()) } else { Err(Error::not_leading(self.token)) }
    }

    /// Tells the [`heartbeat`](crate::election::Builder::heartbeat) that your job is making progress. Costs next to nothing.
    ///
    /// Call it before each step, as in the [example above](Self). It does not check the term.
    #[doc(alias = "heartbeat")]
    pub fn alive(&self) {
        self.shared.set_alive(self.token);
    }

    /// Whether this instance still leads in this term. In a job that returns a `Result`, [`check`](Self::check) is shorter.
    ///
    /// [`for_test`](Self::for_test) has an example.
    #[doc(alias = "is_leader")]
    #[must_use]
    pub fn is_valid(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// A channel that disconnects when the term ends, for crossbeam's `select!`. It never carries a message. In async code,
    /// use [`ended`](Self::ended).
    ///
    /// After a suspend of the machine it may disconnect late, once the elector's thread has woken up;
    /// [`is_valid`](Self::is_valid) is never late.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::crossbeam_channel::{Receiver, select, unbounded};
    /// use taskrunner::election::Leadership;
    ///
    /// fn next_order(leadership: &Leadership, orders: &Receiver<u32>) -> Option<u32> {
    ///     select! {
    ///         recv(orders) -> order => order.ok(),
    ///         recv(leadership.lost()) -> _ => None,
    ///     }
    /// }
    ///
    /// let leadership = Leadership::for_test(1);
    /// let (shop, orders) = unbounded();
    /// shop.send(17)?;
    /// assert_eq!(next_order(&leadership, &orders), Some(17));
    /// leadership.step_down();
    /// assert_eq!(next_order(&leadership, &orders), None);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias("done", "cancelled"))]
    #[must_use]
    pub fn lost(&self) -> &Receiver<()> {
        self.note_wait_by_service_start();
        self.note_may_know_end();
        &self.lost
    }
}
