//! What a record means at the moment when it was read. No I/O.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::checkpoint::SavedCheckpoint;
use super::entries::{RunOutcome, RunRecord, TermEnd, TermFailure, TermRecord};
use super::fields::{self, Output};
use super::job_state::JobState;
use super::outage::{Outage, Parking};
use super::standby::{Standby, live_standbys, standby_metrics};
use super::store::RawRecord;
use super::streak::FailedTerms;
use super::value::Field;
use crate::base::{MetricsText, between, since_epoch, unix_us};
use crate::election::model::PARKED_PREFIX;
use crate::election::{GroupKind, Inspection, Leader, keys};
use crate::lua::constants::RING_SIZE;
use crate::redis::shortened;

const MAX_CLOCK_ERROR: Duration = Duration::from_secs(60 * 60);

/// The state of a group in its store. Times are by the store's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The group's name. In a [list](super::groups), it is `None` if no instance has recorded it, as Go instances do not.
    pub name: Option<String>,
    /// What the group is used for, if an instance has recorded that.
    pub kind: Option<GroupKind>,
    /// Whether the store has a lease or a record of this group, or instances that share its shards or died doing so.
    pub exists: bool,
    /// When this status was read. It is the local time if the Redis user may not call `TIME`.
    pub now: SystemTime,
    /// The lease and its holder.
    pub lease: Inspection,
    /// For a sharded group, these two are known only once its shards have been read.
    pub(crate) parking: Option<Parking>,
    pub(crate) outage: Outage,
    /// When the current term began. `None` if nobody leads, or a Go instance does.
    pub leader_since: Option<SystemTime>,
    /// The latest term whose job failed or hung. It stays after another instance has taken over.
    pub last_failure: Option<TermFailure>,
    /// Since when the job of an ended term has held the lease beyond its grace period.
    pub(crate) overrun_since: Option<SystemTime>,
    pub(crate) failed_terms: Option<FailedTerms>,
    pub(crate) rejected_terms: Option<FailedTerms>,
    pub(crate) unstable_terms: Option<FailedTerms>,
    pub(crate) checkpoint: Option<SavedCheckpoint>,
    /// How many terms have been recorded, which is the number of the latest.
    pub(crate) term_count: u64,
    /// Whether the last leader used strict mode.
    pub(crate) is_strict: bool,
    /// The id of an elector that is refused because this is a task runner's group, or the reverse.
    pub(crate) refused_instance: Option<String>,
    /// The run that started last. It may still be running.
    pub last_run: Option<RunRecord>,
    /// When the last successful run ended.
    pub last_success: Option<SystemTime>,
    /// The last due time of the schedule that was completed or skipped.
    pub last_due: Option<SystemTime>,
    /// The next due time, as the last leader announced it. It is in the past if the job is overdue.
    pub next_due: Option<SystemTime>,
    /// The schedule that the last leader followed, such as `0 3 * * * Europe/Berlin` or `every 15m`.
    pub schedule: Option<String>,
    /// Since when the schedule has been [paused](crate::election::control_job).
    pub paused_since: Option<SystemTime>,
    /// For the command line: since when a standby has had another schedule or command than the leader, and what differs.
    #[doc(hidden)]
    pub disagreement: Option<(SystemTime, String)>,
    #[doc(hidden)]
    pub job: JobState,
    /// Why the group could not be read, in which case only its lease key is known. Only a `Monitor` lists such groups.
    pub error: Option<String>,
    /// The live candidates that do not lead, sorted by id; at most [`Standby::MAX_LISTED`]. Go instances are not
    /// listed. One that has stopped or crashed disappears within two ttls.
    pub standbys: Vec<Standby>,
    /// How many standbys a crontab's job has, if the crontab's machines have been read.
    pub(crate) job_standbys: Option<usize>,
}

impl GroupStatus {
    /// Whether a run has succeeded within `max_age` before this status was read.
    #[must_use]
    pub fn has_succeeded_within(&self, max_age: Duration) -> bool {
        self.last_success.is_some_and(|at| between(at, self.now) <= max_age)
    }

    /// The last success, the next due time and the standbys, in the text format of Prometheus.
    #[must_use]
    pub fn metrics(&self) -> String {
        self.job_metrics() + &self.standby_metrics()
    }

    /// The same without the standbys, which a job of a crontab does not record.
    pub(crate) fn job_metrics(&self) -> String {
        let seconds = |time: SystemTime| since_epoch(time).as_secs_f64();
        let mut text = MetricsText::new(self.label());
        let (help, success) =
            ("When the last successful run on any instance ended, or 0.", self.last_success);
        text.gauge("taskrunner_job_last_success_timestamp_seconds", help, success.map_or(0.0, seconds));
        if let Some(due) = self.next_due {
            text.gauge(
                "taskrunner_job_next_due_timestamp_seconds",
                "When the next run is due.",
                seconds(due),
            );
        }
        text.text
    }

