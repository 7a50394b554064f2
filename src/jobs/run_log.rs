//! Writes a job's runs and due times to its group's record.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use std::{fmt, thread};

use crate::clock::Instant;
use crate::election::store::record::{KEPT, RawRecord, RecordSession, ring_field};
use crate::election::store::sealed::Open;
use crate::election::store::{CallError, ErrorClass, IntoLeaseStore};
use crate::election::{Error, Group, Leadership, Operation};
use crate::panics::locked;
use crate::records::entries::{RunOutcome, RunRecord, encode_time};
use crate::records::snapshot::{GroupStatus, fields_without_standbys, history_fields, status_fields};

/// No retry of a write begins later than this after the first attempt.
const RETRY_LIMIT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// In characters.
const LONGEST_DETAIL: usize = 200;

/// Records the runs of a job, for [`group_status`](crate::election::group_status), [`history`](crate::election::history) and the command
/// line.
///
/// Every write is fenced: it has no effect once another term has begun. A write takes two round trips, retries
/// transient errors for a second, and blocks for at most 5 s. [The guide](crate::guide::scheduled_commands#history) has an example.
///
/// The leadership of another group or of a shard is a [`Permanent`](crate::election::ErrorKind::Permanent) error, and so
/// is ending a run as [`Running`](RunOutcome::Running).
#[derive(Clone)]
pub struct RunLog {
    pub(super) session: Arc<Mutex<SharedSession>>,
    pub(super) group: Group,
}

/// For the command line: what one write changes in a job's record.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct JobChange<'a> {
    /// The schedule, and a digest of the command.
    pub definition: Option<(&'a str, &'a str)>,
    pub ended: Option<EndedRun<'a>>,
    /// The first of the due times up to `last_due` that get no run, and why.
    pub skipped: Option<(SystemTime, &'a str)>,
    pub last_due: Option<SystemTime>,
    pub next_due: Option<Option<SystemTime>>,
    /// Marks the run in progress.
    pub is_hung: bool,
}

#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct EndedRun<'a> {
    pub run: &'a RunRecord,
    pub outcome: RunOutcome,
    pub detail: &'a str,
    pub output: &'a str,
}

pub(super) struct SharedSession {
    session: Box<dyn RecordSession>,
    timed_out_at: Option<Instant>,
}

pub(super) type Fields = Vec<(String, String)>;

impl RunLog {
    /// Opens the log of a group. It connects on first use, and keeps the connection.
    ///
    /// # Errors
    ///
    /// The group's name is empty, or the system has no file descriptor left.
    pub fn open(store: &(impl IntoLeaseStore + ?Sized), group: &str) -> Result<Self, Error> {
        let store = &*store.as_store()?;
        let session = Arc::new(Mutex::new(SharedSession {
            session: store.open_records().map_err(Error::session)?,
            timed_out_at: None,
        }));
        Ok(Self { session, group: Group::new(group)? })
    }

    /// Reads the group's status, which includes the store's clock. Blocks for at most 2 s.
    ///
    /// # Errors
    ///
    /// Why the store did not answer. A replica is an error too, because it may not have the last run yet.
    pub fn status(&self) -> Result<GroupStatus, Error> {
        let (lease, name) = (self.group.lease(), self.group.name());
        let fields: Vec<String> =
            if self.group.is_shard() { fields_without_standbys() } else { status_fields() };
        Ok(self.read(lease, &fields)?.status(lease, Some(name)))
    }

    /// Announces a schedule's next due time. With `last_due`, also marks all times up to that one as done.
    ///
    /// # Errors
    ///
    /// [`NotLeading`](crate::election::ErrorKind::NotLeading) if another term has begun, or why the store did not
    /// answer.
    pub fn set_due(
        &self,
        leadership: &Leadership,
        last_due: Option<SystemTime>,
        next_due: Option<SystemTime>,
    ) -> Result<(), Error> {
        self.change(
            self.token_of(leadership)?,
            &JobChange { last_due, next_due: Some(next_due), ..JobChange::default() },
        )
    }

