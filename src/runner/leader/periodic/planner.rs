//! Decides which occurrences of a schedule get a task, and adds those tasks. The rules are the same for declared and stored schedules.

use std::collections::{HashMap, HashSet};
use std::mem;

use super::locks::{LockTurns, ScheduleLock, locks_of};
use super::skipped::SkippedOccurrences;
use crate::base::{Backoff, log, millis, random};
use crate::election::store::handover::LedPeriod;
use crate::runner::backoff::BACKOFF;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::leader::term::LeaderTerm;
use crate::runner::model::ScheduleRecord;
use crate::runner::store::{ChoreError, ScheduleRun, ScheduleStep};
use crate::schedule::{Missed, ScheduleTiming};

/// For how long, in ms, the schedules wait if a new leader cannot read the earlier terms.
pub(crate) const AWAITS_TERMS_FOR: u64 = 5000;
/// After how many ms the log says that an occurrence waits for its lock.
const LOG_WAIT_AFTER: u64 = 60_000;
/// How many tasks a look adds for one schedule.
const MAX_TASKS: usize = 100;
/// After planning this many tasks, the planner leaves further stored schedules for their next read.
const MAX_STORED_TASKS: usize = 2000;

/// What the leader knows about missed occurrences during its term.
#[derive(Debug, Default)]
pub(crate) struct SchedulePlanner {
    /// The server's time in Unix ms at the leader's first look, or when the server was last full.
    pub(crate) leads_since: Option<u64>,
    /// The server's time in Unix ms at the first look that could add tasks.
    ready_at: Option<u64>,
    /// What was due before `leads_since` was missed, except within these periods. They are read on first use.
    led_periods: Option<Vec<LedPeriod>>,
    /// The unique schedules that wait for their lock or run their missed occurrences one by one, by their [`identity`].
    catching_up: HashMap<(bool, String), CatchUp>,
    turns: LockTurns,
    /// The names of the stored schedules that were logged as overridden.
    overridden: HashSet<String>,
    pub(crate) skipped: SkippedOccurrences,
}

/// When a schedule needs another look, or why. Times are in Unix ms.
pub(crate) enum NextLook {
    /// It has done what it could, and goes on at this time. `u64::MAX` means never.
    Due(u64),
    /// Another task holds its lock. The next attempt is at this time.
    AwaitsLock(u64),
    /// It has to be read again.
    Changed,
    /// It is broken, or the server has refused it. That has been reported.
    Failed,
    /// It is paused or retired.
    Suspended,
}

type NextLooks<'a> = Vec<(&'a ScheduleRecord, NextLook)>;

/// A unique schedule that is behind: it waits for another's lock, or runs its missed occurrences one by one.
#[derive(Debug)]
struct CatchUp {
    /// Occurrences up to this time, in Unix ms, count as missed. It is fixed at the start. Otherwise a task that takes longer
    /// than its interval would never catch up.
    missed_until: u64,
    /// The pauses between attempts to take the lock.
    backoff: Backoff,
    /// The log has said that it waits.
    is_logged: bool,
}

impl CatchUp {
    fn new(planned: &PlannedStep<'_>) -> Self {
        Self { missed_until: planned.missed_until, backoff: BACKOFF, is_logged: false }
    }
}

/// A schedule's next step, and what the leader needs once it knows the result.
pub(super) struct PlannedStep<'a> {
    pub(super) step: ScheduleStep<'a>,
    pub(super) timing: ScheduleTiming,
    /// The step's occurrences up to this time, in Unix ms, were missed.
    pub(super) missed_until: u64,
    /// It also passes occurrences that came due while it waited for its lock.
    skips_overlaps: bool,
}