    /// Empty for a sharded or unreadable group and for a job whose crontab was not read, where a count of zero would be wrong.
    pub(crate) fn standby_metrics(&self) -> String {
        if let Some(count) = self.job_standbys {
            return standby_metrics(self.label(), count, &[]);
        }
        if self.error.is_some() || !self.lists_standbys() {
            return String::new();
        }
        standby_metrics(self.label(), self.standbys.len(), &self.standbys)
    }

    /// False for a sharded group and for a crontab's job, whose standbys follow from the group's members.
    pub(crate) fn lists_standbys(&self) -> bool {
        self.kind != Some(GroupKind::Shards) && self.crontab_name().is_none()
    }

    /// The group of the crontab that has this job.
    pub(crate) fn crontab_name(&self) -> Option<&str> {
        Some(self.label().rsplit_once('/').filter(|_| keys::is_shard(&self.lease.key))?.0)
    }

    /// Whether this run has succeeded, and its background processes are still running.
    pub(crate) fn is_in_background(&self, run: &RunRecord) -> bool {
        run.detail == RunRecord::IN_BACKGROUND
            && self.lease.leader.as_ref().is_some_and(|it| it.token == Some(run.token))
    }

    /// Whether Redis is back for less than `allowed`, so that live instances may not have reached it yet.
    pub(crate) fn awaits_instances(&self, allowed: Duration) -> bool {
        self.outage.ended_at.is_some_and(|end| self.now < end + allowed)
    }

    /// Whether Redis explains that nobody leads: live instances have had less than `allowed` to win since an outage
    /// or a parking has ended.
    pub(crate) fn awaits_leader(&self, allowed: Duration) -> bool {
        let was_parked = self.outage.parked_until.is_some_and(|end| self.now < end + allowed);
        self.lease.leader.is_none()
            && (self.parking.is_some() || was_parked || self.awaits_instances(allowed))
    }

    /// Its name, or else its lease key.
    pub(crate) fn label(&self) -> &str {
        self.name.as_ref().unwrap_or(&self.lease.key)
    }
}

/// The recent terms and runs of a group.
///
/// The record is part of the group's [term hash](crate::guide::keys), and costs an election no extra round trip. The
/// hash grows to about 8.5 KB with 50 terms, and by up to 4 kB for each failed run. It never expires; `taskrunner
/// forget` removes the record. Terms of shards are not recorded, and a job of a crontab shows only its current term.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// The group's state at the same moment.
    pub status: GroupStatus,
    /// The last 50 terms, newest first.
    pub terms: Vec<TermRecord>,
    /// The last 50 runs, newest first.
    pub runs: Vec<RunRecord>,
}

impl RawRecord {
    pub(crate) fn status(&self, key: &str, name: Option<&str>) -> GroupStatus {
        let token = self.current_token();
        let holder = self.holder.as_deref().filter(|holder| !holder.starts_with(PARKED_PREFIX));
        let metadata = self.get(fields::METADATA).filter(|_| self.text(fields::METADATA_BY) == holder);
        let leader = holder.map(|id| Leader { id: shortened(id).to_string(), token, metadata });
        let is_job = self
            .text(fields::RUNS)
            .or(self.text(fields::NEXT_DUE))
            .or(self.text(fields::PERIODIC_RUN))
            .is_some();
        let kind = match self.text(fields::KIND).and_then(GroupKind::parse) {
            Some(GroupKind::Election) | None if is_job => Some(GroupKind::Job),
            kind => kind,
        };
        let (paused_since, job) = (self.get(fields::PAUSED), self.job_state());
        let obeys_pause = job.is_obeyed_by(leader.as_ref());
        let leader_since = token.and(self.get(fields::SINCE));
        GroupStatus {
            name: name.or(self.text(fields::NAME)).map(str::to_owned),
            kind,
            exists: self.exists(),
            now: self.now(),
            lease: Inspection { key: key.to_owned(), leader, remaining: self.remaining },
            parking: self.parking(),
            outage: self.outage(),
            leader_since,
            failed_terms: self.get(fields::STREAK).map(|terms| FailedTerms { leader_since, ..terms }),
            overrun_since: self.overrun_of(token),
            rejected_terms: self.get(fields::REJECTED),
            unstable_terms: self.get(fields::UNSTABLE),
            checkpoint: self.get(fields::SAVED),
            term_count: self.get(fields::TERMS).unwrap_or(0),
            is_strict: self.text(fields::REPLICAS).is_some(),
            refused_instance: self
                .get(fields::REFUSED)
                .filter(|(until, _)| *until > self.now())
                .map(|(_, id)| id),
            last_failure: self.get(fields::FAILURE),
            last_run: self.last_run(),
            // The store's clock was far ahead, and such a success would hide all later failures.
            last_success: self.last_success().filter(|at| *at < self.now() + MAX_CLOCK_ERROR),
            last_due: self.get(fields::LAST_DUE),
            next_due: self
                .get(fields::NEXT_DUE)
                .filter(|due| !(obeys_pause && paused_since.is_some()) && Some(*due) > job.resumed_at),
            schedule: self.schedule(),
            paused_since,
            disagreement: self.disagreement(),
            job,
            error: None,
            standbys: live_standbys(self, self.now()),
            job_standbys: None,
        }
    }