    /// Records the start of a run. Without a due time the job counts as unscheduled, and its next due time is cleared.
    ///
    /// A group has one run at a time. If this term's last run has no result and the same due time, it is replaced, so
    /// the call is safe to repeat.
    ///
    /// # Errors
    ///
    /// [`NotLeading`](crate::election::ErrorKind::NotLeading) if the term has ended, or why the store did not answer.
    pub fn start(&self, leadership: &Leadership, due: Option<SystemTime>) -> Result<RunRecord, Error> {
        let token = self.token_of(leadership)?;
        self.update(token, |record, fields| {
            leadership.check()?;
            let instance = record.current_token().and(record.holder.clone());
            let is_repeat = record.last_run().is_some_and(|last| {
                last.outcome == RunOutcome::Running && encode_time(last.due) == encode_time(due)
            });
            let run = RunRecord {
                instance: instance.ok_or_else(|| Error::not_leading(token))?,
                token,
                due,
                started_at: record.now(),
                ended_at: None,
                outcome: RunOutcome::Running,
                detail: String::new(),
                output: String::new(),
                number: record.count("runs") + u64::from(!is_repeat),
            };
            fields.extend([
                ("runs".to_owned(), run.number.to_string()),
                ("last_run".to_owned(), run.encode()),
                (ring_field("run", run.number), run.encode()),
                time_field("last_success", record.last_success()),
                ("run_seen".to_owned(), record.field("run").unwrap_or_default().to_owned()),
            ]);
            if due.is_none() {
                fields.extend([
                    time_field("announced", record.job_state().announced),
                    time_field("next_due", None),
                ]);
            }
            Ok(run)
        })
    }

    /// Records a run's outcome and the first 200 characters of `detail`. Its due time stays open.
    ///
    /// This works until the next term begins, so work that is being stopped can still report. It is safe to repeat.
    ///
    /// # Errors
    ///
    /// [`NotLeading`](crate::election::ErrorKind::NotLeading) if another term has begun, or why the store did not
    /// answer.
    pub fn finish(&self, run: &RunRecord, outcome: RunOutcome, detail: &str) -> Result<(), Error> {
        self.end(run, outcome, detail, None)
    }

    /// Like [`finish`](Self::finish), and atomically marks all due times up to `last_due` as done.
    ///
    /// # Errors
    ///
    /// The same as [`finish`](Self::finish).
    pub fn complete(
        &self,
        run: &RunRecord,
        outcome: RunOutcome,
        detail: &str,
        last_due: SystemTime,
    ) -> Result<(), Error> {
        self.end(run, outcome, detail, Some(last_due))
    }

    fn token_of(&self, leadership: &Leadership) -> Result<u64, Error> {
        match leadership.group() {
            Some(group) if group.lease() != self.group.lease() => Err(Error::options(format!(
                "the run log of group {:?} cannot record a term of {:?}; {}",
                self.group.name(),
                group.name(),
                if group.is_shard() { "shards keep no history" } else { "open it with the elector's group" },
            ))),
            _ => Ok(leadership.token()),
        }
    }

    fn end(
        &self,
        run: &RunRecord,
        outcome: RunOutcome,
        detail: &str,
        done: Option<SystemTime>,
    ) -> Result<(), Error> {
        if outcome == RunOutcome::Running {
            return Err(Error::options("a run cannot end with the outcome Running"));
        }
        let ended = Some(EndedRun { run, outcome, detail, output: "" });
        self.change(run.token, &JobChange { ended, last_due: done, ..JobChange::default() })
    }

