//! What only the command line does with a job's record. None of it is a stable interface.

#![allow(clippy::missing_errors_doc, reason = "it is hidden")]

use std::borrow::Cow;
use std::sync::Arc;
use std::time::SystemTime;

pub(crate) use super::crontab::CrontabRecord;
pub(crate) use super::run_log::EndedRun;
use super::run_log::{RunLog, new_run, next_due_updates};
use crate::election::store::record::KEPT;
use crate::election::{Error, Group, Operation};
pub(crate) use crate::records::crontab::{
    CatalogEntry, CrontabMachine, Edition, Listed, Loads, MachineFailure, MachineState,
};
use crate::records::fields::*;
use crate::records::store::RawRecord;
use crate::records::value::Update;
use crate::records::{RunOutcome, RunRecord};

/// The due times and the open request. Clearing them leaves a job nothing to catch up on.
fn progress() -> [Cow<'static, str>; 4] {
    [LAST_DUE.name, NEXT_DUE.name, ANNOUNCED.name, RUN_REQUEST.name]
}

/// What one write changes in a job's record.
#[derive(Debug, Default)]
pub struct JobChange<'a> {
    /// The schedule, and a digest of the command.
    pub definition: Option<(&'a str, &'a str)>,
    pub ended: Option<EndedRun<'a>>,
    /// The first of the due times up to `last_due` that get no run, and why.
    pub skipped: Option<(SystemTime, &'a str)>,
    pub last_due: Option<SystemTime>,
    pub next_due: Option<Option<SystemTime>>,
    /// Takes back a success that was recorded too early.
    pub last_success: Option<Option<SystemTime>>,
    /// Marks the run in progress.
    pub is_hung: bool,
}

#[doc(hidden)]
impl RunLog {
    /// The log of a job of this crontab, on the same connection.
    #[must_use]
    pub fn of_job(&self, name: &str) -> Self {
        Self { session: Arc::clone(&self.session), group: self.group.shard(name) }
    }

    /// The log of another job of this job's crontab.
    pub fn sibling(&self, name: &str) -> Result<Self, Error> {
        let (crontab, _) = self.group.name().rsplit_once('/').unwrap_or_default();
        Ok(Self { session: Arc::clone(&self.session), group: Group::new(crontab)?.shard(name) })
    }

    pub fn runs(&self) -> Result<Vec<RunRecord>, Error> {
        let (lease, name) = (self.group.lease(), self.group.name());
        Ok(self.read(lease, &of_history())?.history(lease, name).runs)
    }

    pub fn restore_pause(&self, since: Option<SystemTime>, resumed: Option<SystemTime>) -> Result<(), Error> {
        self.set(&[PAUSED.set(since), RESUMED.set(resumed)])
    }

    /// Asks the machine that holds this lease of a job to give it up.
    pub fn resign(&self, lease: &str, token: u64) -> Result<(), Error> {
        let asked = self.call(|it| it.set(lease, &[RESIGN.set(token)]));
        asked.map_err(|error| Error::store(Operation::Resign, self.group.name(), error))
    }

    pub fn disagree(&self, since: SystemTime, now: SystemTime, text: &str) -> Result<(), Error> {
        self.set(&[DISAGREEMENT.set((since, (now, text.to_owned())))])
    }

    /// It is safe to repeat.
    pub fn change(&self, token: u64, change: &JobChange<'_>) -> Result<(), Error> {
        self.update(token, |record, updates| {
            let mut runs = record.get(RUNS).unwrap_or(0);
            if let Some((schedule, command)) = change.definition {
                updates.extend([SCHEDULE.set(schedule.to_owned()), COMMAND.set(command.to_owned())]);
                // Acquiring a shard records no name.
                updates.extend([DECLARED_BY.set(record.get(HOLDER)), NAME.set(self.group.name().to_owned())]);
            }
            if let Some(ended) = change.ended {
                ended.write(record, updates);
                runs = runs.max(ended.run.number);
            }
            if let Some((due, why)) = change.skipped.filter(|_| !record.has(LAST_DUE, change.last_due)) {
                let new = new_run(record, runs + 1, Some(due));
                let (ended_at, detail) = (Some(new.started_at), why.to_owned());
                let skipped = RunRecord { ended_at, outcome: RunOutcome::Skipped, detail, ..new };
                // It does not replace the last run, whose failure it would hide.
                updates.extend([RUNS.set(skipped.number), run(skipped.number).set(skipped)]);
            }
            updates.extend(change.last_success.map(|at| LAST_SUCCESS.set(at)));
            updates.extend(change.is_hung.then(|| HUNG.set(record.last_start())));
            updates.extend(change.last_due.map(|due| LAST_DUE.set(due)));
            updates.extend(change.next_due.into_iter().flat_map(next_due_updates));
            Ok(())
        })
    }

