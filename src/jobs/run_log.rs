//! Writes a job's runs and due times to its group's record.

#[cfg(feature = "cli")]
mod change;
#[cfg(feature = "cli")]
mod crontab;

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use crate::base::{Backoff, Instant, OutageGate, locked, retry, without_secrets};
use crate::election::store::group_in;
use crate::election::{Error, Group, IntoLeaseStore, Leadership, Operation};
use crate::lua::constants::RING_SIZE;
use crate::records::store::{RawRecord, RecordSession, open_records};
use crate::records::value::{Encode, Parse, Update};
use crate::records::{GroupStatus, RunOutcome, RunRecord, fields};
use crate::redis::{CallError, Outcome};

#[cfg(feature = "cli")]
pub(crate) use self::change::JobChange;

/// No retry of a write begins later than this after the first attempt.
const RETRY_LIMIT: Duration = Duration::from_secs(1);
pub(super) const BACKOFF: Backoff = Backoff::constant(Duration::from_millis(100));
/// In characters.
const LONGEST_DETAIL: usize = 200;
/// After this many calls in a row without an answer, the jobs of a crontab share their attempts.
const OUTAGE_FAILURES: u32 = 3;
/// The pause between those attempts.
const OUTAGE_BACKOFF: Backoff =
    Backoff::quick_then_slow(Duration::from_millis(50), Duration::from_millis(500));

/// Records the runs of a job, for [`group_status`](crate::election::group_status), [`history`](crate::election::history) and the command
/// line.
///
/// Every write is fenced: it has no effect once another term has begun. A write takes two round trips, retries
/// transient errors for a second, and blocks for at most 5 s. A replica that has failed adds one pause of 3 s.
///
/// The leadership of another group or of a shard is a [`Permanent`](crate::election::ErrorKind::Permanent) error, and so
/// is ending a run as [`Running`](RunOutcome::Running).
///
/// Every elector records its terms, and `once_per` and `every` their runs, without a `RunLog`.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use taskrunner::election::{Elector, MemoryStore, RunLog, RunOutcome, group_status, history};
///
/// let store = MemoryStore::new();
/// let elector = Elector::builder(store.clone(), "import").start()?;
/// let log = RunLog::open(&store, "import")?;
///
/// let run = log.start(&elector.wait_for_leadership(None)?, None)?;
/// // Do the work here.
/// log.finish(&run, RunOutcome::Succeeded, "1,204 rows")?;
///
/// assert!(group_status(&store, "import")?.has_succeeded_within(Duration::from_secs(3600)));
/// assert_eq!(history(&store, "import")?.runs[0].detail, "1,204 rows");
/// # Ok::<(), taskrunner::election::Error>(())
/// ```
#[derive(Clone)]
pub struct RunLog {
    pub(super) session: Arc<Mutex<SharedSession>>,
    pub(super) group: Group,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct EndedRun<'a> {
    pub(crate) run: &'a RunRecord,
    pub(crate) outcome: RunOutcome,
    pub(crate) detail: &'a str,
    pub(crate) output: &'a str,
    /// When it ended, if not just now.
    pub(crate) at: Option<SystemTime>,
}

pub(super) struct SharedSession {
    session: Box<dyn RecordSession>,
    timed_out_at: Option<Instant>,
    outage: OutageGate<CallError>,
}

impl RunLog {
    /// Opens the log of a group. It connects on first use, and keeps the connection.
    ///
    /// # Errors
    ///
    /// The group's name is empty, or the system has no file descriptor left.
    pub fn open(store: &(impl IntoLeaseStore + ?Sized), group: &str) -> Result<Self, Error> {
        let store = &*store.as_store()?;
        let session = Arc::new(Mutex::new(SharedSession {
            session: open_records(store).map_err(Error::session)?,
            timed_out_at: None,
            outage: OutageGate::new(OUTAGE_BACKOFF, OUTAGE_FAILURES),
        }));
        Ok(Self { session, group: group_in(store, group)? })
    }

