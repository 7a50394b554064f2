//! One scheduled job on one machine. It does the I/O of the [planner](crate::jobs::planner): it reads the job's record, asks the
//! planner, and writes what that has decided.
//!
//! This file has the quick steps between runs. [perform] takes a run from its start to its record, and [watch] follows the
//! record meanwhile. [lines] logs its start and its end.

mod lines;
mod perform;
mod watch;

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::base::{Backoff, Instant};
use crate::cli::output::{announce, report, report_repeated};
use crate::cli::process::ended_run;
use crate::election::{Error, ErrorKind, Leadership, LockoutWatch, is_record_inaccessible};
use crate::jobs::RunLog;
use crate::jobs::planner::{Decision, Definition, LateResult, NextStep, POLL_INTERVAL, Planner, Work, Write};
use crate::jobs::run_log::{EndedRun, JobChange};
use crate::records::{GroupStatus, RunOutcome, RunRecord};

/// The pause after each of the first failed Redis calls in a row.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Fewer failed calls in a row may be just an idle connection that the server has closed.
const QUIET_CALLS: u32 = 2;
/// If the restart of a term takes longer than this, it was a time without a leader.
const LONGEST_RESTART: Duration = Duration::from_secs(5);

/// Whether the log has said that jobs are waiting for Redis, and not yet that it is back. All jobs share one connection.
static IS_WAITING: AtomicBool = AtomicBool::new(false);

#[derive(Clone)]
pub(crate) struct ScheduledJob {
    pub(super) planner: Planner,
    pub(super) log: RunLog,
    /// The detail of the last run on this machine that did not succeed.
    pub(super) last_error: String,
    /// The job's last run, if its term has ended without a result.
    abandoned: Option<RunRecord>,
    /// The start of its messages.
    prefix: String,
    ttl: Duration,
    /// The token of this machine's latest term.
    token: u64,
    /// When this machine ended that term only to get a new token.
    pub(super) restarted_at: Option<Instant>,
    /// `None` if the leader's last call has succeeded.
    failed_calls: Option<FailedCalls>,
    /// Whether it is waiting for an outage to end. Unlike `failed_calls`, this outlasts the term.
    is_in_outage: bool,
    lockout: LockoutWatch,
}

/// The Redis calls in a row that have failed.
#[derive(Clone, Copy)]
struct FailedCalls {
    count: u32,
    step_down_at: Instant,
}

impl ScheduledJob {
    pub(crate) fn new(definition: Definition, prefix: String, ttl: Duration, log: RunLog) -> Self {
        Self {
            planner: Planner::new(definition),
            log,
            last_error: String::new(),
            abandoned: None,
            prefix,
            ttl,
            token: 0,
            restarted_at: None,
            failed_calls: None,
            is_in_outage: false,
            lockout: LockoutWatch::default(),
        }
    }

    /// For the leader: decides the next step, and makes the writes that need no command. After an error, the step is a pause.
    ///
    /// It steps down once its Redis calls have failed for a ttl, or it is locked out.
    pub(crate) fn plan(&mut self, leadership: &Leadership) -> NextStep {
        // Each term has its own token, so this is the first call of a new term.
        if self.token != leadership.token() {
            self.token = leadership.token();
            self.failed_calls = None;
            self.lockout.reset();
            match self.restarted_at.take() {
                Some(at) if at.elapsed() < LONGEST_RESTART => self.planner.restarted(),
                _ => self.planner.promoted(),
            }
            self.planner.note_parking(leadership.take_parking());
        }

        let step = self.read_and_decide();
        self.check_call_before_run(leadership, step).unwrap_or_else(|| NextStep::Sleep(self.retry_pause()))
    }

