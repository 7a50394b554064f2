//! The one check for a clean-up that has outlasted its lease, whether leader work, a guard or a callback did it.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::base::Instant;
use crate::election::leadership::SharedState;
use crate::election::model::{Error, ErrorKind, Reason, Timing, ttl_for};

/// No clean-up counts as slow sooner, so that a grace period of zero does not report every one.
pub(crate) const SHORTEST_SLOW: Duration = Duration::from_millis(20);

pub(crate) const STOP_SHARDS_IN_PARALLEL: &str =
    "one thread calls the callbacks of all shards in turn, so use service(), which stops them in parallel";

/// The time from the end of a term until the user's code for it has returned.
pub(crate) struct CleanUp {
    pub(crate) token: u64,
    reason: Reason,
    /// When the state machine ended the term. After a process pause, that is long after the term's deadline. A release counts
    /// its wait from here, too.
    began_at: Instant,
    timing: Timing,
    /// Not set if the lease still lasts, or has expired.
    lease_end: OnceLock<LeaseEnd>,
    is_logged: AtomicBool,
}

/// How a lease has ended before its expiry.
#[derive(Clone, Copy)]
pub(crate) enum LeaseEnd {
    Released,
    /// Redis no longer had it, though it was to last until this time.
    Vanished {
        until: Instant,
    },
}

/// The code that has finished its clean-up.
#[derive(Clone, Copy)]
pub(crate) enum Cleaner {
    /// Leader work, or the holder of a guard.
    Work,
    Callbacks,
    /// Callbacks that probably do not run the job.
    Notifications,
    /// Callbacks that have mostly waited for those of other shards.
    QueuedCallbacks,
    /// Callbacks of which one has waited for the release.
    ReleasingCallbacks,
}

impl CleanUp {
    pub(crate) fn begin(token: u64, reason: Reason, began_at: Instant, timing: Timing) -> Self {
        Self {
            token,
            reason,
            began_at,
            timing,
            lease_end: OnceLock::new(),
            is_logged: AtomicBool::new(false),
        }
    }

    /// Notes how the lease has ended, unless that is known already.
    pub(crate) fn lease_ended(&self, end: LeaseEnd) {
        self.lease_end.get_or_init(|| end);
    }

    /// How long the clean-up has taken, if it has outlasted its lease. Every clean-up may take the safety margin.
    pub(crate) fn late_after(&self, shared: &SharedState) -> Option<Duration> {
        let took = self.began_at.elapsed();
        let is_slow = took > self.timing.callback_limit().max(SHORTEST_SLOW);
        let is_protected = match self.lease_end.get() {
            // In strict mode, the others wait until the lease would have expired.
            Some(LeaseEnd::Vanished { until }) => self.timing.strict.is_some() && Instant::now() < *until,
            _ => !shared.lease_remaining(self.token).is_zero(),
        };
        (is_slow && !is_protected).then_some(took)
    }

    /// True only for the first caller, since a job can be late both in its callbacks and in its guards.
    pub(crate) fn take_turn_to_log(&self) -> bool {
        !self.is_logged.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn error(&self, cleaner: Cleaner, took: Duration) -> Error {
        let late = format!("took {took:.2?} to finish and outlasted the lease");
        let remedy = self.remedy(cleaner, took);
        let message = match cleaner {
            Cleaner::Work => format!("the clean-up {late}, so the job may have run twice; {remedy}"),
            Cleaner::Notifications => format!("the callbacks {late}; {remedy}"),
            _ => format!("the callbacks {late}, so the job may have run twice; {remedy}"),
        };
        Error::new(ErrorKind::Overrun, message)
    }

    fn remedy(&self, cleaner: Cleaner, took: Duration) -> String {
        let Timing { ttl, jitter, safety_margin, grace_period, strict, .. } = self.timing;
        // A fifth more, in tenths of a second.
        let enough = Duration::from_millis((took.as_secs_f64() * 12.0).ceil() as u64 * 100);
        let is_outage = matches!(self.reason, Reason::Expired | Reason::RenewError);

        match (self.lease_end.get(), cleaner) {
            (_, Cleaner::Notifications) => {
                "set wait_for_callbacks(false) if they only notify, or wait_for_callbacks(true) if the next leader must wait for them".to_owned()
            }
            (Some(LeaseEnd::Vanished { .. }), _) if strict.is_none() => {
                "Redis had lost the lease, so turn on its persistence or use strict mode".to_owned()
            }
            (_, Cleaner::QueuedCallbacks) => {
                format!("{STOP_SHARDS_IN_PARALLEL}, or set wait_for_callbacks(false) if they only notify")
            }
            (Some(LeaseEnd::Released), Cleaner::ReleasingCallbacks) => {
                "a callback called stop(), step_down() or set_candidate() and waited for the release; \
                 set wait_for_callbacks(true) if they stop a job, or wait_for_callbacks(false) if they only notify"
                    .to_owned()
            }
            (Some(LeaseEnd::Released), _) => format!(
                "a release gives them only the safety_margin ({:?}), so use service() or wait_for_callbacks(true) \
                 if they stop a job, or wait_for_callbacks(false) if they only notify",
                self.timing.callback_limit()
            ),
            _ if self.reason == Reason::Silent => {
                "a job that misses its heartbeat gets no renewal, so give its calls timeouts or raise heartbeat".to_owned()
            }
            _ if took > grace_period && !is_outage => format!("set grace_period to {enough:?}"),
            _ => {
                let margin = enough.max(safety_margin);
                let new_ttl = ttl_for(Some(margin), jitter, ttl).filter(|new_ttl| *new_ttl != ttl);
                let and_ttl = new_ttl.map(|ttl| format!(" and ttl to {ttl:?}")).unwrap_or_default();
                format!("the lease could not be renewed, so set safety_margin to {margin:?}{and_ttl}")
            }
        }
    }
}
