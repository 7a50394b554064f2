//! Holds the release of a lease back while the user's code cleans up.
//!
//! The *driver* is the thread that runs the election. After a term, it waits for the last guard before it sends the
//! release.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread;

use super::Leadership;
use super::state::GuardNews;
use crate::election::model::{Error, Hold, ReaderHold};

thread_local! {
    /// Whether a panic on this thread has dropped a guard. The guard's destructor sets it, and [`Leadership::stop_job`]
    /// reads it to learn whether the code that panicked held a guard.
    static HAS_UNWOUND_GUARD: Cell<bool> = const { Cell::new(false) };
}

/// Holds the release of a term's lease back until it is dropped. Made by [`Leadership::hold_release`].
///
/// It can move to another thread. If a panic drops it, the term [fails](Leadership::fail).
#[derive(Debug)]
#[must_use = "dropping the guard lets the release go ahead"]
pub struct ReleaseGuard {
    leadership: Leadership,
    hold: Hold,
    /// False for the elector's own guards, and for one that a destructor takes during an earlier panic.
    fails_on_panic: bool,
    /// False if the driver drops it, which must not wait for room in its own inbox.
    wakes_driver: bool,
}

/// # Work on your own threads
impl Leadership {
    /// Protects work that does not run in [`lead`](crate::election::Builder::lead): the lease is not released until the guard is
    /// dropped. Choose it for work in a thread pool. For a job on a thread of its own, [`spawn`](Self::spawn) is simpler.
    ///
    /// The call does no I/O. If a panic drops the guard, the term [fails](Self::fail) and another instance takes over.
    ///
    /// The term still ends at once on a stop, step-down, resignation or drain. The elector then keeps renewing the lease
    /// until all guards are dropped, as it does for leader work. A guard that outlasts the
    /// [`grace_period`](crate::election::Builder::grace_period) is an [`Overrun`](crate::election::ErrorKind::Overrun); that option says
    /// when the lease then expires. This instance does not contend while a guard of an earlier term exists.
    ///
    /// The lease still expires if the store is unreachable, or if a job under a
    /// [`heartbeat`](crate::election::Builder::heartbeat) hangs. [`lease_remaining`](Self::lease_remaining) says how long is left.
    ///
    /// `stop()`, `step_down()` and `set_candidate(false)` wait for the guard, so a thread must drop its guard before it
    /// calls them. [`Leadership::step_down`] does not wait.
    ///
    /// # Errors
    ///
    /// [`NotLeading`](crate::election::ErrorKind::NotLeading) once the term has ended. Do not start the work then.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::{sync::mpsc, thread, time::Duration};
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "invoices").start()?;
    /// let leadership = elector.wait_for_leadership(Duration::from_secs(10))?;
    /// let (outbox, sent) = mpsc::channel();
    /// let guard = leadership.hold_release()?;
    /// // Stands for a thread pool.
    /// thread::spawn(move || {
    ///     _ = outbox.send("an invoice");
    ///     drop(guard);
    /// });
    ///
    /// elector.stop()?; // Waits for the guard.
    /// assert_eq!(sent.try_recv()?, "an invoice");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "guard")]
    pub fn hold_release(&self) -> Result<ReleaseGuard, Error> {
        self.shared().try_add_guard(self.token(), Hold::Guard).inspect_err(|_| self.note_may_know_end())?;
        let mut guard = ReleaseGuard::counted(self, Hold::Guard);
        // A guard that a destructor takes during a panic must not fail the term for that earlier panic.
        guard.fails_on_panic = !thread::panicking();
        Ok(guard)
    }

    /// The guard for the work of `Elector::run`. Fails if the term has ended.
    pub(crate) fn hold_for_work(&self) -> Result<ReleaseGuard, Error> {
        self.shared().try_add_guard(self.token(), Hold::LeaderWork)?;
        Ok(ReleaseGuard::counted(self, Hold::LeaderWork))
    }

    /// What this term's demotion carries through its channel. Dropping it tells the driver that the reader is done.
    pub(crate) fn hold_for_reader(&self) -> ReaderHold {
        struct Reading(Leadership);
        impl Drop for Reading {
            fn drop(&mut self) {
                if self.0.dismiss_reader() {
                    self.0.shared().wake_driver_after_term(self.0.token());
                }
            }
        }
        ReaderHold { _guard: Some(Arc::new(Reading(self.unowned()))) }
    }

    /// Whether the program has asked for the channel of demotions.
    pub(crate) fn has_reader(&self) -> bool {
        self.shared().has_reader()
    }

    /// Lets this term's release go ahead without a reader of the channels. Returns whether it was waiting for one.
    pub(crate) fn dismiss_reader(&self) -> bool {
        self.shared().dismiss_reader(self.token())
    }

    /// Runs `stop`, the user's code that stops this term's job, and passes its panic on. `stop_name` identifies that
    /// code in the error message.
    ///
    /// If `stop` panics, the job may run for ever beside the next leader's. So this records an error that fails the
    /// health check until the process restarts. A job that holds a guard is exempt, because the guard tells us when it
    /// ends.
    pub(crate) fn stop_job<T>(&self, stop_name: &str, stop: impl FnOnce() -> T) -> T {
        // `has_job_taken_guard` must learn whether `stop` itself held a guard when it panicked. An earlier panic on
        // this thread may have left the flag set.
        HAS_UNWOUND_GUARD.set(false);
        let panic = match catch_unwind(AssertUnwindSafe(stop)) {
            Ok(stopped) => return stopped,
            Err(panic) => panic,
        };

        // `common` is the state that this instance's elections share. Only a term made for a test lacks it.
        if !self.has_job_taken_guard()
            && let Some(common) = self.shared().common()
        {
            let group = self.group().map_or("", |group| group.name());
            common.unstopped_job.get_or_init(|| Error::job_unstopped(group, self.token(), stop_name));
        }
        resume_unwind(panic)
    }

    /// Whether a guard of the user's tells us when the job ends. For [`stop_job`](Self::stop_job), once it has caught a panic.
    fn has_job_taken_guard(&self) -> bool {
        let has_user_taken_guard = self.shared().lock().guards.covers_job;
        // A guard that the panic has dropped belonged to the code that stops the job, and says nothing about the job.
        has_user_taken_guard && !HAS_UNWOUND_GUARD.get()
    }
}