    /// Reads the group's status, which includes the store's clock. Blocks for at most 2 s.
    ///
    /// # Errors
    ///
    /// Why the store did not answer. A replica is an error too, because it may not have the last run yet.
    pub fn status(&self) -> Result<GroupStatus, Error> {
        let (lease, name) = (self.group.lease(), self.group.name());
        let names = if self.group.is_shard() { fields::of_group() } else { fields::of_status() };
        Ok(self.read(lease, &names)?.status(lease, Some(name)))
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
        self.update(self.token_of(leadership)?, |_, updates| {
            updates.extend(last_due.map(|due| fields::LAST_DUE.set(due)));
            updates.extend(next_due_updates(next_due));
            Ok(())
        })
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
        self.start_since(leadership, due, None)
    }

    /// Like [`start`](Self::start). `began` is when the run began, if not just now.
    pub(crate) fn start_since(
        &self,
        leadership: &Leadership,
        due: Option<SystemTime>,
        began: Option<Instant>,
    ) -> Result<RunRecord, Error> {
        let token = self.token_of(leadership)?;
        self.update(token, |record, updates| {
            leadership.check()?;
            record.current_token().ok_or_else(|| Error::not_leading(token))?;
            let is_repeat = record
                .last_run()
                .is_some_and(|last| last.outcome == RunOutcome::Running && last.due.encode() == due.encode());
            let mut run = next_run(record, due, is_repeat);
            if let Some(began) = began {
                run.started_at -= began.elapsed();
            }
            write_start(record, &run, updates);
            if due.is_none() {
                updates.push(fields::ANNOUNCED.set(record.job_state().announced));
                updates.push(fields::NEXT_DUE.set(None));
            }
            Ok(run)
        })
    }

    /// Records a run's outcome and the first 200 characters of `detail`. Its due time stays open.
    ///
    /// Unless the run has succeeded, [secrets](crate::guide::monitoring#secrets-in-errors) in `detail` are masked.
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
                if group.is_shard() {
                    "shards keep no history"
                } else if group.name() == self.group.name() {
                    "open it with the elector's lease prefix"
                } else {
                    "open it with the elector's group"
                },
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
        self.update(run.token, |record, updates| {
            EndedRun { run, outcome, detail, output: "", at: None }.write(record, updates);
            updates.extend(done.map(|due| fields::LAST_DUE.set(due)));
            Ok(())
        })
    }

    /// Reads the record, and writes the fields that `change` derives from it.
    pub(super) fn update<T>(
        &self,
        token: u64,
        change: impl Fn(&RawRecord, &mut Vec<Update>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.update_until(Instant::now() + RETRY_LIMIT, token, change)
    }

    /// Like [`update`](Self::update), without a retry. From now on, the session's calls end by the deadline.
    pub(super) fn update_once<T>(
        &self,
        token: u64,
        deadline: Instant,
        change: impl Fn(&RawRecord, &mut Vec<Update>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        locked(&self.session).session.set_deadline(deadline);
        self.update_until(Instant::now(), token, change)
    }

    /// No retry begins after `until`.
    fn update_until<T>(
        &self,
        until: Instant,
        token: u64,
        change: impl Fn(&RawRecord, &mut Vec<Update>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let lease = self.group.lease();
        let failed = |error: CallError| error.into_failure(|error| self.write_error(error));
        retry(BACKOFF, until, || {
            let record = self.call(|it| it.read_one(lease, &fields::of_group(), true)).map_err(failed)?;
            if record.latest_token() != Some(token) {
                return Err(Error::not_leading(token).into());
            }
            let mut updates = Vec::new();
            let result = change(&record, &mut updates)?;
            if !updates.is_empty() {
                self.write(lease, token, record.text(fields::REVISION), updates).map_err(failed)?;
            }
            Ok(result)
        })
    }

    /// The revision keeps a request that timed out and arrives late from overwriting a newer one.
    pub(super) fn write(
        &self,
        lease: &str,
        token: u64,
        revision: Option<&str>,
        mut updates: Vec<Update>,
    ) -> Result<(), CallError> {
        updates.push(fields::REVISION.set(revision.and_then(u64::parse).unwrap_or(0) + 1));
        let is_written = self.call(|it| it.write(lease, token, revision.unwrap_or_default(), &updates))?;
        is_written.then_some(()).ok_or_else(|| CallError::not_sent("the record changed during the update"))
    }

    pub(super) fn write_error(&self, error: CallError) -> Error {
        Error::store(Operation::Record, self.group.name(), error)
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
        if self.group.is_shard() {
            shared.outage.permit_attempt(Instant::now())?;
        }
        // An error that takes this long is a timeout.
        let slow_from = Instant::now() + RETRY_LIMIT;
        let result = call(&mut *shared.session);
        if result.is_err() && Instant::now() >= slow_from {
            shared.timed_out_at = Some(Instant::now());
        }
        match &result {
            Err(error) if error.outcome() != Outcome::Refused => {
                shared.outage.failed(error.clone().with_outcome(Outcome::NotSent), Instant::now());
            }
            // A refusal is an answer, and may concern only one job.
            _ => shared.outage.reset(),
        }
        result
    }
}

impl EndedRun<'_> {
    pub(super) fn write(self, record: &RawRecord, updates: &mut Vec<Update>) {
        let Self { run, outcome, detail, output, at } = self;
        // The detail of a success is a result, and not an error.
        let detail = if outcome == RunOutcome::Succeeded { detail } else { &without_secrets(detail, &[]) };
        let (ended_at, detail) = (at.or(Some(record.now())), detail.chars().take(LONGEST_DETAIL).collect());
        let entry = RunRecord { ended_at, outcome, detail, ..run.clone() };
        let output = (!output.is_empty()).then(|| (run.number, output.to_owned()));
        let later_runs = record.get(fields::RUNS).unwrap_or(0).saturating_sub(run.number);
        if later_runs == 0 {
            // A failover may have lost the start.
            updates.push(fields::RUNS.set(run.number));
        }
        // The later entries may all be skips.
        if later_runs == 0 || record.last_run().is_some_and(|last| last.is_same_run(run)) {
            updates.push(fields::LAST_RUN.set(entry.clone()));
            updates.extend(output.clone().map(|output| fields::LAST_OUTPUT.set(output)));
        }
        if later_runs < RING_SIZE {
            updates.push(fields::run(run.number).set(entry));
            updates.extend(output.map(|output| fields::output(run.number).set(output)));
        }
        if outcome == RunOutcome::Succeeded {
            updates.push(fields::LAST_SUCCESS.set(ended_at));
            // So that `once_per` on another machine does not repeat it.
            if run.due.is_some() {
                updates.extend([
                    fields::PERIODIC_RUN.set(run.started_at),
                    fields::PERIODIC_RUN_BY.set(run.instance.clone()),
                ]);
                updates.push(fields::PERIODIC_RUN_SEEN.set(run.started_at.encode()));
            }
        }
    }
}

impl fmt::Debug for RunLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunLog").field("group", &self.group.name()).finish_non_exhaustive()
    }
}

