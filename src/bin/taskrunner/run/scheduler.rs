//! One scheduled job on one machine, for `run` and for `cron`: what to do next, and when.
//!
//! All progress is in Redis, and all times are by its clock. Every due time ends in the history as a run or as skipped. It is
//! marked as done in the write that records that, so the next leader repeats a run that has no result.

mod work;

use std::time::{Duration, SystemTime};

use taskrunner::election::{Error, GroupStatus, JobChange, Leadership, RunLog, RunOutcome};

pub(crate) use self::work::Work;
use self::work::{DueRun, FinishedRun};
use super::invocation::Invocation;
use super::job::{POLL_INTERVAL, RunResult};
use super::progress::{Progress, SkipReason, Step, TICK};
use super::protocol::now;
use crate::lines::rfc3339;
use crate::output::report;
use crate::text::{counted, instance_name};
use crate::timetable::Timetable;

const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A standby looks at the record at least this often, and repeats a disagreement more often.
const STANDBY_PAUSE: Duration = Duration::from_secs(60);
const DISAGREE_EVERY: Duration = Duration::from_secs(10);
/// A due time fails once this many of its runs have lost their machine, since the job may be what takes it down.
const MAX_ABANDONED: usize = 5;
/// The most skipped due times that one entry of the history counts.
const MAX_COUNTED: usize = 1000;

pub(crate) struct Scheduler {
    pub(crate) timetable: Timetable,
    pub(crate) log: RunLog,
    /// The digest of the command.
    command: String,
    /// The start of its messages.
    prefix: String,
    ttl: Duration,
    /// The progress as this machine last knew it, in case Redis loses the record.
    known: Option<Progress>,
    /// The last run, if its result did not reach Redis.
    unrecorded: Option<FinishedRun>,
    killed_keepers: u32,
    disagrees_since: Option<SystemTime>,
    term: TermState,
}

#[derive(Default)]
struct TermState {
    token: u64,
    /// Since when this instance has been free to start a run. Earlier due times were missed.
    idle_since: Option<SystemTime>,
    /// A run has failed, and the next one may succeed on another machine.
    has_failed: bool,
    is_declared: bool,
    is_announced: bool,
    /// How many calls have failed in a row, and when to give up.
    errors: Option<(u64, Duration)>,
}

pub(crate) enum NextStep {
    /// Nothing is due for this long, unless an operator asks for it.
    Sleep(Duration),
    Work(Work),
    /// Another machine should take over. The next run is due after this time.
    HandOver(Duration),
}

impl Scheduler {
    pub(crate) fn new(timetable: Timetable, invocation: &Invocation, log: RunLog) -> Self {
        let (command, prefix) =
            (invocation.digest.clone(), invocation.output_prefix.clone().unwrap_or_default());
        let (known, unrecorded, killed_keepers, disagrees_since, term) = Default::default();
        Self {
            timetable,
            log,
            command,
            prefix,
            ttl: invocation.ttl,
            known,
            unrecorded,
            killed_keepers,
            disagrees_since,
            term,
        }
    }

    /// Applies a changed definition.
    pub(crate) fn redefine(&mut self, timetable: Timetable, invocation: &Invocation) {
        (self.timetable, self.command, self.term.is_declared) = (timetable, invocation.digest.clone(), false);
    }

    /// Reads the record, and writes what needs no command.
    pub(crate) fn plan(&mut self, leadership: &Leadership) -> NextStep {
        if self.term.token != leadership.token() {
            self.term = TermState { token: leadership.token(), ..TermState::default() };
        }
        let planned = self.log.status().and_then(|status| self.decide(&status));
        self.note_call(leadership, planned).unwrap_or(NextStep::Sleep(RETRY_PAUSE))
    }

    /// Takes what a standby has read. Returns when to read again, and the call that reports a disagreement.
    pub(crate) fn observe(&mut self, status: &GroupStatus) -> (Duration, impl FnOnce() + Send + use<>) {
        self.known = status.last_due.map(|_| status.into()).or(self.known);
        let difference = self.difference(status);
        if let Some(text) = difference.as_ref().filter(|_| self.disagrees_since.is_none()) {
            self.say(&format!(
                "{text}; outside a deploy, give all machines the same, and each job a group of its own"
            ));
        }
        self.disagrees_since = difference.as_ref().and(self.disagrees_since.or(Some(status.now)));
        // Soon after each run, and ever more rarely while one lasts.
        let pause = match status.next_due.map(|due| due.duration_since(status.now)) {
            Some(Ok(left)) => left + POLL_INTERVAL,
            Some(Err(late)) => late.duration().clamp(POLL_INTERVAL, DISAGREE_EVERY),
            None => DISAGREE_EVERY,
        };
        let (log, now, report) = (self.log.clone(), status.now, self.disagrees_since.zip(difference));
        let longest = if report.is_some() { DISAGREE_EVERY } else { STANDBY_PAUSE };
        // It is in this machine's log, and is written again soon.
        (pause.min(longest), move || _ = report.map(|(since, text)| log.disagree(since, now, &text)))
    }

