//! What the run log does for a crontab: it reads and writes the crontab's record, and follows jobs that are renamed or removed.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::SystemTime;

use super::RunLog;
use crate::election::{Error, keys};
use crate::jobs::crontab::CrontabRecord;
use crate::lua::constants::RING_SIZE;
use crate::records::fields::*;
use crate::records::store::RawRecord;

// The hidden methods are public only for the integration tests.
impl RunLog {
    /// The log of a job of this crontab, on the same connection.
    #[must_use]
    #[doc(hidden)]
    pub fn of_job(&self, name: &str) -> Self {
        Self { session: Arc::clone(&self.session), group: self.group.shard(name) }
    }

    #[doc(hidden)]
    pub fn read_crontab(&self, with_catalog: bool) -> Result<CrontabRecord, Error> {
        let record =
            self.read(&keys::crontab(self.group.lease()), &CrontabRecord::field_names(with_catalog))?;
        Ok(CrontabRecord::parse(&record))
    }

    /// Fails if another machine has written since the record was read.
    #[doc(hidden)]
    pub fn write_crontab(&self, record: &CrontabRecord) -> Result<(), Error> {
        let mut updates = vec![EDITION.set(record.edition.clone()), MACHINES.set(record.machines.clone())];
        updates.push(FAILURES.set(record.failures.clone()));
        updates.push(REFUSALS.set(record.refusals.clone()));
        updates.extend(record.catalog.clone().map(|catalog| CATALOG.set(catalog)));
        updates.extend(record.loads.clone().map(|loads| LOADS.set(loads)));
        let written = self.write(&keys::crontab(self.group.lease()), 0, Some(&record.revision), updates);
        written.map_err(|error| self.write_error(error))
    }

    /// Answers the request of a machine that is locked out. `now` is by the server's clock.
    ///
    /// If another machine writes at the same moment, the request stays for the next poll.
    pub(crate) fn volunteer_for_crontab(&self, id: &str, now: SystemTime) -> Result<(), Error> {
        let updates = [LOCKED_OUT.set(String::new()), VOLUNTEER.set((now, id.to_owned()))];
        // Unlike a plain `HSET`, this works on a full server. The revision stays, so no other machine's write fails.
        let revision = self.read_crontab(false)?.revision;
        let lease = keys::crontab(self.group.lease());
        let written = self.call(|session| session.write(&lease, 0, &revision, &updates));
        written.map(drop).map_err(|error| self.write_error(error))
    }

    /// The log of another job of this job's crontab.
    pub(crate) fn sibling(&self, name: &str) -> Self {
        Self { session: Arc::clone(&self.session), group: self.group.sibling_job(name) }
    }

    /// Moves here the record that this job has under another name. It is safe to repeat after an error.
    pub(crate) fn adopt(&self, token: u64, other: &Self) -> Result<(), Error> {
        let source = self.read(other.group.lease(), &of_history())?;
        if source.schedule().is_none() {
            return Ok(());
        }
        self.update(token, |record, updates| {
            // Without the lease, the other name may have the job again.
            record.current_token().ok_or_else(|| Error::not_leading(token))?;
            let rings = (0..RING_SIZE).flat_map(|number| [run(number).name, output(number).name]);
            let moved = rings
                .filter(|name| source.fields.contains_key(&**name))
                .chain([
                    RUNS.name,
                    LAST_RUN.name,
                    LAST_OUTPUT.name,
                    LAST_SUCCESS.name,
                    NOTIFIED.name,
                    PERIODIC_RUN.name,
                    PERIODIC_RUN_BY.name,
                    PERIODIC_RUN_SEEN.name,
                ])
                .chain([SCHEDULE.name, RESCHEDULED.name, PAUSED.name, RESUMED.name])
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
    pub(crate) fn retire(&self, removed_at: SystemTime) -> Result<bool, Error> {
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
}

/// The due times and the open request. Clearing them leaves a job nothing to catch up on.
fn progress() -> [Cow<'static, str>; 4] {
    [LAST_DUE.name, NEXT_DUE.name, ANNOUNCED.name, RUN_REQUEST.name]
}
