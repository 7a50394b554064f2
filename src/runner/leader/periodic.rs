//! Runs the schedules that live instances declare, whether this one declares them or not.
//!
//! A schedule records the time up to which it is done. One script adds the tasks that are due and advances that time,
//! unless it has changed since the leader read it. So each task is added once, even if a reply or the leader is lost.
//! Schedules that are due together share a call. A leader that stops leaves the rest to its successor.
//!
//! The leader reads all schedules only when their definitions have changed. In between it remembers when each is due.
//!
//! A *look* is one run of this chore, and an *occurrence* is a time at which a schedule is due. One is *missed* if it was due
//! while no leader could run it. To *reconcile* is to apply the instances' declarations to the stored schedules. A schedule
//! that no live instance declares is *retired*. Release 4f39bc6 bypasses the declarations and writes the schedules directly.

mod skipped;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use self::skipped::SkippedOccurrences;
use super::term::LeaderTerm;
use crate::base::{Backoff, Instant, log, millis};
use crate::election::store::handover::LedPeriod;
use crate::runner::backoff::BACKOFF;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::StoredSchedule;
use crate::runner::store::{ChoreError, SCHEDULES_PER_CALL, ScheduleRun, ScheduleStep};
use crate::schedule::{Missed, ScheduleTiming};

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
/// How often a leader that has just started checks whether its instance has declared its schedules.
const DECLARATION_PAUSE: Duration = Duration::from_millis(20);
/// For how long, in ms, the schedules wait if a new leader cannot read the earlier terms.
pub(super) const AWAITS_TERMS_FOR: u64 = 5000;
/// How many schedules a look reads besides those that are due, since release 4f39bc6 changes them without notice.
const SPOT_CHECKS: usize = 20;
/// How many tasks a look adds for one schedule.
const MAX_TASKS: usize = 100;
/// How long a retired schedule keeps its state.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// For how long, in ms, a leader removes none: after a long pause of the whole group, instances first have to declare theirs.
pub(super) const REMOVES_NONE_FOR: u64 = 5 * 60_000;
/// The time in the timetable of a schedule that needs a look now.
const AT_ONCE: u64 = 0;

/// What the leader remembers about the schedules during its term.
#[derive(Debug, Default)]
pub(super) struct PeriodicScheduler {
    /// The server's time in Unix ms at the leader's first look, or when the server was last full.
    pub(super) leads_since: Option<u64>,
    /// The server's time in Unix ms at the first look that could add tasks.
    ready_at: Option<u64>,
    /// What was due before `leads_since` was missed, except within these periods. `None` until they are read.
    led_periods: Option<Vec<LedPeriod>>,
    /// When the declarations were last checked.
    pub(super) reconciled_at: Option<Instant>,
    /// When they were last applied, in Unix µs, if the definitions stay as they are until the next time.
    applied_at: Option<u64>,
    /// An older release has declared a schedule since then.
    is_overwritten: bool,
    /// The position in the timetable at which the spot checks for such writes go on.
    next_spot_check: usize,
    /// The version at which all schedules were last read.
    read_as_of: Option<DefinitionsVersion>,
    /// The bytes of the longest message at that version.
    longest_message: usize,
    /// When to look at each schedule, by name, in Unix ms. `u64::MAX` means never.
    timetable: BTreeMap<String, u64>,
    /// These are checked at each look, since resuming one changes no definition.
    paused: HashSet<String>,

    /// The unique schedules that are running their missed occurrences one by one, by name.
    pub(super) catching_up: HashMap<String, CatchUp>,
    pub(super) skipped: SkippedOccurrences,
}

/// While this stays the same, so do the definitions of the schedules.
#[derive(Clone, Copy, Debug, PartialEq)]
struct DefinitionsVersion {
    /// When the declarations were last applied, in Unix µs.
    applied_at: u64,
    /// How often the connections were interrupted. Each time may have been a failover, which can set the schedules back.
    interruptions: u64,
}

/// A unique schedule that runs its missed occurrences one by one, each once the one before has released the lock.
#[derive(Debug)]
pub(super) struct CatchUp {
    /// Occurrences up to this time, in Unix ms, count as missed. It is fixed at the start. Otherwise a task that takes longer
    /// than its interval would never catch up.
    missed_until: u64,
    /// The pauses between attempts to take the lock.
    backoff: Backoff,
}

