//! One scheduled job on one machine: reads its record for the [planner](super::planner), and carries out the decisions.

mod perform;
mod watch;

use std::time::Duration;

use taskrunner::cli::JobChange;
use taskrunner::election::{Error, GroupStatus, Leadership, RunLog, RunOutcome};

use super::backoff;
use super::clock::now;
use super::planner::{Change, Decision, Definition, NextStep, POLL_INTERVAL, Planner, Record, Work, Write};
use crate::output::{report, report_repeated};

#[derive(Clone)]
pub(crate) struct ScheduledJob {
    pub(super) planner: Planner,
    pub(super) log: RunLog,
    /// How the last run ended that did not succeed on this machine.
    pub(super) last_error: String,
    /// The start of its messages.
    prefix: String,
    ttl: Duration,
    /// Of this machine's latest term.
    token: u64,
    /// How many calls have failed in a row, and when to give up.
    errors: Option<(u32, Duration)>,
}

impl ScheduledJob {
    pub(super) fn new(line: Definition, prefix: String, ttl: Duration, log: RunLog) -> Self {
        Self {
            planner: Planner::new(line),
            log,
            last_error: String::new(),
            prefix,
            ttl,
            token: 0,
            errors: None,
        }
    }

    /// For the leader: reads the record, and writes what needs no command.
    pub(super) fn plan(&mut self, leadership: &Leadership) -> NextStep {
        if self.token != leadership.token() {
            (self.token, self.errors) = (leadership.token(), None);
            self.planner.promoted();
        }
        let planned = self.log.status().and_then(|status| {
            if let Some(run) = &status.last_run
                && run.token == self.token
                && run.outcome != RunOutcome::Succeeded
            {
                self.last_error = run.detail_with_last_line();
            }
            let record = self.with_history(&status)?;
            let aliases = self
                .planner
                .aliases()
                .iter()
                .map(|name| Ok(Record::from(&self.log.sibling(name)?.status()?)));
            let aliases = aliases.collect::<Result<Vec<_>, Error>>()?;
            self.decide(|planner| planner.lead(&record, &aliases))
        });
        self.note_call(leadership, planned).unwrap_or_else(|| NextStep::Sleep(self.retry_pause()))
    }

    /// For a standby: reads the record, and returns when to do so again.
    pub(super) fn observe(&mut self, own_id: &str) -> Duration {
        let Ok(status) = self.log.status() else { return POLL_INTERVAL };
        self.decide(|planner| planner.observe(&Record::from(&status), own_id)).unwrap_or(POLL_INTERVAL)
    }

    /// Like [`plan`](Self::plan), but starts no run that may last beyond the deadline of a stop.
    pub(super) fn plan_until(&mut self, leadership: &Leadership, deadline: Option<Duration>) -> NextStep {
        let step = self.plan(leadership);
        let (&NextStep::Work(Work::Run(planned)), Some(deadline)) = (&step, deadline) else { return step };
        let Some(runs) = self.note_call(leadership, self.log.runs()) else {
            return NextStep::Sleep(self.retry_pause());
        };
        let history = Vec::from_iter(runs.iter().map(Into::into));
        if self.planner.expected_duration(planned, &history) < deadline.saturating_sub(now()) {
            return step;
        }
        self.say("this run waits for another machine or the restart, because it may not end within --finish");
        NextStep::Sleep(Duration::MAX)
    }

    fn with_history(&self, status: &GroupStatus) -> Result<Record, Error> {
        let mut record = Record::from(status);
        if self.planner.needs_history(&record) {
            record.history = self.log.runs()?.iter().map(Into::into).collect();
        }
        Ok(record)
    }

    fn decide<T>(&mut self, event: impl FnOnce(&mut Planner) -> Decision<T>) -> Result<T, Error> {
        let mut planner = self.planner.clone();
        let Decision { effects, next } = event(&mut planner);
        effects.writes.iter().try_for_each(|write| self.write(write))?;
        effects.messages.iter().for_each(|message| self.say(message));
        self.planner = planner;
        Ok(next)
    }

    fn write(&self, write: &Write) -> Result<(), Error> {
        let Definition { timetable, digest, .. } = self.planner.definition();
        let change = match write {
            Write::Adopt(name) => return self.log.adopt(self.token, &self.log.sibling(name)?),
            Write::Pause(pause) => return self.log.restore_pause(pause.since, pause.resumed_at),
            Write::Disagree { since, now, text } => return self.log.disagree(*since, *now, text),
            Write::Declare => {
                JobChange { definition: Some((timetable.schedule.timing(), digest)), ..JobChange::default() }
            }
            Write::Hung => JobChange { is_hung: true, ..JobChange::default() },
            Write::Progress(change) => job_change(change),
        };
        self.log.change(self.token, &change)
    }

    /// Reports the errors of the record, and steps down if they last.
    ///
    /// No error is fatal: these settings have won the lease, so even a rejected login or permission may be restored.
    fn note_call<T>(&mut self, leadership: &Leadership, result: Result<T, Error>) -> Option<T> {
        let (failures, give_up_at) = self.errors.take().unwrap_or((0, now() + self.ttl));
        let error = match result {
            Ok(value) => return Some(value),
            Err(error) => error,
        };
        self.errors = Some((failures.saturating_add(1), give_up_at));
        if leadership.is_valid() && now() >= give_up_at {
            // Renewals succeed, so nothing else would let another machine try.
            self.say_repeated("stepping down, because the schedule cannot continue", &error);
            leadership.step_down();
        } else if leadership.is_valid() && failures == 1 {
            // A single failure may be just an idle connection that the server has closed.
            self.say_repeated("the schedule is waiting for Redis", &error);
        }
        None
    }

    fn retry_pause(&self) -> Duration {
        backoff::after_redis_errors(self.errors.map_or(0, |(failures, _)| failures))
    }

    /// All jobs of a crontab have the same Redis errors, so those are counted together.
    fn say_repeated(&self, what: &str, error: &Error) {
        report_repeated(what, &format!("{}{what}: {error}", self.prefix));
    }

    fn say(&self, message: &str) {
        report(&format!("{}{message}", self.prefix));
    }
}

fn job_change(change: &Change) -> JobChange<'_> {
    let skipped = change.skipped.as_ref().map(|(first, detail)| (*first, &**detail));
    JobChange { skipped, last_due: change.last_due, next_due: change.next_due, ..JobChange::default() }
}