    pub fn read_crontab(&self, with_catalog: bool) -> Result<CrontabRecord, Error> {
        let record =
            self.read(&Group::crontab_of(self.group.lease()), &CrontabRecord::field_names(with_catalog))?;
        Ok(CrontabRecord::parse(&record))
    }

    /// Fails if another machine has written since the record was read.
    pub fn write_crontab(&self, record: &CrontabRecord) -> Result<(), Error> {
        let mut updates = vec![EDITION.set(record.edition.clone()), MACHINES.set(record.machines.clone())];
        updates.push(FAILURES.set(record.failures.clone()));
        updates.extend(record.catalog.clone().map(|catalog| CATALOG.set(catalog)));
        updates.extend(record.loads.clone().map(|loads| LOADS.set(loads)));
        let written = self.write(&Group::crontab_of(self.group.lease()), 0, Some(&record.revision), updates);
        written.map_err(|error| self.write_error(error))
    }

    /// Moves here the record that this job has under another name. It is safe to repeat after an error.
    pub fn adopt(&self, token: u64, other: &Self) -> Result<(), Error> {
        let source = self.read(other.group.lease(), &of_history())?;
        if source.schedule().is_none() {
            return Ok(());
        }
        self.update(token, |record, updates| {
            // Without the lease, the other name may have the job again.
            record.current_token().ok_or_else(|| Error::not_leading(token))?;
            let rings = (0..KEPT).flat_map(|number| [run(number).name, output(number).name]);
            let moved = rings
                .filter(|name| source.fields.contains_key(&**name))
                .chain([
                    RUNS.name,
                    LAST_RUN.name,
                    LAST_OUTPUT.name,
                    LAST_SUCCESS.name,
                    PERIODIC_RUN.name,
                    PERIODIC_RUN_BY.name,
                    PERIODIC_RUN_SEEN.name,
                ])
                .chain([SCHEDULE.name, PAUSED.name, RESUMED.name])
                .chain(progress());
            for name in moved {
                updates.push((name.to_string(), source.fields.get(&*name).cloned().unwrap_or_default()));
            }
            updates.push(NAME.set(self.group.name().to_owned()));
            Ok(())
        })?;
        other.clear(&source, &[&progress()[..], &[SCHEDULE.name]].concat())
    }

    /// Makes a job start from scratch if it returns to the file, even under a release that knows no catalog. One that left
    /// with an open due time keeps it, to be recorded as skipped. Returns false while a machine holds the job.
    pub fn retire(&self, removed_at: SystemTime) -> Result<bool, Error> {
        let record = self.read(self.group.lease(), &of_group())?;
        let has_open_run = record.last_run().is_some_and(|run| run.due > record.get(LAST_DUE));
        if record.holder.is_some() {
            return Ok(false);
        }
        if record.job_state().announced > Some(removed_at) && !has_open_run {
            self.clear(&record, &progress())?;
        } else if record.job_state().is_run_requested {
            self.clear(&record, &[RUN_REQUEST.name])?;
        }
        Ok(true)
    }

    fn clear(&self, record: &RawRecord, names: &[Cow<'_, str>]) -> Result<(), Error> {
        let updates = names.iter().map(|name| (name.to_string(), String::new())).collect();
        let token = record.get(TOKEN).unwrap_or(0);
        self.write(self.group.lease(), token, record.text(REVISION), updates)
            .map_err(|it| self.write_error(it))
    }

    fn set(&self, updates: &[Update]) -> Result<(), Error> {
        self.call(|it| it.set(self.group.lease(), updates)).map_err(|error| self.write_error(error))
    }
}