    /// Like [`plan`](Self::plan), but returns no run that may last beyond `deadline`.
    ///
    /// `deadline` is when `--finish` runs out, or `None` unless this machine is stopping.
    pub(super) fn plan_within_deadline(
        &mut self,
        leadership: &Leadership,
        deadline: Option<Instant>,
    ) -> NextStep {
        let step = self.plan(leadership);
        let Some(deadline) = deadline else { return step };
        let NextStep::Work(Work::Run(planned)) = step else { return step };

        let Some(history) = self.check_call(leadership, self.log.runs()) else {
            return NextStep::Sleep(self.retry_pause());
        };
        if self.planner.expected_duration(planned, &history) < deadline.time_left() {
            return step;
        }

        self.say("this run waits for another machine or the restart, because it may not end within --finish");
        NextStep::Sleep(Duration::MAX)
    }

    /// For a standby: reads the record, and returns how long to wait before the next read.
    pub(crate) fn observe(&mut self, own_id: &str) -> Duration {
        let Ok(status) = self.log.status() else { return POLL_INTERVAL };
        if mem::take(&mut self.is_in_outage) {
            announce_end_of_wait();
        }
        self.decide(|planner| planner.observe(&status, own_id)).unwrap_or(POLL_INTERVAL)
    }

    /// Reads the records of the job and of its aliases, and lets the planner decide the leader's next step.
    ///
    /// An alias is the job's name in another version of the crontab.
    fn read_and_decide(&mut self) -> Result<NextStep, Error> {
        let status = self.log.status()?;

        // The report about a failing machine quotes the last error of its own runs.
        if let Some(run) = &status.last_run
            && run.token == self.token
            && run.outcome != RunOutcome::Succeeded
        {
            self.last_error = run.detail_with_last_line();
        }

        self.abandoned = status.last_run.clone().filter(|run| run.outcome == RunOutcome::Abandoned);

        let history = self.history_for(&status)?;
        let mut alias_records = Vec::new();
        for name in self.planner.aliases() {
            alias_records.push(self.log.sibling(name).status()?);
        }

        self.decide(|planner| planner.lead(&status, &history, &alias_records))
    }

    /// The job's runs, or none if the planner does not need them.
    fn history_for(&self, status: &GroupStatus) -> Result<Vec<RunRecord>, Error> {
        if self.planner.needs_history(status) { self.log.runs() } else { Ok(Vec::new()) }
    }

    /// Passes an event to the planner, and carries out the effects. If a write fails, the planner stays as it was.
    fn decide<T>(&mut self, event: impl FnOnce(&mut Planner) -> Decision<T>) -> Result<T, Error> {
        let mut planner = self.planner.clone();
        let Decision { effects, next } = event(&mut planner);

        for write in &effects.writes {
            self.write(write)?;
        }
        for message in &effects.messages {
            self.say(message);
        }
        for message in &effects.announcements {
            self.announce(message);
        }

        self.planner = planner;
        Ok(next)
    }

    /// Makes one of the Redis writes that the planner has decided on.
    fn write(&self, write: &Write) -> Result<(), Error> {
        match write {
            Write::Adopt(name) => self.log.adopt(self.token, &self.log.sibling(name)),
            Write::Pause(pause) => self.log.restore_pause(pause.since, pause.resumed_at),
            Write::Disagree { since, now, text } => self.log.disagree(*since, *now, text),
            Write::Declare => {
                let Definition { timetable, digest, .. } = self.planner.definition();
                let definition = Some((timetable.schedule.timing(), digest.as_str()));
                self.log.change(self.token, &JobChange { definition, ..JobChange::default() })
            }
            Write::Hung => self.log.change(self.token, &JobChange { is_hung: true, ..JobChange::default() }),
            Write::Request => {
                self.log.change(self.token, &JobChange { is_requested: true, ..JobChange::default() })
            }
            Write::Progress(change) => self.log.change(self.token, &change.for_run_log()),
            Write::LateResult(late) => self.log.change(self.token, &late_change(late)),
            Write::Notified => {
                self.log.change(self.token, &JobChange { is_notified: true, ..JobChange::default() })
            }
        }
    }

