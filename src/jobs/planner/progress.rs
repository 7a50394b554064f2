//! Decides which due time of a schedule runs next, without I/O or a clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::state::Timetable;
use crate::base::text::counted;
use crate::records::{GroupStatus, RunOutcome, RunRecord};
use crate::schedule::{Missed, Schedule};

/// The resolution of due times.
pub(super) const TICK: Duration = Duration::from_millis(1);
/// The most skipped due times that one entry of the history counts.
const MAX_COUNTED: usize = 1000;

/// How far the group has got.
#[derive(Clone, Copy)]
pub(super) struct DueProgress {
    pub(super) now: SystemTime,
    /// All due times up to this one are done. `None` for a new schedule.
    pub(super) done_until: Option<SystemTime>,
    /// The next due time that a leader announced, possibly for another schedule.
    pub(super) announced: Option<SystemTime>,
    /// The due time of the last run, if that did not succeed. It is still open unless it is done.
    pub(super) unfinished: Option<SystemTime>,
    pub(super) resumed_at: Option<SystemTime>,
    /// When the job was last added to its crontab.
    pub(super) listed_at: Option<SystemTime>,
    /// When the last run began, if it had no due time and succeeded.
    pub(super) ran_unscheduled_at: Option<SystemTime>,
}

/// What becomes of the next due time. Once the step is complete, all times up to `done_until` are done.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DueStep {
    Run { due: SystemTime, done_until: SystemTime },
    Skip { first: SystemTime, done_until: SystemTime, reason: SkipReason },
    Wait { done_until: SystemTime },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SkipReason {
    Missed,
    TooLate,
    Paused,
    Removed,
    /// Another run has done their work.
    Covered,
}

impl SkipReason {
    pub(super) fn describe(self, timetable: &Timetable, first: SystemTime, until: SystemTime) -> String {
        let times = std::iter::successors(Some(first), |time| timetable.schedule.next_after(*time));
        let count = match times.take_while(|time| *time <= until).take(MAX_COUNTED + 1).count() {
            count @ ..=MAX_COUNTED => counted(count, "due time"),
            _ => format!("more than {MAX_COUNTED} due times"),
        };
        let why = match self {
            Self::Missed => "no machine was free to run the job, or its last run was still going",
            Self::TooLate => "the run would have been too late",
            Self::Paused => "the job was paused",
            Self::Removed => RunRecord::REMOVED,
            Self::Covered => "a later run has made up for it",
        };
        format!("{count}; {why}")
    }
}

impl From<&GroupStatus> for DueProgress {
    fn from(record: &GroupStatus) -> Self {
        let succeeded = record.last_run.as_ref().filter(|run| run.outcome == RunOutcome::Succeeded);
        let unfinished = record.last_run.as_ref().filter(|run| run.outcome != RunOutcome::Succeeded);
        Self {
            now: record.now,
            done_until: record.last_due,
            announced: record.job.announced,
            unfinished: unfinished.and_then(|run| run.due),
            resumed_at: record.job.resumed_at,
            listed_at: None,
            ran_unscheduled_at: succeeded.filter(|run| run.due.is_none()).map(|run| run.started_at),
        }
    }
}

impl DueProgress {
    /// Whether Redis has lost this progress, as in a failover or a restart from a snapshot.
    pub(super) fn is_ahead_of(&self, record: &GroupStatus) -> bool {
        // A time in the future means that the clock was set back.
        let known: Option<SystemTime> = self.done_until.filter(|at| *at <= record.now);
        // A difference of less than a tick is only rounding.
        record.last_due.is_some_and(|stored| known >= Some(stored + TICK))
    }

