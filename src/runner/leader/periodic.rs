//! Running the schedules of periodic tasks: those of all instances, whether this one declares them or not.
//!
//! A schedule knows up to when it is done. One script adds the tasks that are due and moves that time on, and does nothing if
//! the time is another than the leader has read. So each task is added once, whatever becomes of a reply or of the leader.

use std::time::Duration;

use super::term::LeaderTerm;
use crate::clock::Instant;
use crate::log;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{Missed, StoredSchedule, millis};
use crate::runner::store::{BoundedConnection, ChoreError};

/// The longest time between two looks, because the server's clock can run faster or slower than ours.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// The same if there are no schedules, in case the notification of the first one was missed.
const LONGEST_PAUSE_WITHOUT: Duration = Duration::from_secs(60);
/// How long after a task is due the leader looks, so that it never looks too early.
const MARGIN: Duration = Duration::from_millis(1);
/// How soon the leader tries a schedule again that the server has refused.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How many tasks one call adds.
const MAX_TASKS: usize = 100;
/// How long a schedule is kept that no instance declares.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// For how long, in ms, a leader removes none: after a long pause of the whole group, instances first have to declare theirs.
pub(super) const REMOVES_NONE_FOR: u64 = 5 * 60_000;

/// What the leader remembers about the schedules during its term.
#[derive(Debug, Default)]
pub(super) struct PeriodicScheduler {
    /// The server's time at the leader's first look, in Unix ms. What was due before it was missed.
    pub(super) leads_since: Option<u64>,
}

impl PeriodicScheduler {
    /// Adds the tasks that are due. Returns when to run again.
    pub(super) fn run(
        &mut self,
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, ChoreError> {
        let began = Instant::now();
        let (now, schedules) = term.chores.store.read_schedules(connection)?;
        let leads_since = *self.leads_since.get_or_insert(now);
        let mut next = if schedules.is_empty() { LONGEST_PAUSE_WITHOUT } else { LONGEST_PAUSE };
        for schedule in &schedules {
            let is_abandoned = now.saturating_sub(schedule.declared_at) > millis(KEPT_FOR);
            if is_abandoned && now.saturating_sub(leads_since) > REMOVES_NONE_FOR {
                remove(term, connection, schedule)?;
            } else if !schedule.is_paused {
                let pause = match run_schedule(term, connection, schedule, leads_since, now) {
                    Ok(due) => due.map_or(LONGEST_PAUSE, |due| match due.saturating_sub(now) {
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
        }
        // Counted from before the read, so that no task is late for the time that this took.
        Ok(began + next)
    }
}

/// Adds the tasks of one schedule that are due, or some of them if there are many. Returns when the next one is due.
pub(super) fn run_schedule(
    term: &LeaderTerm<'_>,
    connection: &mut BoundedConnection,
    schedule: &StoredSchedule,
    leads_since: u64,
    now: u64,
) -> Result<Option<u64>, ChoreError> {
    let timing = schedule.timing()?;
    let mut task = schedule.task()?;
    // Each run of a unique task has a lock of its own.
    let most = if task.unique { 1 } else { MAX_TASKS };
    let (due, done_until) =
        timing.plan(schedule.missed, schedule.done_until, Missed::until(leads_since, now), now, most);
    if done_until == schedule.done_until {
        return Ok(timing.next_after(done_until));
    }
    let run = term.fenced.run_schedule(connection, schedule, &mut task, due, done_until)?;
    if run.is_duplicate {
        let name = &schedule.name;
        let what = format!(
            "the periodic task {:?} of schedule {name:?} was not dispatched: another one with its unique key has not ended",
            task.task_name,
        );
        term.chores.callbacks.report(Error::new(ErrorKind::Duplicate, what));
    }
    // After a change, the schedule is read again at once.
    Ok(if run.has_changed { Some(now) } else { timing.next_after(done_until) })
}

fn remove(
    term: &LeaderTerm<'_>,
    connection: &mut BoundedConnection,
    schedule: &StoredSchedule,
) -> Result<(), ChoreError> {
    let (keys, name) = (&term.chores.store.keys, &schedule.name);
    if term.fenced.remove_schedule(connection, schedule)? {
        log::warn!(
            "group {:?}: removed the schedule {name:?}, which no instance has declared for a day; its task no longer runs",
            keys.group
        );
    }
    Ok(())
}