    /// Like [`check_call`](Self::check_call), but a leader that is locked out does not wait for a long ttl. After a run it
    /// does, since a handover gets that run repeated.
    fn check_call_before_run<T>(&mut self, leadership: &Leadership, result: Result<T, Error>) -> Option<T> {
        let cause = result.as_ref().err().filter(|error| is_record_inaccessible(*error));
        if self.lockout.should_make_way(leadership, cause)
            && let Some(error) = cause
        {
            self.say_repeated(LockoutWatch::MESSAGE, error);
            leadership.step_down();
        }
        self.check_call(leadership, result)
    }

    /// Returns the value of a leader's Redis call, or `None` if it has failed. Reports repeated failures, and steps down
    /// once they have lasted a ttl.
    ///
    /// No error is fatal: these settings have won the lease, so even a rejected login or permission may be restored.
    fn check_call<T>(&mut self, leadership: &Leadership, result: Result<T, Error>) -> Option<T> {
        let error = match result {
            Ok(value) => {
                let was_in_outage = mem::take(&mut self.is_in_outage);
                if was_in_outage || self.failed_calls.is_some_and(|failed| failed.count >= QUIET_CALLS) {
                    announce_end_of_wait();
                }
                self.failed_calls = None;
                return Some(value);
            }
            // Redis has lost a term that is still valid, and the next renewal restores it.
            Err(error) if error.kind() == ErrorKind::NotLeading && leadership.is_valid() => {
                leadership.group().map_or(error, |group| Error::term_unknown(group.name()))
            }
            Err(error) => error,
        };

        let mut failed =
            self.failed_calls.unwrap_or(FailedCalls { count: 0, step_down_at: Instant::now() + self.ttl });
        failed.count = failed.count.saturating_add(1);
        self.failed_calls = Some(failed);

        if leadership.is_valid() && Instant::now() >= failed.step_down_at {
            // Renewals succeed, so nothing else would let another machine try.
            self.say_repeated("stepping down, because the schedule cannot continue", &error);
            leadership.step_down();
        } else if leadership.is_valid() && failed.count >= QUIET_CALLS {
            self.is_in_outage = matches!(error.kind(), ErrorKind::Transient | ErrorKind::WrongNode);
            if self.say_repeated("the schedule is waiting for Redis", &error) {
                note_wait_for_redis();
            }
        }
        None
    }

    fn retry_pause(&self) -> Duration {
        pause_after_redis_errors(self.failed_calls.map_or(0, |failed| failed.count))
    }

    fn say(&self, message: &str) {
        report(&format!("{}{message}", self.prefix));
    }

    fn announce(&self, message: &str) {
        announce(&format!("{}{message}", self.prefix));
    }

    /// All jobs of a crontab have the same Redis errors, so those of one kind are counted together. Returns whether it has printed.
    fn say_repeated(&self, what: &str, error: &Error) -> bool {
        let kind = format!("{what}: {:?}", error.kind());
        report_repeated(&kind, &format!("{}{what}: {error}", self.prefix))
    }
}

pub(super) fn note_wait_for_redis() {
    IS_WAITING.store(true, Ordering::Relaxed);
}

/// Only the first job that reaches Redis again says so.
pub(super) fn announce_end_of_wait() {
    if IS_WAITING.swap(false, Ordering::Relaxed) {
        announce("Redis is back, so the schedule continues");
    }
}

/// The pause after this many failed Redis calls in a row. A long outage is polled as often as a healthy server.
pub(super) fn pause_after_redis_errors(failures: u32) -> Duration {
    Backoff::quick_then_slow(RETRY_PAUSE, POLL_INTERVAL).nth(failures.saturating_sub(1))
}

/// The one write that ends a run of an earlier term, and marks its due time as done.
fn late_change(late: &LateResult) -> JobChange<'_> {
    let ended = EndedRun { at: Some(late.ended_at), ..ended_run(&late.run, &late.finished.result) };
    JobChange { ended: Some(ended), last_success: late.last_success, ..late.finished.change.for_run_log() }
}
