//! The callbacks that only inform: `on_error` and `on_new_leader`. They have their own thread, so that no demotion waits for
//! them.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::base::log::UnheardErrors;
use crate::base::{caught, locked, log};
use crate::election::model::{Error, ErrorKind, Group, Leader};
use crate::election::runtime::handle::ElectionHandle;
use crate::election::runtime::warnings::{Topic, Warnings};

/// How many reports wait for slow callbacks.
const BACKLOG: usize = 256;
const ON_ERROR: &str = "on_error";

/// Gets the shard's name, if the error concerns one.
type ErrorCallback = Box<dyn FnMut(Option<&str>, Error) + Send>;

/// The user's callbacks that run on `tr-reports`.
#[derive(Default)]
pub(crate) struct ReportCallbacks {
    pub(crate) on_error: Option<ErrorCallback>,
    pub(crate) on_new_leader: Option<Box<dyn FnMut(Leader) + Send>>,
}

impl ReportCallbacks {
    pub(crate) fn is_empty(&self) -> bool {
        self.on_error.is_none() && self.on_new_leader.is_none()
    }

    /// Calls the callbacks until `reports` is closed and empty.
    pub(crate) fn run(mut self, group: &Group, reports: &Reports, warnings: &Warnings, log_limit: Duration) {
        while let Some(report) = reports.pop() {
            log::wait_for_reasons_unless(log_limit, || reports.is_filling());
            match report {
                QueuedReport::Error(election, error) => self.call_on_error(election, error, group, warnings),
                QueuedReport::NewLeader(election, leader) => self.call_on_new_leader(&election, leader),
            }
        }
    }

    /// Calls `on_error`. If it panics, the panic is logged, but is not passed to `on_error` again.
    ///
    /// `election` is `None` for an error that concerns all shards. `group` and `warnings` serve to log the panic then.
    fn call_on_error(
        &mut self,
        election: Option<Arc<ElectionHandle>>,
        error: Error,
        group: &Group,
        warnings: &Warnings,
    ) {
        let Some(on_error) = &mut self.on_error else { return };
        let shard = election.as_ref().map(|election| &*election.shard);
        let Err(panic) = caught(|| on_error(shard, error)) else { return };

        match election {
            Some(election) => election.callback_panicked(ON_ERROR, &panic),
            None => {
                let message = format!("group {:?}: {}", group.name(), Error::panicked(ON_ERROR, &panic));
                warnings.log_as(Topic::Panic(ON_ERROR), &message);
            }
        }
    }

    fn call_on_new_leader(&mut self, election: &Arc<ElectionHandle>, leader: Leader) {
        let Some(on_new_leader) = &mut self.on_new_leader else { return };
        if let Err(panic) = caught(|| on_new_leader(leader)) {
            election.callback_panicked("on_new_leader", &panic);
        }
    }
}

/// The queue of reports. Adding one never waits.
#[derive(Clone)]
pub(crate) struct Reports {
    queue: Arc<(Mutex<PendingReports>, Condvar)>,
    has_on_error: bool,
    pub(crate) has_on_new_leader: bool,
    pub(crate) unheard: UnheardErrors,
}

/// Held by each thread that reports. The queue closes with the last one.
pub(crate) type ReportsOpen = Arc<CloseReports>;

pub(crate) struct CloseReports(Reports);

impl Drop for CloseReports {
    fn drop(&mut self) {
        self.0.close();
    }
}

#[derive(Default)]
struct PendingReports {
    reports: VecDeque<QueuedReport>,
    dropped_errors: u64,
    is_closed: bool,
}

enum QueuedReport {
    /// Without an election, it concerns a whole sharded group.
    Error(Option<Arc<ElectionHandle>>, Error),
    NewLeader(Arc<ElectionHandle>, Leader),
}

impl Reports {
    /// Creates an empty queue. It closes when the last clone of the returned `ReportsOpen` is dropped.
    pub(crate) fn new(callbacks: &ReportCallbacks) -> (Self, ReportsOpen) {
        let reports = Self {
            queue: Arc::default(),
            has_on_error: callbacks.on_error.is_some(),
            has_on_new_leader: callbacks.on_new_leader.is_some(),
            unheard: UnheardErrors::default(),
        };
        let open = Arc::new(CloseReports(reports.clone()));
        (reports, open)
    }

    /// Queues a call of `on_error`. Without that callback, a permanent error may have to go to standard error.
    pub(crate) fn error(&self, election: Option<Arc<ElectionHandle>>, error: Error) {
        // Reporting a panic of the error callback to itself would never end.
        if self.has_on_error && !error.is_panic_of(ON_ERROR) {
            self.push(QueuedReport::Error(election, error));
        } else if error.kind() == ErrorKind::Permanent {
            self.unheard.write("taskrunner::election", &error);
        }
    }

    /// Queues a call of `on_new_leader`.
    pub(crate) fn new_leader(&self, election: Arc<ElectionHandle>, leader: Leader) {
        self.push(QueuedReport::NewLeader(election, leader));
    }

    /// Whether reports arrive in a flood, so that a pause could lose some.
    fn is_filling(&self) -> bool {
        let (pending, _) = &*self.queue;
        locked(pending).reports.len() >= BACKLOG / 16
    }

    /// How many errors found the queue full.
    pub(crate) fn dropped_errors(&self) -> u64 {
        let (pending, _) = &*self.queue;
        locked(pending).dropped_errors
    }

    /// Ignores further reports, and lets the thread end once the queue is empty.
    pub(crate) fn close(&self) {
        let (pending, changed) = &*self.queue;
        locked(pending).is_closed = true;
        changed.notify_one();
    }

    /// Queues a report. The driver must not wait for a slow callback, so a full queue drops and counts errors.
    fn push(&self, report: QueuedReport) {
        let (pending, changed) = &*self.queue;
        let mut pending = locked(pending);
        if pending.is_closed {
            return;
        }

        if pending.reports.len() >= BACKLOG {
            if matches!(report, QueuedReport::Error(..)) {
                pending.dropped_errors += 1;
                return;
            }
            // The present leader must get through, and it outdates the earlier ones.
            pending.reports.retain(|queued| !matches!(queued, QueuedReport::NewLeader(..)));
        }
        pending.reports.push_back(report);
        changed.notify_one();
    }

    /// Waits for the next report. `None` once the queue is closed and empty.
    fn pop(&self) -> Option<QueuedReport> {
        let (pending, changed) = &*self.queue;
        let waited =
            changed.wait_while(locked(pending), |pending| pending.reports.is_empty() && !pending.is_closed);
        waited.unwrap_or_else(PoisonError::into_inner).reports.pop_front()
    }
}
