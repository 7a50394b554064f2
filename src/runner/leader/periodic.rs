//! Runs the schedules that live instances declare, whether this one declares them or not.
//!
//! A schedule records the time up to which it is done. One script adds the tasks that are due and advances that time,
//! unless it has changed since the leader read it. So each task is added once, even if a reply or the leader is lost.
//!
//! The leader reads all schedules only when their definitions have changed. In between it remembers when each is due.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use super::term::LeaderTerm;
use crate::base::{Backoff, Instant, log, millis};
use crate::runner::backoff::BACKOFF;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::StoredSchedule;
use crate::runner::store::{BoundedConnection, ChoreError, ScheduleRun, ScheduleStep};
use crate::schedule::Missed;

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
/// How many schedules a look reads besides those that are due, since release 4f39bc6 changes them without notice.
const SPOT_CHECKS: usize = 20;
/// How many tasks one call adds.
const MAX_TASKS: usize = 100;
/// How long a retired schedule keeps its state.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// For how long, in ms, a leader removes none: after a long pause of the whole group, instances first have to declare theirs.
pub(super) const REMOVES_NONE_FOR: u64 = 5 * 60_000;

/// What the leader remembers about the schedules during its term.
#[derive(Debug, Default)]
pub(super) struct PeriodicScheduler {
    /// The server's time in Unix ms at the leader's first look, or when the server was last full. What was due before it was missed.
    pub(super) leads_since: Option<u64>,
    /// When the declarations were last checked.
    pub(super) reconciled_at: Option<Instant>,
    /// When they were last applied, in Unix µs, if the definitions stay as they are until the next time.
    applied_at: Option<u64>,
    /// An older release has declared a schedule since then.
    is_overwritten: bool,
    /// Where the spot checks for that go on.
    checked: usize,
    /// That time and the connections' interruptions when all schedules were last read. A failover can set them back.
    read_as_of: Option<(u64, u64)>,
    /// When to look at each schedule, in Unix ms.
    timetable: BTreeMap<String, u64>,
    /// These are checked at each look, since resuming one changes no definition.
    paused: HashSet<String>,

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
        let mut next = if began < reconcile_at {
            // The end of an instance may have prompted this look, so the check is only put off.
            reconcile_at.saturating_duration_since(began)
        } else {
            self.applied_at =
                term.store().session(connection).schedules().reconcile(&term.fence, self.is_overwritten)?;
            self.is_overwritten = false;
            self.reconciled_at = Some(Instant::now());
            Duration::MAX
        };
        let now = term
            .store()
            .session(connection)
            .server_millis()
            .map_err(|error| Error::call("read the server's time", error))?;
        let schedules = self.read_due(term, connection, now)?;
        let is_newer = |schedule: &StoredSchedule| {
            !schedule.is_retired && self.applied_at.is_some_and(|at| schedule.declared_at > at / 1000)
        };
        self.is_overwritten |= schedules.iter().any(is_newer);
        if self.is_overwritten {
            next = next.min(RECONCILE_PAUSE);
        }
        let leads_since = *self.leads_since.get_or_insert(now);

        for schedule in &schedules {
            let look_at = if schedule.is_retired || schedule.is_paused {
                self.catching_up.remove(&schedule.name);
                self.paused.extend(schedule.is_paused.then(|| schedule.name.clone()));
                let expires_at =
                    schedule.declared_at.saturating_add(millis(KEPT_FOR)).max(leads_since + REMOVES_NONE_FOR)
                        + 1;
                match schedule.is_retired {
                    true if expires_at <= now => remove(term, connection, schedule).map(|()| None)?,
                    true => Some(expires_at),
                    false => None,
                }
            } else {
                match self.run_schedule(term, connection, schedule, leads_since, now) {
                    // It delays no other schedule.
                    Err(ChoreError::Failed(error)) if error.kind() == ErrorKind::Permanent => {
                        term.chores.callbacks.report(error);
                        Some(now + millis(RETRY_AFTER))
                    }
                    due => due?,
                }
            };
            self.timetable.insert(schedule.name.clone(), look_at.unwrap_or(u64::MAX));
        }
        next = next.min(match self.timetable.values().min().map(|at| at.saturating_sub(now)) {
            Some(0) => Duration::ZERO,
            Some(ms) => Duration::from_millis(ms) + MARGIN,
            None => Duration::MAX,
        });
        // The clocks drift apart during a long sleep, so it ends early and is followed by a short one.
        if next > 2 * LONGEST_PAUSE {
            next -= LONGEST_PAUSE;
        }
        let longest = if self.timetable.is_empty() { LONGEST_PAUSE_WITHOUT } else { LONGEST_PAUSE };
        // Counted from before the read, so that no task is late for the time that this took.
        Ok(began + next.min(term.unless_polled(longest)))
    }

    /// Reads the schedules that need a look at this time.
    fn read_due(
        &mut self,
        term: &LeaderTerm<'_>,
        connection: &mut BoundedConnection,
        now: u64,
    ) -> Result<Vec<StoredSchedule>, Error> {
        let store = term.store();
        let as_of = self.applied_at.map(|at| (at, store.interruptions()));
        if as_of.is_none() || as_of != self.read_as_of {
            let all = store.session(connection).schedules().read(None)?;
            self.timetable = all.iter().map(|schedule| (schedule.name.clone(), 0)).collect();
            (self.paused, self.read_as_of) = (HashSet::new(), as_of);
            return Ok(all);
        }
        let paused = store
            .session(connection)
            .schedules()
            .paused_among(&Vec::from_iter(self.paused.iter().map(String::as_str)))?;
        self.timetable.extend(self.paused.extract_if(|name| !paused.contains(name)).map(|name| (name, 0)));

        self.checked = if self.checked < self.timetable.len() { self.checked } else { 0 };
        self.timetable.values_mut().skip(self.checked).take(SPOT_CHECKS).for_each(|at| *at = 0);
        self.checked += SPOT_CHECKS;
        let due = Vec::from_iter(
            self.timetable.iter().filter(|(_, at)| **at <= now).map(|(name, _)| name.as_str()),
        );
        let schedules = store.session(connection).schedules().read(Some(&due))?;
        // Those that no longer exist are forgotten.
        self.timetable.retain(|_, at| *at > now);
        self.timetable.extend(schedules.iter().map(|schedule| (schedule.name.clone(), 0)));
        Ok(schedules)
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
            if !due.is_empty() {
                // The leader's scripts would add them to a full server too.
                if let Err(error) = term.store().session(connection).check_memory() {
                    if error.is_out_of_memory() {
                        self.leads_since = Some(now);
                    }
                    return Err(Error::call(format!("run the schedule {name:?}"), error).into());
                }
            }
            let was_missed = due.first().is_some_and(|due| *due <= missed_until);
            let waits_for_lock = task.unique && schedule.missed == Missed::All && was_missed;
            let step = ScheduleStep { due, done_until, waits_for_lock };
            let fresh = CatchUp { missed_until, backoff: BACKOFF };
            match term.store().session(connection).schedules().run(&term.fence, schedule, &mut task, step)? {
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
    if term.store().session(connection).schedules().remove(&term.fence, schedule)? {
        log::warn!(
            "group {group:?}: removed the schedule {name:?}, which no instance has declared for a day"
        );
    }
    Ok(())
}