    /// Chooses the next step. The leader has been free since `idle_since`, so earlier due times count as missed.
    pub(super) fn step(&self, timetable: &Timetable, idle_since: SystemTime) -> DueStep {
        let schedule = &timetable.schedule.clone().missed(timetable.missed);
        let done_until = self.done_until.unwrap_or(self.now);
        let unfinished = self.unfinished.filter(|due| done_until < *due && *due <= self.now);
        let from = if unfinished.is_some() { done_until } else { self.catch_up_from(done_until, schedule) };
        let first_open = unfinished.or(schedule.next_after(from));
        let skip_until = |until: Option<SystemTime>, reason| self.skip(first_open?, until?, reason);

        // A job does not catch up on a pause, or on its absence from the crontab.
        let not_wanted = skip_until(self.resumed_at, SkipReason::Paused)
            .or_else(|| skip_until(self.listed_at, SkipReason::Removed));
        if let Some(skip) = not_wanted {
            return skip;
        }

        // An interrupted run is repeated under every policy.
        if let Some(due) = unfinished {
            // Plan from just before `due`. With `--missed once`, the repeat also covers the times missed since.
            let (planned, covered) = schedule.plan(due - TICK, idle_since, self.now);
            return DueStep::Run { due, done_until: if planned == Some(due) { covered } else { due } };
        }

        // A free leader can fall behind too, as while Redis is unreachable. With `--missed once`, one run catches up.
        let is_behind =
            || first_open.and_then(|due| schedule.next_after(due)).is_some_and(|it| it <= self.now);
        let merge_until = if timetable.missed == Missed::Once && is_behind() { self.now } else { idle_since };
        let (due, done_until) = schedule.plan(from, merge_until, self.now);
        // A requested run makes up for the due times before it, unless each must have its own run.
        let covered_until = self.ran_unscheduled_at.filter(|_| timetable.missed != Missed::All);
        // `--max-late` applies only to missed due times, which are those up to `idle_since`.
        let too_late_until =
            timetable.max_late.and_then(|limit| self.now.checked_sub(limit)).map(|at| at.min(idle_since));
        // Whatever the plan has passed over gets no run.
        let missed_until = due.map_or(done_until, |due| due - TICK);
        let skip = skip_until(covered_until, SkipReason::Covered)
            .or_else(|| skip_until(too_late_until, SkipReason::TooLate))
            .or_else(|| skip_until(Some(missed_until), SkipReason::Missed));

        match (skip, due) {
            (Some(skip), _) => skip,
            (None, Some(due)) => DueStep::Run { due, done_until },
            (None, None) => DueStep::Wait { done_until },
        }
    }

    /// The time after which due times count. A changed schedule has missed nothing before the old one was due.
    fn catch_up_from(&self, done_until: SystemTime, schedule: &Schedule) -> SystemTime {
        match self.announced {
            Some(announced) if schedule.next_after(done_until).is_some_and(|next| next < announced) => {
                // The announced time itself still counts, and so does every due time after now.
                done_until.max(self.now.min(announced - TICK))
            }
            _ => done_until,
        }
    }

