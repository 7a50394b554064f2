//! What a leader does while no command is running.

use std::mem;
use std::time::{Duration, SystemTime};

use super::progress::{DueProgress, DueStep, SkipReason, TICK};
use super::running::{MAX_CUT_OFF, run_name};
use super::state::{Decision, DueRun, Effects, POLL_INTERVAL, Planner, TermState};
use super::writes::{Change, Pause, RunResult, Write, is_blank};
use crate::base::between;
use crate::base::text::rfc3339;
use crate::jobs::control::cut_off_request;
use crate::jobs::undone::UndoneWork;
use crate::records::{GroupStatus, RunOutcome, RunRecord};

pub(crate) enum NextStep {
    /// Nothing is due for this long, unless an operator asks for it.
    Sleep(Duration),
    Work(Work),
    /// A run has failed here, so another machine should take over. The planner says so only once for each failure.
    HandOver(HandOver),
}

/// A step that runs a command.
pub(crate) enum Work {
    /// Without a due time, it is the run that an operator has asked for.
    Run(Option<DueRun>),
    /// Run `--notify` for due times that were skipped, or for one that keeps the later ones waiting.
    Notify(RunResult),
}

pub(crate) struct HandOver {
    /// Limits how long this machine may stay out of the election. If a run is due already, this is the schedule's interval.
    pub(crate) next_run_in: Duration,
    /// Whether that next run retries the failed one.
    pub(crate) is_retry: bool,
}

impl Planner {
    /// A term of this machine has begun.
    pub(crate) fn promoted(&mut self) {
        self.term = TermState::default();
    }

    /// The lease was parked for this long before the present term, if at all.
    pub(crate) fn note_parking(&mut self, parked_for: Option<Duration>) {
        self.term.parked_for = parked_for;
    }

    /// This machine has ended its term only to get a new token, and leads again. It has missed no due time in between.
    pub(crate) fn restarted(&mut self) {
        self.term = TermState { idle_since: self.term.idle_since, ..TermState::default() };
    }

    /// The time between the first and the last of the runs that have failed in a row in this term.
    pub(crate) fn failing_for(&self) -> Duration {
        let streak = self.term.failing_since.zip(self.memory.failed_at);
        streak.map_or(Duration::ZERO, |(first, last)| between(first, last))
    }

    /// The job's other names, whose records [`lead`](Self::lead) needs until it has declared the job.
    pub(crate) fn aliases(&self) -> &[String] {
        if self.term.is_declared { &[] } else { &self.definition.listing.aliases }
    }

    /// The leader is free, and has read the record, its history if [needed](Self::needs_history), and the records of the [`aliases`](Self::aliases).
    pub(crate) fn lead(
        &mut self,
        record: &GroupStatus,
        history: &[RunRecord],
        aliases: &[GroupStatus],
    ) -> Decision<NextStep> {
        let mut effects = Effects::default();
        self.remember(record, &mut effects);

        let mut next = match self.follow_rename(record, aliases, &mut effects) {
            Some(next) => next,
            None => self.follow_schedule(record, history, &mut effects),
        };
        // Redis has lost the lease. The job's declaration and pause can be restored only once it has been put back.
        if record.lease.leader.is_none()
            && let NextStep::Sleep(time) = &mut next
        {
            *time = POLL_INTERVAL.min(*time);
        }
        Decision { effects, next }
    }

    /// Each name of a job has its own lease. The oldest of their terms has the job, and takes over the latest record.
    ///
    /// Returns `None` if this name has the job and the latest record already.
    fn follow_rename(
        &mut self,
        record: &GroupStatus,
        aliases: &[GroupStatus],
        effects: &mut Effects,
    ) -> Option<NextStep> {
        let aliases = self.definition.listing.aliases.iter().zip(aliases);

        let older_term =
            aliases.clone().find(|(_, alias)| term(alias).is_some() && term(alias) < term(record));
        if let Some((name, _)) = older_term {
            if !self.term.has_waited {
                self.term.has_waited = true;
                effects.announcements.push(format!(
                    "waiting until no machine has this job under the name {name}, in its file or still running"
                ));
            }
            return Some(NextStep::Sleep(POLL_INTERVAL));
        }

        let later =
            aliases.filter(|(_, alias)| alias.schedule.is_some() && recency(alias) >= recency(record));
        let (name, _) = later.max_by_key(|(_, alias)| recency(alias))?;
        effects.writes.push(Write::Adopt(name.clone()));
        effects.announcements.push(format!("continuing the history of {name}"));
        // The next decision needs the adopted record.
        Some(NextStep::Sleep(Duration::ZERO))
    }