/// Records that the latest term starts a run now. A repeat replaces the last run.
pub(crate) fn begin_run(
    record: &RawRecord,
    due: Option<SystemTime>,
    is_repeat: bool,
    updates: &mut Vec<Update>,
) -> RunRecord {
    let run = next_run(record, due, is_repeat);
    write_start(record, &run, updates);
    run
}

fn next_run(record: &RawRecord, due: Option<SystemTime>, is_repeat: bool) -> RunRecord {
    new_run(record, record.get(fields::RUNS).unwrap_or(0) + u64::from(!is_repeat), due)
}

fn write_start(record: &RawRecord, run: &RunRecord, updates: &mut Vec<Update>) {
    updates.extend([
        fields::RUNS.set(run.number),
        fields::LAST_RUN.set(run.clone()),
        fields::run(run.number).set(run.clone()),
        fields::LAST_SUCCESS.set(record.last_success()),
        fields::PERIODIC_RUN_SEEN.set(record.text(fields::PERIODIC_RUN).unwrap_or_default().to_owned()),
    ]);
}

/// A run that the record's latest term starts now.
pub(super) fn new_run(record: &RawRecord, number: u64, due: Option<SystemTime>) -> RunRecord {
    RunRecord {
        instance: record.get(fields::HOLDER).unwrap_or_default(),
        token: record.get(fields::TOKEN).unwrap_or(0),
        due,
        started_at: record.now(),
        ended_at: None,
        outcome: RunOutcome::Running,
        detail: String::new(),
        output: String::new(),
        number,
    }
}

pub(super) fn next_due_updates(next_due: Option<SystemTime>) -> [Update; 2] {
    [fields::NEXT_DUE.set(next_due), fields::ANNOUNCED.set(next_due)]
}
