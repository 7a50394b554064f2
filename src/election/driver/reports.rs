//! The callbacks that only inform: `on_error` and `on_new_leader`. They have their own thread, so that no demotion waits for
//! them.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use super::thread::{ElectorId, Thread, ThreadRole};
use crate::election::error::Error;
use crate::election::status::Leader;
use crate::panics::{caught, locked};

/// How many reports wait for slow callbacks.
const BACKLOG: usize = 256;
const ON_ERROR: &str = "on_error";

/// Gets the shard's name, if the error concerns one.
type ErrorCallback = Box<dyn FnMut(Option<&str>, Error) + Send>;

#[derive(Default)]
pub(crate) struct ReportCallbacks {
    pub(crate) on_error: Option<ErrorCallback>,
    pub(crate) on_new_leader: Option<Box<dyn FnMut(Leader) + Send>>,
}

impl ReportCallbacks {
    pub(crate) fn is_empty(&self) -> bool {
        self.on_error.is_none() && self.on_new_leader.is_none()
    }

    /// Starts the thread, if there is a callback. It ends when `reports` is closed and empty.
    pub(crate) fn start(
        mut self,
        owner: ElectorId,
        reports: &Reports,
        on_panic: impl Fn(Error) + Send + 'static,
    ) -> Result<Option<Thread>, Error> {
        if self.is_empty() {
            reports.close();
            return Ok(None);
        }
        let reports = reports.clone();
        let body = move || {
            while let Some(report) = reports.pop() {
                self.call(report).unwrap_or_else(&on_panic);
            }
        };
        Thread::spawn(owner, ThreadRole::Callback, "tr-reports", body).map(Some)
    }

    fn call(&mut self, report: Report) -> Result<(), Error> {
        let (name, result) = match report {
            Report::Error(shard, error) => {
                (ON_ERROR, caught(|| self.on_error.as_mut().map(|it| it(shard.as_deref(), error))))
            }
            Report::NewLeader(leader) => {
                ("on_new_leader", caught(|| self.on_new_leader.as_mut().map(|it| it(leader))))
            }
        };
        result.map(drop).map_err(|panic| Error::panicked(name, &panic))
    }
}

/// The queue of reports. Adding one never waits.
#[derive(Clone, Default)]
pub(crate) struct Reports(Arc<(Mutex<PendingReports>, Condvar)>);

#[derive(Default)]
struct PendingReports {
    reports: VecDeque<Report>,
    dropped_errors: u64,
    is_closed: bool,
}

enum Report {
    Error(Option<Arc<str>>, Error),
    NewLeader(Leader),
}

impl Reports {
    pub(crate) fn error(&self, shard: Option<Arc<str>>, error: Error) {
        // Reporting a panic of the error callback to itself would never end.
        if !error.is_panic_of(ON_ERROR) {
            self.push(Report::Error(shard, error));
        }
    }

    pub(crate) fn new_leader(&self, leader: Leader) {
        self.push(Report::NewLeader(leader));
    }

    /// How many errors found the queue full.
    pub(crate) fn dropped_errors(&self) -> u64 {
        locked(&self.0.0).dropped_errors
    }

    /// Ignores further reports.
    pub(crate) fn close(&self) {
        let (pending, changed) = &*self.0;
        locked(pending).is_closed = true;
        changed.notify_one();
    }

    fn push(&self, report: Report) {
        let (pending, changed) = &*self.0;
        let mut pending = locked(pending);
        match report {
            _ if pending.is_closed => return,
            _ if pending.reports.len() < BACKLOG => {}
            Report::Error(..) => return pending.dropped_errors += 1,
            // The present leader must get through, and it outdates the others.
            Report::NewLeader(_) => pending.reports.retain(|it| matches!(it, Report::Error(..))),
        }
        pending.reports.push_back(report);
        changed.notify_one();
    }

    fn pop(&self) -> Option<Report> {
        let (pending, changed) = &*self.0;
        let waited = changed.wait_while(locked(pending), |it| it.reports.is_empty() && !it.is_closed);
        waited.unwrap_or_else(PoisonError::into_inner).reports.pop_front()
    }
}