    /// Decides whether to run, skip or await the next due time. With nothing else to do, it grants a requested run.
    fn follow_schedule(
        &mut self,
        record: &GroupStatus,
        history: &[RunRecord],
        effects: &mut Effects,
    ) -> NextStep {
        if self.is_request_cut_off(record) {
            effects.writes.push(Write::Request);
            effects.announcements.push("the requested run was cut off, so it starts again".to_owned());
            // The next decision needs the new record.
            return NextStep::Sleep(Duration::ZERO);
        }

        let progress = self.restore_progress(record, effects);
        // A term can outlast a loss of the record.
        if !self.term.is_declared || !record.job.is_obeyed_by(record.lease.leader.as_ref()) {
            self.term.is_declared = true;
            effects.writes.push(Write::Declare);
        }

        let idle_since = *self.term.idle_since.get_or_insert(record.now);
        if let Some(next) = self.record_late(record, effects) {
            return next;
        }
        if let Some(next) = Self::fail_cut_off_background(record, history, effects) {
            return next;
        }

        let is_paused = self.memory.pause.since.is_some();
        let without_request = match progress.step(&self.definition.timetable, idle_since) {
            _ if is_paused => NextStep::Sleep(Duration::MAX),
            DueStep::Run { due, done_until } => {
                return self.attempt(record, history, due, done_until, effects);
            }
            DueStep::Skip { first, done_until, reason } => {
                return self.skip(&progress, first, done_until, reason, effects);
            }
            DueStep::Wait { done_until } => self.wait(record, done_until, effects),
        };
        if !record.job.is_run_requested {
            return without_request;
        }

        let cut_off = history.iter().take_while(|run| run.due.is_none() && run.is_cut_off());
        self.term.is_request_hopeless = cut_off.count() >= MAX_CUT_OFF;
        NextStep::Work(Work::Run(None))
    }

    /// Whether the last run was a requested one that has to be repeated, and nobody has asked for that yet.
    ///
    /// Call it before the job is declared.
    fn is_request_cut_off(&self, record: &GroupStatus) -> bool {
        let Some(run) = cut_off_request(record) else { return false };
        let has_late_result = self.memory.unrecorded.as_ref().is_some_and(|late| late.run.is_same_run(run));
        let was_removed_since = self.definition.listing.since > Some(run.started_at);
        !has_late_result && !was_removed_since && !record.job.is_run_requested
    }

    /// Returns the progress in the record. If Redis has lost that, this machine writes back what it knows.
    fn restore_progress(&mut self, record: &GroupStatus, effects: &mut Effects) -> DueProgress {
        let mut known = *self.memory.progress.get_or_insert_with(|| record.into());

        let is_lost = is_blank(record) || known.is_ahead_of(record);
        if is_lost && let Some(done_until) = known.done_until {
            let change =
                Change { skipped: None, last_due: Some(done_until), next_due: Some(known.announced) };
            effects.writes.push(Write::Progress(change));
            effects.messages.push(format!(
                "Redis has lost the record or its latest changes; going on after {}, as this machine last knew it",
                rfc3339(done_until)
            ));
        }

        if let Some(parked_for) = self.term.parked_for.take()
            && known.done_until.is_none()
            && let Some(begins_at) = record.now.checked_sub(parked_for)
        {
            effects.writes.push(Write::Progress(self.mark_done(begins_at)));
            known.done_until = Some(begins_at);
        }

        DueProgress {
            now: record.now,
            resumed_at: self.memory.pause.resumed_at,
            listed_at: self.definition.listing.since,
            ..known
        }
    }

    /// Decides whether a due time runs here now, waits for its retry, or goes to another machine after a failure here.
    fn attempt(
        &mut self,
        record: &GroupStatus,
        history: &[RunRecord],
        due: SystemTime,
        done_until: SystemTime,
        effects: &mut Effects,
    ) -> NextStep {
        let timetable = &self.definition.timetable;
        let failed_run = record.last_run.as_ref().filter(|run| run.due == Some(due) && run.has_failed());
        let failed_at = failed_run.and_then(|run| run.ended_at);
        let retry_at = failed_at
            // If the clock of Redis was set back, the failure can be in the future. Until then it counts as happening now.
            .map(|at| at.min(record.now) + timetable.retry_delay)
            // An operator's request starts a pending retry at once.
            .filter(|at| *at > record.now && !record.job.is_run_requested);

        let next_due = Some(retry_at.unwrap_or(due));
        if record.next_due != next_due {
            effects.writes.push(Write::Progress(Change { next_due: Some(next_due), ..Change::default() }));
        }

        let notify_at = notification_time(record, history, due);
        if notify_at.is_some_and(|at| at <= record.now) {
            return notify_of_undone_work(record, due, effects);
        }

        if mem::take(&mut self.term.has_failed) {
            let next_run_in = match retry_at {
                Some(_) => time_until(retry_at, record.now),
                // The job may be behind its schedule. Counting from now could leave another machine no time to take over.
                None => time_until(timetable.schedule.next_after(due), due),
            };
            return NextStep::HandOver(HandOver { next_run_in, is_retry: failed_at.is_some() });
        }
        if retry_at.is_some() {
            let pause = time_until(retry_at, record.now).min(time_until(notify_at, record.now));
            return NextStep::Sleep(pause + TICK);
        }

        let earlier_runs = history.iter().filter(|run| run.due == Some(due));
        let attempt = earlier_runs.clone().count() + 1;
        let failures = earlier_runs.clone().filter(|run| run.has_failed()).count();
        let cut_off = earlier_runs.filter(|run| run.is_cut_off()).count();
        NextStep::Work(Work::Run(Some(DueRun {
            due,
            done_until,
            attempt,
            has_retry: failures < timetable.retries as usize,
            is_hopeless: cut_off >= MAX_CUT_OFF,
        })))
    }

