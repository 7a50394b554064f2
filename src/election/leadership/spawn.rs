//! Runs a job of a term on a thread of its own.
//!
//! A *run of `every`* is one call of the user's periodic job. It includes the jobs that it spawns: it waits for them,
//! and does not count as successful if one notes a *setback*. Outside such a run, noting a setback does nothing.

use super::heartbeat::Heartbeat;
use super::{Leadership, Setback};
use crate::base::{caught, named_thread};
use crate::election::model::{Error, WorkResult};

const THREAD_NAME: &str = "tr-spawn";

/// # Spawning a job
impl Leadership {
    /// Runs a job on a new thread, with the protection of [leader work](crate::election::Builder::lead). Call it from
    /// `on_promote`, from a service's start or from any other code that has the term, as often as you like.
    /// For work on a thread that you already have, use [`hold_release`](Self::hold_release).
    ///
    /// - The job must return when its term ends: use [`sleep`](Self::sleep), [`check`](Self::check) or [`lost`](Self::lost).
    ///   Until then it holds the lease, as a [guard](Self::hold_release) does.
    /// - If it returns an error or panics, the term [fails](Self::fail), and another instance takes over. A job that
    ///   serves one client must therefore handle that client's errors itself.
    /// - The term also fails if the system refuses the thread.
    /// - An error after the end of the term is still reported.
    /// - If it returns `Ok(())`, the instance goes on leading, unless the term's leader work has returned and this was its last job.
    /// - All jobs of a term share one [`heartbeat`](crate::election::Builder::heartbeat), from the first one's start. Silence
    ///   after the last has returned ends the term, too.
    ///
    /// Does nothing if the term has ended, or the elector is stopping.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::sync::mpsc::{self, Sender};
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, Leadership, MemoryStore, WorkResult};
    ///
    /// fn send_invoices(leadership: &Leadership, outbox: &Sender<&'static str>) -> WorkResult {
    ///     loop {
    ///         leadership.alive();
    ///         outbox.send("an invoice")?;
    ///         leadership.sleep(Duration::from_secs(2))?;
    ///     }
    /// }
    ///
    /// let (outbox, sent) = mpsc::channel();
    /// let elector = Elector::builder(MemoryStore::new(), "invoices")
    ///     .on_promote(move |leadership| {
    ///         let outbox = outbox.clone();
    ///         leadership.spawn(move |leadership| send_invoices(&leadership, &outbox));
    ///     })
    ///     .start()?;
    ///
    /// assert_eq!(sent.recv_timeout(Duration::from_secs(10))?, "an invoice");
    /// elector.stop()?; // Waits for the job.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn spawn(&self, job: impl FnOnce(Leadership) -> WorkResult + Send + 'static) {
        // A service's start function counts as stoppable once it keeps checking its term. If it is the caller, the
        // job's checks prove nothing about it, so the job gets a clone whose checks are not counted.
        let leadership = self.outside_start();
        let Ok(guard) = leadership.hold_release() else {
            // The term has ended, so the job does not start. If the caller is a run of `every`, it is incomplete.
            self.note_setback(Setback::Interrupted);
            return;
        };

        self.with_heartbeat(Heartbeat::job_spawned);
        // If the caller is a run of `every`, that run lasts until this value is dropped.
        let run_waits_for_job = self.count_job_in_run();
        let body = move || {
            leadership.run_spawned(job);
            // Last, so that a failure is known before the run ends or the lease is released.
            drop(run_waits_for_job);
            drop(guard);
        };

        let spawned = match &self.shared().link {
            Some(link) => (link.spawn)(THREAD_NAME, Box::new(body)),
            // A term made for a test has no elector to own the thread.
            None => spawn_detached(body),
        };
        if let Err(error) = spawned {
            self.report_failure(error);
        }
    }

    /// Runs a spawned job on the calling thread. If the job fails or panics, the term fails.
    fn run_spawned(&self, job: impl FnOnce(Self) -> WorkResult) {
        let failure = self.failure_of(|leadership| {
            let result = job(leadership);
            // Checked here, because `failure_of` drops an error that only reports the end of the term. Even that error
            // must keep a run of `every` from counting as successful.
            if result.is_err() {
                self.note_setback(Setback::Interrupted);
            }
            result
        });
        if let Some(error) = failure {
            self.report_failure(error);
        }

        // Once the term's last job has returned, the heartbeat must not take the silence for a hang.
        self.with_heartbeat(Heartbeat::job_returned);
    }

    /// Runs leader work or a spawned job on the calling thread, and returns its error or its panic. Returns `None` if
    /// the work succeeds, or if its error only says that the term has ended.
    pub(crate) fn failure_of(&self, work: impl FnOnce(Self) -> WorkResult) -> Option<Error> {
        // Formatting the user's error can panic, too.
        let outcome = caught(|| match work(self.clone()) {
            Ok(()) => None,
            Err(error) => self.as_failure(error),
        });
        outcome.unwrap_or_else(|panic| Some(Error::panicked("the leader work", &panic)))
    }
}

/// For a term that was made for a test, and so has no elector to own the thread.
fn spawn_detached(body: impl FnOnce() + Send + 'static) -> Result<(), Error> {
    match named_thread(THREAD_NAME).spawn(body) {
        Ok(_) => Ok(()),
        Err(error) => Err(Error::thread_refused(THREAD_NAME, error)),
    }
}
