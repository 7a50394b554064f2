//! Keeps recurring errors from flooding the log.

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::log::{self, WarningLimit};
use crate::base::{Instant, locked};
use crate::election::model::{Error, ErrorKind, Operation};
use crate::redis::shortened;

/// A job that has waited this long for a callback is *held up*, which is reported.
pub(super) const HELD_UP_AFTER: Duration = Duration::from_secs(5);
/// How often that report is repeated.
pub(super) const REMIND_EVERY: Duration = Duration::from_secs(60);

/// Errors that come closer together belong to one outage.
const SHORTEST_OUTAGE_PAUSE: Duration = Duration::from_secs(10);

/// How many different errors of jobs are logged side by side. Further ones are only counted.
const MOST_CAUSES: usize = 10;
/// An error that has not come for this long makes room for another.
const CAUSE_LIFETIME: Duration = Duration::from_secs(60);

/// What a warning is about. Each topic is counted by itself, over all shards of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Topic {
    Store(Option<Operation>, ErrorKind),
    DemotionOfShard {
        by_job: bool,
    },
    TokenFarAhead,
    LeaderBelowFloor,
    LeaseRestored,
    LeaseParked,
    FailedJob(ErrorKind),
    /// Leader work waits for `on_promote`, or for its record.
    WorkHeldUp,
    /// A clean-up has outlasted its lease.
    LateWork,
    SlowCallback,
    /// A reader has kept its demotion for the whole grace period.
    KeptDemotion,
    /// A term has ended because its jobs had returned.
    JobsReturned,
    /// A clean-up has outlasted the grace period.
    Overrun,
    UnfinishedCleanUp,
    /// The callback with this name has panicked.
    Panic(&'static str),
}

/// Logs each topic at once, and then once a minute with the count. The shards of an instance share one.
#[derive(Clone)]
pub(crate) struct Warnings {
    topics: Arc<Mutex<WarningLimit<Topic>>>,
    /// The recent errors of jobs, and when each came last.
    causes: Arc<Mutex<HashMap<String, Instant>>>,
    /// Whether the present outage has had a warning.
    has_warned_of_outage: Arc<AtomicBool>,
}

impl Warnings {
    /// `wait` is the longest time between the errors of one outage. After a clearly longer gap, an error counts as new.
    pub(crate) fn new(wait: Duration) -> Self {
        let topics = WarningLimit::new(SHORTEST_OUTAGE_PAUSE.max(2 * wait));
        Self {
            topics: Arc::new(Mutex::new(topics)),
            causes: Arc::default(),
            has_warned_of_outage: Arc::default(),
        }
    }

    /// Logs an error of the store.
    pub(crate) fn log(&self, error: &Error) {
        self.log_as(Topic::Store(error.operation(), error.kind()), error);
    }

    /// Logs the end of an outage, at the level at which its errors were logged.
    pub(crate) fn log_recovery(&self, group: &str, failing_since: Instant) {
        let message = format!("group {group:?}: Redis is back after {:.1?}", failing_since.elapsed());
        if self.has_warned_of_outage.swap(false, Ordering::Relaxed) {
            log::warn!("{message}");
        } else {
            log::info!("{message}");
        }
    }

    /// Logs a warning, or only a debug message if the topic has had a warning recently.
    pub(super) fn log_as(&self, topic: Topic, message: &impl Display) {
        let warning = locked(&self.topics).count(topic, Instant::now());
        if warning.is_some() && matches!(topic, Topic::Store(_, ErrorKind::Transient)) {
            self.has_warned_of_outage.store(true, Ordering::Relaxed);
        }
        log::repeated!(warning, message);
    }

    /// Logs a job's error. An error with a new text gets a warning at once, so that a shard that keeps failing does not
    /// hide another shard's error.
    pub(super) fn log_failed_job(&self, group: &str, error: &Error) {
        let now = Instant::now();
        let text = error.to_string();
        let is_new = self.remember_cause(shortened(&text).into_owned(), now);

        // `Some(n)` logs a warning that mentions `n` suppressed errors. `None` logs only a debug message.
        let mut warning = locked(&self.topics).count(Topic::FailedJob(error.kind()), now);
        if is_new && warning.is_none() {
            warning = Some(0);
        }
        log::repeated!(warning, format_args!("group {group:?}: {text}"));
    }

    /// Remembers an error's text, and returns whether it is new.
    ///
    /// While `causes` is full, no text counts as new, so that errors whose text differs each time cannot flood the log.
    fn remember_cause(&self, cause: String, now: Instant) -> bool {
        let mut causes = locked(&self.causes);
        causes.retain(|_, last_at| now < *last_at + CAUSE_LIFETIME);
        let is_known = causes.contains_key(&cause);
        if !is_known && causes.len() >= MOST_CAUSES {
            return false;
        }
        causes.insert(cause, now);
        !is_known
    }

    /// Lets the next error of every topic be logged as a warning, even if it repeats a recent one.
    pub(super) fn reset(&self) {
        locked(&self.topics).reset();
    }
}
