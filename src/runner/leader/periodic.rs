//! Runs the schedules that live instances declare, whether this one declares them or not.
//!
//! A schedule records the time up to which it is done. One script adds the tasks that are due and advances that time,
//! unless it has changed since the leader read it. So each task is added once, even if a reply or the leader is lost.

use std::collections::HashMap;
use std::time::Duration;

use super::term::LeaderTerm;
use crate::clock::Instant;
use crate::log;
use crate::runner::backoff::Backoff;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{Missed, StoredSchedule, millis};
use crate::runner::store::{BoundedConnection, ChoreError, ScheduleRun, ScheduleStep};

/// The longest time between two looks, because the server's clock can run faster or slower than ours.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// The same if there are no schedules, in case the notification of the first one was missed.
const LONGEST_PAUSE_WITHOUT: Duration = Duration::from_secs(60);
/// How long after a task is due the leader looks, so that it never looks too early.
const MARGIN: Duration = Duration::from_millis(1);
/// How soon the leader tries a schedule again that the server has refused.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The shortest time between two checks of the declarations, which cost the server several times as much as a read.
const RECONCILE_PAUSE: Duration = Duration::from_millis(250);
/// How many tasks one call adds.
const MAX_TASKS: usize = 100;
/// How long a retired schedule keeps its state.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// For how long, in ms, a leader removes none: after a long pause of the whole group, instances first have to declare theirs.
pub(super) const REMOVES_NONE_FOR: u64 = 5 * 60_000;

/// What the leader remembers about the schedules during its term.
#[derive(Debug, Default)]
pub(super) struct PeriodicScheduler {
    /// The server's time at the leader's first look, in Unix ms. What was due before it was missed.
    pub(super) leads_since: Option<u64>,
    /// When the declarations were last checked.
    pub(super) reconciled_at: Option<Instant>,
    /// The unique schedules that are running their missed occurrences one by one, by name.
    pub(super) catching_up: HashMap<String, CatchUp>,
}

#[derive(Debug)]
pub(super) struct CatchUp {
    /// Fixed at the start. Otherwise a task that takes longer than its interval would never catch up.
    missed_until: u64,
    /// The pauses between attempts to take the lock.
    backoff: Backoff,
}

impl PeriodicScheduler {
    /// Adds the tasks that are due. Returns when to run again.
    pub(super) fn run(
        &mut self,
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, ChoreError> {
        let began = Instant::now();
        let reconcile_at = self.reconciled_at.map_or(began, |at| at + RECONCILE_PAUSE);
        let ((now, schedules), mut next) = if began < reconcile_at {
            // The end of an instance may have prompted this look, so the check is only put off.
            (term.store().read_schedules(connection)?, reconcile_at.saturating_duration_since(began))
        } else {
            let current = term.fenced.current_schedules(connection)?;
            self.reconciled_at = Some(Instant::now());
            (current, Duration::MAX)
        };
        let leads_since = *self.leads_since.get_or_insert(now);
        for schedule in &schedules {
            if schedule.is_retired || schedule.is_paused {
                self.catching_up.remove(&schedule.name);
                let is_expired = now.saturating_sub(schedule.declared_at) > millis(KEPT_FOR);
                if is_expired && now.saturating_sub(leads_since) > REMOVES_NONE_FOR {
                    remove(term, connection, schedule)?;
                }
                continue;
            }
            let pause = match self.run_schedule(term, connection, schedule, leads_since, now) {
                Ok(due) => due.map_or(Duration::MAX, |due| match due.saturating_sub(now) {
                    0 => Duration::ZERO,
                    ms => Duration::from_millis(ms) + MARGIN,
                }),
                // It delays no other schedule.
                Err(ChoreError::Failed(error)) if error.kind() == ErrorKind::Permanent => {
                    term.chores.callbacks.report(error);
                    RETRY_AFTER
                }
                Err(error) => return Err(error),
            };
            next = next.min(pause);
        }
        // The clocks drift apart during a long sleep, so it ends early and is followed by a short one.
        if next > 2 * LONGEST_PAUSE {
            next -= LONGEST_PAUSE;
        }
        let longest = if schedules.is_empty() { LONGEST_PAUSE_WITHOUT } else { LONGEST_PAUSE };
        // Counted from before the read, so that no task is late for the time that this took.
        Ok(began + next.min(term.unless_polled(longest)))
    }

    /// Adds the tasks of one schedule that are due, or some of them if there are many. Returns when to look at it again.
    pub(super) fn run_schedule(
        &mut self,
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
        schedule: &StoredSchedule,
        leads_since: u64,
        now: u64,
    ) -> Result<Option<u64>, ChoreError> {
        let (name, timing, mut task) = (&schedule.name, schedule.timing()?, schedule.task()?);
        let missed_until = match self.catching_up.get(name) {
            Some(catch_up) => catch_up.missed_until,
            None => Missed::until(leads_since.max(schedule.revived_at), now),
        };
        // Each run of a unique task has a lock of its own.
        let most = if task.unique { 1 } else { MAX_TASKS };
        let (due, done_until) = timing.plan(schedule.missed, schedule.done_until, missed_until, now, most);
        let next = timing.next_after(done_until);
        if done_until != schedule.done_until {
            let was_missed = due.first().is_some_and(|due| *due <= missed_until);
            let waits_for_lock = task.unique && schedule.missed == Missed::All && was_missed;
            let step = ScheduleStep { due, done_until, waits_for_lock };
            let fresh = CatchUp { missed_until, backoff: Backoff::default() };
            match term.fenced.run_schedule(connection, schedule, &mut task, step)? {
                ScheduleRun::Changed => return Ok(Some(now)),
                ScheduleRun::Locked if waits_for_lock => {
                    let catch_up = self.catching_up.entry(name.clone()).or_insert(fresh);
                    return Ok(Some(now + millis(catch_up.backoff.next())));
                }
                ScheduleRun::Locked => {
                    let what = format!(
                        "the periodic task {:?} of schedule {name:?} was not dispatched: another one with its unique key \
                         has not ended",
                        task.task_name,
                    );
                    term.chores.callbacks.report(Error::new(ErrorKind::Duplicate, what));
                }
                ScheduleRun::Done if waits_for_lock => _ = self.catching_up.insert(name.clone(), fresh),
                ScheduleRun::Done => {}
            }
        }
        if next.is_none_or(|next| next > now) {
            self.catching_up.remove(name);
        }
        Ok(next)
    }
}

fn remove(
    term: &LeaderTerm<'_>,
    connection: &mut BoundedConnection,
    schedule: &StoredSchedule,
) -> Result<(), ChoreError> {
    let (group, name) = (&term.store().keys.group, &schedule.name);
    if term.fenced.remove_schedule(connection, schedule)? {
        log::warn!(
            "group {group:?}: removed the schedule {name:?}, which no instance has declared for a day"
        );
    }
    Ok(())
}
