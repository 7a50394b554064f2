//! Finding the task that kills its process, without holding up the others.
//!
//! A task that was present at several crashes is a *suspect*. An instance leaves a *gap* between the starts of suspects, so
//! that a crash within the gap *points to* the one that started last.
//!
//! A suspect that always crashes alone is given up after its last
//! attempt. One that has had company is given up only after [`PROVING_CRASHES`] crashes in a row have pointed to it, from its last
//! attempt on. Its gap doubles each time, which rules out a coincidence, and in the end outlasts a slow crash.

use std::time::Duration;

use super::counts::Counts;
use super::lifecycle::RetryLimits;

const PROVING_CRASHES: u32 = 3;
/// The time in which the suspects of one crashed instance all start.
const ROUND: Duration = Duration::from_secs(60);
const SHORTEST_GAP: Duration = Duration::from_millis(100);
const LONGEST_FIRST_GAP: Duration = Duration::from_secs(6);

/// What a suspect's crashes prove. They are numbered from 1, and both numbers only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CrashRecord {
    /// The last crash before which it met another suspect.
    pub(crate) shared: u32,
    /// The last crash that is no evidence against it.
    pub(crate) excused: u32,
}

impl CrashRecord {
    /// It waits for another suspect, or makes one wait.
    pub(crate) fn of_meeting(counts: &Counts) -> Self {
        Self { shared: counts.crashes.saturating_add(1), excused: 0 }
    }

    /// It runs beside another suspect, so the crashes before its last attempt do not count.
    pub(crate) fn of_company(counts: &Counts, limits: RetryLimits) -> Self {
        let other_attempts = counts.attempts.saturating_sub(counts.crashes);
        Self { excused: limits.last_attempt().saturating_sub(other_attempts), ..Self::of_meeting(counts) }
    }

    /// It has also outlasted its gap, or a later suspect has started, so the next crash does not point to it.
    pub(crate) fn with_next_crash_excused(self) -> Self {
        Self { excused: self.excused.max(self.shared), ..self }
    }

    /// Whether the task may run beyond its last attempt.
    pub(crate) fn spares(self, counts: &Counts) -> bool {
        counts.crashes < self.excused.saturating_add(PROVING_CRASHES)
    }
}

/// The delay after the previous suspect's start. It has no maximum, or a slower crash would repeat for ever.
pub(crate) fn suspect_gap(workers: u32, extra_attempts: u32) -> Duration {
    let first = (ROUND / workers.max(1)).clamp(SHORTEST_GAP, LONGEST_FIRST_GAP);
    first.saturating_mul(2_u32.saturating_pow(extra_attempts))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gap_shares_a_minute_among_the_workers_and_doubles_with_each_extra_attempt() {
        let gaps = [(1, 0), (10, 0), (60, 0), (9999, 0), (10, 2), (10, 10)];
        let gaps = gaps.map(|(workers, extra)| suspect_gap(workers, extra).as_millis());
        assert_eq!(gaps, [6000, 6000, 1000, 100, 24_000, 6_144_000]);
    }

    #[test]
    fn a_suspect_in_company_is_spared_until_three_crashes_have_pointed_to_it() {
        let limits = RetryLimits { retries: 0, callback_tries: 5, callback_pause: ROUND, is_spared: false };
        let after = |crashes| Counts { attempts: crashes + 1, crashes, ..Counts::default() };
        let given_up_after =
            |record: CrashRecord| (limits.last_attempt()..99).find(|it| !record.spares(&after(*it)));
        assert_eq!(given_up_after(CrashRecord::of_meeting(&after(4))), Some(5));
        assert_eq!(given_up_after(CrashRecord::of_company(&after(3), limits)), Some(7));
        assert_eq!(given_up_after(CrashRecord::of_company(&after(6), limits)), Some(7));
        assert_eq!(
            given_up_after(CrashRecord::of_company(&after(6), limits).with_next_crash_excused()),
            Some(10)
        );
    }
}