    /// Skips the due times from `first` to `until`. `None` if there are none, or if `until` is in the future.
    fn skip(&self, first: SystemTime, until: SystemTime, reason: SkipReason) -> Option<DueStep> {
        // Round down to the resolution of due times.
        let below_tick = until.duration_since(UNIX_EPOCH).ok()?.subsec_nanos() % TICK.subsec_nanos();
        let done_until = until - Duration::from_nanos(below_tick.into());
        (until <= self.now && first <= done_until).then_some(DueStep::Skip { first, done_until, reason })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    fn run(due: u64, done_until: u64) -> DueStep {
        DueStep::Run { due: time(due), done_until: time(done_until) }
    }

    fn skip(first: u64, done_until: u64, reason: SkipReason) -> DueStep {
        DueStep::Skip { first: time(first), done_until: time(done_until), reason }
    }

    fn wait(done_until: u64) -> DueStep {
        DueStep::Wait { done_until: time(done_until) }
    }

    fn every(seconds: u64, missed: Missed) -> Timetable {
        let schedule = Schedule::every(Duration::from_secs(seconds));
        Timetable { schedule, missed, max_late: None, retries: 0, retry_delay: Duration::ZERO }
    }

    /// What a leader that is promoted at 135 s finds. `stored` has `done_until`, `announced` and `unfinished`, in seconds.
    fn progress(stored: [Option<u64>; 3]) -> DueProgress {
        let [done_until, announced, unfinished] = stored.map(|it| it.map(time));
        DueProgress {
            now: time(135),
            done_until,
            announced,
            unfinished,
            resumed_at: None,
            listed_at: None,
            ran_unscheduled_at: None,
        }
    }

    /// The step at 135 s of a job that is due every ten seconds.
    fn step(missed: Missed, stored: [Option<u64>; 3]) -> DueStep {
        progress(stored).step(&every(10, missed), time(135))
    }

    #[test]
    fn the_policy_applies_to_missed_times_but_not_to_an_interrupted_run() {
        for (missed, expected) in [
            (Missed::Once, run(110, 135)),
            (Missed::Skip, skip(110, 135, SkipReason::Missed)),
            (Missed::All, run(110, 110)),
        ] {
            assert_eq!(step(missed, [Some(100), Some(110), None]), expected);
            let done_until = if missed == Missed::Once { 135 } else { 110 };
            assert_eq!(step(missed, [Some(100), Some(110), Some(110)]), run(110, done_until));
        }
    }

    #[test]
    fn one_run_covers_the_times_that_a_free_leader_could_not_start() {
        // The leader has been free since 105 s, but has not reached Redis.
        let step = |missed, done| progress([Some(done), None, None]).step(&every(10, missed), time(105));
        assert_eq!(step(Missed::Once, 100), run(110, 135));
        assert_eq!(step(Missed::Once, 120), run(130, 130));
        assert_eq!(step(Missed::Skip, 100), run(110, 110));
        assert_eq!(step(Missed::All, 100), run(110, 110));
    }

    #[test]
    fn a_new_or_changed_schedule_does_not_catch_up_on_its_past() {
        assert_eq!(step(Missed::All, [None; 3]), wait(135));
        assert_eq!(step(Missed::All, [Some(0), Some(3600), None]), wait(135));
        assert_eq!(step(Missed::All, [Some(0), Some(120), None]), run(120, 120), "the old one was overdue");
    }

    #[test]
    fn a_clock_that_is_set_back_repeats_nothing_unless_the_jump_is_large() {
        assert_eq!(step(Missed::All, [Some(230), Some(240), None]), wait(230));
        assert_eq!(step(Missed::All, [Some(9000), Some(9010), Some(9010)]), wait(135));
        let daily =
            progress([Some(86_400), Some(2 * 86_400), None]).step(&every(86_400, Missed::Once), time(135));
        assert_eq!(daily, wait(86_400));
    }

    #[test]
    fn due_times_are_skipped_if_they_are_too_late_or_paused_or_were_run_by_hand() {
        let (behind, once) = (progress([Some(100), Some(110), None]), every(10, Missed::Once));
        let limited = Timetable { max_late: Some(Duration::from_secs(10)), ..once.clone() };
        assert_eq!(behind.step(&limited, time(135)), skip(110, 125, SkipReason::TooLate));
        assert_eq!(
            DueProgress { done_until: Some(time(125)), ..behind }.step(&limited, time(135)),
            run(130, 135)
        );
        let resumed = DueProgress { resumed_at: Some(time(132)), ..behind };
        assert_eq!(resumed.step(&once, time(135)), skip(110, 132, SkipReason::Paused));
        let by_hand = DueProgress { ran_unscheduled_at: Some(time(115)), ..behind };
        assert_eq!(by_hand.step(&once, time(135)), skip(110, 115, SkipReason::Covered));
        assert_eq!(by_hand.step(&every(10, Missed::All), time(135)), run(110, 110));
    }
}
