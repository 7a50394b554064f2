//! Runs the schedules that live instances declare, whether this one declares them or not, and those that clients have stored.
//!
//! A schedule records the time up to which it is done. One script adds the tasks that are due and advances that time,
//! unless it has changed since the leader read it. So each task is added once, even if a reply or the leader is lost.
//! Schedules that are due together share a call. A leader that stops leaves the rest to its successor.
//!
//! [`declared`] and [`stored`] find the schedules that are due, and one [`planner`] runs both kinds.
//!
//! A *look* is one run of this chore, and an *occurrence* is a time at which a schedule is due. One is *missed* if it was due
//! while no leader could run it.

pub(super) mod declared;
mod locks;
pub(super) mod planner;
mod skipped;
mod stored;

use std::time::Duration;

use self::declared::DeclaredTimetable;
use self::planner::SchedulePlanner;
use self::stored::StoredTimetable;
use super::term::LeaderTerm;
use crate::base::{Instant, log};
use crate::runner::error::Error;
use crate::runner::store::ChoreError;

/// The longest time between two looks, because the server's clock can run faster or slower than ours.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// The same if there are no schedules, in case the notification of the first one was missed.
const LONGEST_PAUSE_WITHOUT: Duration = Duration::from_secs(60);
/// How long after a task is due the leader looks, so that it never looks too early.
const MARGIN: Duration = Duration::from_millis(1);
/// How often a leader that has just started checks whether its instance has declared its schedules.
const DECLARATION_PAUSE: Duration = Duration::from_millis(20);

/// What the leader remembers about the schedules during its term.
#[derive(Debug, Default)]
pub(super) struct PeriodicScheduler {
    pub(super) planner: SchedulePlanner,
    pub(super) declared: DeclaredTimetable,
    stored: StoredTimetable,
}

impl PeriodicScheduler {
    /// Adds the tasks that are due. Returns when to run again.
    pub(super) fn run(&mut self, term: &mut LeaderTerm<'_>) -> Result<Instant, ChoreError> {
        let began = Instant::now();
        if self.declared.awaits_own_declaration(term)? {
            self.planner.leads_since.get_or_insert(server_millis(term)?);
            return Ok(began + DECLARATION_PAUSE);
        }

        self.declared.reconcile_if_due(term, began)?;
        let now = server_millis(term)?;
        let next_look = self.run_due(term, now);
        self.planner.skipped.log_if_due(term.store(), began);

        let until_due = match next_look?.saturating_sub(now) {
            0 => Duration::ZERO,
            ms => Duration::from_millis(ms) + MARGIN,
        };
        let mut pause = until_due.min(self.declared.until_reconciling(began));
        // The clocks drift apart during a long sleep, so it ends early and is followed by a short one.
        if pause > 2 * LONGEST_PAUSE {
            pause -= LONGEST_PAUSE;
        }
        // On one server, the instance's poll wakes the main queue's chores when there is work, so they can sleep longer.
        let has_none = self.declared.is_empty() && !self.declared.has_stored;
        let longest = if has_none { LONGEST_PAUSE_WITHOUT } else { LONGEST_PAUSE };
        // Counted from before the read, so that no task is late for the time that this took.
        Ok(began + pause.min(term.unless_polled(longest)))
    }

    /// Runs the schedules of both kinds, and returns when the first one needs a look. Times are in Unix ms.
    fn run_due(&mut self, term: &mut LeaderTerm<'_>, now: u64) -> Result<u64, ChoreError> {
        let group = &term.store().keys.group;
        let log_removal = |name: &str| {
            log::warn!(
                "group {group:?}: removed the schedule {name:?}, which no instance has declared for a day"
            );
        };
        let next_look = self.declared.run(term, &mut self.planner, now, log_removal)?;
        if !self.declared.has_stored {
            return Ok(next_look);
        }
        if let Some((election, _)) = term.chores.identity.get() {
            term.chores.schedule_watch.add(&mut term.session, election.term());
        }
        Ok(next_look.min(self.stored.run(term, &mut self.planner, now)?))
    }
}

fn server_millis(term: &mut LeaderTerm<'_>) -> Result<u64, Error> {
    term.session.server_millis().map_err(|error| Error::call("read the server's time", error))
}
