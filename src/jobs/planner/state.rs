//! What a machine knows about a job, besides its record.

use std::time::{Duration, SystemTime};

use super::progress::DueProgress;
use super::writes::{Change, LateResult, Pause, Write, is_blank};
use crate::jobs::crontab::catalog::Listing;
use crate::jobs::crontab::evidence::{Evidence, OUTAGES_APART};
use crate::records::GroupStatus;
use crate::schedule::{Missed, Schedule};

/// How often a job looks for an operator's requests.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A machine avoids a job that has failed on it until the job has succeeded elsewhere this often.
const AVOID_RUNS: u32 = 5;
/// The last of those runs must be this much later, or a frequent job would return at once.
const AVOID_FOR: Duration = Duration::from_secs(60 * 60);

/// A job as this machine defines it.
#[derive(Clone)]
pub(crate) struct Definition {
    pub(crate) timetable: Timetable,
    /// Of the command. Empty if the machines' commands differ on purpose.
    pub(crate) digest: String,
    pub(crate) listing: Listing,
    /// A stopping machine gets no reload, so its definition may be out of date.
    pub(crate) is_stopping: bool,
}

/// When a job runs, and what happens if it cannot.
#[derive(Clone)]
pub(crate) struct Timetable {
    pub(crate) schedule: Schedule,
    pub(crate) missed: Missed,
    /// A missed run that would be later than this is skipped.
    pub(crate) max_late: Option<Duration>,
    pub(crate) retries: u32,
    pub(crate) retry_delay: Duration,
}

/// The caller makes the writes in order. If one fails, it goes back to the planner as it was before the decision.
pub(crate) struct Decision<T> {
    pub(crate) effects: Effects,
    pub(crate) next: T,
}

#[derive(Default)]
pub(crate) struct Effects {
    pub(crate) writes: Vec<Write>,
    /// Warnings.
    pub(crate) messages: Vec<String>,
    /// Messages about normal events.
    pub(crate) announcements: Vec<String>,
}

#[derive(Clone)]
pub(crate) struct Planner {
    pub(super) definition: Definition,
    pub(super) memory: Memory,
    pub(super) term: TermState,
}

/// What a machine remembers across its terms.
#[derive(Clone, Default)]
pub(super) struct Memory {
    /// As this machine last knew them, in case Redis loses the record.
    pub(super) progress: Option<DueProgress>,
    pub(super) pause: Pause,
    /// The last run, if its result has not reached Redis.
    pub(super) unrecorded: Option<LateResult>,
    /// How many runs in a row have lost their keeper.
    pub(super) killed_keepers: u32,
    /// When the last failed run began here, for as long as this machine avoids the job.
    pub(super) failed_at: Option<SystemTime>,
    pub(super) failed_elsewhere_at: Option<SystemTime>,
    /// How many successes this machine has seen since its last run.
    pub(super) later_successes: u32,
    /// When the last successful run began here, and when the last one ended on any machine.
    pub(super) succeeded_at: Option<SystemTime>,
    pub(super) last_success: Option<SystemTime>,
    pub(super) disagrees_since: Option<SystemTime>,
}

/// What a machine forgets when its next term begins.
#[derive(Clone, Default)]
pub(super) struct TermState {
    /// Since when this instance has been free to start a run. Earlier due times were missed.
    pub(super) idle_since: Option<SystemTime>,
    /// For how long the lease was parked before this term. A new schedule begins that much earlier.
    pub(super) parked_for: Option<Duration>,
    /// A run has failed, and the next one may succeed on another machine.
    pub(super) has_failed: bool,
    /// When the first of the runs began that have failed in a row.
    pub(super) failing_since: Option<SystemTime>,
    /// Whether the record has this machine's definition.
    pub(super) is_declared: bool,
    /// Whether the next due time has been printed.
    pub(super) is_announced: bool,
    /// Whether the wait for another name of the job has been printed.
    pub(super) has_waited: bool,
    /// Whether the requested run was cut off too often to be started again.
    pub(super) is_request_hopeless: bool,
    pub(super) run: RunWatch,
}

/// The run of a due time.
#[derive(Clone, Copy)]
pub(crate) struct DueRun {
    pub(crate) due: SystemTime,
    /// The run also stands in for the missed due times up to this one.
    pub(crate) done_until: SystemTime,
    /// Counts the runs for this due time from 1, as far back as the history goes.
    pub(crate) attempt: usize,
    /// Whether a failure will be retried.
    pub(super) has_retry: bool,
    /// It was cut off too often to be started again.
    pub(super) is_hopeless: bool,
}

/// The run in progress.
#[derive(Clone, Default)]
pub(super) struct RunWatch {
    pub(super) planned: Option<DueRun>,
    pub(super) started_at: Option<SystemTime>,
    /// Since when only background processes have been left.
    pub(super) succeeded_at: Option<SystemTime>,
    pub(super) hangs_after: Option<Duration>,
    pub(super) reported_at: Option<SystemTime>,
}