    /// Reads the record, and writes the fields that `change` derives from it. The revision keeps a request that timed
    /// out and arrives late from overwriting a newer one.
    pub(super) fn update<T>(
        &self,
        token: u64,
        change: impl Fn(&RawRecord, &mut Fields) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let lease = self.group.lease();
        let until = Instant::now() + RETRY_LIMIT;
        loop {
            let record = self.call(|it| it.read_one(lease, &fields_without_standbys(), true));
            let error = match record {
                Ok(record) if record.latest_token() != Some(token) => return Err(Error::not_leading(token)),
                Ok(record) => {
                    let mut fields =
                        vec![("revision".to_owned(), (record.count("revision") + 1).to_string())];
                    let result = change(&record, &mut fields)?;
                    match self.call(|it| {
                        it.write(lease, token, record.field("revision").unwrap_or_default(), &fields)
                    }) {
                        Ok(true) => return Ok(result),
                        Ok(false) => CallError::not_sent("the record changed during the update"),
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            if error.class() == ErrorClass::Permanent || Instant::now() + RETRY_PAUSE >= until {
                return Err(Error::store(Operation::Record, self.group.name(), error));
            }
            thread::sleep(RETRY_PAUSE);
        }
    }

    pub(super) fn read(&self, lease: &str, fields: &[String]) -> Result<RawRecord, Error> {
        let record = self.call(|it| it.read_one(lease, fields, true));
        record.map_err(|error| Error::reading("read the runs of", self.group.name(), error))
    }

    /// A call that times out also fails those that wait for it, so that many jobs do not each take their turn.
    pub(super) fn call<T>(
        &self,
        call: impl FnOnce(&mut dyn RecordSession) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        let asked_at = Instant::now();
        let mut shared = locked(&self.session);
        if shared.timed_out_at.is_some_and(|at| at > asked_at) {
            return Err(CallError::not_sent("the server has not answered the call before this one"));
        }
        // An error that takes this long is a timeout.
        let slow_from = Instant::now() + RETRY_LIMIT;
        let result = call(&mut *shared.session);
        if result.is_err() && Instant::now() >= slow_from {
            shared.timed_out_at = Some(Instant::now());
        }
        result
    }
}

/// For the command line.
#[doc(hidden)]
#[allow(clippy::missing_errors_doc, reason = "they are hidden")]
impl RunLog {
    /// The log of a job of this crontab, on the same connection.
    #[must_use]
    pub fn of_job(&self, name: &str) -> Self {
        Self { session: Arc::clone(&self.session), group: self.group.shard(name) }
    }

    pub fn restore_pause(
        &self,
        since: Option<SystemTime>,
        resumed_at: Option<SystemTime>,
    ) -> Result<(), Error> {
        let fields = [time_field("paused", since), time_field("resumed", resumed_at)];
        let set = self.call(|it| it.set(self.group.lease(), &fields));
        set.map_err(|error| Error::store(Operation::Record, self.group.name(), error))
    }

    pub fn runs(&self) -> Result<Vec<RunRecord>, Error> {
        let (lease, name) = (self.group.lease(), self.group.name());
        Ok(self.read(lease, &history_fields())?.history(lease, name).runs)
    }

    pub fn disagree(&self, since: SystemTime, now: SystemTime, text: &str) -> Result<(), Error> {
        let value = format!("{} {} {text}", encode_time(Some(since)), encode_time(Some(now)));
        let set = self.call(|it| it.set(self.group.lease(), &[("disagreement".to_owned(), value)]));
        set.map_err(|error| Error::store(Operation::Record, self.group.name(), error))
    }

    /// It is safe to repeat.
    pub fn change(&self, token: u64, change: &JobChange<'_>) -> Result<(), Error> {
        self.update(token, |record, fields| {
            let instance = record.field("holder").unwrap_or_default();
            let mut runs = record.count("runs");
            if let Some((schedule, command)) = change.definition {
                let texts = [("schedule", schedule), ("command", command), ("declared_by", instance)];
                // Acquiring a shard records no name.
                let texts = texts.into_iter().chain([("name", self.group.name())]);
                fields.extend(texts.map(|(name, text)| (name.to_owned(), text.to_owned())));
            }
            if let Some(ended) = change.ended {
                ended.write(record, fields);
                runs = runs.max(ended.run.number);
            }
            let is_new = record.field("last_due") != Some(&encode_time(change.last_due));
            if let Some((due, why)) = change.skipped.filter(|_| is_new) {
                let (now, number) = (record.now(), runs + 1);
                let skipped = RunRecord {
                    instance: instance.to_owned(),
                    token,
                    due: Some(due),
                    started_at: now,
                    ended_at: Some(now),
                    outcome: RunOutcome::Skipped,
                    detail: why.to_owned(),
                    output: String::new(),
                    number,
                };
                // It does not replace the last run, whose failure it would hide.
                fields.extend([
                    ("runs".to_owned(), number.to_string()),
                    (ring_field("run", number), skipped.encode()),
                ]);
            }
            fields.extend(change.is_hung.then(|| ("hung".to_owned(), record.last_start())));
            fields.extend(change.last_due.map(|due| time_field("last_due", Some(due))));
            fields.extend(
                change
                    .next_due
                    .into_iter()
                    .flat_map(|due| ["next_due", "announced"].map(|it| time_field(it, due))),
            );
            Ok(())
        })
    }
}

impl EndedRun<'_> {
    fn write(self, record: &RawRecord, fields: &mut Fields) {
        let Self { run, outcome, detail, output } = self;
        let (ended_at, detail) = (Some(record.now()), detail.chars().take(LONGEST_DETAIL).collect());
        let entry = RunRecord { ended_at, outcome, detail, ..run.clone() }.encode();
        let output = (!output.is_empty()).then(|| format!("{} {output}", run.number));
        let later_runs = record.count("runs").saturating_sub(run.number);
        if later_runs == 0 {
            // A failover may have lost the start.
            fields.extend([
                ("runs".to_owned(), run.number.to_string()),
                ("last_run".to_owned(), entry.clone()),
            ]);
            fields.extend(output.clone().map(|output| ("last_output".to_owned(), output)));
        }
        if later_runs < KEPT {
            fields.push((ring_field("run", run.number), entry));
            fields.extend(output.map(|output| (ring_field("output", run.number), output)));
        }
        if outcome == RunOutcome::Succeeded {
            fields.push(time_field("last_success", ended_at));
            // So that `once_per` on another machine does not repeat it.
            if run.due.is_some() {
                fields.extend(["run", "run_seen"].map(|name| time_field(name, Some(run.started_at))));
                fields.push(("run_by".to_owned(), run.instance.clone()));
            }
        }
    }
}

impl fmt::Debug for RunLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunLog").field("group", &self.group.name()).finish_non_exhaustive()
    }
}

fn time_field(name: &str, time: Option<SystemTime>) -> (String, String) {
    (name.to_owned(), encode_time(time))
}
