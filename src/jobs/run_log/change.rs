//! Records what the planner has decided: a run's result, skipped due times, and the schedule's progress.

use std::time::SystemTime;

use super::{EndedRun, RunLog, new_run, next_due_updates};
use crate::base::locked;
use crate::election::{Error, Leadership, Operation};
use crate::records::fields::*;
use crate::records::store::RawRecord;
use crate::records::value::Update;
use crate::records::{RunOutcome, RunRecord};

/// What one write changes in a job's record.
#[derive(Debug, Default)]
pub(crate) struct JobChange<'a> {
    /// The schedule, and a digest of the command.
    pub(crate) definition: Option<(&'a str, &'a str)>,
    pub(crate) ended: Option<EndedRun<'a>>,
    /// The first of the due times up to `last_due` that get no run, and why.
    pub(crate) skipped: Option<(SystemTime, &'a str)>,
    pub(crate) last_due: Option<SystemTime>,
    pub(crate) next_due: Option<Option<SystemTime>>,
    /// Takes back a success that was recorded too early.
    pub(crate) last_success: Option<Option<SystemTime>>,
    /// Marks the run in progress.
    pub(crate) is_hung: bool,
    /// Notes that `--notify` has heard of the undone work. It hears of a hung run too.
    pub(crate) is_notified: bool,
    /// Asks for another run, unless an operator has aborted the last one meanwhile.
    pub(crate) is_requested: bool,
}

impl JobChange<'_> {
    pub(crate) fn write(&self, group: &str, record: &RawRecord, updates: &mut Vec<Update>) {
        let mut runs = record.get(RUNS).unwrap_or(0);
        if let Some((schedule, command)) = self.definition {
            if record.schedule().is_some_and(|earlier| earlier != schedule) {
                updates.push(RESCHEDULED.set(record.now()));
            }
            updates.extend([SCHEDULE.set(schedule.to_owned()), COMMAND.set(command.to_owned())]);
            // Acquiring a shard records no name.
            updates.extend([DECLARED_BY.set(record.get(HOLDER)), NAME.set(group.to_owned())]);
        }
        if let Some(ended) = self.ended {
            ended.write(record, updates);
            runs = runs.max(ended.run.number);
        }
        if let Some((due, why)) = self.skipped.filter(|_| !record.has(LAST_DUE, self.last_due)) {
            let new = new_run(record, runs + 1, Some(due));
            let (ended_at, detail) = (Some(new.started_at), why.to_owned());
            let skipped = RunRecord { ended_at, outcome: RunOutcome::Skipped, detail, ..new };
            // It does not replace the last run, whose failure it would hide.
            updates.extend([RUNS.set(skipped.number), run(skipped.number).set(skipped)]);
        }
        updates.extend(self.last_success.map(|at| LAST_SUCCESS.set(at)));
        updates.extend(self.is_hung.then(|| HUNG.set(record.last_start())));
        updates.extend((self.is_hung || self.is_notified).then(|| NOTIFIED.set(record.now())));
        if self.is_requested && !record.has(ABORT, record.last_start()) {
            updates.push(RUN_REQUEST.set(record.last_start()));
        }
        updates.extend(self.last_due.map(|due| LAST_DUE.set(due)));
        updates.extend(self.next_due.into_iter().flat_map(next_due_updates));
    }
}

impl RunLog {
    /// From now on, uses the connection of this term's election whenever its own fails.
    pub(crate) fn fall_back_on(&self, leadership: &Leadership) {
        locked(&self.session).session.fall_back_on(leadership);
    }

    pub(crate) fn runs(&self) -> Result<Vec<RunRecord>, Error> {
        let (lease, name) = (self.group.lease(), self.group.name());
        Ok(self.read(lease, &of_history())?.history(lease, name).runs)
    }

    pub(crate) fn restore_pause(
        &self,
        since: Option<SystemTime>,
        resumed: Option<SystemTime>,
    ) -> Result<(), Error> {
        self.set(&[PAUSED.set(since), RESUMED.set(resumed)])
    }

    /// Asks the machine that holds this lease of a job to give it up.
    pub(crate) fn resign(&self, lease: &str, token: u64) -> Result<(), Error> {
        let asked = self.call(|it| it.set(lease, &[RESIGN.set(token)]));
        asked.map_err(|error| Error::store(Operation::Resign, self.group.name(), error))
    }

    pub(crate) fn disagree(&self, since: SystemTime, now: SystemTime, text: &str) -> Result<(), Error> {
        self.set(&[DISAGREEMENT.set((since, (now, text.to_owned())))])
    }

    /// It is safe to repeat.
    pub(crate) fn change(&self, token: u64, change: &JobChange<'_>) -> Result<(), Error> {
        self.update(token, |record, updates| {
            change.write(self.group.name(), record, updates);
            Ok(())
        })
    }

    fn set(&self, updates: &[Update]) -> Result<(), Error> {
        self.call(|it| it.set(self.group.lease(), updates)).map_err(|error| self.write_error(error))
    }
}
