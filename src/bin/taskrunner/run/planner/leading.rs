//! What a leader does while no command is running.

use std::mem;
use std::time::{Duration, SystemTime};

use taskrunner::election::RunOutcome;

use super::progress::{DueStep, Progress, SkipReason, TICK};
use super::record::{Change, Record, Run, Write};
use super::running::MAX_ABANDONED;
use super::state::{Decision, DueRun, Effects, POLL_INTERVAL, Planner, RunResult, TermState};
use crate::lines::rfc3339;

pub(crate) enum NextStep {
    /// Nothing is due for this long, unless an operator asks for it.
    Sleep(Duration),
    Work(Work),
    /// Another machine should take over. The next run is due after `left`.
    HandOver {
        left: Duration,
        is_retry: bool,
    },
}

pub(crate) enum Work {
    /// Without a due time, it is the run that an operator has asked for.
    Run(Option<DueRun>),
    Notify(RunResult),
}

impl Planner {
    /// A term of this machine has begun.
    pub(crate) fn promoted(&mut self) {
        self.term = TermState::default();
    }

    /// The other names whose records [`lead`](Self::lead) needs.
    pub(crate) fn aliases(&self) -> &[String] {
        if self.term.is_declared { &[] } else { &self.definition.listing.aliases }
    }

    /// The leader is free, and has read the record and then those of the [`aliases`](Self::aliases).
    pub(crate) fn lead(&mut self, record: &Record, aliases: &[Record]) -> Decision<NextStep> {
        let mut effects = Effects::default();
        self.remember(record, &mut effects);
        let next = self
            .follow_rename(record, aliases, &mut effects)
            .unwrap_or_else(|| self.follow_schedule(record, &mut effects));
        Decision { effects, next }
    }

    /// Each name of a job has its own lease. The oldest of their terms has the job, and takes over the latest record.
    fn follow_rename(
        &mut self,
        record: &Record,
        aliases: &[Record],
        effects: &mut Effects,
    ) -> Option<NextStep> {
        let aliases = self.definition.listing.aliases.iter().zip(aliases);
        if let Some((name, _)) = aliases.clone().find(|(_, it)| it.term.is_some() && it.term < record.term) {
            if !mem::replace(&mut self.term.has_waited, true) {
                effects.messages.push(format!("waiting until no machine has this job under the name {name}, in its file or still running"));
            }
            return Some(NextStep::Sleep(POLL_INTERVAL));
        }
        let later = aliases.filter(|(_, it)| it.schedule.is_some() && it.recency() >= record.recency());
        let (name, _) = later.max_by_key(|(_, it)| it.recency())?;
        effects.writes.push(Write::Adopt(name.clone()));
        effects.messages.push(format!("continuing the history of {name}"));
        Some(NextStep::Sleep(Duration::ZERO))
    }

    fn follow_schedule(&mut self, record: &Record, effects: &mut Effects) -> NextStep {
        let progress = self.recall(record, effects);
        if !mem::replace(&mut self.term.is_declared, true) {
            effects.writes.push(Write::Declare);
        }
        let idle_since = *self.term.idle_since.get_or_insert(record.now);
        let next = match progress.step(&self.definition.timetable, idle_since) {
            _ if self.memory.pause.since.is_some() => NextStep::Sleep(Duration::MAX),
            DueStep::Run { due, done_until } => return self.attempt(record, due, done_until, effects),
            DueStep::Skip { first, done_until, reason } => {
                let detail = reason.describe(&self.definition.timetable, first, done_until);
                effects.messages.push(format!("skipping the runs missed since {}: {detail}", rfc3339(first)));
                let change = Change { skipped: Some((first, detail.clone())), ..self.advance(done_until) };
                effects.writes.push(Write::Progress(change));
                // A pause or a removal can also end the retries of a failed run.
                let is_loss = matches!(reason, SkipReason::Missed | SkipReason::TooLate)
                    || progress.unfinished == Some(first);
                let result = RunResult {
                    due: Some(first),
                    outcome: RunOutcome::Skipped,
                    detail,
                    output: String::new(),
                };
                return if is_loss {
                    NextStep::Work(Work::Notify(result))
                } else {
                    NextStep::Sleep(Duration::ZERO)
                };
            }
            DueStep::Wait { done_until } => self.wait(record, done_until, effects),
        };
        if record.is_run_requested { NextStep::Work(Work::Run(None)) } else { next }
    }