impl Planner {
    pub(crate) fn new(definition: Definition) -> Self {
        Self { definition, memory: Memory::default(), term: TermState::default() }
    }

    pub(crate) fn definition(&self) -> &Definition {
        &self.definition
    }

    pub(crate) fn redefine(&mut self, definition: Definition) {
        self.definition = definition;
        self.term.is_declared = false;
    }

    /// Whether any other machine should have the job, because it has failed here.
    pub(crate) fn avoids_job(&self) -> bool {
        self.memory.failed_at.is_some()
    }

    /// What this job says about the health of this machine.
    pub(crate) fn evidence(&self) -> Option<Evidence> {
        let Memory { failed_at, succeeded_at, last_success, .. } = self.memory;
        let failure = failed_at.filter(|at| last_success > Some(*at));
        failure.map(Evidence::FailedOnlyHere).or(succeeded_at.map(Evidence::Succeeded))
    }

    /// When the job last began to fail on another machine. A job that always fails says nothing about later outages.
    pub(crate) fn failed_elsewhere_at(&self) -> Option<SystemTime> {
        self.memory.failed_elsewhere_at
    }

    /// Takes note of a record that was just read.
    pub(super) fn remember(&mut self, record: &GroupStatus, effects: &mut Effects) {
        self.memory.note_progress(record);
        self.memory.forget_replaced_result(record);
        self.memory.note_successes(record);
        self.memory.note_failure_elsewhere(record);
        self.memory.end_avoidance_if_due(record);
        self.memory.note_pause(record, effects);
    }

    /// Marks all times up to this one as done. Returns the change that does the same in the record.
    pub(super) fn mark_done(&mut self, done_until: SystemTime) -> Change {
        let next_due = self.definition.timetable.schedule.next_after(done_until);
        if let Some(known) = &mut self.memory.progress {
            known.done_until = Some(done_until);
            known.announced = next_due;
        }
        Change { skipped: None, last_due: Some(done_until), next_due: Some(next_due) }
    }
}

impl Memory {
    /// Copies the record's progress, unless Redis has lost some of it.
    fn note_progress(&mut self, record: &GroupStatus) {
        if is_blank(record) || self.progress.is_some_and(|known| known.is_ahead_of(record)) {
            return;
        }

        let mut progress = DueProgress::from(record);
        // A record that was restored has no runs.
        if record.last_run.is_none() {
            progress.unfinished = self.progress.and_then(|known| known.unfinished);
        }
        self.progress = Some(progress);
    }

    /// Drops an unrecorded result that nothing needs any more. After a loss of data, it would pass for the latest.
    fn forget_replaced_result(&mut self, record: &GroupStatus) {
        if let (Some(late), Some(last)) = (&self.unrecorded, &record.last_run)
            && !last.is_same_run(&late.run)
            && last.started_at > late.run.started_at
            && late.run.due <= record.last_due
        {
            self.unrecorded = None;
        }
    }

    fn note_successes(&mut self, record: &GroupStatus) {
        if record.last_success > self.last_success {
            self.later_successes = self.later_successes.saturating_add(1);
        }
        self.last_success = record.last_success;
    }

    /// Notes when the job begins to fail on another machine.
    fn note_failure_elsewhere(&mut self, record: &GroupStatus) {
        if let Some(run) = record.last_run.as_ref().filter(|run| run.has_failed()) {
            let is_elsewhere = Some(run.started_at) > self.failed_at;
            let has_recovered_since_last = self.failed_elsewhere_at <= record.last_success;
            let is_new_outage = self.failed_elsewhere_at.is_none_or(|at| run.started_at > at + OUTAGES_APART);
            if is_elsewhere && has_recovered_since_last && is_new_outage {
                self.failed_elsewhere_at = Some(run.started_at);
            }
        }
    }

    /// Lets this machine take a job again that has long succeeded elsewhere.
    fn end_avoidance_if_due(&mut self, record: &GroupStatus) {
        if let Some(failed_at) = self.failed_at
            && self.later_successes >= AVOID_RUNS
            && record.last_success > Some(failed_at + AVOID_FOR)
        {
            self.failed_at = None;
        }
    }

    /// Copies the record's pause, or restores a pause or its end that Redis has lost.
    fn note_pause(&mut self, record: &GroupStatus, effects: &mut Effects) {
        // A time in the future means that the clock was set back.
        let known_at = self.pause.decided_at().filter(|at| *at <= record.now);
        if known_at <= Pause::of(record).decided_at() {
            self.pause = Pause::of(record);
        } else if record.lease.leader.is_some() {
            effects.writes.push(Write::Pause(self.pause));
            let what = if self.pause.since.is_some() { "paused" } else { "resumed" };
            effects.messages.push(format!("Redis has forgotten that the job was {what}; restoring that"));
        }
    }
}