    /// Records the due times from `first` to `done_until` as skipped, and notifies if their work is lost.
    fn skip(
        &mut self,
        progress: &DueProgress,
        first: SystemTime,
        done_until: SystemTime,
        reason: SkipReason,
        effects: &mut Effects,
    ) -> NextStep {
        let detail = reason.describe(&self.definition.timetable, first, done_until);
        effects.messages.push(format!("skipping the runs missed since {}: {detail}", rfc3339(first)));
        let change = Change { skipped: Some((first, detail.clone())), ..self.mark_done(done_until) };
        effects.writes.push(Write::Progress(change));

        // A pause or a removal can also end the retries of a failed run.
        let is_loss =
            matches!(reason, SkipReason::Missed | SkipReason::TooLate) || progress.unfinished == Some(first);
        if !is_loss {
            return NextStep::Sleep(Duration::ZERO);
        }
        let result =
            RunResult { due: Some(first), outcome: RunOutcome::Skipped, detail, output: String::new() };
        NextStep::Work(Work::Notify(result))
    }

    /// Announces the next due time. The next step is to sleep until just after it, or to hand over after a failure here.
    fn wait(&mut self, record: &GroupStatus, done_until: SystemTime, effects: &mut Effects) -> NextStep {
        // `done_until` goes back only if the clock has. Less than a tick is rounding: a stored time can be more precise.
        if record.last_due >= Some(done_until + TICK) {
            effects.messages.push(
                "the clock of Redis was set far back, so the schedule starts again from now".to_owned(),
            );
        }

        let change = self.mark_done(done_until);
        let next_due = change.next_due.flatten();
        if record.last_due != change.last_due || record.next_due != next_due {
            effects.writes.push(Write::Progress(change));
            // In a crontab, a date that never comes is the way to write a job that runs only on request.
            if next_due.is_none() && !self.definition.listing.is_in_crontab {
                effects.messages.push("the schedule has no further due time".to_owned());
            }
        }

        let next_run_in = time_until(next_due, record.now);
        if mem::take(&mut self.term.has_failed) {
            return NextStep::HandOver(HandOver { next_run_in, is_retry: false });
        }

        // A crontab has too many jobs for a message about each.
        if let Some(due) = next_due
            && !self.definition.listing.is_in_crontab
            && !self.term.is_announced
        {
            self.term.is_announced = true;
            effects
                .announcements
                .push(format!("this instance leads; the next run is due at {}", rfc3339(due)));
        }
        NextStep::Sleep(next_run_in.saturating_add(TICK))
    }
}

/// When to notify that a due time which has been tried is holding up the job. `None` if that was said since its last success.
fn notification_time(record: &GroupStatus, history: &[RunRecord], due: SystemTime) -> Option<SystemTime> {
    // A single interruption is repeated first, like a run that was missed.
    let attempts = Vec::from_iter(history.iter().filter(|run| run.due == Some(due)));
    let was_tried = attempts.len() > 1 || attempts.iter().any(|run| run.has_failed());
    if !was_tried || record.job.notified_at > UndoneWork::clock_start(record) {
        return None;
    }
    UndoneWork::of(record, history).map(|undone| undone.problem_at)
}

fn notify_of_undone_work(record: &GroupStatus, due: SystemTime, effects: &mut Effects) -> NextStep {
    let (attempt, output) = record.last_run.as_ref().map_or_else(Default::default, |run| {
        let ending = if run.detail.is_empty() { run.outcome.as_str() } else { &run.detail };
        (format!("; its last attempt: {ending}"), run.output.clone())
    });
    let detail = format!(
        "{} has still not succeeded, and the job is behind its schedule{attempt}",
        run_name(Some(due))
    );
    effects.writes.push(Write::Notified);
    effects.messages.push(detail.clone());
    NextStep::Work(Work::Notify(RunResult { due: Some(due), outcome: RunOutcome::Failed, detail, output }))
}

/// When the current term began, and the lease key to break a tie.
fn term(record: &GroupStatus) -> Option<(SystemTime, &str)> {
    Some((record.leader_since?, &record.lease.key))
}

/// Orders the records that a job has under several names.
fn recency(record: &GroupStatus) -> [Option<SystemTime>; 3] {
    [record.last_due, record.last_run.as_ref().map(|run| run.started_at), Pause::of(record).decided_at()]
}

/// `None` is a time that never comes.
fn time_until(time: Option<SystemTime>, from: SystemTime) -> Duration {
    time.map_or(Duration::MAX, |time| between(from, time))
}
