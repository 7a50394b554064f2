//! Finding the task that kills its process, without holding up the others.
//!
//! A task that was present at several crashes is a *suspect*. An instance leaves a *gap* between the starts of suspects. A
//! crash *points to* a suspect that runs alone, or that started last and less than its gap ago.
//!
//! A suspect's gap doubles after each crash that points to it. That rules out a coincidence, and gives the others time to
//! finish. It also doubles with each attempt beyond the last, and so in the end outlasts a slow crash.

use std::time::Duration;

use super::counts::Counts;
use super::entry::Entry;
use super::lifecycle::{MIN_CRASHES, RetryLimits};

/// How many crashes in a row must point to a suspect to single it out.
const CONCLUSIVE: u32 = 4;
/// The same from its last attempt on, where each further one doubles the waits.
const CONCLUSIVE_AT_LAST: u32 = 3;
/// The time in which the suspects of one crashed instance all start.
pub(crate) const SUSPECT_ROUND: Duration = Duration::from_secs(60);
const SHORTEST_GAP: Duration = Duration::from_millis(100);
const LONGEST_FIRST_GAP: Duration = Duration::from_secs(6);

/// What a suspect's crashes prove. They are numbered from 1, and both numbers only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CrashRecord {
    /// The last crash before which it met another suspect.
    pub(crate) shared: u32,
    /// The last crash that does not point to it, or 0 until it has run beside another suspect.
    pub(crate) excused: u32,
}

impl CrashRecord {
    /// It waits for another suspect, or makes one wait.
    pub(crate) fn of_meeting(counts: &Counts) -> Self {
        Self { shared: counts.crashes.saturating_add(1), excused: 0 }
    }

    /// It runs beside another suspect.
    pub(crate) fn with_company(self, counts: &Counts) -> Self {
        Self {
            excused: if self.excused == 0 { counts.crashes } else { self.excused },
            ..Self::of_meeting(counts)
        }
    }

    /// It has also outlasted its gap, or a later suspect has started.
    pub(crate) fn with_next_crash_excused(self) -> Self {
        Self { excused: self.shared, ..self }
    }

    /// Whether this many crashes single it out among the suspects beside it.
    pub(crate) fn is_conclusive(self, crashes: u32) -> bool {
        self.streak(crashes) >= CONCLUSIVE
    }

    /// Whether the task may run beyond its last attempt.
    pub(crate) fn spares(self, counts: &Counts, limits: RetryLimits) -> bool {
        let from_last_attempt = self.streak(counts.crashes).min(limits.extra_attempts(counts));
        self.excused > 0 && !self.is_conclusive(counts.crashes) && from_last_attempt < CONCLUSIVE_AT_LAST
    }

    /// How long after the previous suspect's start this one may start.
    pub(crate) fn gap(self, workers: u32, counts: &Counts, limits: RetryLimits) -> Duration {
        let doublings = self.streak(counts.crashes).min(CONCLUSIVE).max(limits.extra_attempts(counts));
        first_gap(workers).saturating_mul(2_u32.saturating_pow(doublings))
    }

    /// How many crashes in a row have pointed to it since it first ran beside another suspect.
    fn streak(self, crashes: u32) -> u32 {
        if self.excused == 0 { 0 } else { crashes.saturating_sub(self.excused) }
    }
}

impl Entry {
    /// Whether its last delivery ended in a crash, although it was a suspect by then.
    pub(crate) fn keeps_crashing(&self) -> bool {
        self.deliveries > 1 && self.counts().crashes > MIN_CRASHES
    }
}

/// The gap of a new suspect.
pub(crate) fn first_gap(workers: u32) -> Duration {
    (SUSPECT_ROUND / workers.max(1)).clamp(SHORTEST_GAP, LONGEST_FIRST_GAP)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The gap in seconds of each run of a suspect in company, until it is given up. It crashes after this many seconds.
    fn gaps(retries: u32, crashes_after: u64) -> Vec<u64> {
        let limits =
            RetryLimits { retries, callback_tries: 5, callback_pause: SUSPECT_ROUND, is_spared: false };
        let (mut record, mut gaps) = (CrashRecord::default(), Vec::new());
        for crashes in 3..99 {
            let counts = Counts { attempts: crashes + 1, crashes, ..Counts::default() };
            if limits.extra_attempts(&counts) > 0 && !record.spares(&counts, limits) {
                break;
            }
            let gap = record.gap(10, &counts, limits).as_secs();
            record = record.with_company(&counts);
            if gap < crashes_after {
                record = record.with_next_crash_excused();
            }
            gaps.push(gap);
        }
        gaps
    }

    #[test]
    fn the_first_gap_shares_a_minute_among_the_workers() {
        assert_eq!([1, 10, 60, 9999].map(|workers| first_gap(workers).as_millis()), [6000, 6000, 1000, 100]);
    }

    #[test]
    fn a_task_that_crashes_at_once_waits_longer_each_time_and_needs_few_extra_attempts() {
        assert_eq!(gaps(0, 1), [6, 12, 24, 48]);
        assert_eq!(gaps(4, 1), [6, 12, 24, 48, 96, 96]);
    }

    #[test]
    fn a_task_that_takes_long_to_crash_is_given_up_once_its_gap_is_longer() {
        assert_eq!(gaps(0, 20), [6, 6, 12, 24, 48, 96]);
        assert_eq!(gaps(0, 86_400).len(), 18);
    }
}