/// A schedule's next step, and what the leader needs once it knows the result.
struct PlannedStep<'a> {
    step: ScheduleStep<'a>,
    timing: ScheduleTiming,
    /// The step's occurrences up to this time, in Unix ms, were missed.
    missed_until: u64,
}

impl PeriodicScheduler {
    /// Adds the tasks that are due. Returns when to run again.
    pub(super) fn run(&mut self, term: &mut LeaderTerm<'_>) -> Result<Instant, ChoreError> {
        let began = Instant::now();
        if self.awaits_own_declaration(term)? {
            self.leads_since.get_or_insert(server_millis(term)?);
            return Ok(began + DECLARATION_PAUSE);
        }

        // `pause` is the time until the next look. Each reason to come back sooner lowers it.
        let until_reconciling = self.reconcile_if_due(term, began)?;
        let mut pause = until_reconciling.unwrap_or(Duration::MAX);
        let now = server_millis(term)?;
        let started_at = now.saturating_sub(millis(term.chores.started_at.elapsed()));
        let schedules = self.read_due(term, now)?;

        // If an older release has written a schedule directly, only a reconciliation takes that into account. It comes soon.
        self.is_overwritten |= schedules.iter().any(|schedule| self.is_declared_directly(schedule));
        if self.is_overwritten {
            pause = pause.min(RECONCILE_PAUSE);
        }

        let leads_since = *self.leads_since.get_or_insert(now);
        if self.led_periods.is_none() && !schedules.is_empty() {
            self.led_periods = match term.fence.led_periods(&mut term.session, started_at) {
                Ok(periods) => Some(periods),
                Err(error) if now < leads_since + AWAITS_TERMS_FOR => return Err(error.into()),
                // On a cluster the terms can be on another node, which must not stop the schedules.
                Err(error) => {
                    term.chores.callbacks.report(error);
                    Some(Vec::new())
                }
            };
        }
        self.ready_at.get_or_insert(now);
        let result = self.run_schedules(term, &schedules, leads_since, now);
        self.skipped.log_if_due(term.store(), began);
        result?;
        self.remove_expired(term, &schedules, leads_since, now)?;

        pause = pause.min(self.until_next_due(now));
        // The clocks drift apart during a long sleep, so it ends early and is followed by a short one.
        if pause > 2 * LONGEST_PAUSE {
            pause -= LONGEST_PAUSE;
        }
        // On one server, the instance's poll wakes the main queue's chores when there is work, so they can sleep longer.
        let longest = if self.timetable.is_empty() { LONGEST_PAUSE_WITHOUT } else { LONGEST_PAUSE };
        // Counted from before the read, so that no task is late for the time that this took.
        Ok(began + pause.min(term.unless_polled(longest)))
    }

    /// Whether this instance has just started, and is about to declare its schedules. Reconciling before that would retire
    /// them, and what the last leader has left would count as missed.
    fn awaits_own_declaration(&self, term: &mut LeaderTerm<'_>) -> Result<bool, Error> {
        let is_new =
            self.reconciled_at.is_none() && term.chores.started_at.elapsed() < term.session.call_limit();
        let declares = term.chores.scheduled_queues.contains(&term.store().name);
        Ok(is_new && declares && !term.session.schedules().has_declared(&term.fence)?)
    }

    /// Has the server apply the declarations, and returns `None`. If it has just done so, this only returns the time until
    /// it may again.
    fn reconcile_if_due(
        &mut self,
        term: &mut LeaderTerm<'_>,
        now: Instant,
    ) -> Result<Option<Duration>, Error> {
        let due_at = self.reconciled_at.map_or(now, |at| at + RECONCILE_PAUSE);
        if now < due_at {
            // The end of an instance may have prompted this look, so the check is only put off.
            return Ok(Some(due_at.saturating_duration_since(now)));
        }

        self.applied_at = term.session.schedules().reconcile(&term.fence, self.is_overwritten)?;
        self.is_overwritten = false;
        self.reconciled_at = Some(Instant::now());
        Ok(None)
    }

    /// Whether an older release has written this schedule since the declarations were last applied.
    fn is_declared_directly(&self, schedule: &StoredSchedule) -> bool {
        !schedule.is_retired && self.applied_at.is_some_and(|micros| schedule.declared_at > micros / 1000)
    }

