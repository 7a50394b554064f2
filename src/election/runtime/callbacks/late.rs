//! Reports callbacks whose clean-up has outlasted its lease. Shards that end together get one report, with the time that
//! covers them all.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use super::rules::{CallbackRules, CallbackWait};
use crate::election::model::Error;
use crate::election::runtime::handle::ElectionHandle;
use crate::election::runtime::warnings::Topic;
use crate::election::runtime::work::clean_up::{CleanUp, Cleaner};

thread_local! {
    /// Whether a callback on this thread has waited for a release, which in turn waited for the callback.
    pub(crate) static HAS_WAITED_FOR_RELEASE: Cell<bool> = const { Cell::new(false) };
}

/// The late clean-ups since the last report.
#[derive(Default)]
pub(super) struct LateCallbacks {
    slowest: Option<LateCleanUp>,
    /// Whether any of them is an error, and not only worth a warning.
    reaches_on_error: bool,
}

struct LateCleanUp {
    election: Arc<ElectionHandle>,
    took: Duration,
    error: Error,
    /// False if the job's guard was late too, and that is in the log already.
    must_log: bool,
}

impl LateCallbacks {
    /// Notes a clean-up that has just ended, if it is late. `in_on_demote` is the part of it that its own `on_demote` took.
    pub(super) fn note(
        &mut self,
        election: &Arc<ElectionHandle>,
        clean_up: &CleanUp,
        in_on_demote: Duration,
        rules: &CallbackRules,
    ) {
        let Some(took) = clean_up.duration_if_late(&election.shared) else { return };
        if rules.wait == CallbackWait::Never {
            return;
        }

        let reaches_on_error = is_error(election, took, rules);
        self.reaches_on_error |= reaches_on_error;
        let must_log = clean_up.claim_warning();

        // Only the slowest clean-up is reported.
        if self.slowest.as_ref().is_some_and(|slowest| slowest.took >= took) {
            return;
        }

        // The likely cause decides which remedy the message offers.
        let in_queue = took.saturating_sub(in_on_demote);
        let has_queued_long = in_queue > rules.slow_after() && in_queue > in_on_demote / 2;
        let cleaner = if HAS_WAITED_FOR_RELEASE.get() {
            Cleaner::ReleasingCallbacks
        } else if !rules.is_awaited() && !reaches_on_error {
            Cleaner::Notifications
        } else if election.group.is_shard() && has_queued_long {
            Cleaner::QueuedCallbacks
        } else {
            Cleaner::Callbacks
        };
        let error = clean_up.error(cleaner, took);
        self.slowest = Some(LateCleanUp { election: Arc::clone(election), took, error, must_log });
    }

    /// Whether [`report`](Self::report) has a late clean-up to report, or a flag to reset.
    pub(super) fn is_pending(&self) -> bool {
        self.slowest.is_some() || HAS_WAITED_FOR_RELEASE.get()
    }

    /// Reports the slowest clean-up, and forgets all of them.
    pub(super) fn report(&mut self) {
        HAS_WAITED_FOR_RELEASE.set(false);
        let Self { slowest, reaches_on_error } = std::mem::take(self);
        let Some(slowest) = slowest else { return };

        if slowest.must_log {
            slowest.election.log_counted(Topic::LateCallbacks, &slowest.error);
        }
        if reaches_on_error {
            slowest.election.publish_error(slowest.error);
        }
    }
}

/// Whether callbacks that have outlasted their lease are an error for `on_error`, rather than only a warning.
fn is_error(election: &ElectionHandle, took: Duration, rules: &CallbackRules) -> bool {
    if rules.is_awaited() {
        // After the grace period, the machine has already reported an overrun.
        took < rules.timing.grace_period
    } else {
        // Only then do the callbacks seem to run the job.
        rules.has_on_promote && !election.leader_work.is_used()
    }
}
