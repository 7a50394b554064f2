//! Keeps surplus away from an instance that cannot run it, such as a misconfigured canary.
//!
//! *Surplus* is the shards that members hold beyond an even share. An instance on *probation* is handed none. Otherwise
//! shards would go back and forth: they would fail on that instance, move to the others, and be handed to it again.

use std::ops::Range;
use std::time::Duration;

use crate::base::Instant;
use crate::election::model::Timing;

/// A probation lasts 2 ttls, and doubles with each repetition up to 2 to this power.
const MOST_DOUBLINGS: u32 = 7;
/// The count of probations is reset after this many ttls without one.
const RESET_AFTER_TTLS: u32 = 12;

/// For an instance that sends heartbeats but cannot acquire leases. Reset it when the instance wins one.
#[derive(Debug, Default)]
pub(super) struct LeaseProbation {
    contending_since: Option<Instant>,
    /// The end of the last probation.
    until: Option<Instant>,
    /// How many probations there have been, up to `MOST_DOUBLINGS`.
    count: u32,
}

impl LeaseProbation {
    /// Begins or extends a probation if the instance has contended for half a ttl without a win. Returns whether the
    /// instance is on probation.
    ///
    /// Other members may take this instance's free shards after one ttl. Half a ttl lets the probation begin earlier.
    pub(super) fn update(&mut self, now: Instant, is_contending: bool, ttl: Duration) -> bool {
        let is_on_probation = self.until.is_some_and(|until| now < until);
        if !is_contending {
            self.contending_since = None;
            return is_on_probation;
        }
        let since = *self.contending_since.get_or_insert(now);
        if now < since + ttl / 2 {
            return is_on_probation;
        }

        // A running probation is extended. A new one lasts twice as long as the last.
        if !is_on_probation {
            self.count = MOST_DOUBLINGS.min(self.count + 1);
        }
        self.until = Some(now + ttl * 2_u32.pow(self.count));
        true
    }
}

/// For an instance whose work fails on shards that ran well elsewhere.
///
/// Reset it when no other member has working shards, because then the fault is not this instance's.
#[derive(Debug, Default)]
pub(super) struct WorkProbation {
    /// The start and the end of the last probation.
    last: Option<Range<Instant>>,
    /// How many probations there have been, up to `MOST_DOUBLINGS`.
    count: u32,
    /// How many of the probations came since a term last ran here for a ttl.
    count_since_recovery: u32,
    /// Whether the instance counts as failing in its health, its metrics and the membership record.
    is_reported: bool,
}

impl WorkProbation {
    /// Ends a probation if the work has recovered, and begins one if the work `has_failed` and none is running.
    ///
    /// Returns whether the instance is on probation. `term_starts` says when each of its current terms began.
    pub(super) fn update(
        &mut self,
        now: Instant,
        has_failed: bool,
        term_starts: impl Iterator<Item = Instant>,
        timing: &Timing,
    ) -> bool {
        self.end_if_recovered(term_starts, now, timing.ttl);

        if let Some(Range { start, end }) = self.last {
            if now < end {
                self.report_as_failing_if_repeated(start, now, timing.ttl);
                return true;
            }
            self.forget_old_probations(end, now, timing.ttl);
        }

        // No probation is running here, so the instance is on probation only if one begins now.
        if has_failed {
            self.begin(now, timing);
        }
        has_failed
    }

    /// If the work has recovered, ends the probation and stops reporting the instance as failing.
    ///
    /// The work has recovered if a term began after the last probation did, and has lasted for a ttl.
    fn end_if_recovered(
        &mut self,
        mut term_starts: impl Iterator<Item = Instant>,
        now: Instant,
        ttl: Duration,
    ) {
        let Some(probation) = &mut self.last else { return };
        let has_recovered = term_starts.any(|start| start > probation.start && now >= start + ttl);
        if has_recovered {
            probation.end = probation.end.min(now);
            self.count_since_recovery = 0;
            self.is_reported = false;
        }
    }

    /// Reports the instance as failing if it has been on probation repeatedly. The report waits until the probation has
    /// lasted for a ttl, because the instance is not at fault if the other members fail too.
    fn report_as_failing_if_repeated(&mut self, began_at: Instant, now: Instant, ttl: Duration) {
        if self.is_repeated() && now >= began_at + ttl {
            self.is_reported = true;
        }
    }

    /// Begins a probation, which is longer than the last one.
    fn begin(&mut self, now: Instant, timing: &Timing) {
        self.count = MOST_DOUBLINGS.min(self.count + 1);
        self.count_since_recovery = self.count_since_recovery.saturating_add(1);
        // The instance avoids the failed shards for one `wait` anyway, so the penalty comes on top of that time.
        let end = now + timing.wait + timing.ttl * 2_u32.pow(self.count);
        self.last = Some(now..end);
    }

    /// Whether the probations are too many for a transient fault.
    fn is_repeated(&self) -> bool {
        // Work that fails after more than a ttl looks like a recovery each time, so the total counts too.
        self.count_since_recovery >= 2 || self.count >= 4
    }

    /// After a probation has ended, first stops reporting the instance as failing. Later it resets the counts, so that
    /// an unrelated failure starts with the shortest probation again.
    fn forget_old_probations(&mut self, ended_at: Instant, now: Instant, ttl: Duration) {
        // The instance still counts as failing while it tries its next shards, so that its health does not flap.
        if now >= ended_at + 2 * ttl {
            self.is_reported = false;
        }
        if now >= ended_at + RESET_AFTER_TTLS * ttl {
            *self = Self::default();
        }
    }

    /// Whether the work has failed repeatedly, which a passing fault does not explain.
    pub(super) fn is_reported(&self) -> bool {
        self.is_reported
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;
    use crate::election::model::Options;

    /// Updates the probation of an instance without terms, this many ttls after the start. `wait` is one ttl.
    fn update(probation: &mut WorkProbation, ttls: u32, has_failed: bool) -> bool {
        let ttl = Duration::from_secs(1);
        let timing = Options { ttl, wait: ttl, ..Options::default() }.check().expect("good options");
        probation.update(Instant::from_millis(0) + ttls * ttl, has_failed, iter::empty(), &timing)
    }

    /// When the second probation ends, in ttls. The two last for `wait` plus 2, and `wait` plus 4.
    const END: u32 = 3 + 5;

    fn reported_in_second_probation() -> WorkProbation {
        let mut probation = WorkProbation::default();
        for ttls in 0..END {
            update(&mut probation, ttls, true);
        }
        assert!(probation.is_reported());
        probation
    }

    #[test]
    fn an_instance_counts_as_failing_until_two_ttls_after_its_probation() {
        let mut probation = reported_in_second_probation();
        update(&mut probation, END + 1, false);
        assert!(probation.is_reported());
        update(&mut probation, END + 2, false);
        assert!(!probation.is_reported());
    }

    #[test]
    fn a_failure_long_after_the_last_probation_gets_the_shortest_one_again() {
        // Each row has the ttls without a probation, and the length of the next: `wait` plus 8, or plus 2.
        for (pause, length) in [(RESET_AFTER_TTLS - 1, 9), (RESET_AFTER_TTLS, 3)] {
            let mut probation = reported_in_second_probation();
            let failed_at = END + pause;
            update(&mut probation, failed_at, true);
            assert!(update(&mut probation, failed_at + length - 1, false), "{pause}");
            assert!(!update(&mut probation, failed_at + length, false), "{pause}");
        }
    }
}
