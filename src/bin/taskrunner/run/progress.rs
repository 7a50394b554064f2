//! Decides which due time of a schedule runs next, without I/O or a clock.

use std::time::{Duration, SystemTime};

use taskrunner::election::{GroupStatus, RunOutcome};
use taskrunner::runner::Schedule;

/// The resolution of due times.
pub(super) const TICK: Duration = Duration::from_millis(1);

/// How far the group has got.
pub(super) struct Progress {
    now: SystemTime,
    /// All due times up to this one are done. `None` for a new schedule.
    done_until: Option<SystemTime>,
    /// The next due time that a leader announced, possibly for another schedule.
    announced: Option<SystemTime>,
    /// The due time of the last run, if that did not finish.
    unfinished: Option<SystemTime>,
}

/// What the leader does next.
pub(super) struct Step {
    /// The due time to run now.
    pub(super) due: Option<SystemTime>,
    /// The progress after this step.
    pub(super) done_until: SystemTime,
    /// The first of the due times that this step passes over without a run.
    pub(super) skipped: Option<SystemTime>,
}

impl From<&GroupStatus> for Progress {
    fn from(status: &GroupStatus) -> Self {
        use RunOutcome::{Abandoned, Interrupted, Running};
        let unfinished =
            status.last_run.as_ref().filter(|run| matches!(run.outcome, Running | Abandoned | Interrupted));
        Self {
            now: status.now,
            done_until: status.last_due,
            announced: status.next_due,
            unfinished: unfinished.and_then(|run| run.due),
        }
    }
}

impl Progress {
    /// Due times up to `idle_since` count as missed.
    pub(super) fn step(&self, schedule: &Schedule, idle_since: SystemTime) -> Step {
        let mut from = self.done_until.unwrap_or(self.now);
        // An interrupted run is repeated under every policy.
        if let Some(due) = self.unfinished.filter(|due| from < *due && *due <= self.now) {
            // With `--missed once`, the repeat also covers the times missed since.
            let (planned, covered) = schedule.plan(due - TICK, idle_since, self.now);
            let done_until = if planned == Some(due) { covered } else { due };
            return Step { due: Some(due), done_until, skipped: None };
        }
        // A changed schedule has missed nothing before the old one was due.
        if let Some(announced) =
            self.announced.filter(|it| schedule.next_after(from).is_some_and(|next| next < *it))
        {
            from = from.max(self.now.min(announced - TICK));
        }
        let (due, done_until) = schedule.plan(from, idle_since, self.now);
        let skipped = schedule.next_after(from).filter(|first| *first <= done_until && Some(*first) != due);
        Step { due, done_until, skipped }
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use taskrunner::runner::Missed;

    use super::*;

    /// The due time, progress and first skipped time of a leader that is promoted at 135 s, for a run every 10 s.
    fn step(missed: Missed, stored: [Option<u64>; 3]) -> (Option<u64>, u64, Option<u64>) {
        let time = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
        let [done_until, announced, unfinished] = stored.map(|it| it.map(time));
        let progress = Progress { now: time(135), done_until, announced, unfinished };
        let step = progress.step(&Schedule::every(Duration::from_secs(10)).missed(missed), progress.now);
        (step.due.map(seconds), seconds(step.done_until), step.skipped.map(seconds))
    }

    #[test]
    fn the_policy_applies_to_missed_times_but_not_to_an_interrupted_run() {
        for (missed, expected) in [
            (Missed::Once, (Some(110), 135, None)),
            (Missed::Skip, (None, 135, Some(110))),
            (Missed::All, (Some(110), 110, None)),
        ] {
            assert_eq!(step(missed, [Some(100), Some(110), None]), expected);
            let done_until = if missed == Missed::Once { 135 } else { 110 };
            assert_eq!(step(missed, [Some(100), Some(110), Some(110)]), (Some(110), done_until, None));
        }
    }

    #[test]
    fn a_new_or_changed_schedule_does_not_catch_up_on_its_past() {
        assert_eq!(step(Missed::All, [None; 3]), (None, 135, None));
        assert_eq!(step(Missed::All, [Some(0), Some(3600), None]), (None, 135, None));
        assert_eq!(
            step(Missed::All, [Some(0), Some(120), None]),
            (Some(120), 120, None),
            "the old one was overdue"
        );
    }

    #[test]
    fn a_clock_that_is_set_back_repeats_nothing_unless_the_jump_is_large() {
        assert_eq!(step(Missed::All, [Some(150), Some(160), None]), (None, 150, None));
        assert_eq!(step(Missed::All, [Some(9000), Some(9010), Some(9010)]), (None, 135, None));
    }
}
