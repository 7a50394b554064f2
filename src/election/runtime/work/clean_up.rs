//! The one check for a clean-up that has outlasted its lease, whether leader work, a guard or a callback did it.
//!
//! Such a clean-up is *late*: the next leader may have started the job while it was still running here.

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
    /// Why the term has ended.
    pub(crate) reason: Reason,
    /// When the state machine ended the term. After a process pause, that is long after the term's deadline. A release counts
    /// its wait from here, too.
    began_at: Instant,
    timing: Timing,
    /// How the lease has ended, and until when it was to last. Not set if it still lasts, or has expired.
    lease_end: OnceLock<(LeaseEnd, Instant)>,
    /// Whether a caller has claimed the one warning that a late clean-up gets.
    is_logged: AtomicBool,
}

/// How a lease has ended before its expiry.
#[derive(Clone, Copy)]
pub(crate) enum LeaseEnd {
    Released,
    /// Redis no longer had it.
    Vanished,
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

    /// Notes that the lease was released or lost, though it was to last until `until`. That decides whether the clean-up
    /// is late, and which remedy to offer. A lease ends only once, so further calls are ignored.
    pub(crate) fn lease_ended_early(&self, end: LeaseEnd, until: Instant) {
        self.lease_end.get_or_init(|| (end, until));
    }

    /// Judges a clean-up that has just finished. Returns how long it took if it is late, and `None` if there is nothing
    /// to warn of.
    pub(crate) fn duration_if_late(&self, shared: &SharedState) -> Option<Duration> {
        let took = self.began_at.elapsed();
        // Every clean-up is allowed the safety margin. If the lease was gone sooner, the user's code is not at fault.
        let is_slow = took > self.timing.callback_limit().max(SHORTEST_SLOW);
        let is_protected = self.is_protected(shared);
        (is_slow && !is_protected).then_some(took)
    }

    /// Whether the term's lease still keeps other instances from leading.
    fn is_protected(&self, shared: &SharedState) -> bool {
        match self.lease_end.get() {
            // Redis has lost the lease. The others wait until it would have expired.
            Some((LeaseEnd::Vanished, until)) => Instant::now() < *until,
            _ => !shared.lease_remaining(self.token).is_zero(),
        }
    }

    /// Returns true only to the first caller, so that a job whose callbacks and guards are both late gets one warning.
    pub(crate) fn claim_warning(&self) -> bool {
        !self.is_logged.swap(true, Ordering::Relaxed)
    }

    /// The error for a late clean-up: what was late, what that risks, and the remedy.
    pub(crate) fn error(&self, cleaner: Cleaner, took: Duration) -> Error {
        let late = format!("took {took:.2?} to finish and outlasted the lease");
        let remedy = self.remedy(cleaner, took);
        let message = match cleaner {
            Cleaner::Work => format!("the clean-up {late}, so the job may have run twice; {remedy}"),
            // These callbacks probably do not run the job, so the message does not say that it may have run twice.
            Cleaner::Notifications => format!("the callbacks {late}; {remedy}"),
            _ => format!("the callbacks {late}, so the job may have run twice; {remedy}"),
        };
        Error::new(ErrorKind::Overrun, message)
    }

    /// What the user should change so that the next clean-up ends within its lease. The first matching cause decides.
    ///
    /// The text ends a message that has already named the late code, so "they" and "them" refer to the callbacks.
    fn remedy(&self, cleaner: Cleaner, took: Duration) -> String {
        let lease_end = self.lease_end.get().map(|(end, _)| *end);
        match (lease_end, cleaner) {
            (_, Cleaner::Notifications) => {
                "set wait_for_callbacks(false) if they only notify, or wait_for_callbacks(true) if the next leader must wait for them".to_owned()
            }
            (_, Cleaner::QueuedCallbacks) => {
                format!("{STOP_SHARDS_IN_PARALLEL}, or set wait_for_callbacks(false) if they only notify")
            }
            (Some(LeaseEnd::Released), Cleaner::ReleasingCallbacks) => {
                "a callback called stop(), step_down() or set_candidate() and waited for the release; \
                 set wait_for_callbacks(true) if they stop a job, or wait_for_callbacks(false) if they only notify"
                    .to_owned()
            }
            // A release waits for work and guards, so the late code is callbacks that were not awaited.
            (Some(LeaseEnd::Released), _) => format!(
                "a release gives them only the safety_margin ({:?}), so use service() or wait_for_callbacks(true) \
                 if they stop a job, or wait_for_callbacks(false) if they only notify",
                self.timing.callback_limit()
            ),
            // In strict mode, a vanished lease protects the clean-up until it would have expired.
            (None | Some(LeaseEnd::Vanished), _) => self.remedy_for_expiry(took),
        }
    }

    /// The remedy for a lease that has expired during the clean-up, which depends on why it was not renewed.
    fn remedy_for_expiry(&self, took: Duration) -> String {
        let grace_period = self.timing.grace_period;
        let is_outage = matches!(self.reason, Reason::Expired | Reason::RenewError);
        match self.reason {
            Reason::Silent => {
                "a job that misses its heartbeat gets no renewal, so give its calls timeouts or raise heartbeat".to_owned()
            }
            // Renewals stop after the grace period. In an outage they fail anyway, so a longer one would not help.
            _ if took > grace_period && !is_outage => format!("set grace_period to {:?}", with_headroom(took)),
            _ => self.remedy_for_outage(took),
        }
    }

    /// Advises a safety margin that covers the time the clean-up `took`. When renewals fail, a clean-up has only that
    /// margin. Also advises a ttl if the builder would reject the new margin with the present ttl.
    fn remedy_for_outage(&self, took: Duration) -> String {
        let Timing { ttl, jitter, safety_margin, .. } = self.timing;
        let margin = with_headroom(took).max(safety_margin);
        let remedy = format!("the lease could not be renewed, so set safety_margin to {margin:?}");
        match ttl_for(Some(margin), jitter, ttl) {
            Some(needed_ttl) if needed_ttl != ttl => format!("{remedy} and ttl to {needed_ttl:?}"),
            _ => remedy,
        }
    }
}

/// The setting to suggest for a clean-up that took this long: 20 % more, rounded up to tenths of a second.
fn with_headroom(took: Duration) -> Duration {
    let tenths = (took.as_secs_f64() * 12.0).ceil() as u64;
    Duration::from_millis(tenths * 100)
}