impl SchedulePlanner {
    /// Adds the due tasks of these schedules, which are all of one kind. `now` is the server's time in Unix ms.
    pub(super) fn run<'a>(
        &mut self,
        term: &mut LeaderTerm<'_>,
        schedules: &'a [ScheduleRecord],
        now: u64,
    ) -> Result<NextLooks<'a>, ChoreError> {
        // It is in the future if the clock was set back.
        let leads_since = *self.leads_since.insert(self.leads_since.map_or(now, |since| since.min(now)));
        if self.led_periods.is_none() && !schedules.is_empty() {
            let started_at = now.saturating_sub(millis(term.chores.started_at.elapsed()));
            self.led_periods = match term.session.schedules().led_periods(&term.fence, started_at, now) {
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
        self.run_schedules(term, schedules, leads_since, now)
    }

    /// Plans a step for each schedule, and sends the steps in as few calls as their budget allows.
    pub(crate) fn run_schedules<'a>(
        &mut self,
        term: &mut LeaderTerm<'_>,
        schedules: &'a [ScheduleRecord],
        leads_since: u64,
        now: u64,
    ) -> Result<NextLooks<'a>, ChoreError> {
        let mut looks = Vec::new();
        let mut steps = Vec::new();
        let mut tasks = 0;
        self.turns.expire(now);
        for (schedule, lock) in schedules.iter().zip(locks_of(term.chores, schedules)) {
            // The rest stay due, so a long catch-up takes turns with the other chores.
            if schedule.is_stored && tasks >= MAX_STORED_TASKS {
                break;
            }
            if schedule.is_paused || schedule.is_retired {
                self.catching_up.remove(&identity(schedule));
                looks.push((schedule, NextLook::Suspended));
                continue;
            }
            match lock.and_then(|lock| self.plan(schedule, lock, leads_since, now)) {
                // A stored schedule needs its next score even if nothing is due.
                Ok(planned) if schedule.is_stored || planned.step.done_until != schedule.done_until => {
                    tasks += planned.step.due.len();
                    steps.push(planned);
                }
                Ok(planned) => looks.push((schedule, self.finish(&planned, now))),
                Err(error) => {
                    term.chores.callbacks.report(error);
                    looks.push((schedule, NextLook::Failed));
                }
            }
        }

        // Those with a lock come last, since on a cluster each takes calls of its own. The oldest gets a lock that several need.
        steps.sort_by_key(|planned| planned.step.lock.as_ref().map(|_| planned.step.due[0]));
        let mut asked = HashSet::new();
        for planned in
            Vec::from_iter(steps.extract_if(.., |planned| !self.may_ask(&planned.step, &mut asked)))
        {
            looks.push((planned.step.schedule, self.await_lock(term, &planned, now)));
        }

        let mut rest = &steps[..];
        while !rest.is_empty() {
            let count = term.session.schedules().steps_per_call(rest.iter().map(|planned| &planned.step));
            let (part, later) = rest.split_at(count);
            looks.extend(self.run_or_report(term, part, now)?);
            rest = later;
        }
        Ok(looks)
    }

    /// Decides which occurrences of a schedule get a task now. If there are many, the next look goes on.
    fn plan<'a>(
        &self,
        schedule: &'a ScheduleRecord,
        lock: Option<ScheduleLock>,
        leads_since: u64,
        now: u64,
    ) -> Result<PlannedStep<'a>, Error> {
        let timing = schedule.timing()?;
        let is_unique = lock.is_some();

        // What was due while the schedule was retired, or is very late, was missed under any leader.
        let always_missed_until = Missed::until(schedule.revived_at, now);
        let period = self.next_period(schedule, &timing, now);
        let since = period.map_or(leads_since, |period| period.since.min(leads_since));
        let until = period.map_or(now, |period| period.until.min(now));
        let ready_at = self.ready_at.unwrap_or(leads_since).min(now);
        let mut missed_until = match self.catching_up.get(&identity(schedule)) {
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

        // What has come due while an occurrence waited for another's lock would overlap that occurrence.
        let has_waited = schedule.missed != Missed::All && self.catching_up.contains_key(&identity(schedule));
        let skips_overlaps =
            has_waited && !due.is_empty() && timing.next_after(done_until).is_some_and(|at| at <= now);
        if skips_overlaps {
            done_until = now;
        }

        // If every missed occurrence has to run, a unique one waits for the one before it.
        let was_missed = due.first().is_some_and(|due| *due <= missed_until);
        let waits_for_lock = is_unique && schedule.missed == Missed::All && was_missed;
        let lock = lock.filter(|_| !due.is_empty());
        // One that is still behind goes after the others that are due.
        let next_look = timing.next_after(done_until).unwrap_or(u64::MAX).max(now);
        let step = ScheduleStep { schedule, due, done_until, next_look, lock, waits_for_lock };
        Ok(PlannedStep { step, timing, missed_until, skips_overlaps })
    }

    /// The first period with a leader that lasts until the schedule's next occurrence, and beyond its last revival.
    fn next_period(&self, schedule: &ScheduleRecord, timing: &ScheduleTiming, now: u64) -> Option<LedPeriod> {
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

    /// Runs steps that fit into one call. If the server refuses the call, they stay due, and delay no others.
    fn run_or_report<'a>(
        &mut self,
        term: &mut LeaderTerm<'_>,
        part: &[PlannedStep<'a>],
        now: u64,
    ) -> Result<NextLooks<'a>, ChoreError> {
        let error = match self.run_steps(term, part, now) {
            Err(ChoreError::Failed(error)) if error.kind() == ErrorKind::Permanent => error,
            result => return result,
        };

        // An ACL that denies one lock's key refuses the whole call.
        if part.len() > 1 && part[0].step.lock.is_some() {
            let mut looks = Vec::new();
            for single in part.chunks(1) {
                looks.extend(self.run_or_report(term, single, now)?);
            }
            return Ok(looks);
        }
        term.chores.callbacks.report(error);
        Ok(part.iter().map(|planned| (planned.step.schedule, NextLook::Failed)).collect())
    }

    /// Sends steps that fit into one call, and acts on their results.
    fn run_steps<'a>(
        &mut self,
        term: &mut LeaderTerm<'_>,
        part: &[PlannedStep<'a>],
        now: u64,
    ) -> Result<NextLooks<'a>, ChoreError> {
        let steps = Vec::from_iter(part.iter().map(|planned| &planned.step));
        if let Some(adding) = steps.iter().find(|step| !step.due.is_empty()) {
            self.check_memory(term, &adding.schedule.name, now)?;
        }
        let results = term.session.schedules().run(&term.fence, &steps)?;

        let mut looks = Vec::new();
        for (planned, result) in part.iter().zip(results) {
            looks.push((planned.step.schedule, self.act_on(term, planned, result, now)?));
        }
        Ok(looks)
    }

    fn act_on(
        &mut self,
        term: &LeaderTerm<'_>,
        planned: &PlannedStep<'_>,
        result: ScheduleRun,
        now: u64,
    ) -> Result<NextLook, Error> {
        let ScheduleStep { schedule, waits_for_lock, .. } = planned.step;
        let new_catch_up = CatchUp::new(planned);
        if let Some((lock, _)) = planned.step.lock.as_ref().filter(|_| !matches!(result, ScheduleRun::Busy)) {
            self.turns.leaves(lock, &schedule.name);
        }
        Ok(match result {
            ScheduleRun::Busy => self.await_lock(term, planned, now),
            ScheduleRun::Refused(error) => {
                term.chores.callbacks.report(error);
                NextLook::Failed
            }
            ScheduleRun::Changed => NextLook::Changed,
            ScheduleRun::Overridden => {
                self.log_overridden(term, &schedule.name);
                self.finish(planned, now)
            }
            // An earlier task still holds the lock, and the occurrence stays due.
            ScheduleRun::Locked if waits_for_lock => {
                let pause = self.catching_up.entry(identity(schedule)).or_insert(new_catch_up).backoff.next();
                NextLook::AwaitsLock(now + millis(pause))
            }
            // An earlier task still holds the lock, and the schedule has advanced without a new one.
            ScheduleRun::Locked => {
                term.chores.callbacks.report(duplicate_run(&schedule.name, &schedule.task()?.task_name));
                self.skipped.add(planned);
                self.finish(planned, now)
            }
            ScheduleRun::Done => {
                if planned.skips_overlaps {
                    term.chores.callbacks.report(duplicate_run(&schedule.name, &schedule.task()?.task_name));
                }
                if waits_for_lock {
                    // The next missed occurrence starts with a new backoff.
                    self.catching_up.insert(identity(schedule), new_catch_up);
                }
                self.skipped.add(planned);
                self.finish(planned, now)
            }
        })
    }

    /// Whether a step is sent. Of those that need one lock, only the first in a look is, unless an older occurrence waits for it.
    fn may_ask(&self, step: &ScheduleStep<'_>, asked: &mut HashSet<String>) -> bool {
        let Some((lock, _)) = &step.lock else { return true };
        !self.turns.is_reserved(lock, &step.schedule.name, step.due[0]) && asked.insert(lock.clone())
    }

    /// Leaves an occurrence due, because its lock is another's. For the rest of this term, it does not count as missed.
    fn await_lock(&mut self, term: &LeaderTerm<'_>, planned: &PlannedStep<'_>, now: u64) -> NextLook {
        let ScheduleStep { schedule, lock, due, .. } = &planned.step;
        if let Some((lock, _)) = lock {
            self.turns.waits(lock, &schedule.name, due[0], now);
        }

        let wait = self.catching_up.entry(identity(schedule)).or_insert_with(|| CatchUp::new(planned));
        if due[0] + LOG_WAIT_AFTER <= now && !mem::replace(&mut wait.is_logged, true) {
            log::warn!(
                "group {:?}: the schedule {:?} is late, because another task has its unique lock",
                term.store().keys.group,
                schedule.name,
            );
        }
        // The pause is random, since only one of the schedules that ask together can get the lock.
        NextLook::AwaitsLock(now + millis(wait.backoff.next().mul_f64(0.5 + random::<f64>() / 2.0)))
    }

    /// Notes that a schedule is done up to the end of this step.
    fn finish(&mut self, planned: &PlannedStep<'_>, now: u64) -> NextLook {
        let has_caught_up = planned.step.next_look > now;
        if has_caught_up {
            self.catching_up.remove(&identity(planned.step.schedule));
        }
        NextLook::Due(planned.step.next_look)
    }

    fn log_overridden(&mut self, term: &LeaderTerm<'_>, name: &str) {
        if self.overridden.insert(name.to_owned()) {
            log::warn!(
                "group {:?}: the stored schedule {name:?} adds no task while a runner declares that name, not even for earlier occurrences; remove or rename one of them",
                term.store().keys.group
            );
        }
    }

    /// Fails if the server is out of memory. The leader's scripts can write even then, and would add more and more tasks.
    /// What falls due while the server is full counts as missed, for the next leader too.
    fn check_memory(&mut self, term: &mut LeaderTerm<'_>, schedule: &str, now: u64) -> Result<(), Error> {
        let Err(error) = term.session.check_memory() else { return Ok(()) };
        if error.is_out_of_memory() {
            self.leads_since = Some(now);
            self.led_periods = Some(Vec::new());
            if let Err(error) = term.session.schedules().note_full(&term.fence, now) {
                term.chores.report_unless_exiting(error);
            }
        }
        Err(Error::call(format!("run the schedule {schedule:?}"), error))
    }
}

/// A declared and a stored schedule can have the same name.
fn identity(schedule: &ScheduleRecord) -> (bool, String) {
    (schedule.is_stored, schedule.name.clone())
}

/// The error for an occurrence that was skipped because of its lock.
fn duplicate_run(schedule: &str, task: &str) -> Error {
    let what = format!(
        "the periodic task {task:?} of schedule {schedule:?} was not dispatched: another one with its unique key has not ended"
    );
    Error::new(ErrorKind::Duplicate, what)
}
