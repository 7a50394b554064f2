//! How long leader work waits for callbacks. It begins only after its term's `on_promote`, which follows all earlier calls.

use std::time::Duration;

use crate::base::Instant;
use crate::election::model::Timing;

/// Leader work that has waited this long is *held up*, which is reported. A task runner's chores then begin anyway.
pub(crate) const HELD_UP_AFTER: Duration = Duration::from_secs(5);

/// What a leader knows about who else could do its job.
#[derive(Clone, Copy)]
pub(crate) enum Replacement {
    /// The store lists a live standby.
    Listed,
    /// It is probably alone. But Go instances, and other programs that share the lease key, are never listed.
    Unknown,
}

/// When to give up a term whose work has waited since this time for one callback of an ended term.
///
/// This is for callbacks that only notify. A short grace period says nothing about how slow those may be. If nobody takes
/// over, giving up delays the job by another `on_demote`. So without a known standby, the work waits much longer.
pub(crate) fn gives_up_at(waiting_since: Instant, replacement: Replacement, timing: &Timing) -> Instant {
    let shortest_wait = match replacement {
        Replacement::Listed => HELD_UP_AFTER,
        Replacement::Unknown => Duration::from_secs(5 * 60),
    };
    waiting_since + timing.grace_period.max(shortest_wait)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::model::Options;

    #[test]
    fn a_held_up_term_is_given_up_in_the_end_even_without_a_known_standby() {
        let timing = Options::default().check().expect("the defaults");
        let ends = [Replacement::Listed, Replacement::Unknown]
            .map(|it| gives_up_at(Instant::from_millis(0), it, &timing));
        assert_eq!(ends, [5000, 300_000].map(Instant::from_millis));
    }
}