    /// The time until the first schedule needs a look.
    fn until_next_due(&self, now: u64) -> Duration {
        match self.timetable.values().min() {
            Some(at) if *at <= now => Duration::ZERO,
            Some(at) => Duration::from_millis(at - now) + MARGIN,
            None => Duration::MAX,
        }
    }

    /// Reads the schedules that need a look at this time: all of them if their definitions may have changed.
    /// Otherwise those that are due or were resumed, and a few spot checks. `now` is the server's time in Unix ms.
    ///
    /// Each one that it returns is `AT_ONCE` in the timetable, until the caller has looked at it and sets its next time.
    fn read_due(&mut self, term: &mut LeaderTerm<'_>, now: u64) -> Result<Vec<StoredSchedule>, Error> {
        // Without a version, nothing shows that the definitions are unchanged.
        let version = self
            .applied_at
            .map(|applied_at| DefinitionsVersion { applied_at, interruptions: term.store().interruptions() });
        let mut store = term.session.schedules();
        if version.is_none() || version != self.read_as_of {
            let all = store.read_all()?;
            self.timetable = all.iter().map(|schedule| (schedule.name.clone(), AT_ONCE)).collect();
            self.paused.clear();
            self.read_as_of = version;
            self.longest_message = all.iter().map(|schedule| schedule.message.len()).max().unwrap_or(0);
            return Ok(all);
        }

        let still_paused = store.paused_among(&Vec::from_iter(self.paused.iter().map(String::as_str)))?;
        for resumed in self.paused.extract_if(|name| !still_paused.contains(name)) {
            self.timetable.insert(resumed, AT_ONCE);
        }
        self.add_spot_checks();

        let due = self.timetable.iter().filter(|(_, at)| **at <= now).map(|(name, _)| name.as_str());
        let schedules = store.read_many(&Vec::from_iter(due), self.longest_message)?;
        // The due ones are replaced by those that were found, so deleted schedules are forgotten.
        self.timetable.retain(|_, at| *at > now);
        self.timetable.extend(schedules.iter().map(|schedule| (schedule.name.clone(), AT_ONCE)));
        Ok(schedules)
    }

    /// Makes the next few schedules due for a look, so that in time all are read.
    fn add_spot_checks(&mut self) {
        if self.next_spot_check >= self.timetable.len() {
            self.next_spot_check = 0;
        }
        for look_at in self.timetable.values_mut().skip(self.next_spot_check).take(SPOT_CHECKS) {
            *look_at = AT_ONCE;
        }
        self.next_spot_check += SPOT_CHECKS;
    }

    /// Adds the tasks of these schedules that are due, in as few calls as their budget allows, and notes when to look at
    /// each again. Times are in Unix ms.
    pub(super) fn run_schedules(
        &mut self,
        term: &mut LeaderTerm<'_>,
        schedules: &[StoredSchedule],
        leads_since: u64,
        now: u64,
    ) -> Result<(), ChoreError> {
        let mut steps = Vec::new();
        for schedule in schedules {
            if schedule.is_paused || schedule.is_retired {
                self.suspend(schedule);
                continue;
            }
            match self.plan(schedule, leads_since, now) {
                Ok(planned) if planned.step.done_until == schedule.done_until => self.finish(&planned, now),
                Ok(planned) => steps.push(planned),
                Err(error) => self.retry_later(term, [schedule], error, now),
            }
        }

        // Those with a lock come last, since on a cluster each takes calls of its own.
        steps.sort_by_key(|planned| planned.step.needs_lock);
        let mut rest = &steps[..];
        while !rest.is_empty() {
            let count = term.session.schedules().steps_per_call(rest.iter().map(|planned| &planned.step));
            let (part, later) = rest.split_at(count);
            self.run_or_retry_later(term, part, now)?;
            rest = later;
        }
        Ok(())
    }

