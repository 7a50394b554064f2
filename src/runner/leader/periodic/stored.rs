//! Finds the stored schedules that are due. Their timetable is in Redis, so idle ones cost the leader nothing.

use std::time::Duration;

use super::planner::{NextLook, SchedulePlanner};
use crate::base::{Instant, millis};
use crate::lua::constants::PAUSED_SCORE;
use crate::runner::leader::term::LeaderTerm;
use crate::runner::store::ChoreError;

/// After this time a look reads no more schedules, so that the other chores get their turn.
const LONGEST_TURN: Duration = Duration::from_millis(50);
/// How soon the leader tries a broken or refused schedule again. There can be very many of them.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// How long all stored schedules wait after a look at them has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// What the leader remembers about the stored schedules.
#[derive(Debug, Default)]
pub(super) struct StoredTimetable {
    failed_at: Option<Instant>,
}

impl StoredTimetable {
    /// Runs those that are due, and returns when the first one needs a look. Times are in Unix ms.
    ///
    /// It reports a failure itself, since the chore's backoff would delay the declared schedules.
    pub(super) fn run(
        &mut self,
        term: &mut LeaderTerm<'_>,
        planner: &mut SchedulePlanner,
        now: u64,
    ) -> Result<u64, ChoreError> {
        if let Some(pause) = self.failed_at.and_then(|at| FAILURE_PAUSE.checked_sub(at.elapsed())) {
            return Ok(now + millis(pause).max(1));
        }
        match run_due(term, planner, now) {
            Err(ChoreError::Failed(error)) => {
                term.chores.report_unless_exiting(error);
                self.failed_at = Some(Instant::now());
                Ok(now + millis(FAILURE_PAUSE))
            }
            result => result,
        }
    }
}

fn run_due(term: &mut LeaderTerm<'_>, planner: &mut SchedulePlanner, now: u64) -> Result<u64, ChoreError> {
    let began = Instant::now();
    loop {
        let due = term.session.schedules().read_stored_due(now)?;
        if due.schedules.is_empty() {
            return Ok(due.first_score.unwrap_or(u64::MAX));
        }

        let mut postponed = Vec::new();
        for (schedule, next_look) in planner.run(term, &due.schedules, now)? {
            let score = match next_look {
                // The script that has advanced or changed it has also set its score.
                NextLook::Due(_) | NextLook::Changed => continue,
                NextLook::AwaitsLock(at) => at,
                NextLook::Failed => now + millis(RETRY_AFTER),
                NextLook::Suspended => PAUSED_SCORE,
            };
            postponed.push((schedule.name.as_str(), score));
        }
        term.session.schedules().postpone_stored(&term.fence, &postponed, now)?;

        if began.elapsed() >= LONGEST_TURN {
            return Ok(now);
        }
    }
}