    /// A sharded group has no term key of its own that could name it.
    pub(crate) fn mark_sharded(&mut self, name: String) {
        self.fields.extend([fields::NAME.set(name), fields::KIND.set(GroupKind::Shards.to_string())]);
    }

    /// A group that was forgotten has only its token and what parks its lease, and strict mode notes its replicas before anybody has led.
    pub(crate) fn exists(&self) -> bool {
        let of_loss = fields::of_loss();
        let is_record = |name: &String| {
            *name != fields::TOKEN.name && *name != fields::REPLICAS.name && !of_loss.contains(name)
        };
        self.holder.is_some() || self.fields.keys().any(is_record)
    }

    pub(crate) fn history(&self, key: &str, name: &str) -> History {
        let mut terms =
            Vec::from_iter(self.recent(fields::TERMS).filter_map(|it| self.get(fields::term(it))));
        terms.iter_mut().filter(|it| Some(it.token) == self.current_token()).for_each(|it| it.end = None);
        // Formats 1 and 2 have only the latest term. So do shards, which record no reason for its end.
        if let Some(latest) = self.latest_term().filter(|term| term.end.is_none() || !keys::is_shard(key))
            && terms.first().is_none_or(|newest| newest.token != latest.token)
        {
            terms.insert(0, latest);
            terms.truncate(RING_SIZE as usize);
        }
        let runs = self.recent(fields::RUNS).filter_map(|it| self.run(fields::run(it), fields::output(it)));
        History { status: self.status(key, Some(name)), terms, runs: runs.collect() }
    }

    pub(crate) fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_micros(self.time.unwrap_or_else(|| unix_us(SystemTime::now())))
    }

    /// The token of the term that holds the lease.
    pub(crate) fn current_token(&self) -> Option<u64> {
        self.holder.as_ref().filter(|holder| !holder.starts_with(PARKED_PREFIX)).and(self.latest_token())
    }

    /// The token of the latest term, even if that has ended. `None` while a Go instance holds the lease.
    pub(crate) fn latest_token(&self) -> Option<u64> {
        let is_latest = self.holder.is_none() || self.holder.as_deref() == self.text(fields::HOLDER);
        self.get(fields::TOKEN).filter(|_| is_latest)
    }

    /// Since when the term with this token has overrun its grace period.
    pub(super) fn overrun_of(&self, token: Option<u64>) -> Option<SystemTime> {
        let (overrun_token, since) = self.get(fields::OVERRUN)?;
        (token == Some(overrun_token)).then_some(since)
    }

    pub(crate) fn last_run(&self) -> Option<RunRecord> {
        self.run(fields::LAST_RUN, fields::LAST_OUTPUT)
    }

    fn run(&self, entry: Field<RunRecord>, output: Field<Output>) -> Option<RunRecord> {
        let mut run = self.get(entry)?;
        if run.outcome == RunOutcome::Running && self.current_token() != Some(run.token) {
            run.outcome = RunOutcome::Abandoned;
        }
        (_, run.output) = self.get(output).filter(|(number, _)| *number == run.number).unwrap_or_default();
        Some(run)
    }

    pub(crate) fn schedule(&self) -> Option<String> {
        self.get(fields::SCHEDULE).filter(|it| !it.is_empty())
    }

    /// Format 2 records only when a completed `once_per` run was requested, in the field `run`. That counts as a
    /// success unless the run is in the log, which knows whether it failed and was merely marked as done. The start
    /// of the next run stores this result, and notes in `run_seen` that it has.
    pub(crate) fn last_success(&self) -> Option<SystemTime> {
        let is_logged = self.text(fields::PERIODIC_RUN) == self.text(fields::PERIODIC_RUN_SEEN)
            || self.last_run().is_some_and(|run| Some(&*run.instance) == self.text(fields::PERIODIC_RUN_BY));
        self.get(fields::LAST_SUCCESS).max(self.get(fields::PERIODIC_RUN).filter(|_| !is_logged))
    }

    fn latest_term(&self) -> Option<TermRecord> {
        Some(TermRecord {
            instance: self.get(fields::HOLDER).filter(|holder| !holder.starts_with(PARKED_PREFIX))?,
            token: self.get(fields::TOKEN)?,
            started_at: self.get(fields::SINCE)?,
            ended_at: None,
            end: self.current_token().is_none().then_some(TermEnd::Unknown),
        })
    }

    /// The numbers of the terms or runs that are kept, newest first.
    fn recent(&self, count: Field<u64>) -> impl Iterator<Item = u64> {
        (1..=self.get(count).unwrap_or(0)).rev().take(RING_SIZE as usize)
    }
}
