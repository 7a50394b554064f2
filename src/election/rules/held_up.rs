//! How long leader work waits for callbacks. It begins only after its term's `on_promote`, which follows all earlier calls.

use std::time::Duration;

use crate::base::Instant;
use crate::election::model::Timing;

/// Leader work that has waited this long is *held up*, which is reported. A task runner's chores then begin anyway.
pub(crate) const HELD_UP_AFTER: Duration = Duration::from_secs(5);

/// When to give up a term whose work has waited since this time for one callback of an ended term.
///
/// This is for callbacks that only notify. A short grace period says nothing about how slow those may be.
pub(crate) fn gives_up_at(waiting_since: Instant, timing: &Timing) -> Instant {
    waiting_since + timing.grace_period.max(HELD_UP_AFTER)
}
