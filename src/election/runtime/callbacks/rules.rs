//! What an instance may assume about its `on_promote` and `on_demote`. They may only notify, or they may run the job.

use std::time::Duration;

use crate::election::model::Timing;
use crate::election::runtime::work::clean_up::SHORTEST_SLOW;

/// No callback counts as stuck sooner, so that a grace period of zero does not report every one.
const SHORTEST_STUCK: Duration = Duration::from_millis(100);

/// How long a release waits for the callbacks of its term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CallbackWait {
    /// The callbacks only notify.
    Never,
    #[default]
    SafetyMargin,
    /// They hold a guard.
    GracePeriod,
}

impl CallbackWait {
    /// The meaning of an explicit `wait_for_callbacks`.
    pub(crate) fn explicit(waits: bool) -> Self {
        if waits { Self::GracePeriod } else { Self::Never }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct CallbackRules {
    pub(crate) wait: CallbackWait,
    pub(crate) has_on_promote: bool,
    pub(super) timing: Timing,
}

impl CallbackRules {
    /// Whether the user has set `wait_for_callbacks(true)`.
    pub(super) fn is_awaited(&self) -> bool {
        self.wait == CallbackWait::GracePeriod
    }

    /// Whether `on_promote` must be assumed to start the job. We cannot tell, so it is unless the user has set
    /// `wait_for_callbacks(false)`.
    pub(super) fn starts_job(&self) -> bool {
        self.has_on_promote && self.wait != CallbackWait::Never
    }

    /// Whether a stuck callback is an overrun, which fails `health()` and keeps the instance from contending. It is if
    /// the job depends on the callback: either the release waits for it, or the `on_promote` that starts the next job
    /// would.
    pub(super) fn can_overrun(&self) -> bool {
        self.is_awaited() || self.starts_job()
    }

    /// A callback counts as slow after this time, which is usually the safety margin.
    pub(super) fn slow_after(&self) -> Duration {
        self.timing.callback_limit().max(SHORTEST_SLOW)
    }

    /// A callback is stuck once something has waited this long for it: the grace period.
    pub(super) fn stuck_after(&self) -> Duration {
        self.timing.grace_period.max(SHORTEST_STUCK)
    }
}