    fn difference(&self, status: &GroupStatus) -> Option<String> {
        let (leader, (command, declared_by)) =
            (&status.lease.leader.as_ref()?.id, status.job.declared.as_ref()?);
        let (ours, theirs) = (self.timetable.schedule.timing(), status.schedule.as_deref()?);
        let name = instance_name(leader);
        match leader == declared_by {
            true if ours != theirs => {
                Some(format!("a standby has the schedule {ours:?}, but {name} follows {theirs:?}"))
            }
            true if self.command != *command && !self.command.is_empty() && !command.is_empty() => {
                Some(format!(
                    "a standby has another command than {name} (if that is intended, add --commands-differ)"
                ))
            }
            _ => None,
        }
    }

    fn decide(&mut self, status: &GroupStatus) -> Result<NextStep, Error> {
        let schedule = self.timetable.schedule.clone();
        let progress = self.recall(status)?;
        if !self.term.is_declared {
            let definition = Some((schedule.timing(), &*self.command));
            self.log.change(self.term.token, &JobChange { definition, ..JobChange::default() })?;
            self.term.is_declared = true;
        }
        let idle_since = *self.term.idle_since.get_or_insert(status.now);
        let by_hand = status.job.is_run_requested.then_some(NextStep::Work(Work::Requested));
        if status.paused_since.is_some() {
            return Ok(by_hand.unwrap_or(NextStep::Sleep(Duration::MAX)));
        }
        let time_until = |time: Option<SystemTime>, from| {
            time.map_or(Duration::MAX, |it| it.duration_since(from).unwrap_or_default())
        };
        match progress.step(&self.timetable, idle_since) {
            Step::Skip { first, done_until, reason } => {
                let detail = self.describe_skipped(first, done_until, reason);
                let change = JobChange {
                    skipped: Some((first, &detail)),
                    last_due: Some(done_until),
                    ..JobChange::default()
                };
                self.log.change(self.term.token, &change)?;
                self.note_done(done_until);
                self.say(&format!("skipping the runs missed since {}: {detail}", rfc3339(first)));
                let result = RunResult {
                    due: Some(first),
                    outcome: RunOutcome::Skipped,
                    detail,
                    output: String::new(),
                };
                // A pause can also end the retries of a failed run.
                let is_loss = matches!(reason, SkipReason::Missed | SkipReason::TooLate)
                    || progress.unfinished == Some(first);
                Ok(if is_loss {
                    NextStep::Work(Work::Notify(result))
                } else {
                    NextStep::Sleep(Duration::ZERO)
                })
            }
            Step::Run { due, done_until } => {
                let (run, retry_at) = self.examine(status, due, done_until)?;
                let retry_at = retry_at.filter(|at| *at > status.now && by_hand.is_none());
                self.announce(status, None, Some(retry_at.unwrap_or(due)))?;
                Ok(match (std::mem::take(&mut self.term.has_failed), retry_at) {
                    (true, _) => NextStep::HandOver(time_until(
                        retry_at.or(schedule.next_after(due)),
                        retry_at.map_or(due, |_| status.now),
                    )),
                    (_, Some(_)) => NextStep::Sleep(time_until(retry_at, status.now) + TICK),
                    _ => NextStep::Work(Work::Due(run)),
                })
            }
            Step::Wait { done_until } => {
                // A stored time can be more precise than a schedule.
                if progress.done_until >= Some(done_until + TICK) {
                    self.say("the clock of Redis was set far back, so the schedule starts again from now");
                }
                let next = schedule.next_after(done_until);
                let has_changed = self.announce(status, Some(done_until), next)?;
                self.note_done(done_until);
                let left = time_until(next, status.now);
                if std::mem::take(&mut self.term.has_failed) && by_hand.is_none() {
                    return Ok(NextStep::HandOver(left));
                }
                // A crontab has too many jobs to announce each.
                match (next, std::mem::replace(&mut self.term.is_announced, true) || !self.prefix.is_empty())
                {
                    (Some(next), false) => {
                        self.say(&format!("this instance leads; the next run is due at {}", rfc3339(next)));
                    }
                    (None, _) if has_changed => self.say("the schedule has no further due time"),
                    _ => {}
                }
                Ok(by_hand.unwrap_or(NextStep::Sleep(left.saturating_add(TICK))))
            }
        }
    }