    /// Decides which occurrences of a schedule get a task now. If there are many, the next look goes on.
    fn plan<'a>(
        &self,
        schedule: &'a StoredSchedule,
        leads_since: u64,
        now: u64,
    ) -> Result<PlannedStep<'a>, Error> {
        let timing = schedule.timing()?;
        let is_unique = schedule.task()?.unique;

        // What was due while the schedule was retired, or is very late, was missed under any leader.
        let always_missed_until = Missed::until(schedule.revived_at, now);
        let period = self.next_period(schedule, &timing, now);
        let since = period.map_or(leads_since, |period| period.since.min(leads_since));
        let until = period.map_or(now, |period| period.until.min(now));
        let ready_at = self.ready_at.unwrap_or(leads_since).min(now);
        let mut missed_until = match self.catching_up.get(&schedule.name) {
            Some(catch_up) => catch_up.missed_until,
            None if schedule.missed == Missed::All => since.max(always_missed_until).max(ready_at),
            None => since.max(always_missed_until),
        };

        // A unique task holds a lock until it ends, so a step adds only one.
        let max_tasks = if is_unique { 1 } else { MAX_TASKS };
        // `due` has the occurrences that get a task. `done_until` also passes the missed ones that the policy skips.
        let (due, mut done_until) =
            timing.plan(schedule.missed, schedule.done_until, missed_until, until, max_tasks);

        // Of the occurrences that a new leader finds, all but the first would fail on the first one's lock.
        if is_unique && schedule.missed != Missed::All && due.first().is_some_and(|due| *due <= ready_at) {
            done_until = done_until.max(ready_at);
            missed_until = missed_until.max(ready_at);
        }

        // If every missed occurrence has to run, a unique one waits for the one before it.
        let was_missed = due.first().is_some_and(|due| *due <= missed_until);
        let waits_for_lock = is_unique && schedule.missed == Missed::All && was_missed;
        let needs_lock = is_unique && !due.is_empty();
        let step = ScheduleStep { schedule, due, done_until, needs_lock, waits_for_lock };
        Ok(PlannedStep { step, timing, missed_until })
    }

    /// The first period with a leader that lasts until the schedule's next occurrence, and beyond its last revival.
    fn next_period(&self, schedule: &StoredSchedule, timing: &ScheduleTiming, now: u64) -> Option<LedPeriod> {
        // This policy loses nothing. A unique task would, if the occurrences that it has inherited did not wait for its lock.
        if schedule.missed == Missed::All {
            return None;
        }
        let next = timing.next_after(schedule.done_until)?;
        // A leader that has left a schedule so far behind was not working, even if its term has ended cleanly.
        if next <= Missed::until(0, now) {
            return None;
        }
        self.led_periods
            .iter()
            .flatten()
            .copied()
            .find(|period| period.until >= next && period.until > schedule.revived_at)
    }

    /// Runs steps that fit into one call. If the server refuses the call, they stay due.
    fn run_or_retry_later(
        &mut self,
        term: &mut LeaderTerm<'_>,
        part: &[PlannedStep<'_>],
        now: u64,
    ) -> Result<(), ChoreError> {
        let error = match self.run_steps(term, part, now) {
            Err(ChoreError::Failed(error)) if error.kind() == ErrorKind::Permanent => error,
            result => return result,
        };

        // An ACL that denies one lock's key refuses the whole call.
        if part.len() > 1 && part[0].step.needs_lock {
            return part.chunks(1).try_for_each(|single| self.run_or_retry_later(term, single, now));
        }
        self.retry_later(term, part.iter().map(|planned| planned.step.schedule), error, now);
        Ok(())
    }

    /// Sends steps that fit into one call, and acts on their results.
    fn run_steps(
        &mut self,
        term: &mut LeaderTerm<'_>,
        part: &[PlannedStep<'_>],
        now: u64,
    ) -> Result<(), ChoreError> {
        let steps = Vec::from_iter(part.iter().map(|planned| &planned.step));
        if let Some(adding) = steps.iter().find(|step| !step.due.is_empty()) {
            self.check_memory(term, &adding.schedule.name, now)?;
        }
        let results = term.session.schedules().run(&term.fence, &steps)?;

        for (planned, result) in part.iter().zip(results) {
            let ScheduleStep { schedule, waits_for_lock, .. } = planned.step;
            let name = &schedule.name;
            let new_catch_up = CatchUp { missed_until: planned.missed_until, backoff: BACKOFF };
            match result {
                ScheduleRun::Refused(error) => self.retry_later(term, [schedule], error, now),
                ScheduleRun::Changed => self.look_again(schedule, AT_ONCE),
                // An earlier task still holds the lock, and the occurrence stays due.
                ScheduleRun::Locked if waits_for_lock => {
                    let pause = self.catching_up.entry(name.clone()).or_insert(new_catch_up).backoff.next();
                    self.look_again(schedule, now + millis(pause));
                }
                // An earlier task still holds the lock, and the schedule has advanced without a new one.
                ScheduleRun::Locked => {
                    term.chores.callbacks.report(duplicate_run(name, &schedule.task()?.task_name));
                    self.skipped.add(planned);
                    self.finish(planned, now);
                }
                ScheduleRun::Done => {
                    if waits_for_lock {
                        // The next missed occurrence starts with a new backoff.
                        self.catching_up.insert(name.clone(), new_catch_up);
                    }
                    self.skipped.add(planned);
                    self.finish(planned, now);
                }
            }
        }
        Ok(())
    }

    /// Notes that a schedule is done up to the end of this step.
    fn finish(&mut self, planned: &PlannedStep<'_>, now: u64) {
        let next = planned.timing.next_after(planned.step.done_until).unwrap_or(u64::MAX);
        let has_caught_up = next > now;
        if has_caught_up {
            self.catching_up.remove(&planned.step.schedule.name);
        }
        self.look_again(planned.step.schedule, next);
    }

    /// Notes that a schedule is paused or retired. [`remove_expired`](Self::remove_expired) sets a retired one's next look.
    fn suspend(&mut self, schedule: &StoredSchedule) {
        self.catching_up.remove(&schedule.name);
        if schedule.is_paused {
            self.paused.insert(schedule.name.clone());
        }
        if !schedule.is_retired {
            self.look_again(schedule, u64::MAX);
        }
    }

    /// Reports why these schedules cannot run. The look goes on, so that they delay no others.
    fn retry_later<'a>(
        &mut self,
        term: &LeaderTerm<'_>,
        schedules: impl IntoIterator<Item = &'a StoredSchedule>,
        error: Error,
        now: u64,
    ) {
        term.chores.callbacks.report(error);
        for schedule in schedules {
            self.look_again(schedule, now + millis(RETRY_AFTER));
        }
    }

    fn look_again(&mut self, schedule: &StoredSchedule, at: u64) {
        self.timetable.insert(schedule.name.clone(), at);
    }

    /// Fails if the server is out of memory. The leader's scripts can write even then, and would add more and more tasks.
    /// What falls due while the server is full counts as missed.
    fn check_memory(&mut self, term: &mut LeaderTerm<'_>, schedule: &str, now: u64) -> Result<(), Error> {
        let Err(error) = term.session.check_memory() else { return Ok(()) };
        if error.is_out_of_memory() {
            self.leads_since = Some(now);
            self.led_periods = Some(Vec::new());
        }
        Err(Error::call(format!("run the schedule {schedule:?}"), error))
    }

    /// Removes those of these schedules that have been retired for long enough, and notes when the other retired ones will be.
    fn remove_expired(
        &mut self,
        term: &mut LeaderTerm<'_>,
        schedules: &[StoredSchedule],
        leads_since: u64,
        now: u64,
    ) -> Result<(), ChoreError> {
        let mut expired = Vec::new();
        for schedule in schedules.iter().filter(|schedule| schedule.is_retired) {
            // For a retired schedule, `declared_at` is when it was retired.
            // A new leader also waits a while, so that instances can first declare their schedules again.
            let kept_until =
                schedule.declared_at.saturating_add(millis(KEPT_FOR)).max(leads_since + REMOVES_NONE_FOR);
            if now <= kept_until {
                self.look_again(schedule, kept_until.saturating_add(1));
            } else {
                expired.push(schedule);
            }
        }

        let group = &term.store().keys.group;
        for part in expired.chunks(SCHEDULES_PER_CALL) {
            for name in term.session.schedules().remove(&term.fence, part)? {
                log::warn!(
                    "group {group:?}: removed the schedule {name:?}, which no instance has declared for a day"
                );
            }
            for schedule in part {
                self.look_again(schedule, u64::MAX);
            }
        }
        Ok(())
    }
}

fn server_millis(term: &mut LeaderTerm<'_>) -> Result<u64, Error> {
    term.session.server_millis().map_err(|error| Error::call("read the server's time", error))
}

/// The error for an occurrence that was skipped because of its lock.
fn duplicate_run(schedule: &str, task: &str) -> Error {
    let what = format!(
        "the periodic task {task:?} of schedule {schedule:?} was not dispatched: another one with its unique key has not ended"
    );
    Error::new(ErrorKind::Duplicate, what)
}
