//! The callbacks that only inform: `on_error` and `on_new_leader`. They have their own thread, so that no demotion waits for
//! them.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use crate::base::{caught, locked};
use crate::election::model::{Error, Group, Leader};
use crate::election::runtime::handle::ElectionHandle;
use crate::election::runtime::warnings::{Topic, Warnings};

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

    /// Calls the callbacks until `reports` is closed and empty.
    pub(crate) fn run(mut self, group: &Group, reports: &Reports, warnings: &Warnings) {
        while let Some(report) = reports.pop() {
            let (name, result, election) = match report {
                Report::Error(election, error) => {
                    let shard = election.as_ref().map(|it| &*it.shard);
                    (ON_ERROR, caught(|| self.on_error.as_mut().map(|it| it(shard, error))), election)
                }
                Report::NewLeader(election, leader) => (
                    "on_new_leader",
                    caught(|| self.on_new_leader.as_mut().map(|it| it(leader))),
                    Some(election),
                ),
            };
            match (result, election) {
                (Ok(_), _) => {}
                (Err(panic), Some(election)) => election.callback_panicked(name, &panic),
                (Err(panic), None) => {
                    let message = format!("group {:?}: {}", group.name(), Error::panicked(name, &panic));
                    warnings.log_as(Topic::Panic(name), &message);
                }
            }
        }
    }
}

/// The queue of reports. Adding one never waits.
#[derive(Clone)]
pub(crate) struct Reports {
    queue: Arc<(Mutex<PendingReports>, Condvar)>,
    wants_errors: bool,
    pub(crate) wants_leaders: bool,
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
    reports: VecDeque<Report>,
    dropped_errors: u64,
    is_closed: bool,
}

enum Report {
    /// Without an election, it concerns a whole sharded group.
    Error(Option<Arc<ElectionHandle>>, Error),
    NewLeader(Arc<ElectionHandle>, Leader),
}

impl Reports {
    pub(crate) fn new(callbacks: &ReportCallbacks) -> (Self, ReportsOpen) {
        let (wants_errors, wants_leaders) = (callbacks.on_error.is_some(), callbacks.on_new_leader.is_some());
        let reports = Self { queue: Arc::default(), wants_errors, wants_leaders };
        (reports.clone(), Arc::new(CloseReports(reports)))
    }

    pub(crate) fn error(&self, election: Option<Arc<ElectionHandle>>, error: Error) {
        // Reporting a panic of the error callback to itself would never end.
        if self.wants_errors && !error.is_panic_of(ON_ERROR) {
            self.push(Report::Error(election, error));
        }
    }

    pub(crate) fn new_leader(&self, election: Arc<ElectionHandle>, leader: Leader) {
        self.push(Report::NewLeader(election, leader));
    }

    /// How many errors found the queue full.
    pub(crate) fn dropped_errors(&self) -> u64 {
        locked(&self.queue.0).dropped_errors
    }

    /// Ignores further reports.
    pub(crate) fn close(&self) {
        let (pending, changed) = &*self.queue;
        locked(pending).is_closed = true;
        changed.notify_one();
    }

    fn push(&self, report: Report) {
        let (pending, changed) = &*self.queue;
        let mut pending = locked(pending);
        match report {
            _ if pending.is_closed => return,
            _ if pending.reports.len() < BACKLOG => {}
            Report::Error(..) => return pending.dropped_errors += 1,
            // The present leader must get through, and it outdates the others.
            Report::NewLeader(..) => pending.reports.retain(|it| matches!(it, Report::Error(..))),
        }
        pending.reports.push_back(report);
        changed.notify_one();
    }

    fn pop(&self) -> Option<Report> {
        let (pending, changed) = &*self.queue;
        let waited = changed.wait_while(locked(pending), |it| it.reports.is_empty() && !it.is_closed);
        waited.unwrap_or_else(PoisonError::into_inner).reports.pop_front()
    }
}