    /// The progress in the record. If Redis has lost that, what this machine knows takes its place.
    fn recall(&mut self, status: &GroupStatus) -> Result<Progress, Error> {
        let mut progress = Progress::from(status);
        if let Some(known @ Progress { done_until: Some(done_until), .. }) =
            self.known.filter(|_| status.last_due.is_none())
        {
            let change = JobChange {
                last_due: Some(done_until),
                next_due: Some(known.announced),
                ..JobChange::default()
            };
            self.log.change(self.term.token, &change)?;
            self.say(&format!(
                "Redis has lost the record; going on after {}, as this machine last knew it",
                rfc3339(done_until)
            ));
            (progress.done_until, progress.announced) = (known.done_until, known.announced);
        }
        if status.last_run.is_none() {
            progress.unfinished = self.known.and_then(|known| known.unfinished);
        }
        Ok(*self.known.insert(progress))
    }

    fn note_done(&mut self, done_until: SystemTime) {
        self.known.iter_mut().for_each(|known| known.done_until = Some(done_until));
    }

    /// Returns whether it had to write.
    fn announce(
        &self,
        status: &GroupStatus,
        last_due: Option<SystemTime>,
        next: Option<SystemTime>,
    ) -> Result<bool, Error> {
        let has_changed = status.next_due != next || last_due.is_some() && status.last_due != last_due;
        if has_changed {
            self.log.change(
                self.term.token,
                &JobChange { last_due, next_due: Some(next), ..JobChange::default() },
            )?;
        }
        Ok(has_changed)
    }

    /// Looks at the earlier runs of a due time. Also returns when a retry may start.
    fn examine(
        &self,
        status: &GroupStatus,
        due: SystemTime,
        done_until: SystemTime,
    ) -> Result<(DueRun, Option<SystemTime>), Error> {
        let last = status.last_run.as_ref().filter(|run| run.due == Some(due));
        let runs = if last.is_some() { self.log.runs()? } else { Vec::new() };
        let is_failure = |outcome| matches!(outcome, RunOutcome::Failed | RunOutcome::TimedOut);
        let count = |is_it: &dyn Fn(RunOutcome) -> bool| {
            runs.iter().filter(|run| run.due == Some(due) && is_it(run.outcome)).count()
        };
        let run = DueRun {
            due,
            done_until,
            has_retry: count(&is_failure) < self.timetable.retries as usize,
            is_hopeless: count(&|it| it == RunOutcome::Abandoned) >= MAX_ABANDONED,
        };
        let failed_at = last.filter(|run| is_failure(run.outcome)).and_then(|run| run.ended_at);
        Ok((run, failed_at.map(|at| at.min(status.now) + self.timetable.retry_delay)))
    }

    fn describe_skipped(&self, first: SystemTime, until: SystemTime, reason: SkipReason) -> String {
        let times = std::iter::successors(Some(first), |time| self.timetable.schedule.next_after(*time));
        let count = match times.take_while(|time| *time <= until).take(MAX_COUNTED + 1).count() {
            count @ ..=MAX_COUNTED => counted(count, "due time"),
            _ => format!("more than {MAX_COUNTED} due times"),
        };
        let why = match reason {
            SkipReason::Missed => "no machine was free to run the job, or its last run was still going",
            SkipReason::TooLate => "the run would have been too late",
            SkipReason::Paused => "the job was paused",
            SkipReason::Covered => "a later run has made up for it",
        };
        format!("{count}; {why}")
    }

    /// Reports the errors of the record, and steps down if they last.
    ///
    /// No error is fatal: these settings have won the lease, so even a rejected login or permission may be restored.
    fn note_call<T>(&mut self, leadership: &Leadership, result: Result<T, Error>) -> Option<T> {
        let (failures, give_up_at) = self.term.errors.take().unwrap_or((0, now() + self.ttl));
        let error = match result {
            Ok(value) => return Some(value),
            Err(error) => error,
        };
        self.term.errors = Some((failures + 1, give_up_at));
        if leadership.is_valid() && now() >= give_up_at {
            // Renewals succeed, so nothing else would let another machine try.
            self.say(&format!("stepping down, because the schedule cannot continue: {error}"));
            leadership.step_down();
        } else if leadership.is_valid() && failures == 1 {
            // A single failure may be just an idle connection that the server has closed.
            self.say(&format!("the schedule is waiting for Redis: {error}"));
        }
        None
    }

    fn say(&self, message: &str) {
        report(&format!("{}{message}", self.prefix));
    }
}