impl ReleaseGuard {
    /// The guard for a new term's leader work or callbacks.
    ///
    /// It does not check that the term lasts. So only the driver may call this, before its state machine gets another
    /// input that could end the term.
    pub(crate) fn on_promotion(leadership: &Leadership, hold: Hold) -> Self {
        leadership.shared().add_guard(hold);
        Self::counted(leadership, hold)
    }

    /// A second guard, which cannot be too late while this one exists.
    pub(crate) fn with(&self, hold: Hold) -> Self {
        Self::on_promotion(&self.leadership, hold)
    }

    fn counted(leadership: &Leadership, hold: Hold) -> Self {
        Self { leadership: leadership.unowned(), hold, fails_on_panic: false, wakes_driver: true }
    }

    /// Drops the guard on the driver's own thread. The usual wake-up message could deadlock on a full inbox, so none is
    /// sent. The driver must give its state machine an input instead, so that the release goes ahead.
    pub(crate) fn drop_on_driver(mut self) {
        self.wakes_driver = false;
    }
}

impl Drop for ReleaseGuard {
    /// Lets the release go ahead if this is the last guard, and ends a term whose leader work has returned. If a panic
    /// drops the guard, the term fails first.
    fn drop(&mut self) {
        if self.fails_on_panic && thread::panicking() {
            // Tells `stop_job`, if it catches this panic, that the code that panicked held a guard.
            HAS_UNWOUND_GUARD.set(true);
            self.leadership.report_failure(Error::guard_panicked());
        }

        // A shard whose service is still starting is rebalanced only if the start would notice the end of its term.
        // One that takes guard after guard would, like one that calls `check()` in a loop, so this counts as a check.
        self.leadership.note_check_by_service_start();

        let shared = self.leadership.shared();
        let token = self.leadership.token();
        match (shared.remove_guard(self.hold), &shared.link) {
            (GuardNews::ReleaseMayBeDue, _) if self.wakes_driver => shared.wake_driver_after_term(token),
            (GuardNews::WorkReturned, Some(link)) => (link.work_returned)(token),
            _ => {}
        }
    }
}
