//! Runs the user's closures on threads of their own, so that a slow one delays no chore.

use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, select, unbounded};

use crate::base::Instant;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::threads::StopSignal;

/// How long a chore waits for new calls. Most closures return well within it, which keeps delayed tasks in order.
const FIRST_WAIT: Duration = Duration::from_millis(10);
/// How often a chore checks for results after that.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(10);
/// How long a call can take before it is reported.
const REPORT_AFTER: Duration = Duration::from_secs(5);
const REPORT_EVERY: Duration = Duration::from_secs(60);

type ClosureJob = Box<dyn FnOnce() + Send>;

/// A handle to one such thread.
pub(crate) struct ClosureThread {
    jobs: Sender<ClosureJob>,
    pub(super) first_wait: Duration,
}

impl ClosureThread {
    /// Returns the handle and the body for the caller to spawn, which runs until the signal is set or the handle is dropped.
    pub(crate) fn new() -> (Self, impl FnOnce(&StopSignal) + Send) {
        let (jobs, received) = bounded::<ClosureJob>(1);
        let body = move |exiting: &StopSignal| loop {
            select! {
                recv(received) -> job => match job {
                    Ok(job) => job(),
                    Err(_) => return,
                },
                recv(exiting.receiver()) -> _ => return,
            }
        };
        (Self { jobs, first_wait: FIRST_WAIT }, body)
    }

    /// Prepares a job that evaluates `calls` on the thread. The first [`PendingResults::take`] sends it there.
    ///
    /// `calls` is a lazy iterator that calls the user's closure for each item. It must catch the closure's panics.
    pub(super) fn start<T: Send + 'static>(
        &self,
        calls: impl ExactSizeIterator<Item = T> + Send + 'static,
    ) -> PendingResults<T> {
        let left = calls.len();
        let (sender, results) = unbounded();
        let job: ClosureJob = Box::new(move || {
            for result in calls {
                // The chore has dropped the results.
                if sender.send(result).is_err() {
                    return;
                }
            }
        });

        let now = Instant::now();
        PendingResults {
            unsent: Some((self.jobs.clone(), job)),
            results,
            left,
            wait_until: now + self.first_wait,
            report_at: now + REPORT_AFTER,
        }
    }
}

/// Calls whose results a chore is waiting for. Dropping it cancels those after the current one.
pub(super) struct PendingResults<T> {
    /// The job, until the thread has room for it: a closure from an earlier term may still be running.
    unsent: Option<(Sender<ClosureJob>, ClosureJob)>,
    results: Receiver<T>,
    left: usize,
    /// Until when `take` blocks for results.
    wait_until: Instant,
    /// When the current call is reported as too slow.
    report_at: Instant,
}

impl<T> PendingResults<T> {
    /// Sends the job if it is still unsent, and takes the results that have arrived, in order. It blocks only briefly
    /// after the start.
    pub(super) fn take(&mut self) -> Vec<T> {
        if let Some((jobs, job)) = self.unsent.take()
            && let Err(refused) = jobs.try_send(job)
        {
            self.unsent = Some((jobs, refused.into_inner()));
        }

        let mut results = Vec::new();
        while self.left > 0 {
            match self.results.recv_timeout(self.wait_until.saturating_duration_since(Instant::now())) {
                Ok(result) => {
                    results.push(result);
                    self.left -= 1;
                    self.report_at = Instant::now() + REPORT_AFTER;
                }
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => self.left = 0,
            }
        }
        results
    }

    /// How many results have not been taken.
    pub(super) fn left(&self) -> usize {
        self.left
    }

    /// An error to report, once a minute, if the current call is taking too long.
    pub(super) fn overrun(&mut self, closure: &str, consequence: &str) -> Option<Error> {
        let now = Instant::now();
        if now < self.report_at {
            return None;
        }

        self.report_at = now + REPORT_EVERY;
        let what =
            format!("{closure} has not returned within {REPORT_AFTER:?}; until it does, {consequence}");
        Some(Error::new(ErrorKind::Overrun, what))
    }
}
