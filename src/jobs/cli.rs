//! For the command line: the reads and writes that follow the edits of a crontab.

use std::sync::Arc;
use std::time::SystemTime;

use super::run_log::{Fields, RunLog};
use crate::election::store::CallError;
use crate::election::store::record::RawRecord;
use crate::election::{Error, Group, Operation};
use crate::records::crontab::CrontabRecord;
use crate::records::snapshot::{history_fields, status_fields};

/// What a renamed job takes along, besides its runs.
const MOVED: &str = "runs last_run last_output last_success run run_by run_seen \
    schedule last_due next_due announced paused resumed run_request";
const PROGRESS: [&str; 3] = ["last_due", "next_due", "announced"];

#[doc(hidden)]
#[allow(clippy::missing_errors_doc, reason = "they are hidden")]
impl RunLog {
    /// The log of another job of this job's crontab.
    pub fn sibling(&self, name: &str) -> Result<Self, Error> {
        let (crontab, _) = self.group.name().rsplit_once('/').unwrap_or_default();
        Ok(Self { session: Arc::clone(&self.session), group: Group::new(crontab)?.shard(name) })
    }

    pub fn read_crontab(&self, with_catalog: bool) -> Result<CrontabRecord, Error> {
        let record =
            self.read(&Group::crontab_of(self.group.lease()), &CrontabRecord::field_names(with_catalog))?;
        Ok(CrontabRecord::parse(&record))
    }

    /// Fails if another machine has written since the record was read.
    pub fn write_crontab(&self, record: &CrontabRecord) -> Result<(), Error> {
        self.write_once(&Group::crontab_of(self.group.lease()), 0, &record.revision, record.encode())
    }

    /// Moves here the record that this job has under another name. It is safe to repeat after an error.
    pub fn adopt(&self, token: u64, other: &Self) -> Result<(), Error> {
        let source = self.read(other.group.lease(), &history_fields())?;
        if source.field("schedule").is_none_or(str::is_empty) {
            return Ok(());
        }
        self.update(token, |record, fields| {
            // Without the lease, the other name may have the job again.
            record.current_token().ok_or_else(|| Error::not_leading(token))?;
            let runs =
                source.fields.keys().filter(|name| name.starts_with("run:") || name.starts_with("output:"));
            let names = MOVED.split(' ').chain(runs.map(String::as_str));
            fields.extend(
                names.map(|name| (name.to_owned(), source.field(name).unwrap_or_default().to_owned())),
            );
            fields.push(("name".to_owned(), self.group.name().to_owned()));
            Ok(())
        })?;
        other.clear(&source, PROGRESS.into_iter().chain(["schedule", "run_request"]))
    }

    /// Makes a job start from scratch if it returns to the file, even under a release that knows no catalog. One that left
    /// with an open due time keeps it, to be recorded as skipped. Returns false while a machine holds the job.
    pub fn retire(&self, removed_at: SystemTime) -> Result<bool, Error> {
        let record = self.read(self.group.lease(), &status_fields())?;
        let has_open_run = record.last_run().is_some_and(|run| run.due > record.time_in("last_due"));
        if record.holder.is_some() {
            return Ok(false);
        }
        if record.job_state().announced > Some(removed_at) && !has_open_run {
            self.clear(&record, PROGRESS.into_iter().chain(["run_request"]))?;
        } else if record.job_state().is_run_requested {
            self.clear(&record, ["run_request"])?;
        }
        Ok(true)
    }

    fn clear(&self, record: &RawRecord, names: impl IntoIterator<Item = &'static str>) -> Result<(), Error> {
        let fields: Fields = names.into_iter().map(|name| (name.to_owned(), String::new())).collect();
        self.write_once(
            self.group.lease(),
            record.count("token"),
            record.field("revision").unwrap_or_default(),
            fields,
        )
    }

    fn write_once(&self, lease: &str, token: u64, revision: &str, mut fields: Fields) -> Result<(), Error> {
        fields.push(("revision".to_owned(), revision.parse().unwrap_or(0_u64).wrapping_add(1).to_string()));
        let error = match self.call(|it| it.write(lease, token, revision, &fields)) {
            Ok(true) => return Ok(()),
            Ok(false) => CallError::not_sent("the record changed during the update"),
            Err(error) => error,
        };
        Err(Error::store(Operation::Record, self.group.name(), error))
    }
}
