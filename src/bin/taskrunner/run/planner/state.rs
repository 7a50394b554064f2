//! What a machine knows about a job, besides its record.

use std::time::{Duration, SystemTime};

use taskrunner::election::RunOutcome;

use super::catalog::Listing;
use super::evidence::{Evidence, OUTAGES_APART};
use super::progress::Progress;
use super::record::{Change, Pause, Record, Write};
use crate::timetable::Timetable;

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

/// How a run or a due time has ended.
#[derive(Clone)]
pub(crate) struct RunResult {
    pub(crate) due: Option<SystemTime>,
    /// `Running` for a run that hangs.
    pub(crate) outcome: RunOutcome,
    pub(crate) detail: String,
    /// Kept only after a failure.
    pub(crate) output: String,
}

/// The caller makes the writes in order. If one fails, it goes back to the planner as it was before the decision.
pub(crate) struct Decision<T> {
    pub(crate) effects: Effects,
    pub(crate) next: T,
}

#[derive(Default)]
pub(crate) struct Effects {
    pub(crate) writes: Vec<Write>,
    pub(crate) messages: Vec<String>,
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
    pub(super) progress: Option<Progress>,
    pub(super) pause: Pause,
    /// The last run, until its result has reached Redis.
    pub(super) unrecorded: Option<FinishedRun>,
    pub(super) killed_keepers: u32,
    pub(super) failed_at: Option<SystemTime>,
    pub(super) failed_elsewhere_at: Option<SystemTime>,
    /// How many successes this machine has seen since its last run.
    pub(super) later_successes: u32,
    /// When the last successful run began here, and when the last one ended on any machine.
    pub(super) succeeded_at: Option<SystemTime>,
    pub(super) last_success: Option<SystemTime>,
    pub(super) disagrees_since: Option<SystemTime>,
}

#[derive(Clone, Default)]
pub(super) struct TermState {
    /// Since when this instance has been free to start a run. Earlier due times were missed.
    pub(super) idle_since: Option<SystemTime>,
    /// A run has failed, and the next one may succeed on another machine.
    pub(super) has_failed: bool,
    pub(super) is_declared: bool,
    pub(super) is_announced: bool,
    pub(super) has_waited: bool,
    pub(super) run: RunWatch,
}

#[derive(Clone, Copy)]
pub(crate) struct DueRun {
    pub(crate) due: SystemTime,
    pub(crate) done_until: SystemTime,
    pub(super) has_retry: bool,
    /// It has lost its machine too often to be started again.
    pub(super) is_hopeless: bool,
}

#[derive(Clone)]
pub(crate) struct FinishedRun {
    pub(crate) result: RunResult,
    /// To be written together with the result.
    pub(crate) change: Change,
    /// Whether the job is at fault, and no retry follows.
    pub(crate) notifies: bool,
    pub(crate) message: Option<String>,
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
        (self.definition, self.term.is_declared) = (definition, false);
    }

    /// Whether any other machine should have the job, because it has failed here.
    pub(crate) fn avoids_job(&self) -> bool {
        self.memory.failed_at.is_some()
    }

    pub(crate) fn evidence(&self) -> Option<Evidence> {
        let Memory { failed_at, succeeded_at, last_success, .. } = self.memory;
        let failure = failed_at.filter(|at| last_success > Some(*at));
        failure.map(Evidence::FailedOnlyHere).or(succeeded_at.map(Evidence::Succeeded))
    }

    /// When the job last began to fail on another machine. A job that always fails says nothing about later outages.
    pub(crate) fn failed_elsewhere_at(&self) -> Option<SystemTime> {
        self.memory.failed_elsewhere_at
    }

    /// Takes note of the record, and restores a pause or its end that Redis has lost.
    pub(super) fn remember(&mut self, record: &Record, effects: &mut Effects) {
        let memory = &mut self.memory;
        if !record.is_blank() && !memory.progress.is_some_and(|known| known.is_ahead_of(record)) {
            let unfinished =
                memory.progress.and_then(|known| known.unfinished).filter(|_| record.last_run.is_none());
            let read = Progress::from(record);
            memory.progress = Some(Progress { unfinished: read.unfinished.or(unfinished), ..read });
        }
        memory.later_successes =
            memory.later_successes.saturating_add((record.last_success > memory.last_success).into());
        memory.last_success = record.last_success;
        if let Some(run) = record.last_run
            && matches!(run.outcome, RunOutcome::Failed | RunOutcome::TimedOut)
            && Some(run.started_at) > memory.failed_at
            && memory.failed_elsewhere_at <= record.last_success
            && memory.failed_elsewhere_at.is_none_or(|at| run.started_at > at + OUTAGES_APART)
        {
            memory.failed_elsewhere_at = Some(run.started_at);
        }
        memory.failed_at.take_if(|at| {
            memory.later_successes >= AVOID_RUNS && record.last_success > Some(*at + AVOID_FOR)
        });
        // A time in the future means that the clock was set back.
        if memory.pause.decided_at().filter(|at| *at <= record.now) <= record.pause.decided_at() {
            memory.pause = record.pause;
        } else if record.leader.is_some() {
            effects.writes.push(Write::Pause(memory.pause));
            let what = if memory.pause.since.is_some() { "paused" } else { "resumed" };
            effects.messages.push(format!("Redis has forgotten that the job was {what}; restoring that"));
        }
    }

    /// Marks all times up to this one as done.
    pub(super) fn advance(&mut self, done_until: SystemTime) -> Change {
        let (last_due, next) = (Some(done_until), self.definition.timetable.schedule.next_after(done_until));
        self.memory
            .progress
            .iter_mut()
            .for_each(|known| (known.done_until, known.announced) = (last_due, next));
        Change { skipped: None, last_due, next_due: Some(next) }
    }
}