    /// The progress in the record. If Redis has lost that, what this machine knows takes its place.
    fn recall(&mut self, record: &Record, effects: &mut Effects) -> Progress {
        let mut progress = *self.memory.progress.get_or_insert_with(|| record.into());
        let is_lost: bool = record.is_blank() || progress.is_ahead_of(record);
        if let Some(done_until) = progress.done_until.filter(|_| is_lost) {
            let change =
                Change { skipped: None, last_due: Some(done_until), next_due: Some(progress.announced) };
            effects.writes.push(Write::Progress(change));
            effects.messages.push(format!(
                "Redis has lost the record or its latest changes; going on after {}, as this machine last knew it",
                rfc3339(done_until)
            ));
        }
        (progress.now, progress.resumed_at) = (record.now, self.memory.pause.resumed_at);
        progress.listed_at = self.definition.listing.since;
        progress
    }

    fn attempt(
        &mut self,
        record: &Record,
        due: SystemTime,
        done_until: SystemTime,
        effects: &mut Effects,
    ) -> NextStep {
        let timetable = &self.definition.timetable;
        let is_failure = |run: &Run| matches!(run.outcome, RunOutcome::Failed | RunOutcome::TimedOut);
        let failed_at = record
            .last_run
            .filter(|run| run.due == Some(due) && is_failure(run))
            .and_then(|run| run.ended_at);
        let retry_at = failed_at.map(|at| at.min(record.now) + timetable.retry_delay);
        let retry_at = retry_at.filter(|at| *at > record.now && !record.is_run_requested);
        let next = retry_at.or(Some(due));
        if record.next_due != next {
            effects.writes.push(Write::Progress(Change { next_due: Some(next), ..Change::default() }));
        }
        let delay = retry_at.map(|_| time_until(retry_at, record.now));
        if mem::take(&mut self.term.has_failed) {
            let left = delay.unwrap_or_else(|| time_until(timetable.schedule.next_after(due), due));
            return NextStep::HandOver { left, is_retry: failed_at.is_some() };
        }
        let earlier = record.history.iter().copied().filter(|run| run.due == Some(due));
        let run = DueRun {
            due,
            done_until,
            has_retry: earlier.clone().filter(is_failure).count() < timetable.retries as usize,
            is_hopeless: earlier.filter(|run| run.outcome == RunOutcome::Abandoned).count() >= MAX_ABANDONED,
        };
        delay.map_or(NextStep::Work(Work::Run(Some(run))), |delay| NextStep::Sleep(delay + TICK))
    }

    fn wait(&mut self, record: &Record, done_until: SystemTime, effects: &mut Effects) -> NextStep {
        // A stored time can be more precise than a schedule.
        if record.last_due >= Some(done_until + TICK) {
            effects.messages.push(
                "the clock of Redis was set far back, so the schedule starts again from now".to_owned(),
            );
        }
        let change = self.advance(done_until);
        let next = change.next_due.flatten();
        if (record.last_due, record.next_due) != (change.last_due, next) {
            effects.writes.push(Write::Progress(change));
            effects
                .messages
                .extend(next.is_none().then(|| "the schedule has no further due time".to_owned()));
        }
        let left = time_until(next, record.now);
        if mem::take(&mut self.term.has_failed) {
            return NextStep::HandOver { left, is_retry: false };
        }
        // A crontab has too many jobs to announce each.
        if let Some(next) = next.filter(|_| !self.definition.listing.is_in_crontab)
            && !mem::replace(&mut self.term.is_announced, true)
        {
            effects.messages.push(format!("this instance leads; the next run is due at {}", rfc3339(next)));
        }
        NextStep::Sleep(left.saturating_add(TICK))
    }
}

fn time_until(time: Option<SystemTime>, from: SystemTime) -> Duration {
    time.map_or(Duration::MAX, |time| time.duration_since(from).unwrap_or_default())
}
